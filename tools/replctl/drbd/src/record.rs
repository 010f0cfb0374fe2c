//! The durable record of a move: the step, and all that a later run cannot find out by looking.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use repl_base::Failure;
use repl_cluster::config::Node;
use repl_cluster::host::{atomic_file, bounded};
use repl_cluster::node::migration::{Progress, Step, finished_path, record_path};
use serde::{Deserialize, Serialize};

use super::metadata::Geometry;
use super::starters::boot::DRBD_UNIT;

/// The contents of `DATA_DIR/drbd.json`. Version 0.2 wrote only `resource` and `volume_bytes`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the stored keys are fixed")]
pub(super) struct Record {
    pub(super) resource: String,
    pub(super) step: Step,
    pub(super) under_pacemaker: bool,
    /// The size of each volume under DRBD. A larger volume has data where DRBD keeps its metadata.
    pub(super) volume_bytes: BTreeMap<String, u64>,
    /// The sector size of each volume under DRBD. `attach` takes it as its default.
    pub(super) sector_bytes: BTreeMap<String, u32>,
    /// DRBD's current UUID of each volume when this host took the disks.
    pub(super) taken_uuids: BTreeMap<String, u64>,
    /// Whether another host made the switch, so that these disks lack the writes since then.
    pub(super) has_old_copy: bool,
    /// The current UUID with which the way back gives the disks to DRBD.
    pub(super) returned_uuid: Option<u64>,
    /// The geometry of each volume's metadata under DRBD.
    pub(super) geometries: BTreeMap<String, Geometry>,
    /// The units that started DRBD at boot before the move.
    pub(super) boot_units: BTreeSet<String>,
    /// Whether `drbd.service` is one of them. Versions up to 0.6 have only this field.
    had_drbd_unit: bool,
    /// Whether DRBD stayed Primary when the switch had unmounted it. `None` if nobody has looked.
    pub(super) stayed_primary: Option<bool>,
    /// Whether the switch has promoted and disconnected DRBD only to mark the other hosts' disks.
    pub(super) is_outdating: bool,
    /// Whether `discard` has yet to fill this host's disks.
    pub(super) is_discarding: bool,
    pub(super) service: Service,
}

impl Record {
    /// Reads the record. Without one, the host is prepared for a move of `resource`.
    pub(super) fn load(node: &Node, resource: &str) -> Result<Self, Failure> {
        let read = || -> io::Result<Option<Self>> {
            let Some(Progress { step, .. }) = Progress::load(node)? else {
                return Ok(None);
            };
            let mut stored: Self = serde_json::from_slice(&bounded::read(record_path(node))?)?;
            stored
                .boot_units
                .extend(stored.had_drbd_unit.then(|| DRBD_UNIT.to_owned()));
            Ok(Some(Self { step, ..stored }))
        };
        let path = record_path(node).display().to_string();
        let record = read().map_err(|error| {
            failed!(
                "cannot read the progress of the move from {path}: {error}; run this as root, \
                 with the replctl that began the move"
            )
        })?;
        match record {
            Some(record) if record.resource == resource => Ok(record),
            Some(record) if !record.is_on_drbd() => Err(usage!(
                "{path} records a move of DRBD's resource {}, not of {resource}",
                record.resource
            )),
            _ => Ok(Self {
                resource: resource.to_owned(),
                ..Self::default()
            }),
        }
    }

    /// Whether DRBD has the disks, and no command is unfinished.
    pub(super) fn is_on_drbd(&self) -> bool {
        matches!(self.step, Step::Prepared | Step::Back)
    }

    /// Records `step`, with all other changes of this record.
    pub(super) fn save(&mut self, node: &Node, step: Step) -> Result<(), Failure> {
        let path = record_path(node);
        let next = Self {
            step,
            had_drbd_unit: self.boot_units.contains(DRBD_UNIT),
            ..self.clone()
        };
        let write = || {
            match std::fs::remove_file(finished_path(node)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            atomic_file::write(&path, &serde_json::to_string_pretty(&next)?, 0o600, true)
        };
        write().map_err(|e| failed!("cannot write {}: {e}", path.display()))?;
        self.step = step;
        Ok(())
    }
}

/// All that a move stops, and has to start again.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    /// The systemd units that use the volumes.
    pub(super) units: Vec<String>,
    /// The device as which each volume is attached.
    pub(super) devices: BTreeMap<String, String>,
    /// The mounts of the volumes, in the order in which they were made.
    pub(super) mounts: Vec<Mount>,
    /// Pacemaker's resources that ran before the move stopped the service.
    pub(super) resources: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mount {
    #[serde(default)]
    pub(super) volume: String,
    pub(super) target: String,
    pub(super) fstype: String,
    pub(super) options: String,
    /// The directory of the file system that is mounted. A bind mount may show only a part.
    pub(super) fsroot: String,
    pub(super) source: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;

    #[test]
    fn the_record_of_another_resource_counts_only_while_its_move_is_open() {
        let site = Site::new("a");
        let mut record = Record::load(site.node(), "r0").unwrap();
        record.boot_units.insert(DRBD_UNIT.into());
        for (step, is_open) in [
            (Step::Prepared, false),
            (Step::Switched, true),
            (Step::Back, false),
        ] {
            record.save(site.node(), step).unwrap();
            assert!(Record::load(site.node(), "r0").unwrap().had_drbd_unit);
            let other = Record::load(site.node(), "r00")
                .ok()
                .map(|r| (r.step, r.had_drbd_unit));
            assert_eq!(other, (!is_open).then_some((Step::Prepared, false)));
        }
    }

    #[test]
    fn the_end_of_an_earlier_move_does_not_finish_the_next_one() {
        let site = Site::new("a");
        std::fs::write(finished_path(site.node()), "").unwrap();
        Record::load(site.node(), "r0")
            .unwrap()
            .save(site.node(), Step::Switched)
            .unwrap();
        assert_eq!(
            Record::load(site.node(), "r0").unwrap().step,
            Step::Switched
        );
    }

    #[test]
    fn a_step_that_cannot_be_saved_is_not_reached_and_a_damaged_record_is_no_new_move() {
        let site = Site::new("a");
        let mut record = Record::load(site.node(), "r0").unwrap();
        std::fs::create_dir(record_path(site.node())).unwrap();
        assert!(record.save(site.node(), Step::Erasing).is_err());
        assert_eq!(record.step, Step::Prepared);

        std::fs::remove_dir(record_path(site.node())).unwrap();
        std::fs::write(record_path(site.node()), "{").unwrap();
        assert!(Record::load(site.node(), "r0").is_err());
    }

    #[test]
    fn a_record_of_version_0_6_names_its_boot_unit_and_no_geometry() {
        let site = Site::new("a");
        let text = r#"{"resource": "r0", "step": "switched", "had_drbd_unit": true}"#;
        std::fs::write(record_path(site.node()), text).unwrap();
        let mut record = Record::load(site.node(), "r0").unwrap();
        assert_eq!(Vec::from_iter(&record.boot_units), [DRBD_UNIT]);
        assert!(record.geometries.is_empty() && record.stayed_primary.is_none());

        record.boot_units.clear();
        record.save(site.node(), Step::Back).unwrap();
        assert!(
            Record::load(site.node(), "r0")
                .unwrap()
                .boot_units
                .is_empty()
        );
    }

    #[test]
    fn a_record_of_version_0_2_is_an_open_move_with_its_sizes() {
        let site = Site::new("a");
        std::fs::write(
            record_path(site.node()),
            r#"{"resource": "r0", "volume_bytes": {"db": 4096}}"#,
        )
        .unwrap();
        let record = Record::load(site.node(), "r0").unwrap();
        assert!(!record.is_on_drbd() && record.volume_bytes["db"] == 4096);
    }
}
