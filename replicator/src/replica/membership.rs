//! Changes of the membership (protocol M1 to M6): who asks for one, when the next one may be made, and which rules hold while one
//! is pending. Everything is decided anew in each turn from the newest config and from what operators wait for, so that
//! nothing has to be remembered over a change of Primary.

mod confirm;
mod levels;
mod requests;
pub(super) mod state;

use super::Replica;
use super::peers::state::{Feed, Peer};
use crate::io::*;
use crate::journal::batch::Kind;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, ConfigAt, Standing, majority};
use crate::quorum::without_stopped;
use crate::replica::volumes::state::Payload;
use crate::types::*;
use crate::wire::frame::{Frame, Report, Told};

/// The next config, and why.
pub(super) type Change = (ClusterConfig, String);

/// Whom a config adds to the members of one before.
fn added<'a>(
    config: &'a ClusterConfig,
    base: &ClusterConfig,
) -> impl Iterator<Item = &'a Standing> {
    let added = |n: &&Standing| n.member && !base.is_member(n.incarnation);
    config.nodes.iter().filter(added)
}

/// Whether a majority of some nodes of a config is so.
fn most(
    config: &ClusterConfig,
    some: fn(&&Standing) -> bool,
    is_so: impl Fn(&Standing) -> bool,
) -> bool {
    let some = config.nodes.iter().filter(some);
    some.clone().filter(|n| is_so(n)).count() >= majority(some.count())
}

impl<M: Memory> Replica<M> {
    /// The peer that is there as this life of a node.
    pub(super) fn peer_as(&self, incarnation: Incarnation) -> Option<&Peer> {
        let mut peers = self.peers.iter();
        peers.find(|p| p.incarnation() == Some(incarnation))
    }

    /// How a life of a node stands by the newest config.
    pub(super) fn standing(&self, life: Incarnation) -> Option<&Standing> {
        self.disk.log().config()?.config.standing(life)
    }

    /// The configs whose rules hold: the last one that a restart would know to be committed, and all after it (protocol M2).
    /// The committed floor past a membership record is durable before the rules from before it fall away (protocol M3).
    pub(super) fn rules(&self) -> &[ConfigAt] {
        let configs = self.disk.log().configs();
        let known = self.known_committed();
        let first = configs.iter().rposition(|c| c.at.seq <= known);
        &configs[first.unwrap_or(0)..]
    }

    /// What is committed, as far as a restart would know it.
    fn known_committed(&self) -> Seq {
        if planted!(FloorNotKept) {
            return self.disk.committed();
        }
        self.disk
            .committed()
            .min(self.disk.durable_state().committed)
    }

    /// The newest config, if it is committed and a restart would know that: only then may it be changed (protocol M1).
    pub(super) fn settled_config(&self) -> Option<&ConfigAt> {
        let newest = self.disk.log().config()?;
        (newest.at.seq <= self.known_committed()).then_some(newest)
    }

    /// Whether the record of the newest config is committed (protocol M3). The vote of a node whose confirmed stop that names is given
    /// (protocol F0).
    pub(super) fn change_is_committed(&self, newest: &ConfigAt) -> bool {
        let at = newest.at.seq;
        let votes = |n: &Standing| {
            self.is_taken_for_stopped(n.incarnation) || self.acked_by(n.incarnation) >= at
        };
        let is_met = |c: &ConfigAt| most(&c.config, |n| n.voter, votes);
        self.reached(&newest.config) >= at
            && is_met(newest)
            && (planted!(OldVotersForgotten) || self.rules().iter().all(is_met))
    }

    /// Whether somebody without the log may know of a config: no promotion can miss its record then (protocol M4).
    pub(super) fn may_be_told(&self, ConfigAt { at, config }: &ConfigAt) -> bool {
        let has_it = |n: &Standing| self.acked_by(n.incarnation) >= at.seq;
        let all_have_joined = |base: &ConfigAt| added(config, &base.config).all(has_it);
        self.disk.log().durable_id().seq >= at.seq
            && (at.seq <= self.disk.committed()
                || self.reached(config) >= at.seq
                    && self.rules().first().is_none_or(all_have_joined))
    }

    /// The number of the first entry that a peer is not given yet: one that has no part in a pending config hears of that only when
    /// nobody can miss it any more, and one that was dropped hears no more than that.
    pub(super) fn feed_end(&self, peer: &Peer) -> u64 {
        let log = self.disk.log();
        let next = log.next_number();
        let (Some(newest), Some(life)) = (log.config(), peer.incarnation()) else {
            return next;
        };
        let standing = newest.config.standing(life);
        if standing.is_some_and(|s| s.member) {
            return next;
        }
        // What was pending when a later config came is told with that one.
        let known = |c: &ConfigAt| c.at.seq <= self.disk.committed() || self.may_be_told(c);
        let told = log.configs().iter().rposition(known);
        match log.configs().get(told.map_or(0, |at| at + 1)) {
            Some(config) if !planted!(DroppedToldEarly) => {
                log.number_of(config.at.seq).unwrap_or(next)
            }
            _ if standing.is_some_and(Standing::is_fed) => next,
            _ => log.number_of(newest.at.seq).map_or(0, |n| n + 1),
        }
    }

    /// Whether a peer is given the log, or as a witness the config: it counts or is to count by the newest config, or by one whose
    /// rules still hold, which can not be done without it then.
    pub(super) fn is_to_be_fed(&self, life: Incarnation) -> bool {
        let counts = |c: &ConfigAt| c.config.standing(life).is_some_and(Standing::counts);
        self.standing(life).is_some_and(Standing::is_fed) || self.rules().iter().any(counts)
    }

    /// Whether a peer holds nothing, and is to join.
    fn is_newcomer(&self, report: &Report) -> bool {
        let standing = self.standing(report.incarnation);
        report.fresh && standing.is_some_and(|s| s.joining)
    }

    /// Whether that is by a config that is not settled yet: it can not be invited.
    pub(super) fn joins_too_early(&self, report: &Report) -> bool {
        self.is_newcomer(report) && self.settled_config().is_none()
    }

    /// Appends a membership record, if the log takes one now.
    fn change_membership(&mut self, (config, why): Change) {
        self.close_batch();
        // Who counts no more by it has to have all that there is now before it does again (protocol M4).
        let (before, tail) = (self.disk.log().config(), self.disk.log().tail().id.seq);
        let leaves = |life| {
            let was_member = before.is_some_and(|c| c.config.is_member(life));
            was_member && !config.is_member(life)
        };
        for peer in &mut self.peers {
            if peer.incarnation().is_some_and(leaves) {
                peer.is_behind(tail);
            }
        }
        if !self.append_control(Kind::Membership, Payload::Config(Box::new(config))) {
            self.disk.apply_now();
            return;
        }
        let at = self.disk.log().tail().id;
        self.env
            .warn(format!("record {at} changes the membership: {why}"));
        self.members.changed_at = self.env.now();
    }

    /// Invites a newcomer: it learns what it is to be part of.
    pub(super) fn invite(&mut self, node: NodeId) {
        let peer = self
            .peer(node)
            .filter(|p| p.report().is_some_and(|r| self.is_newcomer(r)));
        let conn = peer.and_then(Peer::conn);
        if let Some((conn, config)) = conn.zip(self.settled_config()) {
            let told = self.told(config);
            self.send(conn, Frame::Invite(told));
        }
    }

    /// A config for somebody who has no log, with the identity that goes with it.
    pub(super) fn told(&self, config: &ConfigAt) -> Box<Told> {
        Box::new(Told {
            uuid: self.disk.superblock().uuid,
            history: self.disk.superblock().history,
            config: config.clone(),
        })
    }

    /// A Primary wants this node to join. That is heard only while it holds nothing, and if it is meant (protocol D4): it counts
    /// for nothing until a record says so that reached it with the log before.
    pub(super) fn got_invite(&mut self, conn: ConnId, told: Told) {
        let sb = self.disk.superblock();
        let meant = |s: &Standing| s.joining && s.name == sb.node;
        let standing = told.config.config.standing(sb.incarnation);
        if self.is_witness() || !standing.is_some_and(meant) {
            let reason = DropReason::Protocol("it sent an invitation for another node");
            self.give_up(conn, reason);
            return;
        }
        if !self.fresh() {
            return; // It has come that far already.
        }
        if self.take_identity(told.uuid, told.history) {
            self.env
                .info("this node is joining: replicating from the start of the journal".into());
        }
    }

    /// What a turn does about the membership.
    pub(super) fn pump_membership(&mut self) {
        self.keep_floor();
        // What stood for a vote in a record stands for no other (protocol F0).
        let confirmed = self.members.confirmed;
        self.members.confirmed = confirmed.filter(|c| !self.is_taken_for_stopped(c.1));
        // Also of a term that is ending, or has not begun, an operator hears in time.
        self.answer_requests();
        self.refuse_the_old();
        if !self.serving() || self.demoting() || self.life.drain().is_some() {
            return;
        }
        let (now, tail) = (self.env.now(), self.disk.log().tail().id.seq);
        for index in 0..self.peers.len() {
            let peer = &mut self.peers[index];
            // Members that have everything do not lag; how long the others do is counted from when they last acknowledged something.
            if peer.is_connected() && peer.acked() >= tail {
                peer.advances(now);
            }
            self.suit_feed(index, tail);
        }
        self.forget_the_admitted();
        if let Some(change) = self.next_change() {
            self.change_membership(change);
        }
    }

    /// A peer's standing may have changed.
    fn suit_feed(&mut self, index: usize, tail: Seq) {
        let peer = &self.peers[index];
        let Some(report) = peer.report() else {
            return;
        };
        let fed = self.is_to_be_fed(report.incarnation);
        match peer.feed() {
            Feed::NotMember if fed && !self.joins_too_early(report) => self.start_feed(peer.node()),
            Feed::Witness(_) if !fed => self.peers[index].feed_is(Feed::NotMember),
            // It hears that it was dropped, and no more: what it had by then is not all any more, also if it is to return (protocol M4).
            Feed::On(_) | Feed::Loading(_) if !fed => self.peers[index].is_behind(tail),
            _ => {}
        }
    }

    /// The one change that comes next, if there is one. But for one that is taken back, each is made of a settled config.
    fn next_change(&self) -> Option<Change> {
        let change = self.take_back().or_else(|| self.drop_as_confirmed());
        if change.is_some() || !self.lease_runs() {
            return change;
        }
        self.change_as_requested()
            .or_else(|| self.admit_the_returned())
            .or_else(|| self.admit_the_ready())
            .or_else(|| self.drop_the_missing())
    }

    /// What is known to be committed is made durable once it goes past a config (protocol M3).
    fn keep_floor(&mut self) {
        let committed = self.disk.committed().min(self.disk.log().durable_id().seq);
        let passed = self.disk.durable_state().committed.next()..=committed;
        let mut configs = self.disk.log().configs().iter();
        if configs.any(|c| passed.contains(&c.at.seq)) && self.disk.is_superblock_idle() {
            self.disk.schedule_superblock_write();
        }
    }

    /// A member that is not heard of, or does not get on.
    fn lags_since(&self, standing: &Standing) -> Option<Time> {
        if standing.incarnation == self.disk.superblock().incarnation {
            return None;
        }
        let node = self.env.node_named(&standing.name);
        let peer = node.and_then(|n| self.peer(n));
        let began = self.role.term().map_or(self.env.now(), |l| l.began_at());
        Some(peer.map_or(began, |p| p.advanced_at().max(began)))
    }

    /// Whether a config could commit with the nodes that are there, of the members with those that get on.
    fn can_go_on(&self, config: &ClusterConfig) -> bool {
        self.can_vote(config) && most(config, |n| n.member, |n| self.gets_on(n))
    }

    /// Whether a node is there, and does not hang.
    fn gets_on(&self, standing: &Standing) -> bool {
        // Who is given nothing by the newest config can not get on: of him it counts that he is there.
        let now = self.standing(standing.incarnation);
        let is_fed = now.is_some_and(Standing::is_fed);
        let since = self.lags_since(standing).filter(|_| is_fed);
        let hangs = since.is_some_and(|at| self.env.now().since(at) >= self.patience_ns());
        self.is_here(standing.incarnation) && !hangs
    }

    /// Whether a pending change could be committed with the nodes that are there: who has no log is not told of it before whom it
    /// adds has it (protocol M4), so that one can not be done without where a witness's vote is needed.
    fn can_come_about(&self, base: &ClusterConfig, change: &ConfigAt) -> bool {
        let (at, config) = (change.at.seq, &change.config);
        let has_it = |n: &Standing| self.acked_by(n.incarnation) >= at;
        let all_told = added(config, base).all(|n| has_it(n) || self.gets_on(n));
        let hears = |n: &Standing| {
            let is_told = all_told || config.is_member(n.incarnation) || has_it(n);
            is_told && self.is_here(n.incarnation)
        };
        self.can_go_on(config) && [base, config].iter().all(|c| most(c, |n| n.voter, hears))
    }

    /// Whether this life of a node is this node, or connected.
    fn is_here(&self, incarnation: Incarnation) -> bool {
        incarnation == self.disk.superblock().incarnation || self.peer_as(incarnation).is_some()
    }

    /// Whether a majority of a config's voters is there.
    pub(super) fn can_vote(&self, config: &ClusterConfig) -> bool {
        most(config, |n| n.voter, |n| self.is_here(n.incarnation))
    }

    /// How long a change may take before it is given up.
    fn patience_ns(&self) -> u64 {
        let config = self.env.config();
        config.silence_ns().max(config.drop_after_ns().unwrap_or(0))
    }

    /// Drops a member without which the others can go on and with which they can not (protocol M6). Its vote it keeps.
    fn drop_the_missing(&self) -> Option<Change> {
        let after_ns = self.env.config().drop_after_ns()?;
        let config = &self.settled_config()?.config;
        let missing = config.nodes.iter().filter(|n| n.member).filter_map(|n| {
            let since = self.lags_since(n)?;
            (self.env.now().since(since) >= after_ns).then_some((since, n))
        });
        let members = config.members();
        let alive = members - missing.clone().count();
        let (_, missing) = missing.min_by_key(|(since, n)| (*since, n.name))?;
        // Of two alone the other one's vote would be needed for that: only a confirmed stop does without (protocol F0).
        if alive >= majority(members) || alive < majority(members - 1) || self.is_one_of_two() {
            return None;
        }
        let why = format!(
            "{} is dropped so that I/O can continue; it returns automatically",
            missing.name
        );
        let member = false;
        Some((config.with(Standing { member, ..*missing })?, why))
    }

    /// Admits a node whose log has reached this one's (protocol M4).
    fn admit_the_ready(&self) -> Option<Change> {
        let config = &self.settled_config()?.config;
        let full = config.nodes.iter().find_map(|n| {
            let peer = self.peer_as(n.incarnation)?;
            let witness = self.env.config().is_witness(peer.node());
            // Nothing could be committed without the second of two members, and its log is full soon where its stores stand still: while it lays
            // over them what a resync has brought, or has no room for a volume that grew.
            let goes_on = peer.applied() >= self.disk.log().applied_volumes_at().max(Seq(1));
            let reached = peer.is_fed() && peer.is_caught_up();
            let ready = if witness {
                n.joining
            } else {
                n.is_fed() && !n.member && reached && (goes_on || config.members() > 1)
            };
            ready.then(|| Standing::full(n.name, n.incarnation, !witness))
        })?;
        let why = format!("{} now counts towards the quorum", full.name);
        Some((config.with(full)?, why))
    }

    /// Gives up a change that can not be committed, if the config before it can (protocol M5).
    fn take_back(&self) -> Option<Change> {
        let [base, .., newest] = self.rules() else {
            return None;
        };
        let base = &base.config;
        if newest.at.seq <= self.disk.committed() || base.nodes == newest.config.nodes {
            return None;
        }
        // In two data nodes alone that needs the other one's vote, for which a confirmed stop stands.
        let stopped = self.members.confirmed.and_then(|(_, life)| {
            let standing = newest.config.standing(life)?;
            let is_new = standing.voter && !base.is_voter(life);
            is_new.then(|| without_stopped(base, standing))?
        });
        let late = self.env.now().since(self.members.changed_at) >= self.patience_ns();
        let gives_up =
            late && self.lease_runs() && self.can_go_on(base) && !self.can_come_about(base, newest);
        if !gives_up && stopped.is_none() {
            return None;
        }
        let mut restored = stopped.unwrap_or_else(|| base.clone());
        restored.version = newest.config.version + 1;
        let why = "the previous change cannot be committed and is reverted";
        Some((restored, why.into()))
    }
}
