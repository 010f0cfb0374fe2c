use std::path::Path;

use super::*;
use crate::config::Config;

/// A config with every table, and only the required keys. Each table ends with an empty line.
const MINIMAL: &str = r#"resource = "pbx"

[[node]]
name = "a"
address = "127.0.0.1:7001"
data_dir = "/data/a"
run_dir = "/run/a"

[[node]]
name = "b"
address = "127.0.0.1:7002"
data_dir = "/data/b"
run_dir = "/run/b"

[[volume]]
name = "db"
size = "1GiB"

[journal]
size = "1GiB"

[undo]
size = "1GiB"

[policy]

[tls]

[scrub]

[backup]
command = "/bin/backup"

[failover]
command = "/bin/pbx"

[fencing]
handler = "/bin/fence"

[watchdog]
device = "/dev/watchdog"

[notify]
command = "/bin/notify"

[metrics]
listen = "127.0.0.1:9783"

[web]
listen = "127.0.0.1:9784"

[web.passwords]
anna = "$argon2id$v=19$m=8,t=1,p=1$c2FsdA$aGFzaA"

[[web.service]]
unit = "asterisk.service"

"#;

fn parse(text: &str) -> Option<Config> {
    Config::parse(Path::new("pbx.toml"), text).ok()
}

/// The minimal config with one key set, or removed. All other keys keep their line numbers.
fn with(section: &Section, key: &Key, value: Option<&str>) -> Option<Config> {
    // `[service]` excludes the command of `[failover]`.
    let text = match section.header {
        "[service]" => MINIMAL.replace(
            "[failover]\ncommand = \"/bin/pbx\"",
            "[service]\nmount = { db = \"/srv/pbx\" }",
        ),
        _ => MINIMAL.to_owned(),
    };
    assert!(parse(&text).is_some());
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let start = lines.iter().position(|line| line == section.header);
    let start = start.filter(|_| !section.header.is_empty()).unwrap_or(0);
    let assignment = format!("{} = ", key.name);
    let mut table = lines[start..].iter_mut();
    let line = table.find(|line| line.is_empty() || line.starts_with(&assignment));
    *line.unwrap() = value.map_or(String::new(), |value| assignment + value);
    parse(&lines.join("\n"))
}

fn all_keys() -> impl Iterator<Item = (&'static Section, &'static Key)> {
    SECTIONS
        .iter()
        .flat_map(|section| section.keys.iter().map(move |key| (*section, key)))
}

#[test]
fn writing_the_documented_default_changes_nothing() {
    for (section, key) in all_keys() {
        if let Some(default) = key.default_toml() {
            let minimal = with(section, key, None).unwrap();
            let config = with(section, key, Some(&default));
            assert_eq!(config.as_ref(), Some(&minimal), "{}", key.name);
        }
    }
}

#[test]
fn the_parser_reads_every_key_and_needs_the_required_ones() {
    for (section, key) in all_keys() {
        let name = (section.header, key.name);
        assert!(with(section, key, Some("[1]")).is_none(), "{name:?}");
        if key.default().is_none() {
            assert!(with(section, key, None).is_none(), "{name:?}");
        }
    }
}

#[test]
fn the_documented_limits_are_the_parsers() {
    for (section, key) in all_keys() {
        let accepts = |value: i64| with(section, key, Some(&value.to_string())).is_some();
        match &key.values {
            Values::Described(_) => {}
            Values::Milliseconds(range) | Values::MillisecondsOrZero(range) => {
                let (least, most) = (i64::from(*range.start()), i64::from(*range.end()));
                let accepted = [least - 1, least, most, most + 1].map(accepts);
                assert_eq!(accepted, [false, true, true, false], "{}", key.name);
            }
            Values::BytesAtLeast(least) => {
                let least = i64::try_from(*least).unwrap();
                assert!(accepts(least) && !accepts(least - 4096), "{}", key.name);
            }
        }
    }
}
