//! Starts, finds and ends the process that serves a point.
//!
//! The process has a private directory with its socket, its log and a locked file. The lock gives
//! its pid, as for a holder. The device's record cannot hold them: its path may be too long for a
//! socket.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use data_path::reactor::flusher::become_io_flusher;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_base::Failure;
use repl_base::system::paths::create_private_dirs;
use repl_base::system::programs::poll;
use repl_base::system::signals;
use repl_cluster::host::child::{self, Waited};
use repl_cluster::host::{lossy, unix};
use repl_cluster::node::attached::holder::{self, LOCK_FILE, write_lock};

use crate::attach::holder::process;
use crate::attach::state::State;
use crate::attach::{PAUSE, fuse, kernel};

const ROOT: &str = "/run/replicator-points";
/// How long a killed server may take to exit. It may be blocked on a disk.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two messages while the server starts.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// The directory of a point's server. It need not exist.
pub(crate) struct Home(PathBuf);

impl Home {
    pub(crate) fn at(dir: &Path) -> Self {
        Self(dir.to_owned())
    }

    pub(in crate::attach) fn of(device: &Path) -> Self {
        let name = device.file_name().unwrap_or_default().to_string_lossy();
        let name = if kernel::is_nbd(device) {
            name.into_owned()
        } else {
            let hash = crc32fast::hash(device.as_os_str().as_bytes());
            format!("{}-{hash:08x}", &name[..name.floor_char_boundary(32)])
        };
        Self(Path::new(ROOT).join(name))
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.0.join("nbd.sock")
    }

    fn log(&self) -> PathBuf {
        self.0.join("log")
    }

    pub(super) fn is_occupied(&self) -> bool {
        holder::pid(&self.0).is_some()
    }

    /// Returns the first line of the server's log, which has only errors.
    pub(in crate::attach) fn first_error(&self) -> Option<String> {
        let log = lossy::read(self.log()).ok()?;
        let line = log.lines().next()?;
        Some(line.trim_start_matches("replctl: ").to_owned())
    }

    /// Runs this program with `args` and the directory, and waits until it listens. The wait has no
    /// limit, because its length depends on the amount of changes since the point.
    pub(super) fn start(&self, args: &[OsString]) -> Result<(), Failure> {
        let failed = |why: String| failed!("cannot serve the point: {why}");
        let spawn = || {
            create_private_dirs(&self.0)?;
            let log = File::options().create(true).append(true).open(self.log())?;
            let mut command = Command::new(process::program()?);
            command.args(args).arg(&self.0).env_remove("NOTIFY_SOCKET");
            command
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()
        };
        let mut server =
            spawn().map_err(|error| failed(format!("{}: {error}", self.0.display())))?;
        loop {
            match child::wait(&server, PROGRESS_INTERVAL, || unix::listens(&self.socket())) {
                Waited::Done => return Ok(()),
                Waited::TimedOut => eprintln!("replctl: still reading the changes since the point"),
                Waited::Exited => {
                    let _ = server.wait();
                    let why = self.first_error();
                    return Err(failed(
                        why.unwrap_or_else(|| "its server was killed".to_owned()),
                    ));
                }
            }
        }
    }

    /// Makes this process the server. Call it before anything is opened.
    pub(crate) fn occupy(&self) -> io::Result<()> {
        process::detach_from_caller();
        // Writes to the scratch file must not wait for the dirty pages of the point's own device.
        let _ = become_io_flusher();
        let lock = File::create(self.0.join(LOCK_FILE))?;
        fcntl(&lock, FcntlArg::F_SETLK(&write_lock()))?;
        // The config's warnings are no errors of the point, and `attach` has printed them.
        File::create(self.log())?;
        let (ended, dir) = (signals::termination_flag()?, self.0.clone());
        let watch = move || {
            // A `detach` in another PID namespace cannot send a signal, but it removes the file.
            while lock.metadata().is_ok_and(|file| file.nlink() > 0) {
                if ended.load(Ordering::Relaxed) {
                    // nbdfuse survives SIGTERM while its file is open, and would delay a shutdown.
                    let own = State::all().filter(|state| Self::of(state.device()).0 == dir);
                    own.for_each(|state| fuse::stop_nbdfuse(&state));
                    break;
                }
                sleep(Duration::from_secs(1));
            }
            std::process::exit(0)
        };
        std::thread::Builder::new().spawn::<_, ()>(watch).map(drop)
    }

    /// Creates the socket, which ends the wait of [`Self::start`].
    pub(crate) fn listen(&self) -> io::Result<UnixListener> {
        UnixListener::bind(self.socket())
    }

    /// Kills the server, which has nothing to save, and removes its directory.
    pub(in crate::attach) fn remove(&self) {
        if let Some(pid) = holder::pid(&self.0).filter(|pid| *pid > 0) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            poll(END_TIMEOUT, PAUSE / 10, || self.is_occupied(), |runs| !runs);
        }
        let _ = fs::remove_dir_all(&self.0);
    }
}
