//! Attaches, checks and mounts the service's volumes, binds its directories, and undoes all that.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use repl_base::system::anchor::{Anchor, ForeignLink};
use repl_base::system::mounts::{self, Mounted};
use repl_base::system::programs::UNLIMITED;
use repl_base::system::step::{self, Cancel};
use repl_base::system::{blkid, processes, systemd};
use repl_cluster::config::Node;
use repl_cluster::host::memo::Memo;
use repl_cluster::host::mount_table;
use repl_cluster::manager::config::service::VolumeMount;
use repl_cluster::node::attached::stopped::is_stopped;
use repl_service::record::{Point, Record};
use repl_service::uncopied::Uncopied;
use repl_service::{manifest, say, warn};
use repl_volume::{attach, mount};
use supervisor::Claim;

use super::inner_mounts::InnerMounts;

/// Sets up all volumes and directories. A volume that an operator has already attached or mounted
/// becomes the service's.
pub(super) fn set_up(
    config_file: &Path,
    node: &Node,
    record: &mut Record,
    cancel: Cancel<'_>,
) -> Result<(), String> {
    let uncopied = Uncopied::load(node);
    record
        .declared
        .mounts
        .retain(|mount| !uncopied.skips(mount));
    let _shares = InnerMounts::before_start(record);
    let configured = record.declared.mounts.clone();
    for (index, mount) in configured.iter().enumerate() {
        let device = attach::device_for(node, &mount.volume);
        record.devices.push(device.clone());
        record.save(&node.run_dir)?;
        attach(config_file, node, &mount.volume, &device, cancel)
            .map_err(|why| format!("volume {} cannot be attached: {why}", mount.volume))?;
        let block = resolved(&device)?;
        let mut place = |option: &str, source: &Path, path: &Path| {
            // A link in the way must neither redirect the mount nor stop a failover.
            let dir = Anchor::claim(path, 0o755, &warn)
                .map_err(|error| format!("cannot create {}: {error}", path.display()))?;
            let point = Point {
                path: dir.real().to_owned(),
                device: block.clone(),
            };
            let mut command = mount::command_on(&[option], source, &dir);
            let is_there = mount_at(&mounts::read()?, &point).is_some();
            record.points.push(point);
            record.save(&node.run_dir)?;
            if is_there {
                return Ok(());
            }
            let mounted = step::run(&mut command, UNLIMITED, cancel).result();
            mounted
                .map(drop)
                .map_err(|why| format!("{} cannot be mounted: {why}", path.display()))
        };
        if mounts::read()?.iter().all(|mount| mount.source != block) {
            check_file_system(&mount.volume, &block, cancel)?;
        }
        // With `_netdev`, a shutdown would unmount the volume while the units are still stopping.
        place("-onoatime", &block, &mount.point)?;
        let mount = manifest::update(mount, &configured, &uncopied, cancel)?;
        for directory in &mount.directories {
            place("--bind", &source(&mount, directory)?.path(), directory)?;
        }
        record.declared.mounts[index] = mount;
    }
    fault(record)?.map_or(Ok(()), Err)
}

fn attach(
    config_file: &Path,
    node: &Node,
    volume: &str,
    device: &Path,
    cancel: Cancel<'_>,
) -> Result<String, String> {
    let program = processes::own_program();
    let run = |command: &mut Command| {
        command
            .arg("--config")
            .arg(config_file)
            .args(["--node", &node.name]);
        command
            .args(["attach", "--take-over", "--local", volume])
            .arg(device);
        step::run(command, UNLIMITED, cancel)
    };
    // Like the holder of a kernel device, nbdfuse must outlive the unit of `auto-failover`.
    if device.starts_with(&node.run_dir) && std::env::var_os("INVOCATION_ID").is_some() {
        let mut scope = systemd::scope();
        let ended = run(scope
            .arg(format!("--description=nbdfuse for volume {volume}"))
            .arg(&program));
        if ended.code == Some(0) || step::replctl_error(&ended.output).is_some() {
            return ended.result();
        }
    }
    run(Command::new(&program).arg0("replctl")).result()
}

/// Returns the write lease of each attached device.
pub(super) fn claims(record: &Record) -> Vec<Claim> {
    let claim = |(mount, device): (&VolumeMount, &PathBuf)| Claim {
        volume: mount.volume.clone(),
        number: attach::lease_number(device),
        reconnects: attach::reconnects(device),
    };
    record
        .declared
        .mounts
        .iter()
        .zip(&record.devices)
        .map(claim)
        .collect()
}

fn resolved(path: &Path) -> Result<PathBuf, String> {
    fs::canonicalize(path).map_err(|error| format!("cannot open {}: {error}", path.display()))
}

/// Returns the directory's place on the volume. An empty stand-in would let a database start
/// without its data, so a missing directory is an error.
fn source(mount: &VolumeMount, directory: &Path) -> Result<Anchor, String> {
    match Anchor::open(&mount.source_of(directory)) {
        Ok(source) if source.facts().is_dir() => return Ok(source),
        Err(error) if ForeignLink::of(&error).is_some() => return Err(error.to_string()),
        _ => {}
    }
    Err(format!(
        "volume {} has no copy of {}: run replctl protect on the host that has those files",
        mount.volume,
        directory.display()
    ))
}

fn check_file_system(volume: &str, device: &Path, cancel: Cancel<'_>) -> Result<(), String> {
    let mut blkid = blkid::command(&["-p", "-o", "value", "-s", "TYPE"], device);
    let found = step::run(&mut blkid, UNLIMITED, cancel);
    if found.code == Some(blkid::NOTHING) {
        return Err(format!(
            "volume {volume} has no file system: run replctl protect on the host that has the \
             service's files"
        ));
    }
    // XFS and btrfs check themselves when they are mounted.
    if !found.result()?.starts_with("ext") {
        return Ok(());
    }
    let checked = step::run(
        Command::new("e2fsck").arg("-p").arg(device),
        UNLIMITED,
        cancel,
    );
    checked.output.lines().for_each(say);
    match checked.code {
        // The codes 1 to 3 mean that all errors were corrected.
        Some(0..=3) => Ok(()),
        Some(4..=7) => Err(format!(
            "the file system of volume {volume} needs a repair: run replctl service stop, then \
             attach the volume on the Primary and run e2fsck on its device"
        )),
        _ => checked
            .result()
            .map(drop)
            .map_err(|why| format!("volume {volume} cannot be checked: {why}")),
    }
}

/// Returns the topmost mount at the point, if it is of the point's device.
fn mount_at<'a>(table: &'a [mount_table::Mount], point: &Point) -> Option<&'a mount_table::Mount> {
    let top = table.iter().rfind(|mount| mount.point == point.path);
    top.filter(|mount| mount.source == point.device)
}

/// Describes a device or mount of the record that no longer works. Does no I/O on the volumes.
/// Fails if their state is unknown.
pub(super) fn fault(record: &Record) -> Result<Option<String>, String> {
    fault_with(record, &mut VolumeMounts::default())
}

/// The mounts that a text of the mount table shows, or their fault. The kernel has no event for a file
/// system that an error has stopped, so the text is read each time.
pub(super) type VolumeMounts = Memo<String, Result<Vec<mount_table::Mount>, String>>;

/// Like [`fault`], for a caller that checks the same record again and again.
pub(super) fn fault_with(
    record: &Record,
    last: &mut VolumeMounts,
) -> Result<Option<String>, String> {
    let table = mounts::read_text()?;
    if let Some(device) = record.devices.iter().find(|device| !attach::works(device)) {
        // Every device seems to be gone while this process cannot read the kernel's files.
        mounts::read()?;
        return Ok(Some(format!("the device {} has failed", device.display())));
    }
    let judge = |table: &String| volume_mounts(&mount_table::parse(table), &record.points);
    let mounts = match last.get(table, judge) {
        Ok(mounts) => mounts,
        Err(fault) => return Ok(Some(fault.clone())),
    };
    for mount in mounts {
        let path = mount.point.display();
        let is_stopped = is_stopped(Path::new("/"), &mount.source, mount);
        if is_stopped.map_err(|error| format!("cannot check {path}: {error}"))? {
            return Ok(Some(read_only(mount)));
        }
    }
    Ok(None)
}

/// Returns one mount of each volume, unless a point has a fault that the table shows.
fn volume_mounts(
    table: &[mount_table::Mount],
    points: &[Point],
) -> Result<Vec<mount_table::Mount>, String> {
    let mut found = Vec::new();
    for point in points {
        let Some(mount) = mount_at(table, point) else {
            return Err(format!(
                "{} is not mounted from its volume",
                point.path.display()
            ));
        };
        let is_stopped = |option| ["ro", "emergency_ro", "shutdown"].contains(&option);
        if mount.options.split(',').any(is_stopped) {
            return Err(read_only(mount));
        }
        found.push(mount.clone());
    }
    found.dedup_by(|a, b| a.device == b.device);
    Ok(found)
}

fn read_only(mount: &mount_table::Mount) -> String {
    format!("{} has become read-only; see dmesg", mount.point.display())
}

/// Unmounts the file systems and writes their cache, until `cancel` holds.
pub(super) fn unmount(record: &Record, cancel: Cancel<'_>) {
    for point in record.points.iter().rev() {
        let table = mounts::read().inspect_err(|why| say(&format!("warning: {why}")));
        let Some(mount) = mount_at(&table.unwrap_or_else(|_| mounts::last_known()), point)
            .cloned()
            .filter(|_| !cancel())
        else {
            continue;
        };
        let Ok(mounted) = step::call(UNLIMITED, cancel, move || Mounted::find(&mount)) else {
            continue;
        };
        // A frozen file system would keep its device, and have no path left for its thaw.
        let mut thaw = Command::new("fsfreeze");
        thaw.arg("--unfreeze").arg(mounted.path());
        if step::run(&mut thaw, UNLIMITED, cancel).code == Some(0) {
            warn(&attach::leftovers::thaw_warning(&point.path));
        }
        let _ = mounted.unmount(UNLIMITED, cancel);
    }
    // A container or a shell may still use a file system. It loses the device, but not its writes.
    for device in &record.devices {
        attach::flush::device(device, cancel);
    }
}

/// Removes the devices, and all mounts that are left.
pub(super) fn detach(node: &Node, record: &Record) {
    let volumes = record
        .declared
        .mounts
        .iter()
        .map(|mount| mount.volume.as_str());
    attach::leftovers::remove_devices(&node.nbd_socket(), volumes.zip(&record.devices), &warn);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_works_only_with_its_own_writable_file_system_on_top() {
        let own = "2 1 43:0 /x /x rw - ext4 /dev/nbd0 rw,errors=remount-ro\n";
        let other = "3 2 43:1 / /x rw - ext4 /dev/nbd1 rw\n";
        let points = [Point {
            path: "/x".into(),
            device: "/dev/nbd0".into(),
        }];
        for (table, works) in [
            (own.to_owned(), true),
            ([other, own].concat(), true),
            ([own, other].concat(), false),
            (own.replace("rw,", "ro,"), false),
            (own.replace("rw,", "rw,emergency_ro,"), false),
            (String::new(), false),
        ] {
            let fault = volume_mounts(&mount_table::parse(&table), &points).err();
            assert_eq!(fault.is_none(), works, "{table}");
        }
    }
}
