//! Refuses a restore that is unsafe or bound to fail.

use repl_base::Failure;
use repl_cluster::config::size;
use repl_cluster::host::shell::quoted;
use repl_service::backups::description::Volume;

use super::{is_supervised, refuse, settings};
use crate::protect::restore::facts::{Backup, Facts, Mounted, User};
use crate::protect::restore::progress::{Progress, State};

/// How many locked files a refusal names.
const NAMES_MAX: usize = 10;

/// Refuses unless the other hosts and all clients leave the volumes to this run.
pub(in crate::protect::restore) fn cluster(
    facts: &Facts,
    start: &Progress,
    service_volumes: &[String],
) -> Result<(), Failure> {
    let is_supervised = is_supervised(facts, start);
    let primary = facts.primary.as_deref().filter(|_| !is_supervised);
    let declaring = facts.others.iter().find(|host| host.phase.is_some());
    let declaring = declaring.filter(|_| start.installs || !facts.has_failover);
    let owner = facts
        .active()
        .or(primary)
        .or(declaring.map(|host| host.name.as_str()));
    let is_in_use = |name: &&String| match facts.user(name) {
        _ if facts.phase.is_some() && service_volumes.contains(name) => false,
        User::Nobody | User::Restore => false,
        User::Device => facts.stage.continuation().is_none(),
        User::Mount | User::Client => true,
    };
    refuse(if let Some(why) = &facts.unfinished_elsewhere {
        why.clone()
    } else if let Some(host) = owner.filter(|host| *host != facts.me) {
        let mut text = format!("{host} is the active host: restore there");
        if facts.phase.is_none() {
            let protect = facts.command("protect");
            text += &format!(". To make this host a standby, run `{protect}`");
        }
        text
    } else if start.state != State::Untouched && facts.active().is_some() {
        "the service has started meanwhile, and keeps running".into()
    } else if facts.is_rewinding {
        "a rewind is unfinished: replctl status shows how to finish or abandon it".into()
    } else if is_supervised && facts.phase.is_none() {
        let unit = &facts.failover_unit;
        format!("auto-failover does not run: run `systemctl start {unit}`")
    } else if is_supervised && facts.orders.maintenance.is_on {
        let command = facts.command("maintenance off");
        format!("the service is in maintenance: run `{command}`")
    } else if !facts.has_section && facts.phase.is_some() && !facts.orders.stopped.is_on {
        let command = facts.command("service stop");
        format!("the service of [failover] may use the volumes: run `{command}`")
    } else if facts.is_new && !start.request.alone && !facts.silent.is_empty() {
        let silent = facts.silent.join("; ");
        format!("{silent}. To begin without the other hosts, add --alone")
    } else if facts.is_new && start.request.alone && !facts.has_units {
        let create = facts.command("create --wipe --adopt");
        format!("no unit runs this node: stop repld, run `{create}`, and start it")
    } else if let Some(name) = start.volumes.iter().find(is_in_use) {
        format!("{name} is in use: stop its service, then unmount and detach it")
    } else {
        return Ok(());
    })
}

/// Returns the size of this cluster's volume for one of the backup.
pub(in crate::protect::restore) fn size_of(facts: &Facts, volume: &Volume) -> Result<u64, Failure> {
    let (name, wanted) = (&volume.name, size::format(wanted_bytes(volume)));
    let remedy = match facts.volume(name) {
        None => format!(
            "this cluster has no volume {name}: add a [[volume]] of {wanted} to each config"
        ),
        Some(found) if found.is_read_only => {
            format!("the volume {name} is read-only: change that in the config")
        }
        Some(found) => return Ok(found.size_bytes),
    };
    refuse(format!(
        "{remedy} and run replctl adjust, or choose other volumes with --volume"
    ))
}

fn wanted_bytes(volume: &Volume) -> u64 {
    match volume.size_bytes {
        0 => (2 * volume.contents.used_bytes + 1).next_multiple_of(1 << 30),
        bytes => bytes,
    }
}

/// A file system needs room for itself, and mkfs.ext4 makes an inode for each 16 KiB.
fn needed_bytes(volume: &Volume) -> u64 {
    let used_bytes = volume.contents.used_bytes;
    let files_bytes = (used_bytes + used_bytes / 8 + (32 << 20)).max(volume.contents.inodes << 14);
    match &volume.file_system {
        None => volume.size_bytes,
        Some(system) if system.kind == "xfs" => (files_bytes + (64 << 20)).max(300 << 20),
        Some(_) => files_bytes,
    }
}

/// Refuses unless the volumes and this host's disks can take the backup.
pub(super) fn volumes(facts: &Facts, start: &Progress, backup: &Backup) -> Result<(), Failure> {
    if start.state == State::Written {
        return Ok(());
    }
    for volume in &backup.volumes {
        let (name, bytes) = (&volume.name, size_of(facts, volume)?);
        if let Some(mounted) = backup.mounted.get(name) {
            file_system(volume, mounted)?;
        } else if bytes < needed_bytes(volume).min(wanted_bytes(volume)) {
            let wanted = size::format(wanted_bytes(volume));
            return refuse(format!(
                "the volume {name} has only {}, which is too small: run `{}` and `{}`",
                size::text(bytes),
                facts.command("promote"),
                facts.command(&format!("resize {name} {wanted}"))
            ));
        }
    }
    none_of(&backup.shortages)
}

/// Refuses unless the files of `volume` can replace those of a file system.
pub(in crate::protect::restore) fn file_system(
    volume: &Volume,
    found: &Mounted,
) -> Result<(), Failure> {
    let (name, contents) = (&volume.name, volume.contents);
    let too_small = |(needed, has): (String, String)| {
        format!(
            "the files need {needed}, but the file system of {name} holds {has}: enlarge it with \
             replctl resize --grow"
        )
    };
    refuse(if contents.used_bytes > found.bytes {
        too_small(size::texts(contents.used_bytes, found.bytes))
    } else if contents.inodes > found.inodes {
        too_small((
            format!("{} inodes", contents.inodes),
            found.inodes.to_string(),
        ))
    } else if found.holds_download {
        format!("--scratch is on the volume {name}: choose a local directory")
    } else if !found.locked.is_empty() {
        locked(name, found)
    } else {
        return Ok(());
    })
}

fn locked(name: &str, found: &Mounted) -> String {
    let (first, root) = match &found.point {
        Some(point) => ("run", point.display().to_string()),
        None => ("attach and mount it, and in its root run", ".".to_owned()),
    };
    let paths = found.locked.iter().take(NAMES_MAX);
    let paths = Vec::from_iter(paths.map(|path| quoted(&format!("{root}/{path}")))).join(" ");
    let rest = match found.locked.len().saturating_sub(NAMES_MAX) {
        0 => String::new(),
        count => format!("; lsattr -Ra shows {count} more"),
    };
    format!(
        "the volume {name} has immutable or append-only files, which cannot be replaced: {first} \
         `chattr -ia {paths}`{rest}"
    )
}

/// Refuses unless a new service can be set up, without any other change of the config.
pub(super) fn setup(facts: &Facts, start: &Progress, backup: &Backup) -> Result<(), Failure> {
    let Some(setup) = &backup.setup else {
        return Ok(());
    };
    if let Some(name) = backup
        .service_volumes
        .iter()
        .find(|v| !start.volumes.contains(v))
    {
        return refuse(format!("the service also needs the volume {name}"));
    }
    let mut edits = Vec::from_iter(setup.not_loaded.iter().map(String::as_str));
    edits.retain(|name| !["[service]", "[failover]"].contains(name));
    // An interrupted run may have written its own settings and spare addresses.
    if start.state == State::Written {
        edits.retain(|name| !["[policy]", "[[node]]"].contains(name));
    }
    if !edits.is_empty() {
        return refuse(format!(
            "the restore would also load the edits of {} in {}: run `{}` first, or take them back",
            edits.join(", "),
            facts.config_file.display(),
            facts.command("adjust")
        ));
    }
    if !settings::replaced(start, backup).is_empty() {
        none_of(&backup.settings.obstacles)?;
    }
    none_of(&setup.obstacles)
}

pub(super) fn none_of(obstacles: &[String]) -> Result<(), Failure> {
    match obstacles {
        [] => Ok(()),
        _ => refuse(obstacles.join("; also, ")),
    }
}
