//! Writes a download to the volumes, so that no host can use them half way.
//!
//! All volumes are *withdrawn*, then all are filled, and then all are *published*. A withdrawn file
//! system has its files in the directory [`DRAFT`], and a withdrawn image has no header. Only
//! differences are written, which spares the undo file.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use repl_base::Failure;
use repl_base::procedure::check_interrupt;
use repl_base::system::anchor::{Anchor, Entry};
use repl_base::system::paths::below;
use repl_base::system::tree::{self, cannot};
use repl_base::system::watched::Watched;
use repl_base::system::{blkid, confined};
use repl_base::ui::bar;
use repl_cluster::host::durable;
use repl_cluster::manager::config::service::VolumeMount;
use repl_service::backups::description::{FileSystem, IMAGE, Volume};
use repl_service::manifest::RESTORE_DRAFT as DRAFT;
use repl_service::systems;
use repl_volume::attach::Attached;

use super::damage::{Checker, MOUNT_REFUSED};
use super::facts::{Mounted, User};
use super::observe::Work;
use super::plan::checks;
use super::{obstacles, site};
use crate::protect::database_files::Kind::{Logs, Tables};
use crate::protect::job::{Job, say};
use crate::protect::{database_files, volume};

/// Covers the signatures of file systems, LUKS and partition tables.
const HEADER_BYTES: u64 = 1 << 20;
const CHUNK_BYTES: usize = 64 << 10;
/// The first process of rsync is idle while another one compares the old files.
const PATIENCE: Duration = Duration::from_secs(12 * 3600);

fn mount_of(job: &Job<'_>, name: &str) -> VolumeMount {
    VolumeMount {
        volume: name.to_owned(),
        point: job.node.run_dir.join("restore").join(name),
        directories: Vec::new(),
    }
}

/// Returns the directory that exists while a restore has attached the volume. A reboot removes it.
fn claim_of(job: &Job<'_>, name: &str) -> PathBuf {
    mount_of(job, name).point.with_file_name(format!(".{name}"))
}

pub(super) fn user(job: &Job<'_>, found: &Attached) -> User {
    let own = Path::new("restore").join(&found.volume);
    match &found.mounted[..] {
        [] if !claim_of(job, &found.volume).exists() => User::Device,
        points if points.iter().all(|p| Path::new(p).ends_with(&own)) => User::Restore,
        _ => User::Mount,
    }
}

/// Unmounts and detaches a volume.
pub(super) fn release(job: &Job<'_>, name: &str) -> Result<(), Failure> {
    volume::release(job, &mount_of(job, name))?;
    disown(job, name)
}

/// Leaves the volume's attachment to its next user.
pub(super) fn disown(job: &Job<'_>, name: &str) -> Result<(), Failure> {
    let claim = claim_of(job, name);
    match fs::remove_dir(&claim) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(cannot("remove", &claim)),
    }
}

fn run(program: &'static str, words: &[&str], paths: &[&Path]) -> Result<(), Failure> {
    watched(program, words, paths)
        .run(&check_interrupt)
        .map(drop)
}

fn watched(program: &'static str, words: &[&str], paths: &[&Path]) -> Watched {
    let patience = match program {
        "mount" | "umount" => repl_base::system::programs::CHANGE,
        _ => PATIENCE,
    };
    let mut watched = Watched::new(program, patience);
    watched.command.args(words).args(paths);
    watched
}

/// Examines the file system on `point`.
pub(super) fn examine(point: &Path) -> Result<Mounted, Failure> {
    let room = statvfs(point).map_err(|errno| cannot("measure", point)(errno.into()))?;
    let blocks = room.blocks() - room.blocks_free() + room.blocks_available();
    Ok(Mounted {
        bytes: blocks * room.fragment_size(),
        inodes: room.files(),
        locked: obstacles::locked_below(point),
        ..Mounted::default()
    })
}

/// An attached volume.
pub(super) struct Target {
    volume: Volume,
    device: PathBuf,
    point: PathBuf,
    download: PathBuf,
}

impl Target {
    /// Attaches the volume, and mounts a sound file system. Changes no file.
    pub(super) fn open(job: &Job<'_>, work: &Work, name: &str) -> Result<Self, Failure> {
        let volume = work.source.volumes().find(|volume| volume.name == name);
        let volume = volume.expect("the plan names the backup's volumes");
        let (mount, claim) = (mount_of(job, name), claim_of(job, name));
        durable::create_dirs(&claim, 0o700).map_err(cannot("create", &claim))?;
        let device = volume::attach_afresh(job, &mount, true)?;
        let target = Self {
            volume: volume.clone(),
            device,
            point: mount.point,
            download: work.download.join(name),
        };
        if volume.file_system.is_none() {
            return Ok(target);
        }
        // The parent keeps other accounts away from the volume, so its paths cannot change.
        durable::create_dirs(&target.point, 0o700).map_err(cannot("create", &target.point))?;
        let checker = match blkid::kind(&target.device)?.as_deref() {
            None => return Ok(target),
            Some("ext2" | "ext3" | "ext4") => Checker::Ext,
            Some("xfs") => Checker::Xfs,
            Some(other) => {
                bail!(
                    "the volume {name} holds {other}, but the backup has plain files: erase it \
                     with wipefs, or use --to and copy the files yourself"
                );
            }
        };
        let damage = target.damage(checker);
        check_interrupt()?;
        match damage {
            Ok(None) => target
                .mount()
                .and_then(|()| checks::file_system(volume, &examine(&target.point)?))?,
            Ok(Some(why)) => say(&format!(
                "      the file system of {name} is damaged: {why}"
            )),
            Err(why) => {
                bail!(
                    "the file system of {name} cannot be checked: {why}. Correct that, and repeat \
                     the command. To lose its files instead, attach the volume and erase it with wipefs"
                );
            }
        }
        Ok(target)
    }

    /// Returns the checker's report if the file system is damaged. Fails if that is unknown.
    fn damage(&self, checker: Checker) -> Result<Option<Failure>, Failure> {
        // The first mount replays the journal.
        let mut mount = self.mount_command();
        let refusal = match mount.run(&check_interrupt) {
            Ok(_) => run("umount", &[], &[&self.point]).map(|()| None)?,
            Err(why) if mount.code == Some(MOUNT_REFUSED) => Some(why),
            Err(why) => return Err(why),
        };
        let (program, options) = checker.command();
        let mut check = watched(program, &[options], &[&self.device]);
        match check.run(&check_interrupt) {
            Ok(_) => refusal.map_or(Ok(None), Err),
            Err(why) if checker.has_found_damage(check.code, refusal.is_none()) => Ok(Some(why)),
            Err(why) => Err(why),
        }
    }

    fn mount_command(&self) -> Watched {
        watched(
            "mount",
            &["-o", "noatime,_netdev"],
            &[&self.device, &self.point],
        )
    }

    fn mount(&self) -> Result<(), Failure> {
        self.mount_command().run(&check_interrupt).map(drop)
    }

    fn is_mounted(&self) -> bool {
        let ids = self.point.metadata().ok().zip(self.device.metadata().ok());
        ids.is_some_and(|(root, device)| root.dev() == device.rdev())
    }

    /// Whether an interrupted restore has left the file system withdrawn.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.is_mounted() && self.point.join(DRAFT).exists()
    }

    /// Syncs the file system. After a failover it is gone, and the mount point is a local directory.
    fn sync(&self) -> Result<(), Failure> {
        tree::sync(&self.point)?;
        let lost = || failed!("the volume {} is no longer mounted", self.volume.name);
        self.is_mounted().then_some(()).ok_or_else(lost)
    }

    fn format(&self, system: &FileSystem) -> Result<(), Failure> {
        say(&format!(
            "      making an {} file system on {}",
            system.kind, self.volume.name
        ));
        let (program, options, uuid) = match system.kind.as_str() {
            "xfs" => ("mkfs.xfs", "-q -f -K".to_owned(), "-muuid="),
            kind => (
                "mke2fs",
                format!("-q -F -t {kind} -b 4096 -I 256 -m 1 -E nodiscard"),
                "-U",
            ),
        };
        let uuid = system.uuid.as_ref().map(|id| format!("{uuid}{id}"));
        let mut words = Vec::from_iter(options.split(' ').chain(uuid.as_deref()));
        words.extend(system.label.iter().flat_map(|label| ["-L", label]));
        run(program, &words, &[&self.device])?;
        self.mount()
    }

    pub(super) fn withdraw(&self) -> Result<(), Failure> {
        match &self.volume.file_system {
            None => return self.copy_blocks("/dev/zero".as_ref(), 0, HEADER_BYTES),
            Some(system) if !self.is_mounted() => self.format(system)?,
            Some(_) => {}
        }
        let draft = self.point.join(DRAFT);
        Anchor::claim(&draft, 0o700, &say).map_err(cannot("create", &draft))?;
        repl_service::files::store::unlock(&self.point);
        move_entries(&self.point, &draft).map_err(cannot("move the files to", &draft))?;
        self.sync()
    }

    pub(super) fn fill(&self, job: &Job<'_>, work: &Work) -> Result<(), Failure> {
        if self.volume.file_system.is_none() {
            return self.copy_blocks(&self.download.join(IMAGE), HEADER_BYTES, u64::MAX);
        }
        let draft = self.point.join(DRAFT);
        let missing = work.missing_directories(job, &self.volume.name);
        let rsync = || {
            let mut rsync = Watched::new("rsync", PATIENCE);
            let lock = job.lock.for_child("rsync")?;
            rsync.command.args(tree::rsync().get_args()).stdin(lock);
            Ok::<_, Failure>(rsync)
        };
        let mut copy = rsync()?;
        copy.total_bytes = Some(self.volume.contents.file_bytes);
        // These attributes are raw copies of the ACLs, with the old ids. XFS has the second kind.
        copy.command
            .args(["--filter=-x system.*", "--filter=-x trusted.SGI_ACL_*"]);
        // With the whole list first, rsync also maps the ids in ACLs.
        copy.command
            .args(["--checksum", "--delete-before"])
            .args(work.fit.rsync_options());
        copy.command.args(
            missing
                .iter()
                .map(|dir| format!("--exclude={}", dir.display())),
        );
        copy.command.arg(self.download.join("")).arg(&draft);
        if let Err(why) = copy.run(&check_interrupt) {
            check_interrupt()?;
            self.sync()?;
            // The volume may lack the room for both versions of a file.
            say(&format!("      {why}; deleting the old files first"));
            tree::walk(&draft, |path, file| {
                let is_kept = file.is_dir()
                    || missing
                        .iter()
                        .any(|dir| path.starts_with(below(&draft, dir)));
                if is_kept {
                    Ok(())
                } else {
                    fs::remove_file(Entry::of(path)?)
                }
            })?;
            copy.run(&check_interrupt)?;
        }
        for dir in missing
            .iter()
            .filter(|dir| work.installs || !below(&draft, dir).exists())
        {
            let (mut local, place) = (rsync()?, below(&draft, dir));
            let place = Anchor::claim(&place, 0o755, &say).map_err(cannot("create", &place))?;
            let source = Anchor::open(dir).map_err(cannot("read", dir))?;
            let paths = [&source, &place].map(|dir| dir.real().to_owned());
            local
                .command
                .args(paths.iter().map(|dir| confined::path(dir).join("")));
            confined::run(&paths, || local.run(&check_interrupt))?;
        }
        for dir in systems::pjsip_directories(&job.service.units).filter(|_| !work.moves.is_empty())
        {
            site::rebind_asterisk(&below(&draft, dir), dir, &work.moves)?;
        }
        database_files::write_out(&draft, &[Logs, Tables])?;
        self.sync()
    }

    pub(super) fn publish(&self) -> Result<(), Failure> {
        if self.volume.file_system.is_none() {
            return self.copy_blocks(&self.download.join(IMAGE), 0, HEADER_BYTES);
        }
        let draft = self.point.join(DRAFT);
        // This copies only the owner, the mode and the ACLs of the root.
        let words = [
            "--archive",
            "--acls",
            "--xattrs",
            "--numeric-ids",
            "--exclude=/*",
        ];
        run("rsync", &words, &[&draft.join(""), &self.point])?;
        let moved = move_entries(&draft, &self.point).and_then(|()| fs::remove_dir(&draft));
        moved.map_err(cannot("move the files from", &draft))?;
        self.sync()
    }

    /// Makes a range of the device equal to that of `from`, durably.
    fn copy_blocks(&self, from: &Path, start: u64, end: u64) -> Result<(), Failure> {
        let end = end.min(self.volume.size_bytes);
        let failed = cannot("write to", &self.device);
        let source = File::open(from).map_err(cannot("read", from))?;
        let device = File::options()
            .read(true)
            .write(true)
            .open(&self.device)
            .map_err(&failed)?;
        let (mut wanted, mut found) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
        let bar = bar::bytes(end, &self.volume.name);
        for at in (start..end).step_by(CHUNK_BYTES) {
            check_interrupt()?;
            wanted.truncate(usize::try_from(end - at).unwrap_or(CHUNK_BYTES));
            found.truncate(wanted.len());
            source
                .read_exact_at(&mut wanted, at)
                .map_err(cannot("read", from))?;
            // A write also replaces a block that is damaged on all nodes.
            if device.read_exact_at(&mut found, at).is_err() || found != wanted {
                device.write_all_at(&wanted, at).map_err(&failed)?;
            }
            bar.set_position(at);
        }
        bar.finish_and_clear();
        device.sync_all().map_err(failed)
    }
}

/// Moves all entries but the draft. Each replaces an entry of its name.
fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    for entry in from.read_dir()?.collect::<io::Result<Vec<_>>>()? {
        let (name, place) = (entry.file_name(), to.join(entry.file_name()));
        if name != DRAFT {
            // e2fsck creates `lost+found` again in a withdrawn file system.
            let _ = fs::remove_dir_all(&place).or_else(|_| fs::remove_file(&place));
            fs::rename(entry.path(), place)?;
        }
    }
    Ok(())
}
