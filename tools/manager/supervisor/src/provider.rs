//! Decides when to call the program for an address that a provider routes (A14 to A17).
//!
//! No provider's call takes an epoch, and the last request wins. A request of a dead host can thus
//! take the address at any time, and only a later check finds that.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Action, Moment};

/// The bounds of the time from the start of one call to the next check. Providers limit the rate.
const PERIOD_MIN: Duration = Duration::from_secs(2);
const PERIOD_MAX: Duration = Duration::from_secs(20);
/// Between those bounds, the period is `1 / PERIOD_SHARE` of the time since the last change.
const PERIOD_SHARE: u32 = 5;
/// The pause after a call is as long as the call, up to this time: `aws` keeps a processor busy.
const REST_MAX: Duration = Duration::from_secs(3);
/// How long a provider may need to carry out a request that it has accepted.
const TAKE_LAG: Duration = Duration::from_secs(5);
/// The failures in a row that count as a lack of access. Single calls are often throttled.
const FAILURES_MIN: u32 = 2;

/// One run of the provider's program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// Routes the address to this host.
    Take,
    /// Asks who has the address.
    Check,
    /// Asks who has the address, and fails if this host could not take it.
    Test,
}

impl Call {
    /// Returns the time after which the driver kills the call, and reports it as failed.
    #[must_use]
    pub fn timeout(self) -> Duration {
        match self {
            Self::Check => Duration::from_secs(25),
            // An overloaded host must still get its request out, and a test makes several.
            Self::Take | Self::Test => Duration::from_secs(60),
        }
    }
}

/// The host to which the provider routes the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// This host.
    Here,
    /// Another host, which need not belong to the cluster.
    Other,
    /// No host.
    Nobody,
}

/// The result of a [`Call`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The provider has accepted the request to take the address.
    Accepted,
    /// The provider has named the owner.
    Owner(Owner),
    /// The call has failed, for this reason. The provider may still carry it out.
    Failed(String),
}

/// Whether a host can use the provider.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// The first calls have no result yet.
    #[default]
    Untested,
    /// The calls succeed.
    Works,
    /// The calls fail, for this reason.
    Fails(String),
}

/// The address's place, as far as it concerns this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Neither the service nor, as far as is known, the address is on this host.
    Unused,
    /// This standby has the address.
    Stray,
    /// The service is here, and the provider has not named the owner yet.
    Unconfirmed,
    /// The service and the address are here.
    Here,
    /// The service is here, but the address was last another host's or nobody's.
    Elsewhere,
}

/// What the supervisor's state demands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Task {
    /// The service is silenced or in transition, so no call runs.
    #[default]
    Wait,
    /// The service is not on this host.
    StandBy,
    /// This host is the target of a planned move.
    Prepare,
    /// The service starts or runs here, with a lease.
    Keep,
}

/// The serialized names are part of [`crate::Memory`].
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Provider {
    /// The provider's last answer, unless it is known to be out of date.
    owner: Option<Owner>,
    access: Access,
    needs_take: bool,
    #[serde(skip)]
    turn: Turn,
}

/// The calls for one [`Task`].
#[derive(Clone, Default)]
struct Turn {
    task: Task,
    /// The start of the task, or the last loss of the address.
    changed_at: Moment,
    open: Option<Call>,
    called_at: Moment,
    replied_at: Moment,
    /// The call that follows without a pause.
    next: Option<Call>,
    /// The earliest time for another request to take the address.
    take_at: Moment,
    failed_takes: u32,
    failed_checks: u32,
    has_answer: bool,
}

impl Provider {
    /// Returns the state for the next program, which inherits no open call.
    pub(crate) fn memory(&self) -> Self {
        Self {
            turn: Turn::default(),
            ..self.clone()
        }
    }

    /// Records a start of the service. Another host may have taken the address since the last test.
    pub(crate) fn on_start(&mut self) {
        self.owner.take_if(|owner| *owner == Owner::Here);
        (self.needs_take, self.turn.task) = (true, Task::Wait);
    }

    /// Records the result of the open call.
    pub(crate) fn on_reply(&mut self, reply: Reply, now: Moment) {
        let turn = &mut self.turn;
        let call = turn.open.take().expect("only an open call has a reply");
        turn.replied_at = now;
        match reply {
            Reply::Accepted => {
                (self.needs_take, turn.failed_takes) = (false, 0);
                (turn.next, turn.take_at) = (Some(Call::Check), now.after(TAKE_LAG));
            }
            Reply::Owner(owner) => {
                if owner == Owner::Here {
                    turn.failed_takes = 0;
                } else if self.owner == Some(Owner::Here) {
                    turn.changed_at = now;
                }
                (self.owner, turn.failed_checks, turn.has_answer) = (Some(owner), 0, true);
                self.needs_take =
                    call == Call::Check && owner != Owner::Here && !planted!(TakenOnlyOnce);
                if turn.failed_takes < FAILURES_MIN {
                    self.access = Access::Works;
                }
            }
            Reply::Failed(why) => {
                let count = match call {
                    Call::Take => &mut turn.failed_takes,
                    Call::Check | Call::Test => &mut turn.failed_checks,
                };
                *count = count.saturating_add(1);
                if *count >= FAILURES_MIN {
                    self.access = Access::Fails(why);
                    // An accepted request has outdated the last answer.
                    self.owner.take_if(|owner| {
                        *owner != Owner::Here && call == Call::Check && !self.needs_take
                    });
                }
            }
        }
        if call == Call::Check && self.needs_take && now >= turn.take_at {
            turn.next = Some(Call::Take);
        }
    }

    /// Returns the actions for the task. `is_disputed` says that a standby reports the address.
    pub(crate) fn pursue(&mut self, task: Task, is_disputed: bool, now: Moment) -> Vec<Action> {
        let mut actions = Vec::new();
        let check = match task {
            Task::Wait => None,
            Task::StandBy | Task::Prepare => Some(Call::Test),
            Task::Keep => Some(Call::Check),
        };
        if task != self.turn.task {
            actions.extend(self.turn.open.map(|_| Action::CancelCall));
            let take = (task == Task::Keep && self.needs_take).then_some(Call::Take);
            self.turn = Turn {
                task,
                changed_at: now,
                next: take.or(check),
                ..Turn::default()
            };
        }
        if self.turn.open.is_none() {
            let due = check.filter(|_| self.check_at(is_disputed).is_some_and(|at| now >= at));
            if let Some(call) = self.turn.next.take().or(due) {
                (self.turn.open, self.turn.called_at) = (Some(call), now);
                actions.push(Action::Call(call));
            }
        }
        actions
    }

    /// Returns the time of the next periodic call.
    pub(crate) fn check_at(&self, is_disputed: bool) -> Option<Moment> {
        let turn = &self.turn;
        let is_careless = planted!(AccessTestedOnce) && turn.task == Task::StandBy;
        if turn.task == Task::Wait || turn.open.is_some() || is_careless {
            return None;
        }
        let is_urgent = turn.task == Task::Prepare
            || turn.failed_checks > 0
            || (is_disputed && self.route() == Route::Here);
        let period = if is_urgent && !self.lacks_access() {
            PERIOD_MIN
        } else if self.route() == Route::Unused && !self.lacks_access() {
            PERIOD_MAX
        } else {
            // The period itself is the last share.
            (turn.called_at.since(turn.changed_at) / (PERIOD_SHARE - 1))
                .clamp(PERIOD_MIN, PERIOD_MAX)
        };
        let rest = turn.replied_at.since(turn.called_at).min(REST_MAX);
        Some(
            turn.called_at
                .after(period)
                .max(turn.replied_at.after(rest)),
        )
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    pub(crate) fn lacks_access(&self) -> bool {
        matches!(self.access, Access::Fails(_))
    }

    fn has_current_answer(&self) -> bool {
        self.turn.has_answer && self.turn.failed_checks == 0
    }

    /// Whether a move to this host has to wait for the result of a new test.
    pub(crate) fn delays_move(&self) -> bool {
        self.turn.task == Task::Prepare
            && !self.has_current_answer()
            && !self.lacks_access()
            && !planted!(MoveWithoutTest)
    }

    pub(crate) fn route(&self) -> Route {
        match (self.turn.task, self.owner) {
            (Task::Keep, _) if planted!(ElsewhereNotReported) => Route::Here,
            (Task::Keep, Some(Owner::Here)) => Route::Here,
            (Task::Keep, Some(_)) => Route::Elsewhere,
            (Task::Keep, None) => Route::Unconfirmed,
            (_, Some(Owner::Here)) if self.has_current_answer() => Route::Stray,
            _ => Route::Unused,
        }
    }
}
