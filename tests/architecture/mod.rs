//! The rules of ARCHITECTURE.md that Cargo cannot check, such as the layers inside a crate.
#![expect(clippy::disallowed_methods, reason = "these tests read the sources")]

mod honest_tests;
mod sources;

use self::sources::{Module, head, imports, modules, source_files, used_paths};

/// Words that may not stand in a module's code.
const ABSENT: [(&str, &[&str]); 8] = [
    // No async where there are only files and values.
    ("store", &["tokio", "async fn"]),
    ("metadata", &["tokio", "async fn"]),
    ("base::message", &["tokio", "async fn"]),
    ("base::filter", &["tokio", "async fn"]),
    ("config", &["tokio", "async fn"]),
    ("base::model", &["tokio", "async fn"]),
    // Only replication writes the log and makes it visible.
    ("broker", &["store::Writer", "store::Committer", "metadata.apply("]),
    ("admin", &["Writer", "Committer"]),
];

/// Crates that only some modules may know, with what their use looks like.
const CRATES: [(&str, &[&str]); 4] = [
    ("use object_store", &["remote::bucket"]),
    ("use openraft", &["replication"]),
    ("use tonic", &["broker", "gateway", "grpc", "replication"]),
    ("bincode::", &["base::env"]),
];

/// The parts of a folder, lowest first. Each may use only those before it. A file can be listed before its folder.
const LAYERS: &[(&str, &[&str])] = &[
    ("base", &["fields", "metrics", "env", "model", "message", "filter", "timeline"]),
    ("protocol", &["net", "tls", "http", "remoting"]),
    (
        "store",
        &["common", "record", "files", "integrity", "read", "maintenance", "recovery", "api", "migration"],
    ),
    (
        "jepsen",
        &["model", "host", "checker", "client", "cluster", "workload", "nemesis", "report", "run", "suite"],
    ),
    ("remote", &["bucket", "mark", "probe", "tier", "archive"]),
    ("admin", &["client", "ops", "program", "chaos", "console", "up", "demo", "init", "lines", "cli"]),
    (
        "broker",
        &[
            "error",
            "outcome",
            "caller",
            "throttle",
            "context",
            "lite::binding",
            "lite::queues",
            "tasks",
            "stats",
            "tombstones",
            "locations",
            "cluster",
            "floating",
            "slave",
            "registration",
            "ownership",
            "clients",
            "deferred",
            "consume",
            "produce",
            "retention",
            "history",
            "lite",
            "manage",
            "migration",
            "state",
            "api",
            "server",
        ],
    ),
    (
        "replication::raft",
        &[
            "types",
            "threads",
            "storage",
            "inspect",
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
            "offline",
            "restore",
            "promote",
            "fuzz",
        ],
    ),
];

/// Calls that only one file may make, with that file.
const WRAPPED: [(&str, &str); 4] = [
    // The public `Server::bind` accepts any of tokio's address types.
    ("lookup_host", "protocol::remoting::server"),
    ("PoisonError", "base::env::mutex"),
    ("tokio::spawn", "base::env::tasks"),
    ("task::spawn_blocking", "base::env::tasks"),
];

/// The modules of `src/broker` that may see frames and connections: the adapter, and the clients for other processes.
const FRAME_USERS: [&str; 13] = [
    "api::remoting",
    "api::leader",
    "api::lease",
    "cluster",
    "floating",
    "migration::calls",
    "ownership",
    "registration",
    "slave",
    "clients::channel",
    "clients::relay",
    "clients::selector_sync",
    "clients::session_sync",
];

/// The modules that build a request frame themselves, instead of using a row of `client::request`.
const FRAME_BUILDERS: [&str; 9] = [
    "client::request",
    "protocol",
    // One notification, which has no response
    "namesrv::serve",
    // The load generator's hot paths
    "bench",
    // Requests that are forwarded for a client, sent to a client, or about its gRPC session
    "broker::api",
    "broker::clients::channel",
    "broker::clients::relay",
    "broker::clients::selector_sync",
    "broker::clients::session_sync",
];

#[test]
fn folders_depend_in_one_direction() {
    let imports = imports();
    for (folder, layers) in LAYERS {
        let layer = |module: &str| {
            let part = module.strip_prefix(folder)?.strip_prefix("::")?;
            Some(
                layers
                    .iter()
                    .position(|name| *name == part || *name == head(part))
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
    assert!(remaining["broker::api::remoting::handlers"].contains("broker::api::remoting::produce"));
    assert!(remaining["base::model::shares"].contains("base::env::mutex"), "re-exports are not followed");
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
        for path in
            used_paths(code).iter().filter_map(|path| path.strip_prefix("quorate_protocol::remoting::"))
        {
            let is_frame =
                ["Command", "Connection", "Answer", "RequestCode", "ResponseCode"].contains(&&*head(path));
            assert!(!is_frame, "broker::{module} must not use remoting::{path}");
        }
    }
}

#[test]
fn requests_to_servers_are_typed() {
    for (name, module) in modules().iter().filter(|(name, _)| head(name) != "jepsen") {
        let may_build = FRAME_BUILDERS.iter().any(|builder| name.starts_with(builder));
        assert!(may_build || !module.code.contains("Command::request("), "{name} must use client::request");
    }
}

#[test]
fn wrapped_calls_stay_in_their_wrappers() {
    for (name, module) in modules().iter().filter(|(name, _)| head(name) != "jepsen") {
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
    let modules = modules();
    for (used, owners) in CRATES {
        let users =
            modules.iter().filter(|(name, module)| module.code.contains(used) && head(name) != "jepsen");
        let mut users: Vec<_> = users
            .map(|(name, _)| owners.iter().copied().find(|owner| name.starts_with(owner)).unwrap_or(name))
            .collect();
        users.dedup();
        assert_eq!(users, owners, "{used}");
    }
}

#[test]
fn what_is_deliberately_absent_stays_absent() {
    for (module, Module { code, .. }) in modules() {
        for (_, words) in ABSENT.iter().filter(|(name, _)| module.starts_with(name)) {
            for word in *words {
                // The standard library's buffer is no part of the store.
                assert!(!code.replace("BufWriter", "").contains(word), "{module} must not contain {word:?}");
            }
        }
    }
}

/// The start warns of keys that RocketMQ knows and `BrokerConfig` does not have. A field that nobody reads would take a
/// setting without a word and do nothing.
#[test]
fn each_setting_is_read_by_somebody() {
    let sources: Vec<_> = modules().values().map(|module| module.code.clone()).collect();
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
