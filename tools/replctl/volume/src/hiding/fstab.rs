//! Finds the lines of `/etc/fstab` that would mount a store, or make a boot wait for a volume.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::nodes::on_disk;
use repl_base::system::mounts;
use repl_base::system::paths::{real, settings_text};
use repl_cluster::admin::Problem;
use repl_cluster::admin::{Code, Role, Status, Suspended};
use repl_cluster::config::{Config, Node, Volume};

use super::boot::{Entry, FSTAB, parse_fstab};
use super::contents::Contents;
use super::devices::Devices;
use super::survey::Survey;
use super::text_of;
use crate::attach;

/// The names by which a line can reach one volume.
#[derive(Debug, Default)]
struct Names {
    volume: String,
    /// The store, and the partitions inside it.
    store: Vec<PathBuf>,
    /// The attached device, and the devices that are built on it.
    attached: Vec<PathBuf>,
    /// The links for the UUIDs and labels of the contents.
    links: Vec<PathBuf>,
    /// Whether a scan of the disks finds the store.
    is_device: bool,
    is_hidden: bool,
    /// Why `links` may be incomplete.
    failure: Option<String>,
}

impl Names {
    fn add(&mut self, contents: &Contents) {
        self.links.extend_from_slice(&contents.links);
        self.failure = self.failure.take().or_else(|| contents.failure.clone());
    }

    fn examine(&mut self, path: &Path) {
        match Contents::of(path) {
            Ok(contents) => self.add(&contents),
            Err(why) => self.failure = Some(why.to_string()),
        }
    }
}

/// Returns each such line with its remedy. `report` is that of the running `repld`.
pub fn problems(
    config: &Config,
    node: &Node,
    report: Option<&Status>,
    survey: &Survey,
) -> Result<Vec<Problem>, Failure> {
    let entries = parse_fstab(&text_of(FSTAB.as_ref())?);
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    let all = observe(config, node, report, survey)?;
    let (table, nbdtab) = (
        mounts::read().map_err(Failure::Failed)?,
        settings_text("/etc/nbdtab"),
    );
    let nbdtab = without_server(&nbdtab, &node.nbd_socket());
    let warning = |entry: &Entry| judge(entry, &mounts::real(&table, &entry.source), &all, &nbdtab);
    let doubts = all.iter().filter_map(|names| doubt(&entries, names));
    Ok(entries.iter().filter_map(warning).chain(doubts).collect())
}

/// Returns a warning if a line may name the volume by a UUID or label that could not be read.
fn doubt(entries: &[Entry], names: &Names) -> Option<Problem> {
    let (volume, why) = (&names.volume, names.failure.as_ref()?);
    let has_link = entries
        .iter()
        .any(|entry| entry.source.starts_with("/dev/disk"));
    let seen = format!("cannot tell whether /etc/fstab names volume {volume}: {why}");
    has_link.then(|| Problem::warning(Code::ExposedStore, seen))
}

fn observe(
    config: &Config,
    node: &Node,
    report: Option<&Status>,
    survey: &Survey,
) -> Result<Vec<Names>, Failure> {
    let serves =
        report.is_some_and(|own| own.role == Role::Primary && own.suspended == Suspended::No);
    let attached = attach::attached(node);
    let devices = match attached.is_empty() {
        true => Devices::default(),
        false => Devices::read()?,
    };
    let names_of = |volume: &str| {
        let mut names = Names {
            volume: volume.to_owned(),
            ..Names::default()
        };
        let file = real(&node.store_path(&Volume::named(volume, 0)));
        if let Some(store) = survey.stores.iter().find(|store| store.volume == volume) {
            (names.is_device, names.is_hidden) = (true, store.is_hidden);
            for contents in &store.contents {
                names.store.push(contents.path.clone());
                names.add(contents);
            }
        } else if file.is_file() {
            names.examine(&file);
            names.store.push(file);
        }
        for own in attached.iter().filter(|own| own.volume == volume) {
            let path = real(own.device.as_ref());
            // The store lacks a new file system until the journal is applied.
            if serves && attach::works(own.device.as_ref()) {
                names.examine(&path);
            }
            let stack = devices
                .at(&path)
                .into_iter()
                .flat_map(|device| devices.stack(device));
            names
                .attached
                .extend(stack.map(|device| device.node().to_owned()));
            names.attached.push(path);
        }
        names
    };
    let volumes = on_disk::volumes(config, node);
    Ok(volumes
        .iter()
        .map(|(_, volume)| names_of(&volume.name))
        .collect())
}

/// `target` is the entry's source with its links resolved.
fn judge(entry: &Entry, target: &PathBuf, all: &[Names], nbdtab: &str) -> Option<Problem> {
    let line = &entry.place;
    // Another disk may have the same label, and then has the link.
    let is_inside = |names: &Names| {
        names.links.contains(&entry.source)
            && (*target == entry.source || names.attached.contains(target))
    };
    let reaches_store = |names: &&Names| {
        names.store.contains(target)
            || names.is_device
                && match names.is_hidden {
                    true => entry.is_tag && is_inside(names),
                    false => names.links.contains(&entry.source),
                }
    };
    if let Some(names) = all.iter().find(reaches_store) {
        let boot = if entry.is_required {
            ", or stop the boot"
        } else {
            ""
        };
        let volume = &names.volume;
        let seen =
            format!("{line} can mount the store of volume {volume} without replication{boot}");
        let remedy = "name the device of replctl attach there, such as /dev/nbd0, with the options \
                      noauto,_netdev";
        return Some(Problem::warning(Code::ExposedStore, seen).fix(remedy));
    }
    let is_volume = all
        .iter()
        .any(|names| names.attached.contains(target) || is_inside(names));
    (entry.is_required && (is_volume || is_unlisted_nbd(target, nbdtab))).then(|| {
        let seen = format!(
            "{line} stops the next boot, because its device exists only after replctl attach"
        );
        Problem::warning(Code::ExposedStore, seen).fix("add the options noauto,_netdev")
    })
}

/// Removes this node's lines from `/etc/nbdtab`. They cannot connect at boot, before a promotion.
fn without_server(nbdtab: &str, socket: &Path) -> String {
    let is_foreign = |line: &&str| line.split_whitespace().nth(1).map(Path::new) != Some(socket);
    nbdtab.split_inclusive('\n').filter(is_foreign).collect()
}

/// Whether this is an NBD device that `nbd-client` does not connect at boot.
fn is_unlisted_nbd(device: &Path, nbdtab: &str) -> bool {
    let name = device.to_string_lossy();
    let number = name
        .strip_prefix("/dev/nbd")
        .and_then(|rest| rest.split('p').next());
    let mut listed = nbdtab
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    number.is_some_and(|n| {
        n.parse::<u32>().is_ok() && !listed.any(|name| name.strip_prefix("nbd") == Some(n))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_server_s_device_connects_at_boot() {
        let nbdtab = without_server("nbd0 /r/s db unix\nnbd1 /x/s db unix\n", "/r/s".as_ref());
        let is_missing = |device: &str| is_unlisted_nbd(device.as_ref(), &nbdtab);
        assert_eq!(["/dev/nbd0", "/dev/nbd1"].map(is_missing), [true, false]);
    }

    #[test]
    fn unreadable_contents_are_reported_if_a_line_depends_on_them() {
        let warns = |table, names: &Names| doubt(&parse_fstab(table), names).is_some();
        let mut names = Names::default();
        assert!(!warns("UUID=1 /srv", &names));
        names.add(&Contents {
            failure: Some("blkid has failed".into()),
            ..Contents::default()
        });
        names.add(&Contents::default());
        assert!(warns("UUID=1 /srv", &names));
        assert!(!warns("/dev/sda1 /srv", &names));
    }

    #[test]
    fn a_line_is_named_if_it_reaches_the_store_or_needs_the_volume_at_boot() {
        const LINK: &str = "/dev/disk/by-uuid/1";
        // The results are for a file, an exposed device and a hidden device: Store, Boot or none.
        for (source, options, target, expected) in [
            ("UUID=1", "defaults", "/dev/nbd0", "BSS"),
            ("UUID=1", "noauto", LINK, "-SS"),
            ("UUID=1", "defaults", "/dev/other", "-S-"),
            ("UUID=2", "defaults", "/dev/disk/by-uuid/2", "---"),
            (LINK, "", LINK, "BSB"),
            (LINK, "noauto", "/dev/nbd0", "-S-"),
            ("/link", "noauto", "/store", "SSS"),
            ("/dev/vg/lv", "defaults", "/dev/dm-1", "BBB"),
            ("/dev/nbd1p2", "defaults", "/dev/nbd1p2", "BBB"),
            ("/dev/nbd0", "noauto,_netdev", "/dev/nbd0", "---"),
            ("/dev/nbd12", "defaults", "/dev/nbd12", "---"),
        ] {
            let entry = &parse_fstab(&format!("{source} /srv ext4 {options}"))[0];
            let result = |(is_device, is_hidden)| {
                let names = Names {
                    volume: "db".into(),
                    store: vec!["/store".into()],
                    attached: vec!["/dev/nbd0".into(), "/dev/dm-1".into()],
                    links: vec![LINK.into()],
                    is_device,
                    is_hidden,
                    failure: None,
                };
                match judge(entry, &target.into(), &[names], "nbd12 server export") {
                    Some(problem) if problem.text.contains("the store") => 'S',
                    Some(_) => 'B',
                    None => '-',
                }
            };
            let found = [(false, false), (true, false), (true, true)].map(result);
            assert_eq!(String::from_iter(found), expected, "{source} {options}");
        }
    }
}
