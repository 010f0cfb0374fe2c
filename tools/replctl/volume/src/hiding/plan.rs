//! Decides which disks are hidden, and which devices udev must look at again.

use std::path::{Path, PathBuf};

use super::devices::{self, Device, Devices};
use super::identity::Identity;
use super::links;
use super::rules::{self, Entry, MARK};

/// The place of a volume's store.
#[derive(Debug)]
pub(super) enum Place {
    /// A file, or a disk that must stay visible.
    Visible,
    Device {
        number: String,
        /// The names through which the config reaches the device.
        chain: Vec<PathBuf>,
    },
    /// The path may lead to another disk, so the volume's rule stays as it is.
    Unknown,
}

impl Place {
    /// The caller must know that `path` leads to the store.
    pub(super) fn of(path: &Path) -> Self {
        match devices::number_at(path) {
            Some(number) => Self::Device {
                number,
                chain: links::chain(path),
            },
            None if path.is_file() => Self::Visible,
            None => Self::Unknown,
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The new rules, if they change. An empty text removes the file.
    pub(super) text: Option<String>,
    /// The devices that need an event, by their paths in sysfs.
    pub(super) events: Vec<PathBuf>,
    /// Whether a disk is no longer hidden.
    pub(super) releases_disk: bool,
}

impl Plan {
    /// `present` is the text of the rules, and `places` has all volumes of the node. Rules with the
    /// identities in `missed` have not matched their disks.
    pub(super) fn new(
        resource: &str,
        present: &str,
        places: &[(String, Place)],
        all: &Devices,
        missed: &[Identity],
    ) -> Result<Self, String> {
        let (old, mut new) = (rules::entries(present), Vec::new());
        for (volume, place) in places {
            let before = old.iter().find(|entry| entry.volume == *volume);
            new.extend(match place {
                Place::Visible => None,
                Place::Unknown => before.and_then(|entry| {
                    let disk = entry.disk.corrected(all)?;
                    Some(Entry { disk, ..entry.clone() })
                }),
                Place::Device { number, chain } => {
                    let is_known = |d: &&Device| !d.property("USEC_INITIALIZED").is_empty();
                    let device = all.numbered(number).filter(is_known).ok_or_else(|| {
                        format!("udev has not examined the store of volume {volume} yet: run udevadm trigger -s block")
                    })?;
                    let is_hidden = device.property(MARK) == resource;
                    let works = |disk: &Identity| is_hidden && before.is_some_and(|entry| entry.disk == *disk);
                    // If all have missed, the best one stays, from which `check` learns of that.
                    let candidates = Identity::candidates(device, all).into_iter();
                    let best = candidates.min_by_key(|disk| (!works(disk), missed.contains(disk)));
                    best.map(|disk| Entry {
                        volume: volume.clone(),
                        disk,
                        kept_links: links::endangered(chain, device),
                    })
                }
            });
        }
        let text = Some(rules::text(resource, &new)).filter(|text| text != present);
        let stores = all
            .0
            .iter()
            .filter(|d| new.iter().any(|entry| entry.hides(d)));
        let hidden = Vec::from_iter(stores.flat_map(|store| all.with_partitions(store)));
        // An interrupted run may have written the rules without sending the events.
        let needs_event = |device: &&Device| match hidden.contains(device) {
            true => text.is_some() || device.property(MARK) != resource,
            false => device.property(MARK) == resource,
        };
        Ok(Self {
            events: all.0.iter().filter(needs_event).map(Device::sys).collect(),
            releases_disk: old
                .iter()
                .filter(|was| !missed.contains(&was.disk))
                .any(|was| new.iter().all(|is| is.disk != was.disk)),
            text,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HIDDEN: &str = "vdc ID_SERIAL=own REPLICATOR_STORE=pbx";
    const OTHER: &str = "vdb ID_SERIAL=other";

    /// The store is the first device.
    fn first(path: &str) -> Option<Place> {
        Some(Place::Device {
            number: "8:0".into(),
            chain: vec![path.into()],
        })
    }

    fn plan(present: &str, place: Option<Place>, lines: &[&str]) -> Result<Plan, String> {
        let places = Vec::from_iter(place.map(|place| ("db".to_owned(), place)));
        Plan::new("pbx", present, &places, &Devices::sample(lines), &[])
    }

    fn written() -> String {
        plan("", first(""), &["vdb ID_SERIAL=own"])
            .unwrap()
            .text
            .unwrap()
    }

    #[test]
    fn renamed_disks_change_nothing() {
        assert_eq!(
            plan(&written(), Some(Place::Unknown), &[OTHER, HIDDEN]),
            Ok(Plan::default())
        );
        assert_eq!(
            plan(&written(), first(""), &[HIDDEN, OTHER]),
            Ok(Plan::default())
        );
        assert_eq!(
            plan("", Some(Place::Unknown), &[OTHER]),
            Ok(Plan::default())
        );
    }

    #[test]
    fn a_removed_or_moved_store_is_released_but_not_that_of_another_resource() {
        for place in [None, Some(Place::Visible)] {
            let made = plan(&written(), place, &[HIDDEN, "vdd REPLICATOR_STORE=x"]).unwrap();
            assert_eq!(made.text.as_deref(), Some(""));
            assert!(made.releases_disk && made.events == [Path::new("/sys/vdc")]);
        }
        let made = plan(&written(), first(""), &[OTHER, HIDDEN]).unwrap();
        assert!(made.releases_disk && made.events.len() == 2);
        assert!(!made.text.unwrap().contains("\"own\""));
    }

    #[test]
    fn an_interrupted_run_is_completed_for_the_disk_and_then_its_partitions() {
        let made = plan(
            &written(),
            first(""),
            &["vdc ID_SERIAL=own", "vdc/vdc1", "vdca"],
        )
        .unwrap();
        assert_eq!(made.text, None);
        assert_eq!(made.events, ["/sys/vdc", "/sys/vdc/vdc1"].map(Path::new));
    }

    #[test]
    fn an_older_rule_loses_the_name_of_a_slot_wherever_the_store_is() {
        let rules = |more: &str| {
            let disk = format!(r#""ENV{{ID_SERIAL}}":"QEMU_HARDDISK_QM00003",{more}"#);
            format!(r#"# {{"volume":"db","disk":{{{disk}}},"kept_links":[]}}"#)
        };
        let (disk, slot) = (
            rules(r#""ENV{DEVTYPE}":"disk""#),
            "sdb ID_SERIAL=QEMU_HARDDISK_QM00003 REPLICATOR_STORE=pbx",
        );
        for place in [first(""), Some(Place::Unknown)] {
            let made = plan(&disk, place, &[slot]).unwrap();
            assert!(made.text.as_deref() == Some("") && made.events == [Path::new("/sys/sdb")]);
        }
        let without_disk = |rules: &str| {
            plan(rules, Some(Place::Unknown), &[])
                .unwrap()
                .text
                .unwrap()
        };
        assert_eq!(without_disk(&disk), "");
        let partition = without_disk(&rules(
            r#""ENV{DEVTYPE}":"partition","ENV{ID_PART_ENTRY_UUID}":"p""#,
        ));
        assert!(partition.contains("ENTRY_UUID}==\"p\"") && !partition.contains("QM00003"));
    }

    #[test]
    fn a_clone_that_appears_is_not_hidden() {
        let made = plan(
            &written(),
            Some(Place::Unknown),
            &[HIDDEN, "vdd ID_SERIAL=own"],
        );
        assert_eq!(made.unwrap().text.as_deref(), Some(""));
    }

    #[test]
    fn a_name_that_has_missed_is_followed_by_the_next_one_which_then_stays() {
        let line = "vdb/vdb1 ID_SERIAL=late ID_PART_ENTRY_UUID=p";
        let best = plan("", first(""), &[line]).unwrap().text.unwrap();
        let mut missed = vec![rules::entries(&best).remove(0).disk];
        let (places, all) = (
            [("db".to_owned(), first("").unwrap())],
            Devices::sample(&[line]),
        );
        let second = Plan::new("pbx", &best, &places, &all, &missed).unwrap();
        let text = second.text.unwrap();
        assert!(!second.releases_disk && !text.contains("late"));
        let hidden = format!("{line} REPLICATOR_STORE=pbx");
        assert_eq!(plan(&text, first(""), &[&hidden]), Ok(Plan::default()));
        missed.push(rules::entries(&text).remove(0).disk);
        assert_eq!(
            Plan::new("pbx", &text, &places, &all, &missed)
                .unwrap()
                .text,
            Some(best)
        );
    }

    #[test]
    fn a_disk_that_udev_has_not_examined_keeps_its_rule() {
        assert!(plan(&written(), first(""), &["vdb USEC_INITIALIZED="]).is_err());
    }

    #[test]
    fn the_paths_of_a_multipath_store_are_hidden_with_it() {
        let lines = [
            "dm-0 DM_UUID=mpath-36",
            "sda ID_SERIAL=36 DM_MULTIPATH_DEVICE_PATH=1",
            "sdb ID_SERIAL=37 DM_MULTIPATH_DEVICE_PATH=1",
        ];
        assert_eq!(
            plan("", first(""), &lines).unwrap().events,
            ["/sys/dm-0", "/sys/sda"].map(Path::new)
        );
    }

    #[test]
    fn only_a_link_that_the_config_uses_and_could_lose_is_restored() {
        for (link, path, is_kept) in [
            ("/dev/disk/by-label/a", "/dev/disk/by-label/a", true),
            ("/dev/own", "/dev/own", true),
            ("/dev/disk/by-label/a", "/dev/vdb", false),
            ("/dev/disk/by-path/a", "/dev/disk/by-path/a", false),
        ] {
            let made = plan("", first(path), &[&format!("{OTHER} DEVLINKS={link}")]).unwrap();
            let rule = format!("SYMLINK+=\"{}\"", &link["/dev/".len()..]);
            assert_eq!(
                made.text.unwrap().contains(&rule),
                is_kept,
                "{link}, {path}"
            );
        }
    }
}
