//! The rule that keeps an edit from doing harm, for every key and every file that a start or a reload
//! of `repld` reads. The manual's table is generated from this one.
//!
//! Neither may destroy data or stop the writes unasked. The tests fail for a key or a file of
//! `data_dir` that has no row, and try the keys of the rules for data on a real node.

/// The protection against a careless edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// The edit cannot destroy data or stop the writes.
    Harmless,
    /// The key exists to choose a wait or a loss, so the edit asks for it.
    Requested,
    /// Only a start applies the edit (`config/adjust.rs`, `startup/changes.rs`).
    Deferred,
    /// The superblock records the value (`startup.rs`).
    Identity,
    /// The key leads to data, which the node recognizes (`startup/changes.rs`, `node/stores.rs`).
    Place,
    /// The superblock has the value in force (`backing_files.rs`, `control/adjust.rs`).
    Size,
    /// The edit can destroy undo points (`startup/undo.rs`, `control/adjust/undo.rs`).
    Points,
    /// The edit can cost the node its peers (`control/adjust/peers.rs`).
    Peers,
    /// The service gets the edit, and `repld` only passes it on.
    Service,
    /// The file is the node's own record, without which the node starts too.
    Record,
}

/// The keys and the files under one rule.
#[derive(Debug)]
pub struct Row {
    /// The rule.
    pub rule: Rule,
    /// What `adjust` and SIGHUP do with an edit.
    pub reload: &'static str,
    /// What a start does with an edit.
    pub start: &'static str,
    /// The keys, each after its table and a dot.
    pub keys: &'static [&'static str],
    /// The files of `data_dir`. A file that a key names is under the rule of that key.
    pub files: &'static [&'static str],
}

/// One row for each rule.
#[rustfmt::skip]
pub const TABLE: &[Row] = &[
    Row {
        rule: Rule::Points,
        reload: "Asks if the change destroys undo points. SIGHUP and `restart` refuse it",
        start: "Keeps the earlier settings if the change destroys points, and reports `undo-kept`",
        keys: &["undo.size", "undo.keep", "node.undo_size", "node.undo_dir"],
        files: &["undo.rings"],
    },
    Row {
        rule: Rule::Peers,
        reload: "Refuses a change that cuts the node off from its peers. That includes the contents of \
                 the secret and of the certificates",
        start: "Applies it. `status` names each peer that the node cannot reach",
        keys: &[
            "node.name", "node.address", "node.spare_addresses", "policy.lease_ms",
            "policy.continue_alone", "tls.insecure", "tls.secret", "tls.ca", "tls.cert", "tls.key",
        ],
        files: &[],
    },
    Row {
        rule: Rule::Size,
        reload: "Adds and grows volumes on the Primary. It shrinks and removes nothing",
        start: "Keeps the volumes and sizes that the node has",
        keys: &["volume.name", "volume.size", "journal.size"],
        files: &[],
    },
    Row {
        rule: Rule::Place,
        reload: "Refuses a path that leads to other data",
        start: "Writes to no file of another node or program. It fails, or runs without that store",
        keys: &["node.data_dir", "volume.store", "journal.device"],
        files: &["meta", "journal", "sums", "stage", "lock", "run_dir"],
    },
    Row {
        rule: Rule::Identity,
        reload: "Refuses it",
        start: "Fails, and changes no data",
        keys: &["resource", "node.role"],
        files: &[],
    },
    Row {
        rule: Rule::Deferred,
        reload: "Leaves it to the next start, and refuses it if that start would fail",
        start: "Applies it",
        keys: &[
            "default_memory", "node.run_dir", "node.daemon", "policy.memory", "failover.command",
            "failover.unit",  "failover.start_delay_ms", "failover.stop_timeout_ms",
            "watchdog.device", "watchdog.after_ms",
        ],
        files: &[],
    },
    Row {
        rule: Rule::Requested,
        reload: "Applies it. The key itself chooses when writes wait or fail, or old data goes",
        start: "Applies it",
        keys: &[
            "volume.read_only", "volume.multi_writer", "policy.on_no_quorum", "policy.ack",
            "policy.disk_timeout_ms",
            "policy.drop_after_ms", "policy.disconnect_clients_after_ms",
            "policy.resync_without_room", "fencing.handler", "fencing.timeout_ms", "backup.keep",
            "backup.keep_months", "failover.early",
        ],
        files: &[],
    },
    Row {
        rule: Rule::Service,
        reload: "Passes it to `auto-failover`, and names a fault that would fail the service's next start",
        start: "Applies it",
        keys: &[
            "service.mount", "service.directories", "service.address", "service.interface",
            "service.send_from_address", "service.units", "service.links", "service.carry",
            "service.compare", "service.local", "service.essential", "service.probe", "service.calls",
            "service.recover_calls", "service.gateway", "service.other_gateways",
            "service.network_move_wait_ms", "service.provider", "service.prefer", "failover.provider",
        ],
        files: &[],
    },
    Row {
        rule: Rule::Harmless,
        reload: "Applies it",
        start: "Applies it",
        keys: &[
            "node.nbd_listen", "scrub.every", "scrub.rate", "backup.restic", "backup.read_percent",
            "backup.command", "backup.mount", "backup.every", "backup.hour", "backup.timeout",
            "notify.command", "notify.after_ms", "notify.timeout_ms", "metrics.listen",
            "metrics.token_sha256", "web.listen", "web.read", "web.phones", "web.cert", "web.key",
            "web.service.name", "web.service.unit",
            "web.service.status", "web.service.start", "web.service.stop",
        ],
        files: &[],
    },
    Row {
        rule: Rule::Record,
        reload: "Does not depend on it",
        start: "Continues without a file that it cannot read",
        keys: &[],
        files: &[
            "sums.summary", "sums.previous",
            "undo.json", "verify.json", "devices.json", "hardware.json", "paths.json",
            "holds.json", "orders.json", "offer.json", "failed-drill", "last-served", "events",
            "protect.json", "protect.lock", "backup.json", "backup-run.json", "backup-storage.json",
            "drbd.json", "drbd.finished", "page.pem",
        ],
    },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;
    use crate::config::keys::SECTIONS;

    #[test]
    fn every_key_has_exactly_one_rule() {
        let mut listed = Vec::from_iter(
            TABLE
                .iter()
                .flat_map(|row| row.keys)
                .map(|key| key.to_string()),
        );
        let mut known = Vec::new();
        for section in SECTIONS {
            let table = section.header.trim_matches(['[', ']']);
            let path = |name| format!("{table}.{name}").trim_start_matches('.').to_owned();
            known.extend(section.keys.iter().map(|key| path(key.name)));
        }
        listed.sort();
        known.sort();
        assert_eq!(
            listed, known,
            "decide what an edit of a new key does, and give it a row"
        );
    }

    /// Adds the names that the code below `dir` joins to `data_dir`.
    fn collect_files(dir: &Path, names: &mut BTreeSet<String>) {
        for path in dir.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                collect_files(&path, names);
                continue;
            }
            let text = String::from_utf8_lossy(&std::fs::read(&path).unwrap()).into_owned();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let code = String::from_iter(code.split_whitespace());
            let rests = code.split("data_dir.join(\"").skip(1);
            names.extend(rests.map(|rest| rest.split('"').next().unwrap().to_owned()));
        }
    }

    #[test]
    fn every_file_of_data_dir_has_a_rule() {
        let mut names = BTreeSet::new();
        collect_files(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(".."),
            &mut names,
        );
        assert!(names.contains("meta"));
        names.retain(|name| TABLE.iter().all(|row| !row.files.contains(&name.as_str())));
        assert_eq!(
            names,
            BTreeSet::new(),
            "decide what a start does without these files"
        );
    }
}
