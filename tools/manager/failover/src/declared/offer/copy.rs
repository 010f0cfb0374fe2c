//! This host's copy of the record. The copy with the greatest version replaces the others.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;

use repl_cluster::admin::protocol::Request;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::{bounded, durable};
use repl_cluster::manager::admin::offer::record_path;
use repl_service::files::summary::{fetch_text, write_private};
use repl_service::offer::Record;

use super::board::{Host, unix_time};
use crate::reporter::millis;

/// A record can change while it is fetched, so the first failures are not reported.
const QUIET_FAILURES: u32 = 5;

pub(super) struct RecordCopy {
    pub(super) record: Record,
    saved: Record,
    /// The last failure of this turn.
    failure: Option<String>,
    failed_turns: u32,
}

impl RecordCopy {
    /// A missing or damaged file has version 0, so any peer's copy replaces it.
    pub(super) fn load(node: &Node) -> Self {
        let bytes = bounded::read(record_path(node)).unwrap_or_default();
        let record: Record = serde_json::from_slice(&bytes).unwrap_or_default();
        Self {
            saved: record.clone(),
            record,
            failure: None,
            failed_turns: 0,
        }
    }

    pub(super) fn saved_version(&self) -> u64 {
        self.saved.version
    }

    /// Begins a turn. A host that `has_looked` at its own service keeps its entries.
    pub(super) fn follow(
        &mut self,
        config: &Config,
        node: &Node,
        peers: &BTreeMap<String, Host>,
        has_looked: bool,
    ) {
        self.failure = None;
        for (name, peer) in peers {
            match &peer.offer {
                Some(theirs) if theirs.version > self.record.version && has_looked => {
                    let drills = &mut self.record.drills;
                    drills.passed_at = drills.passed_at.max(theirs.drills.passed_at);
                    drills.failed_at = drills.failed_at.max(theirs.drills.failed_at);
                    self.record.version = theirs.version.saturating_add(1);
                }
                Some(theirs) if theirs.version > self.record.version => {
                    match fetch(config, node, name, theirs.version) {
                        Ok(record) => {
                            self.record = record;
                            self.write(node);
                        }
                        Err(why) => self.failure = Some(why),
                    }
                }
                _ => {}
            }
        }
    }

    /// Ends a turn, and gives its changes a new version.
    pub(super) fn save(&mut self, node: &Node) {
        if self.record != self.saved {
            // The clock decides only between hosts that could not reach each other.
            self.record.version = millis(unix_time()).max(self.record.version.saturating_add(1));
            self.write(node);
        }
        self.failed_turns = match self.failure {
            Some(_) => self.failed_turns.saturating_add(1),
            None => 0,
        };
    }

    fn write(&mut self, node: &Node) {
        let file = record_path(node);
        let write = || -> io::Result<()> {
            write_private(&file, &serde_json::to_vec(&self.record)?)?;
            File::open(&file)?.sync_all()?;
            durable::sync_name(&file)
        };
        match write() {
            Ok(()) => self.saved.clone_from(&self.record),
            Err(error) => {
                self.failure = Some(format!("cannot write {}: {}", file.display(), error.kind()))
            }
        }
    }

    pub(super) fn fault(&self, node: &Node) -> Option<String> {
        let why = self
            .failure
            .as_ref()
            .filter(|_| self.failed_turns > QUIET_FAILURES)?;
        Some(format!(
            "{} lacks the current record of the ports and trunks: {why}",
            node.name
        ))
    }
}

fn fetch(config: &Config, node: &Node, peer: &str, version: u64) -> Result<Record, String> {
    let request = |offset_bytes| Request::OfferRecord { offset_bytes };
    let text = fetch_text(config, node, peer, request).map_err(|failure| failure.line())?;
    let record = serde_json::from_str::<Record>(&text).ok();
    record
        .filter(|record| record.version == version)
        .ok_or_else(|| format!("the copy of {peer} is damaged, or keeps changing"))
}
