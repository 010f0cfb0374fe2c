//! Checks this node's directories and backing files.

use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use data_path::reactor::file::{DirectFile, OpenError, syncs_writes};
use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use repl_base::nodes::on_disk::{self, Disk};
use repl_base::system::host::probe_direct_io;
use repl_base::ui::explain::Code;
use repl_base::ui::status::bytes;
use repl_cluster::admin::Problem;
use repl_cluster::admin::Severity;
use repl_cluster::admin::next_steps::start_error;
use repl_cluster::config::{Config, Node, Volume, WithoutRoom, size};
use repl_cluster::host::inspect::{Inspection, Kind, inspect};
use repl_cluster::host::lock::User;
use repl_cluster::node::mounts;
use repl_cluster::node::stores::{Devices, is_store_unlocated, rename_hint, space};
use repl_volume::create::{self, CreateError};
use replicator::meta::superblock::META_BYTES;
use replicator::meta::volumes::VolumeRecord;
use replicator::recover::read_superblock;
use replicator::store::sums;

use crate::host::{Host, Outcome};
use crate::start::as_created;
use repl_cluster::admin::warnings;

/// Whether the node has metadata. [`node`] reports the error.
fn is_created(node: &Node) -> Result<bool, Problem> {
    match node.meta_path().try_exists() {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => Ok(false),
        known => known.map_err(|error| unreadable(&node.meta_path(), &error)),
    }
}

fn is_new(node: &Node) -> bool {
    is_created(node) == Ok(false)
}

/// Whether this is a data node whose volumes are known.
pub(super) fn has_volumes(host: &Host<'_>) -> bool {
    host.is_data() && is_created(host.node).is_ok()
}

/// Whether the files may be opened. Neither `repld` nor another owner of a store uses them then.
pub(super) fn has_idle_files(host: &Host<'_>) -> bool {
    !host.is_running && has_volumes(host) && foreign_store(host).is_none()
}

pub(super) fn has_idle_stores(host: &Host<'_>) -> bool {
    !host.drbd_has_stores && has_idle_files(host)
}

pub(super) fn node(host: &Host<'_>) -> Result<Vec<Outcome>, Problem> {
    let (config, node) = (host.config, host.node);
    let created = is_created(node)?;
    if host.is_running {
        let writes = on_disk::writes_in_flight(config, node).into_iter();
        let late = writes.map(|(path, pid)| Err(late_writes(Severity::Degraded, &path, pid)));
        let runs = Ok("repld is running, and checks its own disks".into());
        return Ok([runs].into_iter().chain(late).collect());
    }
    Ok(vec![if created {
        superblock(config, node)
    } else if let Some((file, why)) = mounts::unmounted(config, node) {
        let seen = format!("{} is missing: {why}", file.display());
        Err(Problem::failure(Code::NotMounted, seen).fix("mount it"))
    } else {
        Ok("not created yet: run replctl create".into())
    }])
}

fn late_writes(severity: Severity, path: &Path, pid: i32) -> Problem {
    let seen = format!(
        "writes of the terminated process {pid} have not reached {} yet, and repld waits for them",
        path.display()
    );
    Problem::new(Code::LateWrites, severity, seen).fix("look for errors of that device in dmesg")
}

pub(super) fn foreign_store(host: &Host<'_>) -> Option<Problem> {
    let look = || {
        let refusal = is_new(host.node).then(|| create::refuse_foreign(host.config, host.node));
        Some(Problem::failure(Code::InUse, refusal?.err()?.to_string()))
    };
    host.foreign_store.get_or_init(look).clone()
}

pub(super) fn journal(host: &Host<'_>) -> Option<Outcome> {
    let (config, path) = (as_created(host), host.node.journal_path());
    check_file(&path, !is_new(host.node), WIPE_ADVICE, |bytes| {
        (config.check_journal(&path, bytes)).map_err(|error| error.to_string())
    })
}

pub(super) fn stores(host: &Host<'_>) -> Vec<Outcome> {
    let (config, node, created) = (host.config, host.node, !is_new(host.node));
    // A created node uses the volumes in its superblock, even if the config file differs.
    let volume = |(_, v): (_, &VolumeRecord)| Volume::named(&v.name, v.bytes);
    let volumes = if created {
        on_disk::volumes(config, node).iter().map(volume).collect()
    } else {
        config.volumes.clone()
    };
    let check = |volume: &Volume| {
        let (name, store) = (&volume.name, node.store_path(volume));
        if is_store_unlocated(config, node, name) {
            let file = config.file.display();
            let seen = format!("volume {name} is not in {file}, so its store cannot be found");
            let remedy = "add the volume to the file again, with its store";
            return Some(Err(Problem::failure(Code::StaleConfig, seen).fix(remedy)));
        }
        check_file(&store, created, KEEP_ADVICE, |bytes| {
            (config.check_store(volume, &store, bytes)).map_err(|error| error.to_string())
        })
    };
    volumes.iter().filter_map(check).collect()
}

pub(super) fn copy_on_write(host: &Host<'_>) -> Vec<Problem> {
    create::copy_on_write::problems(host.config, host.node)
}

pub(super) fn thin_pools(host: &Host<'_>) -> Vec<Problem> {
    create::pools::problems(&as_created(host), host.node)
}

/// Warns of a world-writable data directory, in which any user could replace the node's files.
pub(super) fn open_data_dir(node: &Node) -> Option<Problem> {
    // `data_dir` reports a directory that cannot be reached.
    let mode = node.data_dir.metadata().ok()?.permissions().mode();
    let dir = node.data_dir.display().to_string();
    let seen = format!("every user can change the files in {dir}");
    let remedy = format!("run chmod 700 {}", repl_cluster::host::shell::quoted(&dir));
    (mode & 0o002 != 0).then(|| Problem::warning(Code::BadDirectory, seen).fix(remedy))
}

/// Warns of file systems that cannot hold their stores once these are full, or a resync beside
/// them. Before the node is created, [`room_to_create`] covers the file system of `data_dir`.
pub(super) fn room_to_grow(host: &Host<'_>) -> Vec<Problem> {
    let (config, node, created) = (host.config, host.node, !is_new(host.node));
    let stores = on_disk::stores(config, node).into_iter();
    let stores = stores.filter(|(path, _)| created || !is_beside_meta(node, path));
    let shortages = space::shortages(stores).into_iter();
    let mut found = warnings(Code::LittleSpace, shortages.map(|short| short.warning()));
    found.extend(room_for_resync(config, node).filter(|_| created));
    found
}

/// Warns if a resync of all volumes may not fit beside full stores. [`room_to_grow`] warns if not
/// even those fit.
fn room_for_resync(config: &Config, node: &Node) -> Option<Problem> {
    let mut files = on_disk::stores(config, node);
    let stage_bytes = files.iter().map(|(_, bytes)| bytes).sum();
    files.retain(|(path, _)| is_beside_meta(node, path));
    if !space::shortages(files.clone()).is_empty() {
        return None;
    }
    files.push((node.stage_path(), stage_bytes));
    let shortage = space::shortages(files).pop()?;
    Some(no_room_for_resync(
        config,
        node,
        shortage.free_bytes,
        shortage.needed_bytes,
    ))
}

fn no_room_for_resync(config: &Config, node: &Node, free_bytes: u64, needed_bytes: u64) -> Problem {
    let effect = if config.policy.resync_without_room == WithoutRoom::Wait {
        "it waits if it runs out of space"
    } else {
        "if it runs out of space, this node is Inconsistent until it ends"
    };
    let text = format!(
        "data_dir {} has {} free, but a resync of all volumes may need up to {}: {effect}",
        node.data_dir.display(),
        bytes(free_bytes),
        bytes(needed_bytes)
    );
    Problem::warning(Code::LittleSpace, text)
}

/// Returns whether a file is on the file system of `data_dir`.
fn is_beside_meta(node: &Node, path: &Path) -> bool {
    let id = |path: &Path| space::file_system(path).map(|(id, _)| id);
    id(path) == id(&node.meta_path())
}

/// Reports a file that cannot be read. Its contents are unknown, so it is not reported as damaged.
fn unreadable(path: &Path, error: &io::Error) -> Problem {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "run replctl check as root or as the user of repld, or correct the file's owner and mode"
        }
        io::ErrorKind::ReadOnlyFilesystem => "mount its file system writable",
        _ => "look for errors of its disk in dmesg, and check again",
    };
    let text = format!(
        "{} cannot be read or opened ({error}), so it was not checked",
        path.display()
    );
    Problem::failure(Code::Unreadable, text).fix(remedy)
}

/// Warns of volumes that differ between the config file and the superblock.
pub(super) fn volumes(config: &Config, node: &Node) -> Vec<Problem> {
    let Some(known) = on_disk::superblock_volumes(node) else {
        return Vec::new();
    };
    let file = config.file.display();
    let differs = |(name, has): (&str, u64)| {
        let listed = config.volumes.iter().find(|v| v.name == name);
        Some(match listed {
            Some(volume) if volume.size_bytes == has => return None,
            Some(_) => {
                let seen = format!("volume {name} was resized to {}", bytes(has));
                let remedy = format!(
                    "set size = \"{}\" in {file} on every node",
                    size::format(has)
                );
                Problem::warning(Code::StaleConfig, seen).fix(remedy)
            }
            None => {
                let seen = format!(
                    "volume {name}, size = \"{}\", is part of the resource but missing from {file}",
                    size::format(has)
                );
                let remedy = "add it there on every node";
                Problem::warning(Code::StaleConfig, seen).fix(remedy)
            }
        })
    };
    let has = known.iter().map(|(_, v)| (v.name.as_str(), v.bytes));
    let mut findings: Vec<_> = has.filter_map(differs).collect();
    let has: Vec<_> = known.iter().map(|(_, v)| v.name.as_str()).collect();
    let listed: Vec<_> = config.volumes.iter().map(|v| v.name.as_str()).collect();
    let hint = rename_hint(&has, &listed);
    findings.extend(warnings(Code::StaleConfig, hint));
    let unknown = |v: &&Volume| known.find(&v.name).is_none();
    let devices = Devices::load(node);
    findings.extend(config.volumes.iter().filter(unknown).map(|v| {
        let (name, store) = (&v.name, node.store_path(v));
        match devices.volume_at(&store).filter(|old| has.contains(old)) {
            Some(old) => {
                let seen = format!(
                    "{}, the store of volume {name} in {file}, holds the data of volume {old}",
                    store.display()
                );
                let remedy = format!("set name = \"{old}\" again, or name another store");
                Problem::warning(Code::StaleConfig, seen).fix(remedy)
            }
            None => {
                let seen = format!("volume {name} of {file} is not part of the resource");
                let remedy = format!("to add it, run replctl add-volume {name}. If it was removed, take it out of that file");
                Problem::warning(Code::StaleConfig, seen).fix(remedy)
            }
        }
    }));
    findings
}

pub(super) fn checksums(host: &Host<'_>) -> Option<Outcome> {
    let needed = sums::file_bytes(on_disk::volumes(host.config, host.node).sizes());
    covers_volumes(host.node, &host.node.sums_path(), needed)
}

pub(super) fn stage(host: &Host<'_>) -> Option<Outcome> {
    let needed = on_disk::volumes(host.config, host.node).sizes().sum();
    covers_volumes(host.node, &host.node.stage_path(), needed)
}

fn covers_volumes(node: &Node, path: &Path, needed: u64) -> Option<Outcome> {
    check_file(path, !is_new(node), WIPE_ADVICE, |found| {
        if found >= needed {
            return Ok(());
        }
        Err(format!(
            "{} has {found} bytes, but the volumes need {needed}: it is truncated. {RECREATE_ADVICE}",
            path.display()
        ))
    })
}

/// Returns `dir` if it exists, otherwise its nearest existing ancestor.
fn nearest_existing(dir: &Path) -> PathBuf {
    let there = dir
        .ancestors()
        .find(|dir| std::fs::symlink_metadata(dir).is_ok());
    there.unwrap_or(Path::new("/")).to_owned()
}

fn creation_note(dir: &Path, base: &Path) -> &'static str {
    if base == dir { "" } else { ", will be created" }
}

/// Returns the space for new files in a directory, which need not exist yet. A thin pool below its
/// file system can lower it.
pub fn free_bytes(dir: &Path) -> Option<u64> {
    let pool_bytes = create::pools::room_bytes(dir).unwrap_or(u64::MAX);
    Some(free_in_file_system(dir).ok()?.min(pool_bytes))
}

fn free_in_file_system(dir: &Path) -> nix::Result<u64> {
    let stat = statvfs(&nearest_existing(dir))?;
    Ok(stat.blocks_available() * stat.fragment_size())
}

/// A file system without a limit on its inodes reports that it has none at all.
fn has_no_inodes(dir: &Path) -> bool {
    statvfs(dir).is_ok_and(|stat| stat.files() > 0 && stat.files_available() == 0)
}

/// Explains why no file can be created in `dir`. `setting` is the config key of the directory.
fn refused(setting: &str, dir: &Path, error: &io::Error) -> Problem {
    let errno = Errno::from_raw(error.raw_os_error().unwrap_or(0));
    let (why, remedy) = match errno {
        Errno::EINVAL => (
            "its file system does not support O_DIRECT".to_owned(),
            "put it on ext4, XFS or a block device (tmpfs works from Linux 6.6)",
        ),
        Errno::EROFS => (
            "it is read-only".to_owned(),
            "mount it writable, or choose another directory",
        ),
        Errno::EACCES | Errno::EPERM => (
            "this user may not write there".to_owned(),
            "chown it to the user that repld runs as, or run this command as that user",
        ),
        Errno::ENOSPC if has_no_inodes(&nearest_existing(dir)) => (
            "its file system has no free inodes".to_owned(),
            "delete files there, or choose another directory",
        ),
        Errno::ENOSPC | Errno::EDQUOT => (
            format!("it is full ({errno})"),
            "free some space, or choose another directory",
        ),
        Errno::ENOTDIR => (
            "part of the path is not a directory".to_owned(),
            "correct the path",
        ),
        _ => (error.to_string(), "choose another directory"),
    };
    let seen = format!("{setting} {}: {why}", dir.display());
    Problem::failure(Code::BadDirectory, seen).fix(remedy)
}

pub(super) fn data_dir(node: &Node) -> Result<Vec<Outcome>, Problem> {
    let dir = &node.data_dir;
    let base = nearest_existing(dir);
    probe_direct_io(&base).map_err(|error| refused("data_dir", dir, &error))?;
    let made = creation_note(dir, &base);
    let mut findings = vec![Ok(format!(
        "{}: writable, with O_DIRECT{made}",
        dir.display()
    ))];
    if syncs_writes(&base) == Some(false) {
        let seen = format!(
            "{}: its file system is remote or unknown, so repld flushes after each write to \
             journal and metadata, and relies on that flush being durable",
            dir.display()
        );
        let remedy = "a local file system is faster and safer";
        findings.push(Err(Problem::warning(Code::FileSystem, seen).fix(remedy)));
    }
    Ok(findings)
}

/// Compares the free space of `data_dir` with the needs of a node that is not created yet.
pub(super) fn room_to_create(host: &Host<'_>) -> Option<Outcome> {
    is_new(host.node).then(|| room_for_new_files(host.config, host.node))
}

fn room_for_new_files(config: &Config, node: &Node) -> Outcome {
    let dir = &node.data_dir;
    let free = free_in_file_system(dir).map_err(|why| Problem::unchecked("the free space", why))?;
    let on_it = |path: &Path| !mounts::is_for_devices(path) && is_beside_meta(node, path);
    let journal = if on_it(&node.journal_path()) {
        config.journal.size_bytes
    } else {
        0
    };
    let stores = config.volumes.iter().filter(|v| on_it(&node.store_path(v)));
    let stores: u64 = stores.map(|v| v.size_bytes).sum();
    let volumes = || config.volumes.iter().map(|volume| volume.size_bytes);
    let checksums: u64 = sums::used(volumes()).map(|(_, bytes)| bytes).sum();
    let (undo, reserved, largest) = match config.undo_file(node).filter(|undo| on_it(&undo.path)) {
        Some(undo) => (undo.bytes, "undo file, journal", "undo file"),
        None => (0, "journal", "journal"),
    };
    let needed = journal + META_BYTES + checksums + undo;
    // In the worst case a resync stages a full copy of all volumes beside the stores.
    let most = needed.saturating_add(stores);
    let (free_text, all) = (bytes(free), most.saturating_add(volumes().sum()));
    if free < needed {
        let seen = format!(
            "data_dir {} has {free_text} free, but {reserved}, metadata and checksums need {}",
            dir.display(),
            bytes(needed)
        );
        let remedy = format!("free some space or make the {largest} smaller");
        Err(Problem::failure(Code::LittleSpace, seen).fix(remedy))
    } else if free < most {
        Err(Problem::warning(
            Code::LittleSpace,
            format!(
                "data_dir {} has {free_text} free, but full stores need {}: writes fail when the \
                 disk is full",
                dir.display(),
                bytes(most)
            ),
        ))
    } else if free < all {
        Err(no_room_for_resync(config, node, free, all))
    } else {
        Ok(format!("{free_text} free, {} needed at most", bytes(all)))
    }
}

pub(super) fn run_dir(node: &Node) -> Outcome {
    let dir = &node.run_dir;
    let base = nearest_existing(dir);
    let probe = base.join(format!(".check{}", std::process::id()));
    let made = UnixListener::bind(&probe).map(drop);
    // A failed removal does not matter: only the result of the bind is reported.
    let _ = std::fs::remove_file(&probe);
    made.map_err(|error| refused("run_dir", dir, &error))?;
    let made = creation_note(dir, &base);
    Ok(format!("{}: sockets can be created{made}", dir.display()))
}

/// The advice for a file that exists before its node is created.
const WIPE_ADVICE: &str = "if its contents may be destroyed, add --wipe to replctl create";
const KEEP_ADVICE: &str = "to keep its contents, run replctl create --adopt (the first node of a new \
                    resource) or replctl create --seed (a node that joins one). To destroy them \
                    instead, run replctl create --wipe";
/// The advice for a node that has lost one of its files.
const RECREATE_ADVICE: &str = "If the other nodes have the data (replctl status --all), replctl create --wipe \
                    --seed discards this node's journal and keeps its stores";

/// Checks one backing file. Returns `None` if neither the file nor the node is created yet.
fn check_file(
    path: &Path,
    created: bool,
    remedy: &str,
    fits: impl Fn(u64) -> Result<(), String>,
) -> Option<Outcome> {
    let found = match inspect(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Some(Err(Problem::failure(
                Code::BadFile,
                format!("{}: {error}", path.display()),
            )));
        }
        Err(error) => return Some(Err(unreadable(path, &error))),
    };
    let shown = path.display();
    Some(match found.kind() {
        _ if found.is_missing_device() => Err(Problem::failure(
            Code::BadFile,
            CreateError::NoDevice(mounts::real(path)).to_string(),
        )),
        Kind::Missing if !created => return None,
        Kind::Missing => {
            let seen = format!("{shown} is missing, but this node was created with it");
            let remedy =
                format!("mount its disk, correct the config, or restore it. {RECREATE_ADVICE}");
            Err(Problem::failure(Code::BadFile, seen).fix(remedy))
        }
        Kind::File if !created => {
            let seen = format!("{shown} already exists, but this node is not created");
            Err(Problem::failure(Code::NotBlank, seen).fix(remedy))
        }
        Kind::File | Kind::Device => open(path, &found, created, remedy, fits),
        _ => Err(Problem::failure(
            Code::BadFile,
            CreateError::WrongType(path.to_owned()).to_string(),
        )),
    })
}

fn open(
    path: &Path,
    found: &Inspection,
    created: bool,
    remedy: &str,
    fits: impl Fn(u64) -> Result<(), String>,
) -> Outcome {
    let shown = path.display();
    if let Some(found) = found.writable_loop() {
        return Err(Problem::failure(Code::StoreMounted, found.to_string())
            .fix(format!("run {}", found.remedy())));
    }
    if let Some(user) = found.user() {
        let in_use = |state: &str| Problem::failure(Code::InUse, format!("{shown} is {state}"));
        return Err(match user {
            User::Ended(pid) => late_writes(Severity::Down, path, pid),
            User::Process(pid, name) => in_use(&format!("in use by process {pid} ({name})"))
                .fix("stop it, or name another file or device"),
            User::Unseen => {
                in_use("locked from another container or host, and repld waits for the lock")
            }
            User::Other => in_use("in use, mounted or part of another device")
                .fix("release it or name another"),
        });
    }
    if found.kind() == Kind::Device
        && let Ok(size) = found.bytes()
    {
        if size == 0 {
            let seen = format!("{shown} has no medium");
            let remedy = "attach it, or name another device";
            return Err(Problem::failure(Code::BadFile, seen).fix(remedy));
        }
        if !created && !found.is_blank().map_err(|e| unreadable(path, &e))? {
            let seen = format!("{shown} is not blank: its first or last MiB contains data");
            let remedy = format!("choose another device, or {remedy}");
            return Err(Problem::failure(Code::NotBlank, seen).fix(remedy));
        }
    }
    let file = DirectFile::look_at(path).map_err(|error| match &error {
        OpenError::Other { error: cause, .. } if !error.is_absence() => unreadable(path, cause),
        _ => Problem::failure(Code::BadFile, error.to_string()),
    })?;
    fits(file.bytes()).map_err(|text| Problem::failure(Code::TooSmall, text))?;
    Ok(format!(
        "{shown}: {}, supports O_DIRECT",
        bytes(file.bytes())
    ))
}

/// Reads the metadata file, to distinguish an unreadable file from a damaged one.
fn read_through(meta: &Path) -> io::Result<u64> {
    let mut file = io::Read::take(File::open(meta)?, META_BYTES);
    io::copy(&mut file, &mut io::sink())
}

/// Checks that the superblock is readable and intact, and belongs to this node.
fn superblock(config: &Config, node: &Node) -> Outcome {
    let path = node.meta_path();
    let again = "run replctl dump for details";
    let chosen = Disk::open(&path)
        .map_err(|error| error.line())
        .and_then(|mut disk| read_superblock(&mut disk).map_err(start_error));
    let superblock = match chosen {
        Ok(chosen) if !chosen.whole => {
            let seen = format!(
                "{}: one copy of the superblock is damaged or old; repld repairs it when it starts",
                path.display()
            );
            return Err(Problem::warning(Code::DamagedMeta, seen).fix(again));
        }
        Ok(chosen) => chosen.superblock,
        Err(text) => {
            if let Err(error) = read_through(&path) {
                return Err(unreadable(&path, &error));
            }
            let seen = format!("{}: {text}", path.display());
            return Err(Problem::failure(Code::DamagedMeta, seen).fix(again));
        }
    };
    let (resource, name) = (superblock.resource.as_str(), superblock.node.as_str());
    if resource != config.resource || name != node.name {
        return Err(Problem::failure(
            Code::WrongNode,
            format!(
                "{} belongs to node {name} of resource {resource}, not to {} of {}: was a disk \
                 moved, or data_dir changed?",
                path.display(),
                node.name,
                config.resource
            ),
        ));
    }
    Ok(format!(
        "created; its superblock is intact, version {}",
        superblock.version
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;

    fn code_of(outcome: Outcome) -> Option<Code> {
        outcome.err().map(|problem| problem.code)
    }

    #[test]
    fn a_data_directory_is_open_only_if_every_user_may_write() {
        let site = Site::new("a");
        for (mode, is_open) in [(0o775, false), (0o702, true)] {
            std::fs::set_permissions(site.path("a"), std::fs::Permissions::from_mode(mode))
                .unwrap();
            assert_eq!(open_data_dir(site.node()).is_some(), is_open, "{mode:o}");
        }
    }

    /// Returns a created node with the volumes `db` and `rec`.
    fn created() -> Site {
        let mut site = Site::new("a");
        site.config.volumes.push(Volume::named("rec", 4 << 20));
        site.format();
        site
    }

    #[test]
    fn the_checksums_and_the_stage_have_to_cover_all_volumes() {
        let site = created();
        let host = Host::new(&site.config, site.node());
        let sums_bytes = sums::file_bytes([4 << 20; 2].into_iter());
        for (check, name, needed) in [
            (checksums as fn(&Host<'_>) -> _, "a/sums", sums_bytes),
            (stage, "a/stage", 8 << 20),
        ] {
            let file = File::options().write(true).open(site.path(name)).unwrap();
            for (bytes, code) in [(needed - 4096, Some(Code::TooSmall)), (needed, None)] {
                file.set_len(bytes).unwrap();
                assert_eq!(code_of(check(&host).unwrap()), code, "{name}");
            }
        }
    }

    #[test]
    fn each_difference_between_the_file_and_the_created_volumes_is_named() {
        let site = created();
        for (listed, words) in [
            (&[("db", 4), ("rec", 4)][..], None),
            (&[("db", 4), ("rec", 8)], Some("rec was resized to 4 MiB")),
            (&[("db", 4)], Some("missing from")),
            (&[("db", 4), ("rec", 4), ("new", 4)], Some("add-volume new")),
        ] {
            let mut file = site.config.clone();
            file.volumes = listed
                .iter()
                .map(|&(name, mib)| Volume::named(name, mib << 20))
                .collect();
            let findings = volumes(&file, site.node());
            assert_eq!(findings.len(), words.iter().len(), "{findings:?}");
            assert!(
                words.is_none_or(|words| findings[0].to_string().contains(words)),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn the_metadata_has_to_name_both_the_resource_and_the_node() {
        let site = created();
        for (resource, name, code) in [
            ("pbx", "pbx-a", None),
            ("other", "pbx-a", Some(Code::WrongNode)),
            ("pbx", "pbx-b", Some(Code::WrongNode)),
        ] {
            let mut config = site.config.clone();
            (config.resource, config.nodes[0].name) = (resource.into(), name.into());
            assert_eq!(
                code_of(superblock(&config, &config.nodes[0])),
                code,
                "{resource}, {name}"
            );
        }
    }

    #[test]
    fn a_file_exists_exactly_if_its_node_is_created() {
        let site = created();
        for (name, is_created, found) in [
            ("a/none", false, None),
            ("a/none", true, Some(Some(Code::BadFile))),
            ("a/db.img", false, Some(Some(Code::NotBlank))),
            ("a/db.img", true, Some(None)),
        ] {
            let result = check_file(&site.path(name), is_created, "", |_| Ok(()));
            assert_eq!(result.map(code_of), found, "{name}, {is_created}");
        }
    }

    #[test]
    fn a_file_system_without_a_limit_does_not_lack_inodes() {
        assert_eq!(statvfs("/proc").unwrap().files_available(), 0);
        let text = refused("run_dir", "/proc".as_ref(), &Errno::ENOSPC.into()).to_string();
        assert!(text.contains("free some space"), "{text}");
    }
}
