//! Checks this node's directories and backing files.

use std::fs::File;
use std::io;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nbd_server::config::{Config, Node, Volume, WithoutRoom, size};
use nbd_server::inspect::{Inspection, Kind, inspect};
use nbd_server::lock::User;
use nbd_server::mounts;
use nbd_server::reactor::file::{DirectFile, OpenError, syncs_writes};
use nbd_server::stores::{Devices, is_store_unlocated, rename_hint, space};
use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use repl_base::nodes::on_disk;
use repl_base::nodes::on_disk::Disk;
use repl_base::system::host::probe_direct_io;
use repl_base::ui::explain::Code;
use repl_base::ui::status::bytes;
use repl_volume::create::{self, CreateError};
use replicator::meta::superblock::META_BYTES;
use replicator::meta::volumes::VolumeRecord;
use replicator::recover::read_superblock;
use replicator::store::sums;

use super::{Line, Problem, fail, is_data_node, pass, warning};

pub(super) fn check(config: &Config, node: &Node, running: bool) -> Vec<Line> {
    let mut findings = Vec::new();
    let created = match node.meta_path().try_exists() {
        Ok(created) => created,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => false,
        Err(error) => {
            let unknown = finding(
                "node",
                &node.data_dir,
                Err(unreadable(&node.meta_path(), &error)),
            );
            let directories = data_dir(config, node, true).into_iter();
            return directories.chain([run_dir(node), unknown]).collect();
        }
    };
    findings.extend(data_dir(config, node, created));
    let copying = create::copy_on_write::warnings(config, node).into_iter();
    findings.extend(copying.map(|text| warning("data_dir", Code::FileSystem, text)));
    findings.push(run_dir(node));
    if is_data_node(node) {
        findings.extend(check_configured_volumes(config, node));
        findings.extend(sparse_stores(config, node, created));
        findings.extend(room_for_resync(config, node).filter(|_| created));
    }
    if running {
        findings.push(pass("node", "repld is running, and checks its own disks"));
        let waits = |(path, pid): (PathBuf, i32)| {
            let path = path.display();
            warning(
                "node",
                Code::LateWrites,
                format!(
                    "writes of the terminated process {pid} have not reached {path} yet, and \
                 repld waits for them; look for errors of that device in dmesg"
                ),
            )
        };
        findings.extend(
            on_disk::writes_in_flight(config, node)
                .into_iter()
                .map(waits),
        );
        return findings;
    }
    if created {
        findings.push(superblock(config, node));
    } else {
        findings.push(match mounts::unmounted(config, node) {
            Some((file, why)) => fail(
                "node",
                Code::NotMounted,
                format!("{} is missing: {why}; mount it", file.display()),
            ),
            None => pass("node", "not created yet: run replctl create"),
        });
    }
    if !created && let Err(error) = create::refuse_foreign(config, node) {
        findings.push(fail("store", Code::InUse, error.to_string()));
        return findings;
    }
    if is_data_node(node) {
        let journal = node.journal_path();
        let result = check_file(&journal, created, WIPE_ADVICE, |bytes| {
            config
                .check_journal(&journal, bytes)
                .map_err(|e| e.to_string())
        });
        findings.extend(result.map(|r| finding("journal", &journal, r)));
        // A created node uses the volumes in its superblock, even if the config file differs.
        let volume = |(_, v): (_, &VolumeRecord)| Volume::named(&v.name, v.bytes);
        let volumes = if created {
            on_disk::volumes(config, node).iter().map(volume).collect()
        } else {
            config.volumes.clone()
        };
        for volume in volumes {
            let store = node.store_path(&volume);
            if is_store_unlocated(config, node, &volume.name) {
                let text = format!(
                    "volume {} is not in {}, so its store cannot be found: add the volume to the \
                     file again, with its store",
                    volume.name,
                    config.file.display()
                );
                findings.push(fail("store", Code::StaleConfig, text));
                continue;
            }
            let result = check_file(&store, created, KEEP_ADVICE, |bytes| {
                config
                    .check_store(&volume, &store, bytes)
                    .map_err(|e| e.to_string())
            });
            findings.extend(result.map(|r| finding("store", &store, r)));
        }
        findings.extend(check_sums_and_stage(config, node, created));
    }
    findings
}

/// Warns of file systems that cannot hold their stores once these are full. Before the node is
/// created, [`data_dir`] covers the file system of that directory.
fn sparse_stores(config: &Config, node: &Node, created: bool) -> Vec<Line> {
    let stores = on_disk::stores(config, node).into_iter();
    let stores = stores.filter(|(path, _)| created || !is_beside_meta(node, path));
    let shortages = space::shortages(stores).into_iter();
    shortages
        .map(|shortage| warning("space", Code::LittleSpace, shortage.warning()))
        .collect()
}

/// Warns if a resync of all volumes may not fit beside full stores. [`sparse_stores`] warns if not
/// even those fit.
fn room_for_resync(config: &Config, node: &Node) -> Option<Line> {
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

fn no_room_for_resync(config: &Config, node: &Node, free_bytes: u64, needed_bytes: u64) -> Line {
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
    warning("space", Code::LittleSpace, text)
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
        "{} cannot be read or opened ({error}), so it was not checked; {remedy}",
        path.display()
    );
    (Code::Unreadable, text)
}

/// Warns of volumes that differ between the config file and the superblock.
fn check_configured_volumes(config: &Config, node: &Node) -> Vec<Line> {
    let Some(known) = on_disk::superblock_volumes(node) else {
        return Vec::new();
    };
    let file = config.file.display();
    let differs = |(name, has): (&str, u64)| {
        let listed = config.volumes.iter().find(|v| v.name == name);
        let text = match listed {
            Some(volume) if volume.size_bytes == has => return None,
            Some(_) => format!(
                "volume {name} was resized to {}: set size = \"{}\" in {file} on every node",
                bytes(has),
                size::format(has)
            ),
            None => format!(
                "volume {name}, size = \"{}\", is part of the resource but missing from {file}: \
                 add it there on every node",
                size::format(has)
            ),
        };
        Some(warning("config", Code::StaleConfig, text))
    };
    let has = known.iter().map(|(_, v)| (v.name.as_str(), v.bytes));
    let mut findings: Vec<_> = has.filter_map(differs).collect();
    let has: Vec<_> = known.iter().map(|(_, v)| v.name.as_str()).collect();
    let listed: Vec<_> = config.volumes.iter().map(|v| v.name.as_str()).collect();
    let hint = rename_hint(&has, &listed);
    findings.extend(hint.map(|text| warning("config", Code::StaleConfig, text)));
    let unknown = |v: &&Volume| known.find(&v.name).is_none();
    let devices = Devices::load(node);
    findings.extend(config.volumes.iter().filter(unknown).map(|v| {
        let (name, store) = (&v.name, node.store_path(v));
        let text = match devices.volume_at(&store).filter(|old| has.contains(old)) {
            Some(old) => format!(
                "{}, the store of volume {name} in {file}, holds the data of volume {old}: set \
                 name = \"{old}\" again, or name another store",
                store.display()
            ),
            None => format!(
                "volume {name} of {file} is not part of the resource: to add it, run replctl \
                 add-volume {name}. If it was removed, take it out of that file"
            ),
        };
        warning("config", Code::StaleConfig, text)
    }));
    findings
}

/// Checks the checksum file and the stage.
fn check_sums_and_stage(config: &Config, node: &Node, created: bool) -> Vec<Line> {
    let known = on_disk::volumes(config, node);
    let volumes = || known.sizes();
    let files = [
        ("sums", node.sums_path(), sums::file_bytes(volumes())),
        ("stage", node.stage_path(), volumes().sum()),
    ];
    let check = |(what, path, needed): (_, PathBuf, u64)| {
        let long_enough = |found| {
            if found >= needed {
                return Ok(());
            }
            Err(format!(
                "{} has {found} bytes, but the volumes need {needed}: it is truncated. {RECREATE_ADVICE}",
                path.display()
            ))
        };
        let result = check_file(&path, created, WIPE_ADVICE, long_enough);
        result.map(|r| finding(what, &path, r))
    };
    files.into_iter().filter_map(check).collect()
}

fn finding(what: &'static str, path: &Path, result: Result<String, Problem>) -> Line {
    match result {
        Ok(text) => pass(what, format!("{}: {text}", path.display())),
        Err((code, text)) => fail(what, code, text),
    }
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
    Some(free_in_file_system(dir)?.min(pool_bytes))
}

fn free_in_file_system(dir: &Path) -> Option<u64> {
    let stat = statvfs(&nearest_existing(dir)).ok()?;
    Some(stat.blocks_available() * stat.fragment_size())
}

/// A file system without a limit on its inodes reports that it has none at all.
fn has_no_inodes(dir: &Path) -> bool {
    statvfs(dir).is_ok_and(|stat| stat.files() > 0 && stat.files_available() == 0)
}

/// Explains why no file can be created in `dir`. `setting` is the config key of the directory.
fn refused(setting: &str, dir: &Path, error: &io::Error) -> String {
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
    format!("{setting} {}: {why}; {remedy}", dir.display())
}

fn data_dir(config: &Config, node: &Node, created: bool) -> Vec<Line> {
    let dir = &node.data_dir;
    let base = nearest_existing(dir);
    if let Err(error) = probe_direct_io(&base) {
        let text = refused("data_dir", dir, &error);
        return vec![fail("data_dir", Code::BadDirectory, text)];
    }
    let made = creation_note(dir, &base);
    let mut findings = vec![pass(
        "data_dir",
        format!("{}: writable, with O_DIRECT{made}", dir.display()),
    )];
    if syncs_writes(&base) == Some(false) {
        findings.push(warning(
            "data_dir",
            Code::FileSystem,
            format!(
                "{}: its file system is remote or unknown, so repld flushes after each write to \
                 journal and metadata, and relies on that flush being durable; a local file \
                 system is faster and safer",
                dir.display()
            ),
        ));
    }
    let Some(free) = free_in_file_system(&base).filter(|_| !created && is_data_node(node)) else {
        return findings;
    };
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
    findings.push(if free < needed {
        fail(
            "space",
            Code::LittleSpace,
            format!(
                "data_dir {} has {free_text} free, but {reserved}, metadata and checksums need {}; \
                 free some space or make the {largest} smaller",
                dir.display(),
                bytes(needed)
            ),
        )
    } else if free < most {
        warning(
            "space",
            Code::LittleSpace,
            format!(
                "data_dir {} has {free_text} free, but full stores need {}: writes fail when the \
                 disk is full",
                dir.display(),
                bytes(most)
            ),
        )
    } else if free < all {
        no_room_for_resync(config, node, free, all)
    } else {
        pass(
            "space",
            format!("{free_text} free, {} needed at most", bytes(all)),
        )
    });
    findings
}

fn run_dir(node: &Node) -> Line {
    let dir = &node.run_dir;
    let base = nearest_existing(dir);
    let probe = base.join(format!(".check{}", std::process::id()));
    let made = UnixListener::bind(&probe).map(drop);
    // A failed removal does not matter: only the result of the bind is reported.
    let _ = std::fs::remove_file(&probe);
    match made {
        Ok(()) => {
            let made = creation_note(dir, &base);
            pass(
                "run_dir",
                format!("{}: sockets can be created{made}", dir.display()),
            )
        }
        Err(error) => fail(
            "run_dir",
            Code::BadDirectory,
            refused("run_dir", dir, &error),
        ),
    }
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
) -> Option<Result<String, Problem>> {
    let found = match inspect(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Some(Err((Code::BadFile, format!("{}: {error}", path.display()))));
        }
        Err(error) => return Some(Err(unreadable(path, &error))),
    };
    let shown = path.display();
    Some(match found.kind() {
        _ if found.is_missing_device() => Err((
            Code::BadFile,
            CreateError::NoDevice(mounts::real(path)).to_string(),
        )),
        Kind::Missing if !created => return None,
        Kind::Missing => {
            let text = format!(
                "{shown} is missing, but this node was created with it; mount its disk, correct the \
                 config, or restore it. {RECREATE_ADVICE}"
            );
            Err((Code::BadFile, text))
        }
        Kind::File if !created => {
            let text = format!("{shown} already exists, but this node is not created; {remedy}");
            Err((Code::NotBlank, text))
        }
        Kind::File | Kind::Device => open(path, &found, created, remedy, fits),
        _ => Err((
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
) -> Result<String, Problem> {
    let shown = path.display();
    if let Some(found) = found.writable_loop() {
        let text = format!("{found}: run {}", found.remedy());
        return Err((Code::StoreMounted, text));
    }
    if let Some(user) = found.user() {
        let code = match user {
            User::Ended(_) => Code::LateWrites,
            _ => Code::InUse,
        };
        let text = match user {
            User::Ended(pid) => format!(
                "writes of the terminated process {pid} have not reached {shown} yet, and \
                 repld waits for them; look for errors of that device in dmesg"
            ),
            User::Process(pid, name) => format!(
                "{shown} is in use by process {pid} ({name}); stop it, or name another file or device"
            ),
            User::Unseen => format!(
                "{shown} is locked from another container or host, and repld waits for the \
                 lock"
            ),
            User::Other => format!(
                "{shown} is in use, mounted or part of another device; release it or name another"
            ),
        };
        return Err((code, text));
    }
    if found.kind() == Kind::Device
        && let Ok(size) = found.bytes()
    {
        if size == 0 {
            return Err((
                Code::BadFile,
                format!("{shown} has no medium; attach it, or name another device"),
            ));
        }
        if !created && !found.is_blank().map_err(|e| unreadable(path, &e))? {
            return Err((
                Code::NotBlank,
                format!(
                    "{shown} is not blank: its first or last MiB contains data. Choose another \
                     device, or {remedy}"
                ),
            ));
        }
    }
    let file = DirectFile::look_at(path).map_err(|error| match &error {
        OpenError::Other { error: cause, .. } if !error.is_absence() => unreadable(path, cause),
        _ => (Code::BadFile, error.to_string()),
    })?;
    fits(file.bytes()).map_err(|text| (Code::TooSmall, text))?;
    Ok(format!("{}, supports O_DIRECT", bytes(file.bytes())))
}

/// Reads the metadata file, to distinguish an unreadable file from a damaged one.
fn read_through(meta: &Path) -> io::Result<u64> {
    let mut file = io::Read::take(File::open(meta)?, META_BYTES);
    io::copy(&mut file, &mut io::sink())
}

/// Checks that the superblock is readable and intact, and belongs to this node.
fn superblock(config: &Config, node: &Node) -> Line {
    let path = node.meta_path();
    let again = "run replctl dump for details";
    let chosen = Disk::open(&path)
        .map_err(|error| error.line())
        .and_then(|mut disk| read_superblock(&mut disk).map_err(|error| error.to_string()));
    let superblock = match chosen {
        Ok(chosen) if !chosen.whole => {
            let text = format!(
                "{}: one copy of the superblock is damaged or old; repld repairs it when it \
                 starts; {again}",
                path.display()
            );
            return warning("node", Code::DamagedMeta, text);
        }
        Ok(chosen) => chosen.superblock,
        Err(text) => {
            if let Err(error) = read_through(&path) {
                return finding("node", &path, Err(unreadable(&path, &error)));
            }
            let text = format!("{}: {text}; {again}", path.display());
            return fail("node", Code::DamagedMeta, text);
        }
    };
    let (resource, name) = (superblock.resource.as_str(), superblock.node.as_str());
    if resource != config.resource || name != node.name {
        return fail(
            "node",
            Code::WrongNode,
            format!(
                "{} belongs to node {name} of resource {resource}, not to {} of {}: was a disk \
                 moved, or data_dir changed?",
                path.display(),
                node.name,
                config.resource
            ),
        );
    }
    pass(
        "node",
        format!(
            "created; its superblock is intact, version {}",
            superblock.version
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;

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
        for (index, name, needed) in [
            (0, "a/sums", sums::file_bytes([4 << 20; 2].into_iter())),
            (1, "a/stage", 8 << 20),
        ] {
            let file = File::options().write(true).open(site.path(name)).unwrap();
            for (bytes, code) in [(needed - 4096, Some(Code::TooSmall)), (needed, None)] {
                file.set_len(bytes).unwrap();
                assert_eq!(
                    check_sums_and_stage(&site.config, site.node(), true)[index].code,
                    code,
                    "{name}"
                );
            }
        }
    }

    #[test]
    fn each_difference_between_the_file_and_the_created_volumes_is_named() {
        let site = created();
        for (volumes, words) in [
            (&[("db", 4), ("rec", 4)][..], None),
            (&[("db", 4), ("rec", 8)], Some("rec was resized to 4 MiB")),
            (&[("db", 4)], Some("missing from")),
            (&[("db", 4), ("rec", 4), ("new", 4)], Some("add-volume new")),
        ] {
            let mut file = site.config.clone();
            file.volumes = volumes
                .iter()
                .map(|&(name, mib)| Volume::named(name, mib << 20))
                .collect();
            let findings = check_configured_volumes(&file, site.node());
            assert_eq!(findings.len(), words.iter().len(), "{findings:?}");
            assert!(
                words.is_none_or(|words| findings[0].text.contains(words)),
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
                superblock(&config, &config.nodes[0]).code,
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
            assert_eq!(
                result.map(|result| result.err().map(|(code, _)| code)),
                found,
                "{name}, {is_created}"
            );
        }
    }

    #[test]
    fn a_file_system_without_a_limit_does_not_lack_inodes() {
        assert_eq!(statvfs("/proc").unwrap().files_available(), 0);
        let text = refused("run_dir", "/proc".as_ref(), &Errno::ENOSPC.into());
        assert!(text.contains("free some space"), "{text}");
    }
}
