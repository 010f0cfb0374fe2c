//! `RUN_DIR/backup-point`, with the sockets and the mounts of a running backup.
//!
//! The paths are the same in each run, because backup programs find unchanged files by their paths.
//! The mounts get no namespace of their own: its copy of the live mount could block a failover.

use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, fchown};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::unistd::Pid;
use repl_base::Failure;
use repl_base::system::paths::create_private_dirs;
use repl_base::system::{blkid, programs};
use repl_cluster::config::Node;
use repl_cluster::host::child::{self, Waited};
use repl_cluster::host::{lock_file, mount_table};
use repl_cluster::nbd_client::Uri;
use repl_cluster::node::backups::lock_path;
use repl_service::backups::description::{Contents, FileSystem, IMAGE, Volume};
use repl_service::manifest::refuse_half_restored;
use repl_volume::attach::point::{FILE_NAME, hide_from_udev};
use repl_volume::mount;
use repl_volume::undo::mounting;
use repl_volume::undo::serve::Server;

use super::processes::{pid, say};

const MOUNTABLE: [&str; 4] = ["ext2", "ext3", "ext4", "xfs"];
/// How long to wait for the lock, which `repld` holds while it reads a result.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// How long nbdfuse may take to start, and to exit after its unmount.
const FUSE_START_TIMEOUT: Duration = Duration::from_secs(60);
const FUSE_END_TIMEOUT: Duration = Duration::from_secs(2);

fn at(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| failed!("{}: {error}", path.display())
}

fn create_dir(dir: &Path) -> Result<(), Failure> {
    create_private_dirs(dir).map_err(at(dir))
}

/// The right to use the directory. One process on a host has it at a time.
pub(super) struct Workspace {
    dir: PathBuf,
    _lock: File,
}

impl Workspace {
    /// Returns `None` if another backup is running on this host.
    pub(super) fn lock(node: &Node) -> Result<Option<Self>, Failure> {
        // The mount table has no symbolic links.
        let run_dir = node.run_dir.canonicalize().map_err(at(&node.run_dir))?;
        let path = lock_path(node);
        let lock = lock_file::open(&path).map_err(at(&path))?;
        // `repld` tests the lock, and may run as another user.
        let _ = fchown(&lock, run_dir.metadata().ok().map(|dir| dir.uid()), None);
        let began = Instant::now();
        loop {
            match lock.try_lock() {
                Ok(()) => {
                    return Ok(Some(Self {
                        dir: run_dir.join("backup-point"),
                        _lock: lock,
                    }));
                }
                Err(TryLockError::Error(error)) => return Err(at(&path)(error)),
                Err(TryLockError::WouldBlock) if began.elapsed() > LOCK_TIMEOUT => return Ok(None),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            }
        }
    }

    /// Removes the remains of a killed backup. A running one is left alone.
    pub(super) fn clean_up(node: &Node) -> Result<(), Failure> {
        if !lock_path(node).exists() {
            return Ok(());
        }
        Self::lock(node)?.map_or(Ok(()), |workspace| workspace.clear())
    }

    /// Creates the directory afresh.
    pub(super) fn prepare(&self) -> Result<Served<'_>, Failure> {
        self.clear()?;
        create_dir(&self.dir)?;
        Ok(Served {
            workspace: self,
            servers: Vec::new(),
            fuses: Vec::new(),
            socket_dirs: Vec::new(),
        })
    }

    /// Unmounts and removes the directory. That also frees the loop devices, and ends nbdfuse.
    fn clear(&self) -> Result<(), Failure> {
        loop {
            let mounts = mount_table::parse(&mount_table::read().map_err(at(&self.dir))?);
            let Some(mount) = mounts.iter().rfind(|m| m.point.starts_with(&self.dir)) else {
                break;
            };
            let mut umount = Command::new("umount");
            umount
                .args(["--lazy", "--no-canonicalize"])
                .arg(&mount.point);
            programs::output(&mut umount, programs::CHANGE)?;
        }
        match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(at(&self.dir)),
        }
    }
}

/// The exports and mounts of one point. They are removed when this value is dropped.
pub(super) struct Served<'a> {
    workspace: &'a Workspace,
    /// Each server, with the name of its volume.
    servers: Vec<(String, Server)>,
    fuses: Vec<Child>,
    /// The directories through whose descriptors the clients reach sockets with long paths.
    socket_dirs: Vec<fs::File>,
}

impl Served<'_> {
    /// Returns the directory of the mount points.
    pub(super) fn files(&self) -> PathBuf {
        self.workspace.dir.join("files")
    }

    /// Serves a volume for the command, and returns the socket.
    pub(super) fn export(&mut self, volume: &str, server: Server) -> Result<PathBuf, Failure> {
        let socket = self.workspace.dir.join(format!("{volume}.sock"));
        self.serve(volume, server, &socket)
    }

    /// Returns a path of the socket that fits into a socket's address.
    fn serve(&mut self, volume: &str, server: Server, socket: &Path) -> Result<PathBuf, Failure> {
        let mut path = socket.to_owned();
        if let Some((dir, name)) = socket.parent().zip(socket.file_name())
            && socket.as_os_str().len() > repl_cluster::config::SOCKET_PATH_BYTES_MAX
        {
            let dir = fs::File::open(dir).map_err(at(dir))?;
            let number = std::os::fd::AsRawFd::as_raw_fd(&dir);
            path = Path::new(&format!("/proc/{}/fd/{number}", std::process::id())).join(name);
            self.socket_dirs.push(dir);
        }
        let listener = UnixListener::bind(&path).map_err(at(socket))?;
        self.servers.push((volume.to_owned(), server.clone()));
        let thread = std::thread::Builder::new().spawn(move || server.serve(&listener));
        thread.map(|_| path).map_err(at(socket))
    }

    /// Mounts a volume read-only. `server` must accept the writes of the file system's recovery.
    pub(super) fn mount(&mut self, volume: &str, server: Server) -> Result<(), Failure> {
        let image = self.as_file(volume, server)?;
        let kind = blkid::kind(&image)?.unwrap_or_else(|| "no file system".to_owned());
        if !MOUNTABLE.contains(&kind.as_str()) {
            bail!(
                "volume {volume} holds {kind}, and a backup mounts only ext4 and XFS; copy its \
                 image instead"
            );
        }
        self.mount_image(volume, &image, &kind)
    }

    /// Like [`Self::mount`], but a volume with other contents appears as one file.
    pub(super) fn show(&mut self, volume: &str, server: Server) -> Result<Volume, Failure> {
        let image = self.as_file(volume, server)?;
        let tag = |name| blkid::tag(&["-p"], name, &image);
        let kind = blkid::kind(&image)?.filter(|kind| MOUNTABLE.contains(&kind.as_str()));
        let file_system = kind.map(|kind| FileSystem {
            kind,
            uuid: tag("UUID"),
            label: tag("LABEL"),
        });
        if let Some(system) = &file_system {
            self.mount_image(volume, &image, &system.kind)?;
        } else {
            say(&format!(
                "{volume} has no ext4 or XFS, so it is stored as an image"
            ));
            let dir = self.files().join(volume);
            create_dir(&dir)?;
            File::create(dir.join(IMAGE)).map_err(at(&dir))?;
            mount::mount(&["--bind"], &[&image, &dir.join(IMAGE)])?;
        }
        let size_bytes = image.metadata().map_err(at(&image))?.len();
        Ok(Volume {
            name: volume.to_owned(),
            size_bytes,
            file_system,
            contents: Contents::default(),
        })
    }

    fn mount_image(&self, volume: &str, image: &Path, kind: &str) -> Result<(), Failure> {
        let mut options = mounting::options(kind, false);
        // With `errors=panic` in the superblock, a lost point would stop the host.
        options.extend(kind.starts_with("ext").then_some("errors=remount-ro"));
        options.extend(["loop", "nodev", "nosuid"]);
        let target = self.files().join(volume);
        create_dir(&target)?;
        hide_from_udev()?;
        // With `ro` the loop device would be read-only too, and the journal could not be replayed.
        mount::mount(&["-t", kind, "-o", &options.join(",")], &[image, &target])?;
        mount::mount(&["-o", "remount,ro"], &[&target])?;
        refuse_half_restored(volume, &target).map_err(Failure::Failed)
    }

    /// Lets `work` change a mounted volume. Only its scratch file gets the changes.
    pub(super) fn while_writable(&self, volume: &str, work: impl FnOnce()) -> Result<(), Failure> {
        let target = self.files().join(volume);
        // The writes of `work` fail if the file system refuses this.
        let _ = mount::mount(&["-o", "remount,rw"], &[&target]);
        work();
        mount::mount(&["-o", "remount,ro"], &[&target])
    }

    /// Returns, in order, the bytes in which a volume of [`Self::show`] differs from its point.
    pub(super) fn changed_bytes(&self, volume: &str) -> Vec<Range<u64>> {
        let found = self.servers.iter().find(|(name, _)| name == volume);
        found.expect("the volume is shown").1.changed_bytes()
    }

    /// Makes the volume a file. Unlike an NBD device, that takes no name that a service may need.
    fn as_file(&mut self, volume: &str, server: Server) -> Result<PathBuf, Failure> {
        let dir = self.workspace.dir.join(self.fuses.len().to_string());
        let [socket, pid_file, mount] = ["sock", "pid", "fuse"].map(|name| dir.join(name));
        create_dir(&mount)?;
        let socket = self.serve(volume, server, &socket)?;
        let image = mount.join(FILE_NAME);
        let fuse = Command::new("nbdfuse")
            .arg("-P")
            .args([&pid_file, &image])
            .arg(Uri::unix(volume, &socket).to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            // Ctrl-C must not end nbdfuse before the unmount.
            .process_group(0)
            .spawn()
            .map_err(at("nbdfuse".as_ref()))?;
        let waited = child::wait(&fuse, FUSE_START_TIMEOUT, || pid_file.exists());
        self.fuses.push(fuse);
        match waited {
            Waited::Done => Ok(image),
            _ => Err(failed!("nbdfuse did not start in time")),
        }
    }

    /// Returns the processes that the mounts depend on.
    pub(super) fn helpers(&self) -> Vec<Pid> {
        self.fuses.iter().map(pid).collect()
    }

    /// Fails if a reader may have got an I/O error.
    pub(super) fn check(&self) -> Result<(), Failure> {
        for (volume, server) in &self.servers {
            if let Some(error) = server.first_error() {
                bail!("the copy of {volume} is incomplete, because {error}");
            }
        }
        if self.fuses.iter().any(child::has_ended) {
            bail!("nbdfuse has exited during the backup; it needs root and /dev/fuse");
        }
        Ok(())
    }
}

impl Drop for Served<'_> {
    fn drop(&mut self) {
        if let Err(failure) = self.workspace.clear() {
            say(&format!(
                "warning: {failure}; run replctl backup --clean-up"
            ));
        }
        for fuse in &mut self.fuses {
            let _ = child::finish(fuse, FUSE_END_TIMEOUT, || false);
        }
    }
}
