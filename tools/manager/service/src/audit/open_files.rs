//! A cheap list of all open files, which shows whether an audit could find anything new.

use std::collections::HashSet;
use std::ffi::OsString;
use std::io;

use repl_base::system::descriptors::{self, Target};
use repl_cluster::manager::config::service::ServiceConfig;

use super::super::processes::Port;
use super::pace::Pace;
use crate::view::processes::all_pids;
use crate::view::{SYSTEMD_PID, sockets};

/// The files in these directories hold no data.
const KERNEL_DIRS: [&[u8]; 3] = [b"/dev/", b"/proc/", b"/sys/"];

pub(super) struct OpenFiles {
    /// The paths that each other process has open. `None` stands for all its other descriptors.
    files: HashSet<(i32, Option<OsString>)>,
    port: Option<Port>,
}

impl OpenFiles {
    pub(super) fn list(declared: &ServiceConfig, pace: &Pace) -> io::Result<Self> {
        let (own, mut files) = (std::process::id().cast_signed(), HashSet::new());
        let has_data = |path: &[u8]| !KERNEL_DIRS.iter().any(|dir| path.starts_with(dir));
        for pid in all_pids()?
            .into_iter()
            .filter(|pid| ![SYSTEMD_PID, own].contains(pid))
        {
            let mut has_any = false;
            descriptors::visit(pid, |_, target| {
                pace.rest_if_due();
                has_any = true;
                if let Target::Path(path) = target
                    && has_data(path.as_os_str().as_encoded_bytes())
                {
                    files.insert((pid, Some(path.into())));
                }
            })?;
            files.extend(has_any.then_some((pid, None)));
        }
        Ok(Self {
            files,
            port: Port::read(declared.probe.as_ref(), sockets::bound)?,
        })
    }

    /// Whether a process, an open file or a socket on the probe's port is new.
    pub(super) fn adds_to(&self, earlier: &Self) -> bool {
        self.port != earlier.port || !self.files.is_subset(&earlier.files)
    }
}
