//! The lease that the only member gives itself (O1 to O3).
//!
//! T2 lets no other node be promoted without that member, so its term needs no answers to its
//! heartbeats. The lease still has an end, because the host relies on it after the exemption.

#[cfg(test)]
mod tests;

use super::voter;
use crate::disk::Disk;
use crate::env::Env;
use crate::memory::Memory;
use crate::meta::config::Standing;
use crate::replica::common::configs::Configs;
use crate::replica::common::local::{is_damaged, is_fenced};
use crate::replica::common::peer::{Exclusion, Peer};
use crate::replica::common::peers::Peers;
use crate::types::*;
use crate::view::votes::LastHost;
use crate::wire::frame::vote::VoteNote;

/// While a membership change waits, the lease is renewed only when this share of it is left. So a
/// voter's answer can overtake it, at any round trip that the manual allows.
const YIELD_PERCENT: u64 = 45;

/// The lease of a term whose epoch record is committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TermLease {
    /// The end that the newest heartbeat asks for.
    pub(crate) asked_until: Time,
    /// The end that a majority of the voters supports (L1).
    pub(crate) supported_until: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum State {
    /// The own lease runs out.
    #[default]
    Off,
    /// Each heartbeat renews the own lease.
    Renewing,
    /// The own lease no longer counts, because a forced node may serve.
    Revoked,
}

#[derive(Debug, Default)]
pub(crate) struct Exemption {
    /// This node's `continue_alone`.
    is_wanted: bool,
    /// For each data node, whether its last note has refused the exemption.
    objects: [bool; NODES_MAX],
    state: State,
    /// The latest end of the own lease that the host may have seen.
    until: Time,
    /// Whether a membership change has waited for the voters in this turn.
    has_waiting_change: bool,
}

fn counts<M: Memory>(env: &Env<M>, disk: &Disk<M>, peer: &Peer) -> bool {
    let entry = Configs::of(disk).entry(env, peer.node());
    entry.is_some_and(Standing::counts)
}

/// Whether a peer shows that another node may serve without a promotion by T2.
fn shows_rival(peer: &Peer) -> bool {
    match peer.exclusion() {
        Some(Exclusion::History) => !planted!(ExemptDespiteFork),
        Some(Exclusion::Withheld) => !planted!(ExemptDespiteWithheld),
        Some(Exclusion::Distrusted(_)) => true,
        Some(Exclusion::Resource) | None => false,
    }
}

/// The settings of the data nodes.
impl Exemption {
    pub(crate) fn configure<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peers: &mut Peers,
        is_wanted: bool,
    ) {
        if std::mem::replace(&mut self.is_wanted, is_wanted) != is_wanted {
            for peer in peers.iter_mut().filter(|peer| peer.is_connected()) {
                self.send_setting(env, disk, peer);
            }
        }
    }

    /// Handles the first report on a connection. Nodes without the setting only answer.
    pub(crate) fn on_met<M: Memory>(&self, env: &mut Env<M>, disk: &Disk<M>, peer: &mut Peer) {
        if self.is_wanted {
            self.send_setting(env, disk, peer);
        }
    }

    /// Handles the setting of another data node.
    pub(crate) fn on_setting<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peer: &mut Peer,
        is_wanted: bool,
    ) {
        self.objects[usize::from(peer.node().0)] = !is_wanted;
        if is_wanted && !self.is_wanted {
            self.send_setting(env, disk, peer);
        }
    }

    fn send_setting<M: Memory>(&self, env: &mut Env<M>, disk: &Disk<M>, peer: &mut Peer) {
        let has_witness = env.is_witness() || env.config().is_witness(peer.node());
        if !has_witness {
            voter::send_note(env, disk, peer, VoteNote::ContinueAlone(self.is_wanted));
        }
    }
}

/// The own lease.
impl Exemption {
    /// The end of the own lease.
    pub(crate) fn expiry(&self) -> Time {
        match self.state {
            State::Off | State::Renewing => self.until,
            State::Revoked => Time(0),
        }
    }

    pub(crate) fn is_renewing(&self) -> bool {
        self.state == State::Renewing
    }

    /// Whether [`Self::advance`] has nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_wanted && !self.is_renewing()
    }

    /// Whether this node would be exempt as Primary and only member.
    pub(crate) fn is_available<M: Memory>(
        &self,
        env: &Env<M>,
        disk: &Disk<M>,
        peers: &Peers,
    ) -> bool {
        let forbids = |peer: &Peer| {
            let refuses = peer.refusal().is_some() && !planted!(ExemptDespitePromise);
            (self.objects[usize::from(peer.node().0)] || refuses || shows_rival(peer))
                && counts(env, disk, peer)
        };
        self.is_wanted
            && Configs::of(disk).level() >= env.config().level_min
            && (!is_fenced(disk, env.me()) || planted!(ExemptDespiteFence))
            && !is_damaged(disk)
            && !peers.iter().any(forbids)
    }

    /// Begins, renews or ends the exemption of a Primary.
    pub(crate) fn advance<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peers: &Peers,
        lease: Option<TermLease>,
    ) {
        let has_waiting_change = std::mem::take(&mut self.has_waiting_change);
        let (configs, now) = (Configs::of(disk), env.now());
        let config = match configs.settled() {
            None if planted!(ExemptBeforeCommit) => configs.newest(),
            None if planted!(ExemptDuringAddition) => configs.in_force().first(),
            settled => settled,
        };
        let is_alone =
            config.is_some_and(|c| c.config.members() == 1 && c.config.is_member(configs.own()));
        let Some(lease) = lease.filter(|_| is_alone && self.is_available(env, disk, peers)) else {
            if self.is_renewing() {
                self.end(env, State::Off);
            }
            return;
        };
        let is_supported = now < lease.supported_until;
        if !self.is_renewing() {
            if !is_supported && !planted!(ExemptAgainWithoutVotes) {
                return;
            }
            self.state = State::Renewing;
            env.info("this node is the only member: its lease needs no majority");
        }
        let has_time = self.until.since(now) > env.config().lease_ns() * YIELD_PERCENT / 100;
        if !(has_waiting_change && is_supported && has_time) {
            self.until = self.until.max(lease.asked_until);
        }
    }

    /// Asks whether a membership record may be appended. The voters must first have taken over the
    /// own lease, because a new member could be promoted (O3).
    pub(crate) fn request_change(&mut self, now: Time, supported_until: Time) -> bool {
        self.has_waiting_change =
            self.until > now.max(supported_until) && !planted!(AdditionWithinOwnLease);
        !self.has_waiting_change
    }

    /// Handles a peer that has just been excluded. Its connection may end in the same turn.
    pub(crate) fn on_excluded<M: Memory>(&mut self, env: &mut Env<M>, disk: &Disk<M>, peer: &Peer) {
        if shows_rival(peer) && counts(env, disk, peer) {
            self.end(env, State::Revoked);
        }
    }

    fn end<M: Memory>(&mut self, env: &mut Env<M>, next: State) {
        if std::mem::replace(&mut self.state, next) == State::Renewing {
            env.info("the lease needs a majority again");
        }
    }

    pub(crate) fn on_term_ended(&mut self) {
        (self.state, self.until) = (State::Off, Time(0));
    }

    pub(crate) fn view<M: Memory>(&self, env: &Env<M>, disk: &Disk<M>, peers: &Peers) -> LastHost {
        LastHost {
            is_wanted: self.is_wanted,
            is_available: self.is_available(env, disk, peers),
            is_exempt: self.is_renewing(),
        }
    }
}
