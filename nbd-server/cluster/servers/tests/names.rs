//! Fails if the product's code decides by the name of a server. Such a fact belongs in a profile.
//!
//! A message or an example may name a server. A string that is only a name, a unit or a path may not,
//! and neither may one that is compared. Comments and tests are free.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The profiles, and the modules that each serve one server.
const OWNERS: [&str; 5] = [
    "nbd-server/cluster/servers/",
    "tools/manager/service/src/protocols",
    "tools/manager/service/src/audit/asterisk",
    "tools/manager/failover/src/declared/recovery",
    "tools/manager/protect/src/protect/freeswitch.rs",
];
/// Programs of a profile that also have other uses.
const GENERAL: [&str; 2] = ["php", "sqlite3"];
const BEFORE_COMPARED: [&str; 9] = [
    "==",
    "!=",
    "contains(",
    "_with(",
    "_prefix(",
    "_suffix(",
    "find(",
    "split_once(",
    "matches(",
];
const AFTER_COMPARED: [&str; 4] = ["==", "!=", "=>", "| "];

fn names() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for profile in servers::all() {
        names.insert(profile.name);
        names.extend(profile.units.iter().map(|unit| unit.stem()));
        names.extend(profile.pooled.iter().flat_map(|own| own.unit_prefixes));
        names.extend(profile.processes);
        let runners = profile.account.iter().flat_map(|own| own.runners);
        names.extend(runners.flat_map(|runner| runner.programs));
    }
    let names = names.into_iter().map(str::to_lowercase);
    names
        .filter(|name| !GENERAL.contains(&name.as_str()))
        .collect()
}

/// Returns the code without comments and with `"` for each string, and the strings.
fn split(mut rest: &str) -> (String, Vec<&str>) {
    let (mut code, mut strings) = (String::new(), Vec::new());
    while let Some(first) = rest.chars().next() {
        if rest.starts_with("//") {
            rest = rest.trim_start_matches(|c| c != '\n');
        } else if let Some(after) = rest.strip_prefix("'\"'").or(rest.strip_prefix("'\\\"'")) {
            rest = after;
        } else if let Some(inner) = rest.strip_prefix('"') {
            let before = code.trim_end_matches('#');
            let (is_raw, close) = (
                before.ends_with('r'),
                format!("\"{}", &code[before.len()..]),
            );
            let (bytes, mut end) = (inner.as_bytes(), 0);
            while !bytes[end..].starts_with(close.as_bytes()) {
                end += 1 + usize::from(!is_raw && bytes[end] == b'\\');
            }
            strings.push(&inner[..end]);
            code.push('"');
            rest = &inner[end + close.len()..];
        } else {
            code.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    (code, strings)
}

fn branches(source: &str, names: &BTreeSet<String>) -> Vec<String> {
    let product = source.split("#[cfg(test)]\nmod tests {").next();
    let (code, strings) = split(product.unwrap_or(source));
    let has_name = |text: &str| names.iter().any(|name| text.to_lowercase().contains(name));
    let between = Vec::from_iter(code.split('"').map(str::trim));
    let mut found = Vec::new();
    for (text, around) in strings.into_iter().zip(between.windows(2)) {
        let is_compared = BEFORE_COMPARED.iter().any(|end| around[0].ends_with(end))
            || AFTER_COMPARED
                .iter()
                .any(|start| around[1].starts_with(start));
        if has_name(text) && (is_compared || !text.contains(' ')) {
            found.push(text.to_owned());
        }
    }
    // A constant or a variant can stand for a name.
    let stands_for_name = |path: &&str| {
        path.contains("PhoneProtocol")
            || (path.starts_with("servers::")
                || path.ends_with("UNIT")
                || path.ends_with("::is_part_of"))
                && has_name(path)
    };
    let paths = code.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    found.extend(paths.filter(stands_for_name).map(str::to_owned));
    found
}

fn sources(path: PathBuf) -> Vec<PathBuf> {
    let stem = path.file_stem().expect("an entry has a name");
    if stem == "tests" || stem == "testing" {
        Vec::new()
    } else if path.is_dir() {
        let entries = fs::read_dir(path).expect("a directory of the sources");
        entries
            .flat_map(|entry| sources(entry.expect("an entry").path()))
            .collect()
    } else {
        Vec::from_iter(
            path.extension()
                .is_some_and(|end| end == "rs")
                .then_some(path),
        )
    }
}

#[test]
fn only_profiles_and_protocol_modules_know_a_server_by_its_name() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let files = ["replicator", "nbd-server", "tools"].map(|dir| sources(root.join(dir)));
    let (names, mut found, mut owners) = (names(), Vec::new(), BTreeSet::new());
    for file in files.concat() {
        let path = file.strip_prefix(&root).unwrap().to_str().unwrap();
        if let Some(owner) = OWNERS.into_iter().find(|owner| path.starts_with(owner)) {
            owners.insert(owner);
        } else {
            let own = branches(&fs::read_to_string(&file).unwrap(), &names);
            found.extend(own.iter().map(|text| format!("{path}: {text}")));
        }
    }
    assert_eq!(owners, OWNERS.into(), "an exception has no file");
    assert!(found.is_empty(), "move these to a profile: {found:#?}");
}

#[test]
fn a_branch_is_found_but_a_message_is_not() {
    for (source, count) in [
        (r#"if unit == "mysql.service" {}"#, 1),
        (r#"const A: [&str; 2] = ["psql", "/etc/asterisk"];"#, 2),
        (r#"f('"', r"\"); text.contains("MariaDB fails")"#, 1),
        (r#"match profile.name { "PostgreSQL (RHEL)" => {} }"#, 1),
        ("unit == freeswitch::UNIT", 1),
        ("protocol == PhoneProtocol::Asterisk", 1),
        (r#"say("use \"asterisk\""); // "mysql""#, 0),
    ] {
        assert_eq!(branches(source, &names()).len(), count, "{source}");
    }
}
