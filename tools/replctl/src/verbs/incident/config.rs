//! Writes a config again, with only the values that are known to be harmless. A new key with a text
//! is left out until it is listed here.

use std::path::Path;

use repl_cluster::config::{Config, ConfigError};
use toml::{Table, Value};

use super::filter::REMOVED;

/// The keys whose texts are names, addresses, paths or fixed words, by their tables.
const PLAIN: &[(&str, &str)] = &[
    ("", "resource default_memory"),
    (
        "node",
        "name address spare_addresses data_dir run_dir nbd_listen role daemon undo_size undo_dir",
    ),
    ("volume", "name size store"),
    ("journal", "size device"),
    ("undo", "size keep"),
    ("policy", "on_no_quorum ack resync_without_room memory"),
    ("tls", "secret ca cert key"),
    ("scrub", "every rate"),
    ("backup", "restic keep mount every timeout"),
    (
        "service",
        "mount directories address interface units links carry compare local essential",
    ),
    ("service", "gateway other_gateways prefer"),
    ("failover", "unit"),
    ("watchdog", "device"),
    ("metrics", "listen"),
    ("web", "listen read cert key"),
    ("web.service", "name unit"),
];

/// The keys with a command line, of which only the first word is shown.
const COMMANDS: &[(&str, &str)] = &[
    ("backup", "command"),
    ("service", "probe calls provider"),
    ("failover", "command provider"),
    ("fencing", "handler"),
    ("notify", "command"),
    ("web", "phones"),
    ("web.service", "status start stop"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Command,
    Unknown,
}

#[derive(Default)]
pub(super) struct Shown {
    /// TOML without the comments.
    pub(super) text: String,
    /// The values that `text` lacks, wholly or in part.
    pub(super) withheld: Vec<String>,
}

pub(super) fn shown(file: &Path, text: &str) -> Shown {
    let mut shown = Shown::default();
    // In an invalid file, any key or value may be a secret in the wrong place.
    shown.text = match (Config::parse(file, text), text.parse::<Table>()) {
        (Ok(_), Ok(mut table)) => {
            withhold_in(&mut table, "", Kind::Unknown, &mut shown.withheld);
            table.to_string()
        }
        (Err(ConfigError::Refused { line, .. }), _) => {
            format!(
                "# The file is left out, because it has an error on line {line}. See check.txt.\n"
            )
        }
        _ => "# The file is left out, because it cannot be read.\n".to_owned(),
    };
    shown
}

fn withhold_in(table: &mut Table, path: &str, outer: Kind, withheld: &mut Vec<String>) {
    for (key, value) in table {
        let is_in = |list: &[(&str, &str)]| {
            let mut own = list.iter().filter(|(table, _)| *table == path);
            own.any(|(_, keys)| keys.split(' ').any(|known| known == key))
        };
        let kind = match (is_in(PLAIN), is_in(COMMANDS)) {
            (true, _) => Kind::Plain,
            (_, true) => Kind::Command,
            // The keys below `mount` and `directories` are the names of volumes.
            _ => outer,
        };
        let path = format!("{path}.{key}");
        withhold(value, path.trim_start_matches('.'), kind, withheld);
    }
}

fn withhold(value: &mut Value, path: &str, kind: Kind, withheld: &mut Vec<String>) {
    match value {
        Value::Table(table) => withhold_in(table, path, kind, withheld),
        Value::Array(values) => {
            for value in values {
                withhold(value, path, kind, withheld);
            }
        }
        Value::String(text) if kind != Kind::Unknown && is_plain(text) => {}
        Value::String(text) => {
            let program = text.split_whitespace().next();
            let rest = match program.filter(|word| kind == Kind::Command && is_plain(word)) {
                Some(program) => format!("{program} {REMOVED}"),
                None => REMOVED.to_owned(),
            };
            withheld.push(std::mem::replace(text, rest));
        }
        _ => {}
    }
}

/// Whether a text has no argument, assignment or URL.
fn is_plain(text: &str) -> bool {
    let is_allowed = |c: char| c.is_alphanumeric() || "._-+/:%@[]".contains(c);
    text.chars().all(is_allowed) && !text.contains("://")
}

#[cfg(test)]
mod tests {
    use repl_cluster::config::keys::SECTIONS;

    use super::*;

    const BASE: &str = "resource = 'pbx' # comment\njournal.size = '16MiB'\n\
        volume = [{ name = 'db', size = 4194304 }]\n\
        node = [{ name = 'a', address = '10.0.0.1:1', data_dir = '/d', run_dir = '/r' }]\n";

    #[test]
    fn each_listed_key_exists() {
        for (table, keys) in PLAIN.iter().chain(COMMANDS) {
            let section = SECTIONS
                .iter()
                .find(|s| s.header.trim_matches(['[', ']']) == *table);
            for name in keys.split(' ') {
                assert!(
                    section.unwrap().keys.iter().any(|key| key.name == name),
                    "{name}"
                );
            }
        }
    }

    #[test]
    fn a_command_keeps_its_program_and_a_hash_or_a_comment_nothing() {
        let more = "[notify]\ncommand = '/bin/post https://u:p@h'\n\
                    [service]\nmount = { db = '/srv/db' }\nprobe = 'command:PW=x ask'\ncalls = 'asterisk'\n\
                    [web]\nlisten = '0.0.0.0:9784'\n\
                    [web.passwords]\nanna = '$argon2id$v=19$m=8,t=1,p=1$c2FsdA$aGFzaA'\n";
        let shown = shown("pbx.toml".as_ref(), &format!("{BASE}{more}"));
        repl_testing::assert_contains(
            &shown.text,
            &[
                "size = 4194304",
                "db = \"/srv/db\"",
                "command = \"/bin/post [removed]\"",
                "probe = \"[removed]\"",
                "calls = \"asterisk\"",
                "anna = \"[removed]\"",
            ],
        );
        assert!(!shown.text.contains("comment"), "{}", shown.text);
        assert_eq!(shown.withheld.len(), 3);
    }

    #[test]
    fn an_invalid_file_shows_only_the_line_of_its_error() {
        for more in ["[tls]\nsecret = 'swordfish'", "\nswordfish"] {
            let text = shown("pbx.toml".as_ref(), &format!("{BASE}{more}")).text;
            assert!(text.contains("line 6") && !text.contains("sword"), "{text}");
        }
    }
}
