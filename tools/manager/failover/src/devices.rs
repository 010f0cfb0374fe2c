//! Fails the service's block devices once they cannot get their connection back.
//!
//! A device of `replctl attach` waits for a new connection without a time limit. The service could
//! then neither unmount it nor exit, not even after SIGKILL.

use std::thread::JoinHandle;
use std::time::Duration;

use repl_base::system::step;
use repl_cluster::config::Node;
use repl_volume::attach;
use supervisor::Moment;

/// The pause between two attempts. A device may notice the loss of its connection late.
const PERIOD: Duration = Duration::from_millis(100);
/// How long the attempts continue after the last demand.
const LINGER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Devices {
    /// The attempt in progress, which may block.
    attempt: Option<JoinHandle<()>>,
    next_at: Option<Moment>,
    until: Option<Moment>,
}

impl Devices {
    /// Has the disconnected devices failed, from now on and for a moment.
    pub(super) fn fail(&mut self, now: Moment) {
        self.until = Some(now.after(LINGER));
    }

    /// Begins the next attempt if one is due.
    pub(super) fn poll(&mut self, node: &Node, now: Moment) {
        self.attempt.take_if(|attempt| attempt.is_finished());
        self.until.take_if(|until| now >= *until);
        if self.until.is_none() || self.next_at.is_some_and(|at| now < at) {
            return;
        }
        self.next_at = Some(now.after(PERIOD));
        if self.attempt.is_some() {
            return;
        }
        let socket = node.nbd_socket();
        self.attempt = step::spawn("devices", move || attach::fail_waiting(&socket)).ok();
    }

    pub(super) fn deadline(&self) -> Option<Moment> {
        self.until.and(self.next_at)
    }

    /// Makes no further attempt, because the service starts again.
    pub(super) fn spare(&mut self) {
        self.until = None;
    }
}
