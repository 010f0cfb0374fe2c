//! The one view of the service that all observers share.
//!
//! [`units`] finds the members of the listed units. [`processes`], [`sockets`] and [`connections`]
//! read the kernel's tables, and an error there means "unknown". Each observer reads on its own
//! thread, and judges the result in a function without I/O.

pub mod connections;
pub mod processes;
#[cfg(test)]
pub mod recorded;
pub mod sockets;
pub mod units;

use std::collections::BTreeSet;

pub use processes::Process;
pub use repl_cluster::manager::host::service_units::ServiceUnits;
pub(crate) use sockets::Socket;

/// systemd holds the port of a socket unit, also before its service has started.
pub const SYSTEMD_PID: i32 = 1;

/// A host at one moment.
#[derive(Debug, Default)]
pub struct Host {
    pub units: ServiceUnits,
    /// The processes of the service's containers, which an engine runs outside the units.
    pub(crate) container_pids: BTreeSet<i32>,
    pub processes: Vec<Process>,
    pub sockets: Vec<Socket>,
}

impl Host {
    /// Reads all sockets, and these processes. The result has no units.
    pub fn read(pids: Vec<i32>) -> std::io::Result<Self> {
        Ok(Self {
            sockets: sockets::all()?,
            processes: processes::read_each(pids)?,
            ..Self::default()
        })
    }

    pub fn is_of_service(&self, process: &Process) -> bool {
        self.units.has(&process.unit) || self.container_pids.contains(&process.pid)
    }

    /// Returns the TCP and UDP sockets on which the process waits for any peer.
    pub fn listeners_of(&self, process: &Process) -> impl Iterator<Item = &Socket> {
        let all = self.sockets.iter();
        all.filter(|socket| socket.listens() && process.sockets.contains(&socket.inode))
    }
}
