//! Finds the ways in which this host can still use a store on a block device.

use std::path::PathBuf;

use repl_base::Failure;
use repl_base::nodes::on_disk;
use repl_base::system::mounts;
use repl_base::system::paths::real;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node, NodeRole, Volume};

use super::boot::Needs;
use super::contents::Contents;
use super::devices::{self, Device, Devices};
use super::identity::{self, GIVEN_NAME, Identity};
use super::rules::{self, Entry, MARK};
use super::scanners::Scanners;
use super::{links, text_of};

/// The file for the admin's names. It sorts before the rules that use them.
const NAMES_FILE: &str = "/etc/udev/rules.d/62-disk-names.rules";

/// The reason why the rules cannot hide a store.
#[derive(Debug)]
enum Obstacle {
    /// A boot waits for a name on the disk, because of this setting.
    Boot(String),
    NoName,
    /// The rule does not match, although udev's database has its values.
    Missed,
    /// The rule matches, and a later one shows the contents again.
    Undone,
}

/// A store on a block device.
#[derive(Debug, Default)]
pub struct Store {
    pub volume: String,
    /// The kernel's name of the device.
    pub path: PathBuf,
    pub is_hidden: bool,
    obstacle: Option<Obstacle>,
    /// The contents of the device, and of each partition inside it.
    pub contents: Vec<Contents>,
    /// The places where the host has mounted those contents.
    pub mount_points: Vec<PathBuf>,
    /// A link in the config's path that udev derives from the contents.
    inner_link: Option<PathBuf>,
    /// `None` on a host without udev.
    device: Option<Device>,
    /// Whether `kpartx` has made devices from a partition table inside a multipath store.
    has_mapped_partitions: bool,
}

#[derive(Debug, Default)]
pub struct Survey {
    pub stores: Vec<Store>,
    /// Whether the rules hide the disk of a volume that was removed.
    pub has_stale_rule: bool,
    /// Whether a rule can match another disk than its store.
    pub has_unsafe_rule: bool,
}

impl Survey {
    pub fn of(config: &Config, node: &Node) -> Result<Self, Failure> {
        let entries = match super::unit(config) {
            Some(_) => rules::entries(&text_of(&rules::file(&config.resource))?),
            None => Vec::new(),
        };
        let volumes = on_disk::volumes(config, node);
        let names = volumes.iter().map(|(_, volume)| volume.name.as_str());
        let mut paths =
            Vec::from_iter(names.map(|name| (name, node.store_path(&Volume::named(name, 0)))));
        paths.retain(|(_, path)| node.role == NodeRole::Data && devices::number_at(path).is_some());
        let all = match paths.is_empty() && entries.is_empty() {
            true => Devices::default(),
            false => Devices::read()?,
        };
        let store = |(volume, path)| Store::observe(volume, path, &entries, &all);
        Ok(Self {
            stores: paths.into_iter().map(store).collect::<Result<_, _>>()?,
            has_stale_rule: entries
                .iter()
                .any(|entry| volumes.find(&entry.volume).is_none()),
            has_unsafe_rule: entries.iter().any(|entry| !entry.disk.is_safe(&all)),
        })
    }

    /// Returns the faults that only the admin can correct, each with its remedy.
    /// If the node `has_wrong_store`, no remedy names a disk, because that may be another one.
    pub fn problems(&self, config: &Config, has_wrong_store: bool) -> Vec<Problem> {
        let all = Vec::from_iter(self.stores.iter().flat_map(|store| &store.contents));
        let scanners = Scanners::observe(&all, &rules::file(&config.resource));
        let unit = super::unit(config);
        let is_in_doubt = |store: &Store| {
            has_wrong_store && matches!(store.obstacle, Some(Obstacle::NoName | Obstacle::Missed))
        };
        let stores = self.stores.iter().filter(|store| !is_in_doubt(store));
        let found = stores.flat_map(|store| store.problems(unit.as_deref(), &scanners));
        found.chain(scanners.unchecked.clone()).collect()
    }
}

impl Obstacle {
    fn find(device: &Device, has_rule: bool, all: &Devices) -> Result<Option<Self>, Failure> {
        if has_rule && device.is_marked() {
            return Ok(Some(Self::Undone));
        }
        if let Some(place) = Needs::read(all)?.place_for(device, all)? {
            return Ok(Some(Self::Boot(place.to_owned())));
        }
        Ok(match has_rule {
            true => Some(Self::Missed),
            false => Identity::candidates(device, all)
                .is_empty()
                .then_some(Self::NoName),
        })
    }
}

impl Store {
    fn observe(
        volume: &str,
        path: PathBuf,
        entries: &[Entry],
        all: &Devices,
    ) -> Result<Self, Failure> {
        // After a renaming, the rule knows the disk better than the config does.
        let entry = entries
            .iter()
            .find(|entry| entry.volume == volume && entry.disk.is_safe(all));
        let recorded = entry.and_then(|entry| entry.disk.device_in(all));
        let device = recorded.or_else(|| all.at(&path));
        let is_hidden = entry
            .zip(recorded)
            .is_some_and(|(entry, device)| entry.is_in_effect(device));
        let obstacle = match device.filter(|_| !is_hidden) {
            Some(device) => Obstacle::find(device, recorded.is_some(), all)?,
            None => None,
        };
        let nodes = |devices: &[&Device]| match device {
            Some(_) => Vec::from_iter(devices.iter().map(|d| d.node().to_owned())),
            None => vec![real(&path)],
        };
        let parts = nodes(&device.map(|d| all.with_partitions(d)).unwrap_or_default());
        let stack = device.map(|d| all.stack(d)).unwrap_or_default();
        let (mut mounted, sources) = (mounts::read().map_err(Failure::Failed)?, nodes(&stack));
        mounted.retain(|m| m.source.starts_with("/dev") && sources.contains(&real(&m.source)));
        let is_mapped = |d: &&Device| d.property("DM_UUID").starts_with("part");
        Ok(Self {
            volume: volume.to_owned(),
            path: parts[0].clone(),
            is_hidden,
            obstacle,
            contents: parts
                .iter()
                .map(|part| Contents::of(part))
                .collect::<Result<_, _>>()?,
            mount_points: mounted.into_iter().map(|mount| mount.point).collect(),
            inner_link: links::chain(&path)
                .into_iter()
                .find(|link| links::is_of_contents(&link.to_string_lossy())),
            device: device.cloned(),
            has_mapped_partitions: stack.iter().skip(1).any(is_mapped),
        })
    }

    /// Whether the store is hidden, or `replicator-hide@.service` would hide it.
    pub fn can_be_hidden(&self) -> bool {
        self.device.is_some() && self.obstacle.is_none()
    }

    /// Names the store at the start of a sentence.
    pub fn subject(&self) -> String {
        format!(
            "{}, the store of volume {},",
            self.path.display(),
            self.volume
        )
    }

    fn exposed(&self, fault: &str, remedy: &str) -> Problem {
        Problem::warning(Code::ExposedStore, format!("{} {fault}", self.subject())).fix(remedy)
    }

    fn problems(&self, unit: Option<&str>, scanners: &Scanners) -> Vec<Problem> {
        let device = self.device.as_ref();
        let mut found = Vec::from_iter(device.and_then(|device| self.why_visible(device, unit)));
        if let Some(link) = &self.inner_link {
            let names = self.device.iter().flat_map(Device::links);
            let lasting =
                names.filter(|name| name.contains("/by-id/") && !links::is_of_contents(name));
            let name = lasting.min().unwrap_or("a name of the disk itself");
            let fault = format!(
                "keeps the link {} of its contents, because the config uses it, so the host can mount it",
                link.display()
            );
            found.push(self.exposed(&fault, &format!("set store to {name}, and restart repld")));
        }
        let wwid = device.and_then(|device| device.property("DM_UUID").strip_prefix("mpath-"));
        if let Some(wwid) = wwid.filter(|_| self.has_mapped_partitions) {
            let remedy = format!(
                "in /etc/multipath.conf, add the line skip_kpartx yes to a section multipath with \
                 the wwid {wwid}, and reboot"
            );
            found.push(self.exposed("has partitions that multipath maps", &remedy));
        }
        let contents = self.contents.iter();
        for (scanner, remedy) in contents.flat_map(|c| scanners.finding(c, self.is_hidden)) {
            let fault = format!(
                "is visible to {scanner}, which can activate its contents without replication"
            );
            found.extend(Some(self.exposed(&fault, &remedy)).filter(|new| !found.contains(new)));
        }
        found
    }

    /// Explains why no rule can hide the device.
    fn why_visible(&self, device: &Device, unit: Option<&str>) -> Option<Problem> {
        let effect =
            "so it cannot be hidden from udev, and the host may mount it without replication";
        let visible =
            |cause: &str, remedy: &str| self.exposed(&format!("{cause}, {effect}"), remedy);
        let name = device.node().file_name()?.to_string_lossy();
        let Some(unit) = unit else {
            let remedy = "move the config to /etc/replicator, and use repld@.service";
            // The loop device of a trial is gone after a reboot.
            return (!name.starts_with("loop"))
                .then(|| visible("has a config that no unit reads", remedy));
        };
        let (path, start) = (
            self.path.display(),
            format!(
                "systemctl start {}",
                repl_cluster::host::shell::quoted(unit)
            ),
        );
        let look_again =
            format!("udevadm control --reload && udevadm trigger --settle {path} && {start}");
        let naming = naming_step(&self.volume, device);
        let naming = format!("{naming}, start repld, and run {look_again}");
        Some(match self.obstacle.as_ref()? {
            Obstacle::Boot(place) => visible(
                &format!("may be needed at boot by {place}"),
                &format!(
                    "remove or disable that, or give a line the option noauto. Then start repld, and run {start}"
                ),
            ),
            Obstacle::NoName => visible(
                "has no lasting name of its own",
                &format!(
                    "give the disk a serial number, or a clone of it a new UUID. Or, {naming}"
                ),
            ),
            Obstacle::Missed => visible(
                "does not match its rule, probably because a later rule of this host sets its serial number",
                &naming,
            ),
            Obstacle::Undone => visible(
                "gets the type or a link of its contents from a later rule of this host",
                &format!(
                    "find that rule with udevadm test {}, add the condition ENV{{{MARK}}}==\"\" to \
                     it, and run {look_again}",
                    device.sys().display()
                ),
            ),
        })
    }
}

/// Returns the step with which the admin gives a disk a name.
pub(super) fn naming_step(volume: &str, device: &Device) -> String {
    let name = device
        .node()
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    let place = match device.property("ID_PATH") {
        "" => identity::condition("KERNEL", &name),
        port => identity::condition("ENV{ID_PATH}", port),
    };
    format!(
        "only if no other disk can take its place, add the line {place}, {GIVEN_NAME}=\"{volume}-{name}\" \
         to {NAMES_FILE}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(line: &str, unit: Option<&str>, store: Store) -> String {
        let device = Devices::sample(&[line]).0.pop();
        let found = Store { device, ..store }.problems(unit, &Scanners::default());
        found.iter().map(Problem::to_string).collect()
    }

    #[test]
    fn each_obstacle_to_the_hiding_has_its_line() {
        let (unit, named) = (Some("u"), Store::default);
        let with = |obstacle| Store {
            obstacle: Some(obstacle),
            ..named()
        };
        assert_eq!(
            warnings("vdb", unit, named()) + &warnings("loop0", None, named()),
            ""
        );
        assert!(warnings("vdb", None, named()).contains("move the config"));
        for obstacle in [Obstacle::NoName, Obstacle::Missed] {
            let text = warnings("vdb ID_PATH=pci-1", unit, with(obstacle));
            assert!(text.contains("ENV{ID_PATH}==\"pci-1\", ENV{REPLICATOR_DISK}="));
        }
        assert!(
            warnings("vdb", unit, with(Obstacle::Boot("line 3".into()))).contains("by line 3,")
        );
        assert!(warnings("vdb", unit, with(Obstacle::Undone)).contains("udevadm test /sys/vdb,"));
        let linked = Store {
            inner_link: Some("/l".into()),
            ..named()
        };
        assert!(
            warnings("vdb DEVLINKS=/dev/disk/by-id/a", unit, linked)
                .contains("set store to /dev/disk/by-id/a,")
        );
        let mapped = Store {
            has_mapped_partitions: true,
            ..named()
        };
        assert!(warnings("dm-0 DM_UUID=mpath-36", unit, mapped).contains("skip_kpartx yes"));
    }

    #[test]
    fn a_store_is_not_taken_for_unmounted_without_the_mount_table() {
        repl_testing::alone(|| {
            let look = || Store::observe("db", "/dev/null".into(), &[], &Devices::default());
            let why = repl_testing::without_descriptors(look).unwrap_err();
            repl_testing::assert_contains(&why.line(), &["cannot read the mounts"]);
        });
    }
}
