//! Decides whether a running node would start again with a changed config.
//!
//! Only changed settings are tested. An unrelated fault must not block, say, a new certificate.

use std::path::Path;

use data_path::reactor::file::DirectFile;
use data_path::reactor::{available_bytes, data_path_bytes};
use procfs::ProcessCGroups;
use replicator::meta::volumes::Volumes;

use super::{check_memory, check_unused_volumes, check_watchdog, memory_fits, superblock};
use crate::config::{Config, Node, NodeRole, Volume, size};
use crate::host::file_id::is_same_file;
use crate::host::{lock, lossy, mounts};
use crate::node::listen::try_listeners;
use crate::node::sandbox::Sandbox;
use crate::node::stores::{is_store_unlocated, store_taken_advice};

/// The running daemon that a changed config is compared with.
#[derive(Debug)]
pub struct Daemon<'a> {
    pid: i32,
    config: &'a Config,
    node: &'a Node,
    volumes: &'a Volumes,
    foreign_stores: bool,
}

impl<'a> Daemon<'a> {
    /// Describes process `pid`, which runs as `node` of `config` with `volumes`. Set
    /// `foreign_stores` if the process has rejected one of its stores; a changed store path is then
    /// accepted as a correction.
    #[must_use]
    pub fn new(
        pid: i32,
        config: &'a Config,
        node: &'a Node,
        volumes: &'a Volumes,
        foreign_stores: bool,
    ) -> Self {
        Self {
            pid,
            config,
            node,
            volumes,
            foreign_stores,
        }
    }
}

/// Checks that the daemon would restart with `file` and find its own data. May block on a disk.
///
/// # Errors
/// Returns the first setting that would prevent the start, and a remedy.
pub fn check_changes(daemon: &Daemon<'_>, file: &Config) -> Result<(), String> {
    let (running, old) = (daemon.config, daemon.node);
    let (me, _) = running.node(&old.name).map_err(|error| error.to_string())?;
    running.adjusted(me, daemon.volumes, file.clone())?;
    let (_, new) = file.node(&old.name).map_err(|error| error.to_string())?;
    let checked = check_settings(daemon, file, new);
    checked.map_err(|fault| format!("the next start of repld would fail: {fault}"))
}

fn check_settings(daemon: &Daemon<'_>, file: &Config, new: &Node) -> Result<(), String> {
    let (running, old) = (daemon.config, daemon.node);
    let groups = lossy::parse::<ProcessCGroups>(format!("/proc/{}/cgroup", daemon.pid));
    let is_unit = groups
        .into_iter()
        .flatten()
        .any(|group| group.pathname.contains("/repld@"));
    let sandbox = is_unit.then(|| Sandbox::of(file));
    let sandbox = sandbox.flatten();
    if let Some(sandbox) = &sandbox {
        let known = sandbox.conflicts(running, old);
        let mut conflicts = sandbox.conflicts(file, new).into_iter();
        if let Some(conflict) = conflicts.find(|conflict| !known.contains(conflict)) {
            return Err(conflict);
        }
    }
    check_disks(daemon, file, new)?;
    try_listeners(old, new, sandbox.is_some()).map_err(|(key, error)| format!("{key}: {error}"))?;
    if file.policy.memory_bytes > running.policy.memory_bytes {
        check_memory(file, daemon.pid)?;
        let held = data_path_bytes(running.policy.memory_bytes);
        let free = available_bytes().map(|bytes| bytes + held);
        memory_fits(file, free, "other programs leave only")?;
    }
    let device = |config: &Config| config.watchdog.as_ref().map(|w| w.device.clone());
    match (device(running), device(file)) {
        (before, Some(now)) if before.as_ref() != Some(&now) => {
            check_watchdog(&now, before.is_none())
        }
        _ => Ok(()),
    }
}

fn check_disks(daemon: &Daemon<'_>, file: &Config, new: &Node) -> Result<(), String> {
    let old = daemon.node;
    check_path("data_dir", &old.meta_path(), &new.meta_path())?;
    if new.role == NodeRole::Witness {
        return Ok(());
    }
    check_path("[journal] device", &old.journal_path(), &new.journal_path())?;
    for (_, record) in daemon.volumes.iter() {
        let volume = Volume::named(&record.name, record.bytes);
        let (before, now) = (old.store_path(&volume), new.store_path(&volume));
        let key = format!("store of volume {}", volume.name);
        if before == now {
            continue;
        }
        if is_store_unlocated(file, new, &volume.name) {
            let has_store = |v: &&Volume| mounts::real(&new.store_path(v)) == mounts::real(&before);
            let mut added = file
                .volumes
                .iter()
                .filter(|v| daemon.volumes.find(&v.name).is_none());
            if let Some(renamed) = added.find(has_store) {
                let why = store_taken_advice(&new.name, &before, &volume.name);
                return Err(format!("volume {} is new: {why}", renamed.name));
            }
            return Err(format!(
                "volume {} is part of the resource, with its store at {}, and is not in {}: put it \
                 back into the file",
                volume.name,
                before.display(),
                file.file.display()
            ));
        }
        // The running config has no path for a volume that `add-volume` added after the start.
        if !daemon.foreign_stores && before.exists() {
            check_path(&key, &before, &now)?;
            continue;
        }
        let store = DirectFile::look_at(&now).map_err(|error| format!("{key}: {error}"))?;
        if store.bytes() < record.bytes {
            let (has, needs) = size::texts(store.bytes(), record.bytes);
            return Err(format!(
                "{key}: {} has {has}, and the volume needs {needs}; name a larger one",
                now.display()
            ));
        }
    }
    let sizes = |config: &Config| -> Vec<_> {
        let volumes = config.volumes.iter();
        volumes.map(|v| (v.name.clone(), v.size_bytes)).collect()
    };
    let changed = sizes(daemon.config) != sizes(file);
    let superblock = changed.then(|| superblock(new)).flatten();
    superblock.map_or(Ok(()), |found| check_unused_volumes(file, &found))
}

/// A new path has to lead to the file that the daemon has open. A copy that was made while the
/// daemon runs is stale, and a start from it would lose acknowledged writes.
fn check_path(key: &str, old: &Path, new: &Path) -> Result<(), String> {
    let was_renamed = || !old.exists() && lock::user(new).is_some();
    if old == new || is_same_file(old, new) || was_renamed() {
        return Ok(());
    }
    let (from, to) = (old.display(), new.display());
    let fault = match mounts::unmounted_above(new, old) {
        _ if new.exists() => format!("{to} is not the {from} that repld is writing to"),
        Some(unmounted) => format!("{to} does not exist, and {unmounted}"),
        None => format!("{to} does not exist"),
    };
    Err(format!(
        "{key}: {fault}. Restore the setting. To move the data, stop repld first, then move the \
         data, change the setting, run replctl check and start repld"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    use crate::fixtures::Site;

    fn check(site: &Site, file: &Config, foreign_stores: bool) -> Result<(), String> {
        let (pid, volumes) = (std::process::id().cast_signed(), site.volumes());
        check_changes(
            &Daemon::new(pid, &site.config, site.node(), &volumes, foreign_stores),
            file,
        )
    }

    fn with_store(site: &Site, name: &str) -> Config {
        site.edited("\"db\"", &format!("\"db\", store = {:?}", site.path(name)))
    }

    #[test]
    fn a_new_path_must_lead_to_the_same_store_and_not_to_a_copy() {
        let site = Site::new("a");
        let store = site.path("a/db.img");
        fs::write(&store, "calls").unwrap();
        fs::copy(&store, site.path("copy")).unwrap();
        std::os::unix::fs::symlink(&store, site.path("link")).unwrap();
        let passes = |name| check(&site, &with_store(&site, name), false).is_ok();
        assert_eq!(
            ["link", "copy", "missing"].map(passes),
            [true, false, false]
        );
    }

    #[test]
    fn the_replacement_of_a_foreign_store_must_hold_the_whole_volume() {
        let site = Site::new("a");
        fs::write(site.path("a/db.img"), "foreign").unwrap();
        let (store, file) = (
            fs::File::create(site.path("new")).unwrap(),
            with_store(&site, "new"),
        );
        for (bytes, fits) in [((64 << 20) - 4096, false), (64 << 20, true)] {
            store.set_len(bytes).unwrap();
            assert_eq!(check(&site, &file, true).is_ok(), fits, "{bytes}");
        }
    }

    #[test]
    fn a_copy_of_data_dir_is_refused() {
        let site = Site::new("a");
        let mut file = site.config.clone();
        file.nodes[0].data_dir = site.path("");
        for meta in [site.node().meta_path(), file.nodes[0].meta_path()] {
            fs::write(meta, "the same").unwrap();
        }
        assert!(check(&site, &file, false).unwrap_err().contains("data_dir"));
    }

    #[test]
    fn the_trial_of_a_new_run_dir_leaves_nothing_behind() {
        let site = Site::new("a");
        let mut file = site.config.clone();
        file.nodes[0].run_dir = site.path("new/run");
        assert_eq!(check(&site, &file, false), Ok(()));
        assert!(!site.path("new").exists() && !site.node().run_link().is_symlink());

        // The second socket fails, after the first one was created.
        fs::create_dir_all(site.path("new/run")).unwrap();
        fs::write(file.nodes[0].nbd_socket(), "a file").unwrap();
        assert!(check(&site, &file, false).is_err());
        assert_eq!(fs::read_dir(site.path("new/run")).unwrap().count(), 1);
        assert_eq!(fs::read(file.nodes[0].nbd_socket()).unwrap(), b"a file");
    }

    #[test]
    fn the_memory_limit_must_cover_the_whole_data_path() {
        let config = Site::new("a").config;
        let needed = data_path_bytes(config.policy.memory_bytes);
        let fits = |limit| memory_fits(&config, limit, "it has").is_ok();
        assert_eq!(
            [None, Some(needed), Some(needed - 1)].map(fits),
            [true, true, false]
        );
    }

    #[test]
    fn a_copy_of_the_journal_is_refused_except_on_a_witness() {
        let mut site = Site::new("a");
        let mut file = site.config.clone();
        file.nodes[0].journal_device = Some(site.path("copy"));
        for journal in [site.node().journal_path(), site.path("copy")] {
            fs::write(journal, "the same").unwrap();
        }
        assert!(
            check(&site, &file, false)
                .unwrap_err()
                .contains("[journal] device")
        );
        (site.config.nodes[0].role, file.nodes[0].role) = (NodeRole::Witness, NodeRole::Witness);
        assert_eq!(check(&site, &file, false), Ok(()));
    }

    #[test]
    fn only_a_new_or_another_watchdog_is_checked() {
        let mut site = Site::new("a");
        let with = |name| site.with(&format!("[watchdog]\ndevice = {:?}\n", site.path(name)));
        let (one, other) = (with("one"), with("other"));
        assert!(check(&site, &one, false).is_err());
        site.config = one.clone();
        assert_eq!(check(&site, &one, false), Ok(()));
        assert!(check(&site, &other, false).is_err());
    }

    #[test]
    fn a_volume_with_its_own_store_can_neither_leave_the_file_nor_be_renamed() {
        let mut site = Site::new("a");
        site.config = with_store(&site, "store");
        let renamed = format!("\"rec\", store = {:?}", site.path("store"));
        for (to, words) in [
            ("\"rec\"", "put it back"),
            (renamed.as_str(), "cannot be renamed"),
        ] {
            let error = check(&site, &site.edited("\"db\"", to), false).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
