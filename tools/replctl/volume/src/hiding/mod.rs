//! Hides the contents of stores on block devices from udev.
//!
//! A store is a raw image, so udev would take it for the file system or the LVM volume inside it.
//! One file of [`rules`] for each resource prevents that from the boot on, without any program of
//! ours. A rule names its disk by an [`identity`] that survives a renaming.
//!
//! A path in the config may lead to another disk after a reboot. So a rule is made only for a disk
//! that `create` has just taken, or that the running `repld` has recognized and holds. A disk that
//! the [`boot`] needs stays visible.

mod boot;
mod contents;
mod devices;
pub mod fstab;
mod identity;
mod links;
mod names;
mod plan;
mod rules;
mod scanners;
mod survey;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::paths::{paths_in, real, text_or_empty};
use repl_base::system::tree::cannot;
use repl_base::system::{processes, programs};
use repl_cluster::admin::client::{Client, ClientError, status_of};
use repl_cluster::config::{Config, DEFAULT_FILE, Node, NodeRole, Volume};
use repl_cluster::host::{durable, lock_file};
use repl_cluster::node::running;

use boot::Needs;
use devices::Devices;
use plan::{Place, Plan};
pub use survey::{Store, Survey};

const LOCK: &str = "/run/replicator-hide.lock";
/// How long `udevadm` may take. A disk that hangs delays its events.
const UDEVADM_LIMIT: Duration = Duration::from_secs(30);

/// Returns the name of the units that follow this config's stores, without its suffix. A config
/// outside the units' directory is a trial, which must not change the host.
pub fn unit(config: &Config) -> Option<String> {
    let file = std::path::absolute(&config.file).ok()?;
    let has_units = file.parent() == Path::new(DEFAULT_FILE).parent();
    let instance = file.file_stem().filter(|_| has_units)?;
    Some(format!("replicator-hide@{}", instance.display()))
}

/// Returns the setting because of which a boot may need the device at `path`, such as a line of fstab.
pub(crate) fn needed_at_boot(path: &Path) -> Result<Option<String>, Failure> {
    let Some(number) = devices::number_at(path) else {
        return Ok(None);
    };
    let all = Devices::read()?;
    let Some(disk) = all.numbered(&number) else {
        return Ok(None);
    };
    Ok(Needs::read(&all)?.place_for(disk, &all)?.map(str::to_owned))
}

/// Returns why no rule could hide the store at `path`, with the remedy.
pub fn lacks_name(config: &Config, volume: &str, path: &Path) -> Result<Option<String>, Failure> {
    if unit(config).is_none() || devices::number_at(path).is_none() {
        return Ok(None);
    }
    let all = Devices::read()?;
    let nameless = all
        .at(path)
        .filter(|disk| identity::Identity::candidates(disk, &all).is_empty());
    Ok(nameless.map(|disk| {
        format!(
            "it has no lasting name of its own, so it cannot be hidden from udev, and a boot could \
             mount it without replication. Give it a serial number, or use a GPT partition or a logical \
             volume on it. Or, {}, and run udevadm control --reload && udevadm trigger --settle {}",
            survey::naming_step(volume, disk),
            path.display()
        )
    }))
}

/// Hides the stores that this process has taken for a new node. A failure is only a warning,
/// because each start of `repld` repeats the attempt.
pub fn begin(config: &Config, node: &Node) {
    let volumes = config
        .volumes
        .iter()
        .filter(|_| node.role == NodeRole::Data);
    let places = volumes.map(|v| (v.name.clone(), Place::of(&node.store_path(v))));
    let places = Vec::from_iter(places);
    if !has_work(config, &places) {
        return;
    }
    if let Err(why) = update(config, |_| Ok(places)) {
        eprintln!(
            "replctl: warning: the stores are not hidden from udev: {why}; run replctl check"
        );
    }
}

/// Prints the ways in which this host can still use the stores of a new node.
pub fn warn(config: &Config, node: &Node) {
    let show = |survey: Survey| {
        if !survey.stores.is_empty() {
            let lines = fstab::problems(config, node, None, &survey)?;
            for problem in survey.problems(config, false).iter().chain(&lines) {
                eprintln!("replctl: warning: {problem}");
            }
        }
        Ok(())
    };
    if let Err(why) = Survey::of(config, node).and_then(show) {
        eprintln!(
            "replctl: warning: cannot tell whether the stores are hidden from udev: {why}; run \
             replctl check"
        );
    }
}

/// Ends the hiding of all stores. A failure is only a warning, because DRBD works on hidden disks.
pub fn end(config: &Config) {
    if let Err(why) = update(config, |_| Ok(Vec::new())) {
        eprintln!(
            "replctl: warning: the disks are still hidden from udev: {why}; run rm -f {} && udevadm \
             control --reload && udevadm trigger -s block",
            rules::file(&config.resource).display()
        );
    }
}

/// Makes the rules match the stores of the running `repld`. Without it, the rules only lose the
/// names that could match another disk.
pub fn follow(config: &Config, node: &Node) -> Result<(), Failure> {
    update(config, |present| {
        let entries = rules::entries(present).into_iter();
        let unknown = || {
            entries
                .map(|entry| (entry.volume, Place::Unknown))
                .collect()
        };
        Ok(places_in_use(config, node)?.unwrap_or_else(unknown))
    })
}

fn places_in_use(config: &Config, node: &Node) -> Result<Option<Vec<(String, Place)>>, Failure> {
    let client = match Client::connect_to(node) {
        Err(ClientError::Absent { .. }) => return Ok(None),
        client => client?,
    };
    let pid = client
        .process()
        .map_err(|why| failed!("cannot find the process of repld: {why}"))?;
    let status = status_of(node)?;
    // A daemon that is still starting lists no volumes. It announces them later.
    let Some(has_foreign) = status.strange_stores else {
        return Ok(None);
    };
    let accepted = running::published(pid, &config.file, &node.name);
    let (_, running) = accepted.as_ref().unwrap_or(config).node(&node.name)?;
    // `add-volume` takes the new store from the file, without a reload.
    let file = Config::load(&config.file).ok();
    let edited = file.as_ref().and_then(|file| file.node(&node.name).ok());
    let open = paths_in(processes::dir(pid).join("fd")).filter_map(|fd| fd.read_link().ok());
    let open = Vec::from_iter(open);
    let place = |name: &str| {
        let nodes = [running].into_iter().chain(edited.map(|(_, node)| node));
        let mut paths = nodes.map(|node| node.store_path(&Volume::named(name, 0)));
        let used = paths.find(|path| !has_foreign && open.contains(&real(path)));
        used.map_or(Place::Unknown, |path| Place::of(&path))
    };
    let places = status
        .volumes
        .iter()
        .map(|v| (v.name.clone(), place(&v.name)));
    Ok(Some(places.collect()))
}

/// A node whose stores have always been files needs neither udev nor root.
fn has_work(config: &Config, places: &[(String, Place)]) -> bool {
    let has_device = places
        .iter()
        .any(|(_, place)| matches!(place, Place::Device { .. }));
    has_device || rules::file(&config.resource).exists()
}

/// `observe` gets the present rules, and returns all volumes with the places of their stores.
fn update(
    config: &Config,
    observe: impl FnOnce(&str) -> Result<Vec<(String, Place)>, Failure>,
) -> Result<(), Failure> {
    if unit(config).is_none() || !devices::has_udev() {
        return Ok(());
    }
    // Without the lock, the unit could restore the rules that a command has just removed.
    let lock = Path::new(LOCK);
    let held = lock_file::open(lock).and_then(|file| file.lock().map(|()| file));
    let _held = held.map_err(cannot("lock", lock))?;
    let file = rules::file(&config.resource);
    let mut places = observe(&text_of(&file)?)?;
    if !has_work(config, &places) {
        return Ok(());
    }
    // A device that has just appeared has no properties yet. The plan refuses it if this wait fails.
    let _ = udevadm(&["settle", "--timeout=5"], &[]);
    let (mut all, mut missed) = (Devices::read()?, Vec::new());
    spare_needed_disks(&mut places, &all)?;
    // udev's database has the values after all rules, and ours may see others. So the names of a
    // disk are tried in turn.
    loop {
        let plan = Plan::new(&config.resource, &text_of(&file)?, &places, &all, &missed);
        apply(&file, &plan.map_err(Failure::Failed)?)?;
        all = Devices::read()?;
        let mut names = Vec::from_iter(
            rules::entries(&text_of(&file)?)
                .into_iter()
                .map(|entry| entry.disk),
        );
        names.retain(|name| {
            !missed.contains(name) && name.device_in(&all).is_some_and(|disk| !disk.is_marked())
        });
        if names.is_empty() {
            return Ok(());
        }
        missed.extend(names);
    }
}

/// Keeps each disk visible that is so now, and that a boot needs.
fn spare_needed_disks(places: &mut [(String, Place)], all: &Devices) -> Result<(), Failure> {
    for (_, place) in places {
        if let Place::Device { number, .. } = place
            && let Some(disk) = all.numbered(number).filter(|disk| !disk.is_marked())
            && Needs::read(all)?.place_for(disk, all)?.is_some()
        {
            *place = Place::Visible;
        }
    }
    Ok(())
}

fn apply(file: &Path, plan: &Plan) -> Result<(), Failure> {
    match plan.text.as_deref() {
        None if plan.events.is_empty() => return Ok(()),
        None => {}
        Some("") => durable::remove(file).map_err(cannot("remove", file))?,
        Some(text) => durable::create_dirs(rules::DIR.as_ref(), 0o755)
            .and_then(|()| durable::write(file, text.as_bytes(), 0o644, true))
            .map_err(cannot("write", file))?,
    }
    if let Some(initramfs) = scanners::Initramfs::find(file).filter(|_| plan.releases_disk) {
        let command = initramfs.command();
        eprintln!("replctl: warning: the initramfs may still hide a former store: run {command}");
    }
    udevadm(&["control", "--reload"], &[])?;
    // Without a device, the command would affect all of them.
    if !plan.events.is_empty() {
        udevadm(&["trigger", "--action=change", "--settle"], &plan.events)?;
    }
    Ok(())
}

/// Returns a file's text, which is empty if there is no file.
fn text_of(file: &Path) -> Result<String, Failure> {
    text_or_empty(file).map_err(cannot("read", file))
}

fn udevadm(words: &[&str], devices: &[PathBuf]) -> Result<String, Failure> {
    programs::output(
        Command::new("udevadm").args(words).args(devices),
        UDEVADM_LIMIT,
    )
}
