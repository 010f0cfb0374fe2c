//! Has the devices and mounts of an ended command removed before the next one starts.
//!
//! A command that is killed cannot undo its steps, and its next start would fail at its own mount.
//! The removal may block on a device, so it has a thread of its own.

use std::thread::JoinHandle;
use std::time::Duration;

use nbd_server::config::Node;

use super::{Moment, say};
use crate::attach::leftovers::{self, FLUSH_TIMEOUT};

/// How long a start or a shutdown waits for the removal.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) enum Leftovers {
    /// A command has started since the last removal, or an earlier `auto-failover` may have died.
    #[default]
    Possible,
    /// The removal runs since this time.
    Removing(JoinHandle<()>, Moment),
    Removed,
}

impl Leftovers {
    /// Starts the removal if it is due, and notices its end. Call this while the service is stopped.
    pub(super) fn remove(&mut self, node: &Node, now: Moment) {
        match self {
            Self::Possible => {
                let socket = node.nbd_socket();
                let thread = std::thread::Builder::new().name("leftovers".into());
                // Without a thread the command still gets its chance to start.
                let thread = thread.spawn(move || leftovers::remove(&socket, &say));
                *self = thread.map_or(Self::Removed, |thread| Self::Removing(thread, now));
            }
            Self::Removing(thread, _) if thread.is_finished() => *self = Self::Removed,
            _ => {}
        }
    }

    /// Returns whether the service may start. If so, it counts as started.
    pub(super) fn permit_start(&mut self) -> bool {
        let is_removed = matches!(self, Self::Removed);
        if is_removed {
            *self = Self::Possible;
        }
        is_removed
    }

    /// Whether a file system may still write its cache, which a demotion would discard.
    pub(super) fn is_flushing(&self, now: Moment) -> bool {
        matches!(self, Self::Removing(_, since) if now < since.after(FLUSH_TIMEOUT))
    }

    pub(super) fn hangs(&self, now: Moment) -> bool {
        matches!(self, Self::Removing(_, since) if now >= since.after(TIMEOUT))
    }

    /// Whether a shutdown has to wait.
    pub(super) fn is_pending(&self, now: Moment) -> bool {
        !matches!(self, Self::Removed) && !self.hangs(now)
    }
}
