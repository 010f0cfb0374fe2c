//! Decides when a power fence of Pacemaker lets one of two voters continue alone, and when that node
//! requests one (F5, F6).
//!
//! Pacemaker's history has the end of each fence, but neither its start nor the process that it has
//! ended. A slow fence can even be reported after its target has booted and reconnected. So a fence
//! counts only if it has begun after a mark, which belongs to one connection.

use serde::{Deserialize, Serialize};

/// How long a node waits for its partner before it requests a fence, and between two requests. A
/// restart of `repld` takes a few seconds.
pub const WAIT_MS: u64 = 15_000;

/// The state of this node. It must be read before the [`History`].
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// Names the latest connection to the partner, even if it has ended.
    pub connection: &'a str,
    /// Whether that connection is open. It outlasts the partner's power by some seconds.
    pub is_connected: bool,
    /// Whether this node waits for the partner, and would serve with a confirmation.
    pub is_waiting: bool,
    /// A clock that never steps.
    pub uptime_ms: u64,
    /// The seconds since 1970.
    pub unix_s: i64,
}

/// The fences of the partner that Pacemaker has on record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// Whether one has not ended yet.
    pub is_pending: bool,
    /// The power-offs and resets that have succeeded.
    pub successes: Vec<Success>,
}

/// A fence that has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Success {
    /// `None` if the history has a form of time that is not known here.
    pub ended_unix_s: Option<i64>,
    /// Whether an admin has confirmed the power-off in place of a device.
    pub is_manual: bool,
}

/// The questions that take a while, and are rarely needed.
pub trait Surroundings {
    /// Whether the partner's `repld` answers now.
    fn partner_answers(&mut self) -> bool;
    /// Whether each fence of the partner that succeeds has ended its host.
    fn has_power_fence(&mut self) -> bool;
    /// Whether Pacemaker has quorum, and manages the disk.
    fn is_in_control(&mut self) -> bool;
}

/// The next action of the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Do nothing.
    Wait,
    /// Tell `repld` that the process behind [`Facts::connection`] has ended. It refuses that
    /// while the connection is open.
    Confirm,
    /// Ask Pacemaker to fence the partner.
    RequestFence,
}

/// The numbers of successes since some time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Counts {
    by_devices: usize,
    manual: usize,
}

/// A moment at which no fence was pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    /// Excludes the old entries that a joining host can add to the history.
    unix_s: i64,
    /// Excludes the old entries whose time is not older, as after a step of the clock.
    known: Counts,
}

impl History {
    fn since(&self, unix_s: i64) -> Counts {
        let recent = || {
            let all = self.successes.iter();
            all.filter(|fence| fence.ended_unix_s.is_none_or(|ended| ended >= unix_s))
        };
        let manual = recent().filter(|fence| fence.is_manual).count();
        Counts {
            by_devices: recent().count() - manual,
            manual,
        }
    }

    fn mark(&self, unix_s: i64) -> Option<Mark> {
        let known = self.since(unix_s);
        (!self.is_pending).then_some(Mark { unix_s, known })
    }

    fn after(&self, mark: Mark) -> Counts {
        let now = self.since(mark.unix_s);
        Counts {
            by_devices: now.by_devices.saturating_sub(mark.known.by_devices),
            manual: now.manual.saturating_sub(mark.known.manual),
        }
    }
}

/// What the agent keeps from one action to the next, until the host boots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    connection: String,
    mark: Option<Mark>,
    /// The uptime at the start of the wait, or at the last request.
    waits_since_ms: Option<u64>,
}

impl Watch {
    /// Takes in the present state, and returns the action for it.
    pub fn step(
        &mut self,
        facts: Facts<'_>,
        history: &History,
        around: &mut impl Surroundings,
    ) -> Step {
        if self.connection != facts.connection {
            *self = Self {
                connection: facts.connection.to_owned(),
                ..Self::default()
            };
        }
        let mut new = self
            .mark
            .map(|mark| history.after(mark))
            .unwrap_or_default();
        if new != Counts::default() && facts.is_connected && around.partner_answers() {
            (self.mark, new) = (None, Counts::default());
        }
        self.mark = self.mark.or_else(|| history.mark(facts.unix_s));
        if !facts.is_waiting {
            self.waits_since_ms = None;
            return Step::Wait;
        }
        let since_ms = *self.waits_since_ms.get_or_insert(facts.uptime_ms);
        if new.manual > 0 || new.by_devices > 0 && around.has_power_fence() {
            return Step::Confirm;
        }
        let is_due = facts.uptime_ms.saturating_sub(since_ms) >= WAIT_MS && !history.is_pending;
        if !(is_due && around.has_power_fence() && around.is_in_control()) {
            return Step::Wait;
        }
        // An older mark could hide the result, after a step of the clock or a cleanup of the history.
        self.mark = history.mark(facts.unix_s);
        self.waits_since_ms = Some(facts.uptime_ms);
        Step::RequestFence
    }
}
