//! The `execve` of a restart, and the state that passes through it.
//!
//! Two descriptors stay open: the lock on `data_dir`, so that no other process takes the node's
//! files in between, and the socket of the [`Standby`]. An environment variable names them.

use std::convert::Infallible;
use std::ffi::{CString, OsString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::sync::Arc;

use data_path::reactor::exec::{FatalSignals, adopt};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Pid, execve, getpid};
use serde::{Deserialize, Serialize};

use super::standby::{Standby, reap};
use crate::host::lock::DataDirLock;
use crate::host::lossy;

/// The environment variable that holds the [`Inheritance`], as JSON.
const VARIABLE: &str = "REPLD_RESTART";

/// The descriptors that the old program leaves open. A later version must be able to read this.
#[derive(Serialize, Deserialize)]
struct Inheritance {
    /// The process for which the rest is valid. A child may inherit the variable.
    pid: i32,
    lock_fd: RawFd,
    standby_fd: RawFd,
    standby_pid: i32,
}

/// The facts about this process that a restart needs.
#[derive(Debug)]
pub struct Process {
    /// The path at which an update installs the new program.
    pub program: PathBuf,
    /// The standby of the restart that started this program.
    pub(crate) standby: Option<Arc<Standby>>,
    /// The reason why the old program runs again after a restart.
    pub failure: Option<String>,
}

impl Process {
    /// Describes this process. After a restart in place, also returns the lock that it still holds.
    /// Call this once, before any child is started.
    ///
    /// # Errors
    /// Fails if an inherited descriptor is not open.
    pub fn begin() -> io::Result<(Self, Option<DataDirLock>)> {
        // Prefer the path as it was given, because an update may redirect a symbolic link.
        let given = std::env::args_os().next().map(PathBuf::from);
        let program = match given.filter(|path| path.as_os_str().as_bytes().contains(&b'/')) {
            Some(path) => std::path::absolute(&path).unwrap_or(path),
            // Without /proc only a restart fails, and it reports the missing program.
            None => std::env::current_exe().unwrap_or_default(),
        };
        let mut process = Self {
            program,
            standby: None,
            failure: None,
        };
        let text = std::env::var(VARIABLE).unwrap_or_default();
        let inherited = serde_json::from_str::<Inheritance>(&text).ok();
        let Some(inherited) = inherited.filter(|i| i.pid == getpid().as_raw()) else {
            return Ok((process, None));
        };
        let lock = DataDirLock::inherited(adopt(inherited.lock_fd)?);
        process.standby = Some(Arc::new(Standby {
            socket: adopt(inherited.standby_fd)?.into(),
            pid: Pid::from_raw(inherited.standby_pid),
        }));
        // The old program may have left a handler or a notification running.
        let children = lossy::read(format!("/proc/self/task/{}/children", inherited.pid));
        let children = children.unwrap_or_default();
        let children = children.split(' ').filter_map(|pid| pid.parse().ok());
        for child in children.filter(|pid| *pid != inherited.standby_pid) {
            reap(Pid::from_raw(child));
        }
        Ok((process, Some(lock)))
    }

    /// Returns the standby that holds this program's memory, after a restart in place.
    #[must_use]
    pub fn standby(&self) -> Option<Arc<Standby>> {
        self.standby.clone()
    }
}

/// The last step of a restart. The node has stopped, and the new program is ready.
#[derive(Debug)]
pub struct Handover {
    pub program: PathBuf,
    pub standby: Standby,
    pub _signals: FatalSignals,
}

impl Handover {
    /// Replaces this program with the new one. Returns only if that fails; the caller then starts
    /// the node again with the result.
    #[must_use]
    pub fn execute(self, lock: &DataDirLock) -> Process {
        // A reload must stay pending until the next control thread handles it.
        let _ = SigSet::from(Signal::SIGHUP).thread_block();
        let kept = [lock.as_fd(), self.standby.socket.as_fd()];
        let set_flags = |flags| {
            let set = |fd| fcntl(fd, FcntlArg::F_SETFD(flags)).map(drop);
            kept.into_iter().try_for_each(set).map_err(io::Error::from)
        };
        let Err(error) = set_flags(FdFlag::empty()).and_then(|()| self.exec(lock));
        // Setting a flag of an open descriptor cannot fail.
        let _ = set_flags(FdFlag::FD_CLOEXEC);
        let failure = crate::host::program::start_error(&self.program, &error);
        tracing::error!("{failure}; the old program continues");
        Process {
            program: self.program,
            standby: Some(Arc::new(self.standby)),
            failure: Some(failure),
        }
    }

    fn exec(&self, lock: &DataDirLock) -> io::Result<Infallible> {
        let inheritance = serde_json::to_string(&Inheritance {
            pid: getpid().as_raw(),
            lock_fd: lock.as_fd().as_raw_fd(),
            standby_fd: self.standby.socket.as_raw_fd(),
            standby_pid: self.standby.pid.as_raw(),
        })?;
        let c_string = |text: OsString| CString::new(text.into_vec());
        let program = c_string(self.program.clone().into())?;
        let arguments = std::env::args_os().skip(1).map(c_string);
        let arguments = [Ok(program.clone())].into_iter().chain(arguments);
        let variables = std::env::vars_os()
            .filter(|(name, _)| name != VARIABLE)
            .chain([(VARIABLE.into(), inheritance.into())])
            .map(|(name, value)| c_string([name, value].join("=".as_ref())));
        Ok(execve(
            &program,
            &arguments.collect::<Result<Vec<_>, _>>()?,
            &variables.collect::<Result<Vec<_>, _>>()?,
        )?)
    }
}
