//! Cleans up after each stop: flushes the volumes, and removes the devices and mounts of a command.
//!
//! A command that is killed cannot undo its steps, and its next start would fail at its own mount.
//! Both steps may block on a device, so they run on a thread.

use std::path::{Path, PathBuf};
use std::time::Duration;

use repl_cluster::config::Node;
use repl_service::{Clock, warn};
use repl_volume::attach::flush;
use repl_volume::attach::leftovers::{self, FLUSH_TIMEOUT};
use supervisor::{Cleanup, Moment};

use super::wake::Task;

/// How long a start or a shutdown waits for the removal.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Leftovers {
    socket: PathBuf,
    flush_limit: Duration,
    step: Step,
}

enum Step {
    /// A service has started since the last removal, or an earlier `auto-failover` may have died.
    Due,
    Flushing(Task),
    /// The removal runs since this time.
    Removing(Task, Moment),
    Done,
}

impl Leftovers {
    pub(super) fn new(node: &Node, stop_timeout: Duration) -> Self {
        Self {
            socket: node.nbd_socket(),
            flush_limit: stop_timeout.max(TIMEOUT),
            step: Step::Due,
        }
    }

    /// Records a start of the service.
    pub(super) fn expect(&mut self) {
        self.step = Step::Due;
    }

    /// Advances the clean-up, and returns its state. Call this while the service is stopped.
    pub(super) fn remove(&mut self) -> Cleanup {
        let (now, limit) = (Moment::now(), self.flush_limit);
        // Without a thread the service still gets its chance to start.
        match &self.step {
            Step::Due => {
                let thread = self.spawn(move |socket| flush::all(socket, limit));
                self.step = thread.map_or(Step::Done, Step::Flushing);
            }
            Step::Flushing(thread) if thread.is_finished() => {
                let thread = self.spawn(|socket| leftovers::remove(socket, &warn));
                self.step = thread.map_or(Step::Done, |thread| Step::Removing(thread, now));
            }
            Step::Removing(thread, _) if thread.is_finished() => self.step = Step::Done,
            _ => {}
        }
        match self.step {
            Step::Removing(_, since) if now.since(since) >= TIMEOUT => Cleanup::Hangs,
            Step::Removing(_, since) if now.since(since) >= FLUSH_TIMEOUT => Cleanup::Removes,
            Step::Due | Step::Flushing(_) | Step::Removing(..) => Cleanup::Flushes,
            Step::Done => Cleanup::Done,
        }
    }

    fn spawn(&self, work: impl FnOnce(&Path) + Send + 'static) -> Option<Task> {
        let socket = self.socket.clone();
        Task::spawn("leftovers", move || work(&socket)).ok()
    }
}
