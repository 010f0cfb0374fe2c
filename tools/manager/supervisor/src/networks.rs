//! The service's networks beside that of the phones, such as a carrier's (A20).
//!
//! Calls between phones go on without such a network, so its loss is no reason to end them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::time::Streak;
use crate::{Action, Moment, Reach};

/// How long another host must have reached more. A router's ports do not return at the same moment.
const PATIENCE: Duration = Duration::from_secs(15);
/// The pause after an attempt to move, which a new call or a refusal can end.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// One host's connection to one network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Network {
    /// Whether the host has no working interface in the network.
    pub lacks_link: bool,
    /// The host's connection to the network's gateway.
    pub gateway: Reach,
}

/// One host's connections, by the network's name. An older version reports none, but is a
/// candidate only while it has all links. So a missing entry stands for a link without a gateway.
pub type Networks = BTreeMap<String, Network>;

impl Network {
    pub(crate) fn is_lost(self) -> bool {
        self.lacks_link || self.gateway == Reach::Lost
    }

    fn may_work(self) -> bool {
        !self.lacks_link && !self.gateway.is_cut_off()
    }

    /// Whether this connection passes a test that `other` fails. A link does not outweigh lost pings.
    pub(crate) fn is_better_than(self, other: Self) -> bool {
        let answers = other.gateway == Reach::Lost && self.gateway == Reach::Steady;
        self.may_work() && (other.lacks_link || answers)
    }

    /// Whether a service loses nothing if it gets this connection in place of `other`.
    pub(crate) fn can_replace(self, other: Self) -> bool {
        let is_as_steady = self.gateway == Reach::Steady || other.gateway != Reach::Steady;
        other.is_lost() || (self.may_work() && is_as_steady)
    }
}

/// Returns a network that `wider` has and `other` has lost, if `wider` also has all those of `other`.
pub(crate) fn gain<'a>(wider: &'a Networks, other: &'a Networks) -> Option<&'a str> {
    let mut pairs = wider.keys().chain(other.keys()).map(|name| {
        let of = |host: &Networks| host.get(name).copied().unwrap_or_default();
        (name.as_str(), of(wider), of(other))
    });
    let loses_none = pairs.clone().all(|(_, new, old)| new.can_replace(old));
    let gained = pairs.find(|(_, new, old)| {
        new.is_better_than(*old) || (planted!(MoveForSharedLoss) && old.is_lost())
    });
    gained
        .filter(|_| loses_none || planted!(MoveTradesNetworks))
        .map(|(name, ..)| name)
}

/// The wait for a moment at which the service may move to a host that reaches more.
#[derive(Clone, Default)]
pub(crate) struct Widening {
    with_host: Streak,
    /// A short gap, such as a late report, does not restart the operator's limit.
    without_host: Streak,
    /// The time for which the move has waited for the calls.
    waiting: Streak,
    is_waiting: bool,
    retry_at: Moment,
    target: Option<String>,
}

impl Widening {
    /// Returns the move to `host`, if it is due. `limit` ends the wait for a moment without calls.
    pub(crate) fn step(
        &mut self,
        host: Option<&str>,
        is_idle: bool,
        limit: Option<Duration>,
        now: Moment,
    ) -> Option<Action> {
        let has_lasted = self.with_host.lasts(host.is_some(), PATIENCE, now);
        let is_gone = self.is_waiting && host.is_none();
        let has_ended = self.without_host.lasts(is_gone, PATIENCE, now);
        self.is_waiting = has_lasted || (self.is_waiting && !has_ended);
        let is_limited = self.is_waiting && limit.is_some();
        let is_late = self
            .waiting
            .lasts(is_limited, limit.unwrap_or_default(), now);
        self.target = host.filter(|_| has_lasted).map(str::to_owned);
        let to = self.target.clone().filter(|_| now >= self.retry_at)?;
        let action = if is_late || planted!(NetworkEndsCalls) {
            Action::MoveTo(to)
        } else if is_idle {
            Action::MoveWhenIdle(to)
        } else {
            return None;
        };
        self.retry_at = now.after(RETRY_PAUSE);
        Some(action)
    }

    /// Returns the host to which the service is about to move.
    pub(crate) fn target(&self) -> Option<&str> {
        self.target.as_deref()
    }

    pub(crate) fn timers(&self) -> [Option<Moment>; 4] {
        [
            self.with_host.timer(),
            self.without_host.timer(),
            self.waiting.timer(),
            Some(self.retry_at),
        ]
    }
}
