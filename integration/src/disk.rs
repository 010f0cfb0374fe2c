//! A disk that fails, hangs or is slow on demand. nbdkit serves a node's file through its filters,
//! and nbdfuse mounts the export in place of that file.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tools::demo::scratch_dir;

use crate::BOUND;

/// The requests that [`Disk::fail`] makes fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailAt {
    /// Writes and zeroing.
    Writing,
    /// Reads.
    Reading,
}

impl FailAt {
    fn requests(self) -> &'static [&'static str] {
        match self {
            Self::Writing => &["pwrite", "zero", "trim"],
            Self::Reading => &["pread"],
        }
    }
}

/// A faulty disk that replaces a file. Dropping it unmounts the disk.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    /// The mount point, to which `path` is a symlink. It is outside the node's directory, so that
    /// the directory can be removed.
    mounted: PathBuf,
    nbdkit: Child,
    nbdfuse: Child,
    _home: TempDir,
}

impl Disk {
    /// Returns the missing requirement if this machine cannot provide such a disk.
    #[must_use]
    pub fn missing() -> Option<String> {
        for program in ["nbdkit", "nbdfuse", "fusermount3"] {
            let known = Command::new(program)
                .arg("--version")
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status();
            if !known.is_ok_and(|status| status.success()) {
                return Some(format!("needs {program}"));
            }
        }
        let fuse = File::options().read(true).write(true).open("/dev/fuse");
        fuse.err().map(|error| format!("needs /dev/fuse: {error}"))
    }

    /// Replaces the file at `path` by a disk with the same contents. The file must not be open.
    /// Each write takes `delay` longer.
    ///
    /// # Panics
    /// If the disk cannot be set up.
    #[must_use]
    pub fn replace_file(path: &Path, delay: Duration) -> Self {
        let home = scratch_dir(None).unwrap_or_else(|error| panic!("{error}"));
        let file = |name: &str| home.path().join(name);
        let (backing, socket, mounted) = (file("backing"), file("socket"), file("disk"));
        let (listening, serving) = (file("listening"), file("serving"));
        std::fs::rename(path, &backing).expect("the file is there");
        File::create(&mounted).expect("the mount point");
        symlink(&mounted, path).expect("in place of the file");
        let mut command = Command::new("nbdkit");
        command
            .args(["-f", "--filter=delay", "--filter=error", "-U"])
            .arg(&socket)
            .arg("-P")
            .arg(&listening)
            .args(["file", "cache=none"])
            .arg(format!("file={}", backing.display()))
            .arg(format!("delay-write={}ms", delay.as_millis()));
        for at in [FailAt::Writing, FailAt::Reading] {
            for request in at.requests() {
                command
                    .arg(format!("error-{request}=EIO"))
                    .arg(format!("error-{request}-rate=100%"))
                    .arg(format!(
                        "error-{request}-file={}",
                        flag(&mounted, at).display()
                    ));
            }
        }
        let mut nbdkit = start(&mut command);
        until("nbdkit listening", &mut nbdkit, || has_pid(&listening));
        let mut nbdfuse = start(
            Command::new("nbdfuse")
                .arg("-P")
                .arg(&serving)
                .arg(&mounted)
                .arg(format!("nbd+unix:///?socket={}", socket.display())),
        );
        until("nbdfuse serving", &mut nbdfuse, || has_pid(&serving));
        Self {
            path: path.to_owned(),
            mounted,
            nbdkit,
            nbdfuse,
            _home: home,
        }
    }

    /// Returns the path that the node opens.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes all further requests of one kind fail with EIO.
    ///
    /// # Panics
    /// If the flag file cannot be created.
    pub fn fail(&self, at: FailAt) {
        File::create(flag(&self.mounted, at)).expect("a file beside the disk");
    }

    /// Undoes [`Self::fail`].
    pub fn clear_faults(&self) {
        for at in [FailAt::Writing, FailAt::Reading] {
            // The flag file may not exist.
            let _ = std::fs::remove_file(flag(&self.mounted, at));
        }
    }

    /// Makes all requests hang.
    ///
    /// # Panics
    /// If nbdkit has exited.
    pub fn hang(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Undoes [`Self::hang`]. Waiting requests complete.
    ///
    /// # Panics
    /// If nbdkit has exited.
    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    fn signal(&self, signal: Signal) {
        // The child has not been reaped, so its pid cannot have been reused.
        let pid = i32::try_from(self.nbdkit.id()).expect("a process id");
        kill(Pid::from_raw(pid), signal).expect("nbdkit runs");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Kill the server first, so that requests to the mount fail instead of hanging. Cleanup is
        // best effort.
        let _ = self.nbdkit.kill();
        let _ = self.nbdkit.wait();
        let _ = Command::new("fusermount3")
            .args(["-u", "-z", "-q"])
            .arg(&self.mounted)
            .status();
        let _ = self.nbdfuse.kill();
        let _ = self.nbdfuse.wait();
    }
}

/// Returns whether a program has written its pid file, which it does when it is ready.
fn has_pid(file: &Path) -> bool {
    std::fs::metadata(file).is_ok_and(|pid| pid.len() > 0)
}

/// Returns the path of the file whose presence makes requests fail.
fn flag(path: &Path, at: FailAt) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(match at {
        FailAt::Writing => ".fail-writing",
        FailAt::Reading => ".fail-reading",
    });
    PathBuf::from(name)
}

fn start(command: &mut Command) -> Child {
    let child = command.stdin(Stdio::null()).spawn();
    child.unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

fn until(what: &str, child: &mut Child, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < BOUND, "{what}: nothing within {BOUND:?}");
        let ended = child.try_wait().expect("a child of ours");
        assert!(ended.is_none(), "not {what}, but {ended:?}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
