//! Compares configs: a file with the config that runs, and the files of two hosts by checksums.

use std::collections::BTreeMap;

use super::{Config, Node, keys};

/// Names the sections in which `file` differs from the config that runs. Volumes are left out,
/// because `resize` and `add-volume` change them before the file is edited.
#[must_use]
pub fn changed_sections(file: &Config, node: &Node, runs: &Config) -> Vec<&'static str> {
    let parts = [
        ("[[node]]", !file.has_same_nodes(runs)),
        ("[policy]", file.policy != runs.policy),
        ("[scrub]", file.scrub != runs.scrub),
        (
            "[backup]",
            runs.node(&node.name)
                .is_ok_and(|(_, n)| n.backup() != node.backup()),
        ),
        ("[fencing]", file.fence_peer != runs.fence_peer),
        ("[notify]", file.notify != runs.notify),
        ("[failover]", file.failover != runs.failover),
        ("[service]", file.service != runs.service),
        ("[tls]", file.tls != runs.tls),
    ];
    let changed = parts.iter().filter(|(_, is_changed)| *is_changed);
    changed.map(|(part, _)| *part).collect()
}

/// Returns a checksum for each top-level key of a config. Comments and the order of keys do not count.
pub fn checksums(text: &str) -> BTreeMap<String, u32> {
    let mut sums = of_table(text.parse().unwrap_or_default());
    // A script that passes only the secret to the other hosts' `init` must get a healthy cluster.
    sums.remove(keys::DEFAULT_MEMORY);
    sums
}

/// Returns a checksum for each key of `[service]`.
pub(crate) fn service_checksums(text: &str) -> BTreeMap<String, u32> {
    match text
        .parse::<toml::Table>()
        .unwrap_or_default()
        .remove("service")
    {
        Some(toml::Value::Table(table)) => of_table(table),
        _ => BTreeMap::new(),
    }
}

fn of_table(table: toml::Table) -> BTreeMap<String, u32> {
    let checksum = |(key, value): (String, toml::Value)| {
        let mut value = serde_json::to_value(value).unwrap_or_default();
        value.sort_all_objects();
        (key, crc32fast::hash(value.to_string().as_bytes()))
    };
    table.into_iter().map(checksum).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_may_differ_in_their_default_memory() {
        assert_eq!(checksums("x = 1"), checksums("x = 1\ndefault_memory = 2"));
    }

    #[test]
    fn only_the_values_change_a_checksum() {
        for sums in [checksums, service_checksums] {
            let model = sums("[service]\nx = 1\ny = 2");
            assert_eq!(model, sums("# Same.\r\nservice = { y = 2, x = 1 }"));
            assert_ne!(model, sums("[service]\nx = 1\ny = 3"));
        }
    }
}
