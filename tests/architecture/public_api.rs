//! Compares the public paths of `quorate` with `public_api.txt`, whose entries are released and must stay.
//!
//! Each line has an item, and the fields, variants, methods and constants of a type. It does not list signatures or
//! trait implementations.

use std::collections::{BTreeMap, BTreeSet};

use quorate::model::{Group, Topic};
use quorate::remoting::{HeaderError, RequestCode, ResponseCode};

use super::sources::{Module, head, modules, used_paths};

/// The compiler checks the members that the scan cannot see: those in the definition of a macro, or of a renamed type.
const _: fn(HeaderError) = |(HeaderError::Shape { .. } | HeaderError::Value { .. })| {
    let _ = (Group::new("").as_str(), Topic::new("").as_str());
    let _ = (RequestCode::ALL, RequestCode::name, RequestCode::number);
    let _ = (ResponseCode::ALL, ResponseCode::name, ResponseCode::number);
};

#[test]
fn the_public_api_equals_the_saved_list() {
    let mut saved = BTreeSet::new();
    for line in include_str!("public_api.txt").lines() {
        let (item, members) = line.split_once(' ').unwrap_or((line, ""));
        saved.insert(item.to_owned());
        saved.extend(members.split_whitespace().map(|member| format!("{item}::{member}")));
    }
    let found = public_paths();
    let (removed, added): (Vec<_>, Vec<_>) =
        (saved.difference(&found).collect(), found.difference(&saved).collect());
    assert!(
        removed.is_empty() && added.is_empty(),
        "restore these released paths: {removed:?}\nmark these #[doc(hidden)], or add them to public_api.txt: {added:?}"
    );
}

fn public_paths() -> BTreeSet<String> {
    let (modules, mut paths, mut parents, mut export) =
        (modules(), BTreeSet::new(), Vec::new(), String::new());
    for line in
        include_str!("../../src/lib.rs").lines().map(str::trim).filter(|line| !line.starts_with(['/', '#']))
    {
        if let Some(name) = line.strip_prefix("pub mod ") {
            parents.push(head(name));
        } else if line == "}" {
            parents.pop();
        } else {
            export.push_str(line);
        }
        if line.ends_with(';') {
            assert!(export.starts_with("pub use ") && !export.contains('*'), "re-export by name: {export}");
            for source in used_paths(&std::mem::take(&mut export)) {
                let name = source.rsplit("::").next().unwrap();
                let path = format!("{}::{name}", parents.join("::"));
                let members = scope(modules, &source).flat_map(|module| members(&module.code, name));
                paths.extend(members.map(|member| format!("{path}::{member}")));
                paths.insert(path);
            }
        }
    }
    paths
}

/// Returns the modules that can declare members of the item at `path`, after following a re-export from another crate.
fn scope<'a>(modules: &'a BTreeMap<String, Module>, path: &str) -> impl Iterator<Item = &'a Module> {
    let (parent, name) = path.trim_start_matches("quorate_").rsplit_once("::").unwrap();
    let mut exports = modules.get(parent).into_iter().flat_map(|module| &module.exports);
    let foreign =
        exports.find_map(|export| export.strip_prefix("quorate_")?.strip_suffix(name)?.strip_suffix("::"));
    let parent = foreign.unwrap_or(parent).to_owned();
    modules.iter().filter(move |(module, _)| module.starts_with(&parent)).map(|(_, module)| module)
}

/// Returns the public members that a module declares for a type, except hidden ones.
fn members(code: &str, name: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut lines = code.contains(name).then_some(code).into_iter().flat_map(str::lines);
    while let Some(line) = lines.next() {
        let Some(header) = line.strip_suffix(" {").filter(|header| header.contains(name)) else { continue };
        let words: Vec<_> = header.split(['<', '>']).step_by(2).flat_map(str::split_whitespace).collect();
        let indent = if header.starts_with(' ') { "    " } else { "" };
        // An indented type is an argument of `settings!` or `codes!`.
        let (declared, needs_pub) = match words[..] {
            ["impl", declared] | ["pub", "struct", declared] => (declared, indent.is_empty()),
            ["pub", "enum" | "trait", declared, ..] => (declared, false),
            [declared] if code.contains("codes! {") => (declared, false),
            _ => continue,
        };
        if head(declared) != name {
            continue;
        }
        let (end, mut is_hidden) = (format!("{indent}}}"), false);
        let block = lines.by_ref().take_while(|line| *line != end);
        for member in block.filter_map(|line| line.strip_prefix(indent)?.strip_prefix("    ")) {
            is_hidden |= member == "#[doc(hidden)]";
            if member.starts_with(char::is_alphabetic)
                && !std::mem::take(&mut is_hidden)
                && (member.starts_with("pub ") || !needs_pub)
            {
                let is_name = |word: &&str| !["pub", "const", "async", "fn", "type", "where"].contains(word);
                found.extend(member.split(' ').find(is_name).map(head));
            }
        }
    }
    found
}
