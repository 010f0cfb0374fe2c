//! Describes the settings with which a database answers a write before it is on the disk. A
//! failover is like a power cut for the database, so it loses such writes.

use crate::Source;

/// A database's settings for its commits.
#[derive(Debug)]
pub struct Durability {
    /// The texts with the settings. Each line has a key and a value, and a later line wins.
    pub sources: &'static [Source],
    /// The key whose value is a further file of settings.
    pub include_key: Option<&'static str>,
    /// The place at which an admin makes the change, worded to follow "set VALUE".
    pub place: &'static str,
    pub(crate) settings: &'static [CommitSetting],
}

/// One setting, with its values in lower case.
#[derive(Debug)]
pub(crate) struct CommitSetting {
    /// The line that keeps every commit. It begins with the key.
    pub(crate) advised: &'static str,
    /// The values that lose commits. An empty one stands for a key that is absent.
    pub(crate) lossy: &'static [&'static str],
}

/// Splits a line such as `key value`, `key = value` or `--some-key=value`.
#[must_use]
pub fn key_and_value(line: &str) -> Option<(String, &str)> {
    let (key, value) = line.trim().split_once([' ', '\t', '='])?;
    let key = key.trim_start_matches('-').replace('-', "_").to_lowercase();
    Some((key, value.trim_matches([' ', '\t', '=', '"', '\''])))
}

impl Durability {
    pub(crate) const NONE: Self = Self {
        sources: &[],
        include_key: None,
        place: "",
        settings: &[],
    };

    /// Returns the advised lines for those settings in `text` that lose commits.
    #[must_use]
    pub fn missing_lines(&self, text: &str) -> Vec<&'static str> {
        let is_lossy = |setting: &&CommitSetting| {
            let wanted = key_and_value(setting.advised).map(|(key, _)| key);
            let mut pairs = text.lines().rev().filter_map(key_and_value);
            let found = pairs.find(|(key, _)| Some(key) == wanted.as_ref());
            setting
                .lossy
                .contains(&&*found.map_or("", |(_, value)| value).to_lowercase())
        };
        self.settings
            .iter()
            .filter(is_lossy)
            .map(|setting| setting.advised)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_last_value_or_else_the_default_decides() {
        for (server, text, missing) in [
            ("Redis", "port 6379", "appendonly yes, appendfsync always"),
            (
                "Redis",
                "appendonly no\nAppendOnly \"YES\"\r\n# appendfsync always",
                "appendfsync always",
            ),
            ("Redis", "appendonly yes\nappendfsync always", ""),
            ("MariaDB", "--user=mysql", ""),
            (
                "MySQL",
                "--innodb-flush-log-at-trx-commit=2",
                "innodb_flush_log_at_trx_commit = 1",
            ),
            (
                "PostgreSQL",
                "fsync=on\nsynchronous_commit=off",
                "synchronous_commit = on",
            ),
            ("PostgreSQL", "synchronous_commit=local", ""),
        ] {
            let profile = crate::all().find(|profile| profile.name == server).unwrap();
            assert_eq!(
                profile.durability.missing_lines(text).join(", "),
                missing,
                "{text}"
            );
        }
    }
}
