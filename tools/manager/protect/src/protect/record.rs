//! The durable record of `replctl protect`: the step, and all that a later run cannot find out by
//! looking.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use repl_base::Failure;
use repl_base::system::tree::cannot;
use repl_cluster::config::Node;
use repl_cluster::host::{bounded, durable};
use repl_cluster::manager::admin::inventory::{Spares, Step};
use repl_cluster::manager::config::service::VirtualAddress;
use repl_cluster::manager::node::protection::record_path;
use repl_service::uncopied::Uncopied;
use serde::{Deserialize, Serialize};

use super::facts::{Milestone, Progress};
use super::units::UnitState;

/// The contents of `DATA_DIR/protect.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) step: Step,
    /// The section of an unfinished run, which the config may lack.
    pub(super) section: String,
    /// The keys that `protect` adds to `[policy]`, or has added.
    pub(super) settings: toml::Table,
    /// The size in the `[undo]` that `protect` adds, or has added.
    pub(super) undo_bytes: Option<u64>,
    /// The spare addresses that `protect` adds, or has added.
    pub(super) spares: Spares,
    /// Whether the config had no section before the run.
    pub(super) adds_section: bool,
    /// Whether `auto-failover` had the service before the run, so that local data may be old.
    pub(super) was_supervised: bool,
    /// Whether the node was Primary before the run.
    pub(super) was_primary: bool,
    /// Whether another host had a section before the run, or did not answer.
    pub(super) is_shared: bool,
    /// Whether the volumes have all directories, and no start on them has failed.
    pub(super) can_start: bool,
    /// The new parts of a supervised service. `auto-failover` reads this key.
    pub(super) uncopied: Uncopied,
    /// Identifies the operator's settings at the time of the plan.
    pub(super) config_digest: Option<String>,
    /// The units as they were before they were stopped.
    pub(super) units: Vec<UnitState>,
    /// The units that the last command or its rescue has given that state back.
    pub(super) restored_units: BTreeSet<String>,
    pub(super) milestone: Milestone,
    /// The virtual addresses that this host had as its own, each with its interface.
    pub(super) addresses: Vec<(VirtualAddress, String)>,
    /// The volumes whose mount returns with the local units.
    pub(super) by_hand: BTreeSet<String>,
    /// The volume that was blank when `mkfs` began, until `mkfs` has ended.
    pub(super) formatting: Option<String>,
    /// The fingerprint of each finished copy, by its directory, until the service has started. A
    /// copy that still has this fingerprint has no data that the local directory lacks.
    pub(super) copies: BTreeMap<PathBuf, u64>,
    /// The progress of an unfinished `replctl restore`.
    pub(super) restore: Option<super::restore::Progress>,
    /// The name under which `--undo` keeps each original directory.
    pub(super) asides: BTreeMap<PathBuf, PathBuf>,
    /// The node's epoch and last record when the service left the disk. `repld` reads this key.
    pub(super) reverted_at: Option<(u64, u64)>,
    /// The epoch in which this host was first protected. `repld` reads this key.
    pub(super) protected_in_epoch: Option<u64>,
    /// The epoch in which a revert has taken this host out as a standby. `repld` reads this key.
    pub(super) left_in_epoch: Option<u64>,
}

impl Record {
    pub(super) fn load(node: &Node) -> Result<Self, Failure> {
        let path = record_path(node);
        let read = || match bounded::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        };
        read().map_err(cannot("read the progress from", &path))
    }

    pub(super) fn progress(&self) -> Progress {
        Progress {
            stage: self.step,
            adds_section: self.adds_section,
            was_supervised: self.was_supervised,
            was_primary: self.was_primary,
            is_shared: self.is_shared,
            can_start: self.can_start,
        }
    }

    /// Records `progress`, with all other changes of this record.
    pub(super) fn save_progress(&mut self, node: &Node, progress: Progress) -> Result<(), Failure> {
        self.adds_section = progress.adds_section;
        self.was_supervised = progress.was_supervised;
        self.was_primary = progress.was_primary;
        self.is_shared = progress.is_shared;
        self.can_start = progress.can_start;
        self.save(node, progress.stage)
    }

    /// Records `step`, with all other changes of this record.
    pub(super) fn save(&mut self, node: &Node, step: Step) -> Result<(), Failure> {
        let (path, before) = (record_path(node), std::mem::replace(&mut self.step, step));
        let write = || durable::write_under_lock(&path, &serde_json::to_vec_pretty(self)?);
        write()
            .map_err(cannot("write", &path))
            .inspect_err(|_| self.step = before)
    }
}

#[cfg(test)]
mod tests {
    use repl_testing::released::{active_hosts, assert_read_whole, standbys};

    use super::*;

    #[test]
    fn the_record_of_a_release_opens_whole() {
        for host in active_hosts().iter().chain(&standbys()) {
            let record = Record::load(&host.node).unwrap();
            assert_eq!(record.step, Step::Protected);
            assert_read_whole(&record_path(&host.node), serde_json::to_value(record));
        }
    }
}
