//! Guards the layers: which module may use which. A new edge is a change of the design; see ARCHITECTURE.md.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Each module with all others that it uses.
const EDGES: [(&str, &[&str]); 24] = [
    ("model", &["env"]),
    ("env", &[]),
    ("fields", &[]),
    ("metrics", &[]),
    ("config", &["env", "fields", "model"]),
    ("bucket", &["config", "env"]),
    ("message", &["env", "model"]),
    ("filter", &["message"]),
    ("net", &["env"]),
    ("http", &["net", "tls"]),
    ("tls", &["config", "env", "net"]),
    ("remoting", &["config", "env", "fields", "metrics", "model", "net", "tls"]),
    ("grpc", &["env", "message", "metrics", "model", "remoting", "tls"]),
    ("auth", &["config", "env", "model", "remoting"]),
    ("audit", &["auth", "config", "env", "metrics", "remoting"]),
    ("metadata", &["auth", "env", "model", "remoting"]),
    ("store", &["env", "filter", "message", "metrics", "model"]),
    (
        "replication",
        &["config", "env", "filter", "message", "metadata", "metrics", "model", "net", "store", "tls"],
    ),
    ("archive", &["bucket", "config", "env", "model", "replication", "store"]),
    ("tier", &["bucket", "config", "env", "filter", "message", "metadata", "model", "store"]),
    (
        "broker",
        &[
            "archive",
            "audit",
            "auth",
            "config",
            "env",
            "filter",
            "grpc",
            "http",
            "message",
            "metadata",
            "metrics",
            "model",
            "net",
            "remoting",
            "replication",
            "store",
            "tier",
            "tls",
        ],
    ),
    (
        "gateway",
        &["auth", "config", "env", "grpc", "http", "message", "metrics", "model", "net", "remoting", "tls"],
    ),
    ("namesrv", &["audit", "auth", "config", "env", "http", "metrics", "model", "net", "remoting", "tls"]),
    (
        "admin",
        &[
            "archive",
            "auth",
            "bucket",
            "config",
            "env",
            "http",
            "message",
            "metadata",
            "model",
            "remoting",
            "replication",
            "store",
            "tls",
        ],
    ),
];

/// Words that may not stand in a module's code.
const ABSENT: [(&str, &[&str]); 9] = [
    // No async where there are only files and values.
    ("store", &["tokio", "async fn"]),
    ("metadata", &["tokio", "async fn"]),
    ("message", &["tokio", "async fn"]),
    ("filter", &["tokio", "async fn"]),
    ("config", &["tokio", "async fn"]),
    ("model", &["tokio", "async fn"]),
    // Only replication writes the log and makes it visible.
    ("broker", &["store::Writer", "store::Committer", "metadata.apply("]),
    ("admin", &["Writer", "Committer"]),
    ("namesrv", &["crate::store"]),
];

/// Crates that only some modules may know, with what their use looks like.
const CRATES: [(&str, &[&str]); 4] = [
    ("use object_store", &["bucket"]),
    ("use openraft", &["replication"]),
    ("use tonic", &["broker", "gateway", "grpc", "replication"]),
    ("bincode::", &["env"]),
];

/// The parts of a folder, lowest first. Each may use only those before it.
const LAYERS: &[(&str, &[&str])] = &[
    ("admin", &["client", "ops", "program", "console", "up", "bench", "demo", "cli"]),
    (
        "broker",
        &[
            "error", "outcome", "caller", "throttle", "context", "stats", "cluster", "clients", "deferred",
            "consume", "produce", "history", "manage", "state", "api", "server",
        ],
    ),
    (
        "replication::raft",
        &[
            "types",
            "storage",
            "transport",
            "context",
            "fitness",
            "peers",
            "recovery",
            "proposer",
            "election",
            "leadership",
            "retention",
            "membership",
            "status",
            "export",
            "service",
            "group",
            "new_store",
            "restore",
            "promote",
            "fuzz",
        ],
    ),
];

/// Calls that only one file may make, with that file.
const WRAPPED: [(&str, &str); 3] =
    [("PoisonError", "env::mutex"), ("tokio::spawn", "env::tasks"), ("task::spawn_blocking", "env::tasks")];

/// The modules of `src/broker` that may see frames and connections: the adapter, and the clients for other processes.
const FRAME_USERS: [&str; 6] = [
    "api::remoting",
    "api::leader",
    "cluster",
    "clients::channel",
    "clients::relay",
    "clients::session_sync",
];

#[test]
fn folders_depend_in_one_direction() {
    let imports = imports();
    for (folder, layers) in LAYERS {
        let layer = |module: &str| {
            let part = head(module.strip_prefix(folder)?.strip_prefix("::")?);
            Some(
                layers
                    .iter()
                    .position(|name| *name == part)
                    .unwrap_or_else(|| panic!("add {module} to LAYERS")),
            )
        };
        for (module, imports) in imports.iter().filter(|(module, _)| layer(module).is_some()) {
            for import in imports {
                assert!(layer(import) <= layer(module), "{module} must not use {import}");
            }
        }
    }
}

#[test]
fn files_have_no_import_cycle() {
    let mut remaining = imports();
    assert!(remaining["broker::api::remoting::table"].contains("broker::api::remoting::produce"));
    assert!(remaining["grpc::backlog"].contains("env::mutex"), "re-exports are not followed");
    loop {
        let before = remaining.clone();
        remaining.retain(|module, imports| {
            imports.iter().any(|import| before.contains_key(import))
                && before.values().any(|others| others.contains(module))
        });
        if remaining.len() == before.len() {
            break;
        }
    }
    assert!(remaining.is_empty(), "these modules form a cycle: {:?}", remaining.keys());
}

#[test]
fn admin_operations_parse_no_options_and_print_nothing() {
    for (module, Module { code, .. }) in modules() {
        let words: &[&str] = match module.strip_prefix("admin::").map(head).as_deref() {
            Some("client" | "ops") => &["clap::", "stdout", "stderr", "println!"],
            Some("console") => &["Output::new"],
            _ => &[],
        };
        for word in words {
            assert!(!code.contains(word), "{module} must not contain {word:?}");
        }
    }
}

#[test]
fn broker_operations_see_no_frames_or_connections() {
    for (module, Module { code, .. }) in modules() {
        let Some(module) = module.strip_prefix("broker::") else { continue };
        if FRAME_USERS.iter().any(|user| module.starts_with(user)) {
            continue;
        }
        for path in used_paths(&code).iter().filter_map(|path| path.strip_prefix("crate::remoting::")) {
            let is_frame =
                ["Command", "Connection", "Answer", "RequestCode", "ResponseCode"].contains(&&*head(path));
            assert!(!is_frame, "broker::{module} must not use remoting::{path}");
        }
    }
}

#[test]
fn wrapped_calls_stay_in_their_wrappers() {
    for (name, module) in modules() {
        for (call, wrapper) in WRAPPED {
            assert_eq!(module.code.contains(call), name == wrapper, "{name}: only {wrapper} uses {call}");
        }
    }
}

#[test]
fn modules_with_children_are_mod_files() {
    for path in source_files() {
        assert!(!path.with_extension("").is_dir(), "move {} to mod.rs in its folder", path.display());
    }
}

#[test]
fn crates_stay_where_they_belong() {
    for (used, owners) in CRATES {
        let users: BTreeSet<String> =
            sources().into_iter().filter(|(_, text)| text.contains(used)).map(|(module, _)| module).collect();
        assert_eq!(users, owners.iter().map(|owner| (*owner).to_owned()).collect::<BTreeSet<_>>(), "{used}");
    }
}

#[test]
fn modules_use_only_what_the_table_allows() {
    let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (module, text) in sources() {
        let used = found.entry(module.clone()).or_default();
        for part in text.split("crate::").skip(1) {
            let heads: Vec<String> = match part.strip_prefix('{') {
                Some(list) => list.split('}').next().unwrap_or("").split(',').map(head).collect(),
                None => vec![head(part)],
            };
            used.extend(heads.into_iter().filter(|name| EDGES.iter().any(|(known, _)| known == name)));
        }
        used.remove(&module);
    }
    let expected: BTreeMap<String, BTreeSet<String>> = EDGES
        .iter()
        .map(|(module, uses)| ((*module).to_owned(), uses.iter().map(|name| (*name).to_owned()).collect()))
        .collect();
    assert_eq!(found, expected, "left: the code; right: the table in tests/architecture.rs");
}

#[test]
fn what_is_deliberately_absent_stays_absent() {
    for (module, text) in sources() {
        for (_, words) in ABSENT.iter().filter(|(name, _)| *name == module) {
            for word in *words {
                assert!(!text.contains(word), "{module} must not contain {word:?}");
            }
        }
    }
}

/// The start warns of keys that RocketMQ knows and `BrokerConfig` does not have. A field that nobody reads would take a
/// setting without a word and do nothing.
#[test]
fn each_setting_is_read_by_somebody() {
    let sources: Vec<_> = sources().into_iter().map(|(_, text)| text).collect();
    let fields =
        sources.iter().find_map(|text| text.split_once("pub struct BrokerConfig {")).expect("the fields").1;
    let fields = fields.split_once("impl BrokerConfig").expect("fields, then functions").0;
    // Checking a value is not using it.
    let without_checks = |text: &String| match text.split_once("fn check_numbers(&self)") {
        Some((_, rest)) => rest.split_once("fn check_texts").expect("more checks").1.to_owned(),
        None => text.clone(),
    };
    let readers: Vec<_> = sources.iter().map(without_checks).collect();
    let names = fields
        .lines()
        .filter_map(|line| line.strip_prefix("        ")?.split_once(": "))
        .map(|(name, _)| name);
    let is_read = |name: &str| {
        let read = format!(".{name}");
        let reads = |text: &str| {
            text.match_indices(&read).any(|(at, _)| {
                !text[at + read.len()..].starts_with(|c: char| c.is_alphanumeric() || c == '_')
            })
        };
        readers.iter().map(String::as_str).any(reads)
    };
    let unread: Vec<_> = names.filter(|name| !is_read(name)).collect();
    assert_eq!(unread, [""; 0], "remove them from BrokerConfig, or use them");
}

/// One file of the library, without comments and tests.
struct Module {
    code: String,
    /// The paths in its `pub use` declarations, which are not in `code`.
    exports: Vec<String>,
}

/// Returns each module by its path, such as `broker::consume::pull`.
#[expect(clippy::disallowed_methods, reason = "a test reads the sources")]
fn modules() -> BTreeMap<String, Module> {
    let module_of = |path: &PathBuf| {
        let name =
            path.strip_prefix(source_root()).ok()?.to_str()?.strip_suffix(".rs")?.trim_end_matches("/mod");
        if name == "lib" || name.split('/').any(|part| part == "bin" || part == "tests") {
            return None;
        }
        let text = std::fs::read_to_string(path).expect("a source file");
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        let (mut code, mut exports, mut in_export) = (String::new(), String::new(), false);
        for line in lines.filter(|line| !line.trim_start().starts_with("//")) {
            // The path in `pub(in path)` is no import.
            let line = line
                .split_once("pub(in ")
                .and_then(|(_, rest)| rest.split_once(')'))
                .map_or(line, |(_, rest)| rest);
            in_export |= line.starts_with(" use ") || (line.starts_with("pub") && line.contains(" use "));
            (if in_export { &mut exports } else { &mut code }).extend([line, "\n"]);
            in_export &= !line.ends_with(';');
        }
        Some((name.replace('/', "::"), Module { code, exports: used_paths(&exports) }))
    };
    source_files().iter().filter_map(module_of).collect()
}

/// Returns the other modules that each one uses.
fn imports() -> BTreeMap<String, BTreeSet<String>> {
    let modules = modules();
    let imports_of = |name: &str, module: &Module| {
        let paths = used_paths(&module.code);
        paths.iter().filter_map(|path| resolve(&modules, name, path)).filter(|used| used != name).collect()
    };
    modules.iter().map(|(name, module)| (name.clone(), imports_of(name, module))).collect()
}

/// Returns the module that defines what `path` names in the module `from`, following re-exports.
fn resolve(modules: &BTreeMap<String, Module>, from: &str, path: &str) -> Option<String> {
    let first = head(path);
    if !["crate", "super", "self"].contains(&&*first) && !modules.contains_key(&format!("{from}::{first}")) {
        return None;
    }
    let mut parts: Vec<&str> = from.split("::").collect();
    for part in path.split("::") {
        match part {
            "crate" => parts.clear(),
            "super" => drop(parts.pop()),
            "self" => {}
            _ => parts.push(part),
        }
    }
    let depth = (1..=parts.len()).rev().find(|depth| modules.contains_key(&parts[..*depth].join("::")))?;
    let name = parts[..depth].join("::");
    let item = parts.get(depth).copied();
    match modules[&name].exports.iter().find(|export| export.rsplit("::").next() == item) {
        Some(export) => resolve(modules, &name, export),
        None => Some(name),
    }
}

/// Returns all paths in the code, with the lists of `use` declarations expanded.
fn used_paths(code: &str) -> Vec<String> {
    let (mut paths, mut prefixes, mut path) = (Vec::new(), vec![String::new()], String::new());
    for character in code.chars() {
        if character.is_alphanumeric() || "_:".contains(character) {
            path.push(character);
            continue;
        }
        let whole = format!("{}{path}", prefixes.last().expect("the outermost prefix is never removed"));
        if character == '{' && path.ends_with("::") {
            prefixes.push(whole);
        } else if !path.is_empty() && whole.contains("::") {
            paths.push(whole);
        }
        if character == '}' && prefixes.len() > 1 {
            prefixes.pop();
        }
        path.clear();
    }
    paths
}

fn head(path: &str) -> String {
    path.trim().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
}

/// Returns module name and code without comments, for every file of the library.
#[expect(clippy::disallowed_methods, reason = "a test reads the sources")]
fn sources() -> Vec<(String, String)> {
    let root = source_root();
    source_files()
        .into_iter()
        .filter_map(|path| {
            let inside = path.strip_prefix(&root).expect("below src");
            let module = inside.components().next()?.as_os_str().to_str()?.trim_end_matches(".rs").to_owned();
            if module == "bin" || module == "lib" {
                return None;
            }
            let text = std::fs::read_to_string(&path).expect("a source file");
            let code: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
            Some((module, code.join("\n")))
        })
        .collect()
}

fn source_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

fn source_files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    walk(&source_root(), &mut files);
    files
}

fn walk(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("a source folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            walk(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}
