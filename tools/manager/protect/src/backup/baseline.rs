//! `DATA_DIR/backup-baseline`, which describes the files of this host's last good backup.
//!
//! The next backup needs it to leave files unread. It is never wrong, only missing or useless.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use repl_base::Failure;
use repl_base::system::tree::cannot;
use repl_cluster::config::Node;
use repl_cluster::host::durable;
use sha2::{Digest as _, Sha256};

/// The file's first line. Change it with the meaning of a [`Digest`].
const VERSION: &str = "baseline 1";

/// Enough for 60 million files.
const MIB_MAX: u64 = 1024;

/// Stands for some facts about one file. See `unchanged.rs`.
pub(super) type Digest = [u8; 16];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Baseline {
    /// The id of the backup.
    pub(super) snapshot: String,
    /// The record of its point.
    pub(super) record: String,
    pub(super) digests: BTreeSet<Digest>,
}

fn path(node: &Node) -> PathBuf {
    node.data_dir.join("backup-baseline")
}

impl Baseline {
    /// Reads and removes the file. So if a backup fails because of its parent, the next one has none.
    pub(super) fn take(node: &Node) -> Option<Self> {
        let bytes = repl_cluster::host::bounded::read_within(&path(node), MIB_MAX).ok()?;
        let _ = fs::remove_file(path(node));
        Self::decode(&bytes)
    }

    pub(super) fn save(&self, node: &Node) -> Result<(), Failure> {
        let path = path(node);
        durable::write_under_lock(&path, &self.encode()).map_err(cannot("write", &path))
    }

    /// Returns three lines, the digests, and a checksum. A lost digest would hide a change.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = format!("{VERSION}\n{}\n{}\n", self.snapshot, self.record).into_bytes();
        bytes.extend(self.digests.iter().flatten());
        bytes.extend(Sha256::digest(&bytes));
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, checksum) = bytes.split_last_chunk::<32>()?;
        let mut parts = body.splitn(4, |byte| *byte == b'\n');
        let mut line = || String::from_utf8(parts.next()?.to_vec()).ok();
        if Sha256::digest(body)[..] != checksum[..] || line()? != VERSION {
            return None;
        }
        Some(Self {
            snapshot: line()?,
            record: line()?,
            digests: parts.next()?.as_chunks().0.iter().copied().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_baseline_with_any_changed_or_missing_byte_is_refused() {
        let baseline = Baseline {
            snapshot: "ab12".to_owned(),
            record: "3.70".to_owned(),
            digests: [[b'\n'; 16], [0xff; 16]].into(),
        };
        let bytes = baseline.encode();
        assert_eq!(Baseline::decode(&bytes), Some(baseline));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!(Baseline::decode(&changed), None);
            assert_eq!(Baseline::decode(&bytes[..at]), None);
        }
    }

    #[test]
    fn the_baseline_of_a_release_belongs_to_its_last_backup() {
        for host in repl_testing::released::standbys() {
            let baseline = Baseline::take(&host.node).unwrap();
            let results = repl_cluster::node::backups::ResultFile::Run.load(&host.node);
            let snapshot = results.good.unwrap().snapshot.unwrap();
            assert!(baseline.snapshot.starts_with(&snapshot) && !baseline.digests.is_empty());
        }
    }
}
