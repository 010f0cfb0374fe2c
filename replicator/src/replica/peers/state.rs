//! What is known of a peer, and what the Primary does for it. What belongs to a connection goes with it.

use crate::io::ANOTHER_HISTORY;
use crate::journal::log::Tail;
use crate::types::*;
use crate::wire::frame::{Disks, Report};
use crate::wire::numbers::Numbers;

/// Journal blocks sent to a peer and not yet acknowledged, at most (4 MiB).
pub(super) const WINDOW_BLOCKS: u64 = 1024;

/// A peer that lags by more is behind (16 MiB).
const LAG_BLOCKS_MAX: u64 = 4 * WINDOW_BLOCKS;

/// What the Primary does for a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in crate::replica) enum Feed {
    /// Nothing: this node is not Primary, or waits for the peer's report.
    #[default]
    Off,
    /// Sending, from the entry with this number on.
    On(u64),
    /// The same; that entry is being read from the journal.
    Loading(u64),
    /// It needs what is no longer in the journal.
    TooFar,
    /// Its incarnation has no standing.
    NotMember,
    /// It is a witness: it was told the config of this record, on this connection.
    Witness(Seq),
}

/// A peer does not hear this Primary, since it promised a higher epoch.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct Refusal {
    pub(in crate::replica) promised: Epoch,
    /// Whether it promised that to this very node.
    pub(in crate::replica) to_us: bool,
    pub(in crate::replica) since: Time,
}

/// Why a peer's data and this node's can not be one log: they exchange nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::replica) enum Apart {
    /// It has another resource.
    Resource,
    /// It has another history of this resource, by a forced promotion, and this is its incarnation.
    History(Incarnation),
}

impl Apart {
    /// For people.
    pub(in crate::replica) fn reason(self) -> &'static str {
        match self {
            Self::Resource => {
                "it belongs to another resource with the same name: check the addresses; if they \
                 are right, one side's data must be destroyed (replctl create --wipe)"
            }
            Self::History(_) => ANOTHER_HISTORY,
        }
    }
}

/// A peer.
#[derive(Debug, Default)]
pub(in crate::replica) struct Peer {
    node: NodeId,
    /// Whether there is to be a connection.
    wanted: bool,
    /// Its feature level, as it said last.
    level: u16,
    /// What its numbers of nodes are here.
    numbers: Numbers,
    /// When it was lost, if it is.
    gone_at: Option<Time>,
    /// The newest that it was ever heard to have, under which incarnation: a node that reports less was rolled back.
    known: (Incarnation, RecordId),
    /// When it last acknowledged something new, or was known to have everything, on whatever connection.
    advanced_at: Time,
    /// Why it is left alone, by what it last said of itself, on whatever connection.
    pub(super) apart: Option<Apart>,
    /// That was first heard while nobody was Primary in this history, nor was anybody since: whatever the latest data is, an operator
    /// sought it there.
    pub(super) went_on_alone: bool,
    pub(super) connection: Option<Connection>,
    pub(super) link: Link,
}

/// A connection to a peer.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) conn: ConnId,
    pub(super) heard_at: Time,
    pub(super) sent_at: Time,
    /// The peer is left alone: nothing on its connection counts, but that it lives.
    is_ignored: bool,
}

/// What was said on a connection that counts: nothing yet where there is none.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// What it said last.
    pub(super) report: Option<Box<Report>>,
    pub(super) feed: Feed,
    /// Acknowledged in this Primary's epoch.
    pub(super) acked: Seq,
    /// The place in the ring after that, also once the ring has gone past it; at first the place where its feed begins.
    pub(super) acked_position: u64,
    /// How far its stores have all, as it said in this term.
    applied: Seq,
    /// Batches handed to the driver and not yet sent.
    pub(super) queued: u32,
    /// Questions for blocks that it has not answered.
    asked: usize,
    /// Until when it supports the lease, by the heartbeats that it has answered.
    supports_until: Option<Time>,
    /// The higher epoch for which it refused this Primary.
    refused: Option<Refusal>,
    /// It told this node that it is past its journal.
    told_too_far: bool,
    /// The end of the log when its feed began, or when it was last found to lag: once it has acknowledged that, it is
    /// caught up, and what it lacks is in flight.
    pub(super) catch_up_to: Seq,
    /// Whether it is.
    pub(super) caught_up: bool,
    /// How its disks are, as it said last.
    disks: Disks,
    /// It stages what it is fed: that does not count yet.
    pub(super) staging: bool,
    /// Through which record.
    pub(super) staged: Seq,
    /// Bytes that it lacks by that, and lacked at the beginning.
    pub(super) sync: (u64, u64),
}

impl Peer {
    pub(in crate::replica) fn new(node: NodeId) -> Self {
        Self {
            node,
            wanted: true,
            ..Self::default()
        }
    }

    pub(in crate::replica) fn node(&self) -> NodeId {
        self.node
    }

    // --- Connections.

    /// Its connection, unless it is left alone.
    pub(in crate::replica) fn conn(&self) -> Option<ConnId> {
        let connection = self.connection.as_ref().filter(|c| !c.is_ignored);
        connection.map(|c| c.conn)
    }

    /// Its connection, also while it is left alone.
    pub(in crate::replica) fn any_conn(&self) -> Option<ConnId> {
        self.connection.as_ref().map(|c| c.conn)
    }

    /// Whether there is a connection on which it is spoken to.
    pub(in crate::replica) fn is_connected(&self) -> bool {
        self.conn().is_some()
    }

    /// Whether there is to be a connection.
    pub(in crate::replica) fn is_wanted(&self) -> bool {
        self.wanted
    }

    /// Whether that is new.
    pub(in crate::replica) fn want(&mut self, wanted: bool) -> bool {
        std::mem::replace(&mut self.wanted, wanted) != wanted
    }

    /// When it was heard last on its connection, if there is one.
    pub(in crate::replica) fn heard_at(&self) -> Option<Time> {
        self.connection.as_ref().map(|c| c.heard_at)
    }

    /// When it was lost; `None` while it is connected, and of one that is left alone.
    pub(in crate::replica) fn gone_at(&self) -> Option<Time> {
        self.gone_at
    }

    pub(super) fn connected(&mut self, conn: ConnId, now: Time) {
        self.gone_at = None;
        self.connection = Some(Connection {
            conn,
            heard_at: now,
            sent_at: now,
            is_ignored: false,
        });
        self.link = Link::default();
    }

    pub(super) fn disconnected(&mut self, now: Time) {
        self.gone_at = self.apart.is_none().then_some(now);
        (self.connection, self.link) = (None, Link::default());
    }

    /// Something came from it.
    pub(in crate::replica) fn heard(&mut self, now: Time) {
        if let Some(connection) = &mut self.connection {
            connection.heard_at = now;
        }
    }

    /// Something is sent to it.
    pub(super) fn is_told(&mut self, now: Time) {
        if let Some(connection) = &mut self.connection {
            connection.sent_at = now;
        }
    }

    // --- What it says of itself.

    /// What it said last, on this connection.
    pub(in crate::replica) fn report(&self) -> Option<&Report> {
        self.link.report.as_deref()
    }

    pub(in crate::replica) fn report_mut(&mut self) -> Option<&mut Report> {
        self.link.report.as_deref_mut()
    }

    pub(in crate::replica) fn incarnation(&self) -> Option<Incarnation> {
        self.report().map(|r| r.incarnation)
    }

    pub(in crate::replica) fn level(&self) -> u16 {
        self.level
    }

    pub(in crate::replica) fn numbers(&self) -> &Numbers {
        &self.numbers
    }

    pub(in crate::replica) fn knows(&mut self, level: u16, numbers: Numbers) {
        (self.level, self.numbers) = (level, numbers);
    }

    /// The newest record that it was ever heard to have, as the incarnation that is there.
    pub(super) fn known(&self) -> RecordId {
        if self.incarnation() == Some(self.known.0) {
            self.known.1
        } else {
            RecordId::NONE
        }
    }

    /// It has told its tail. Whether that is less than what it had.
    pub(super) fn has_tail(&mut self, incarnation: Incarnation, tail: RecordId) -> bool {
        let is_same = self.known.0 == incarnation;
        let before = if is_same {
            self.known.1
        } else {
            RecordId::NONE
        };
        self.known = (incarnation, tail.max(before));
        tail < before
    }

    /// It is left alone from here on: nothing more that is said on its connection counts. Whether that is new.
    pub(super) fn leave_alone(&mut self, why: Apart, went_on_alone: bool) -> bool {
        if let Some(connection) = &mut self.connection {
            connection.is_ignored = true;
        }
        self.link = Link::default();
        let is_new = self.apart != Some(why);
        if is_new {
            (self.apart, self.went_on_alone) = (Some(why), went_on_alone);
        }
        is_new
    }

    /// Why it is left alone, if it is.
    pub(in crate::replica) fn apart(&self) -> Option<Apart> {
        self.apart
    }

    /// Whether it has another history than this node.
    pub(in crate::replica) fn has_other_history(&self) -> bool {
        matches!(self.apart, Some(Apart::History(_)))
    }

    /// Its incarnation, if it left this history while nobody was Primary here.
    pub(in crate::replica) fn went_on_alone(&self) -> Option<Incarnation> {
        match self.apart {
            Some(Apart::History(incarnation)) if self.went_on_alone => Some(incarnation),
            _ => None,
        }
    }

    /// This node has another history from here on, or none: what it knew of this peer was of the former one.
    pub(in crate::replica) fn forget_history(&mut self) {
        self.known = (Incarnation(0), RecordId::NONE);
        self.apart = None;
    }

    /// It says that this node is past its journal, or that was heeded.
    pub(in crate::replica) fn tell_too_far(&mut self, told: bool) {
        self.link.told_too_far = told;
    }

    pub(in crate::replica) fn told_too_far(&self) -> bool {
        self.link.told_too_far
    }

    // --- What it was asked for.

    /// Questions for blocks that it has not answered.
    pub(in crate::replica) fn asked(&self) -> usize {
        self.link.asked
    }

    pub(in crate::replica) fn is_asked(&mut self) {
        self.link.asked += 1;
    }

    pub(in crate::replica) fn has_answered(&mut self) {
        self.link.asked = self.link.asked.saturating_sub(1);
    }

    // --- What this Primary does for it, and how far it is.

    pub(in crate::replica) fn feed(&self) -> Feed {
        self.link.feed
    }

    pub(in crate::replica) fn is_fed(&self) -> bool {
        matches!(self.feed(), Feed::On(_) | Feed::Loading(_))
    }

    pub(in crate::replica) fn feed_is(&mut self, feed: Feed) {
        self.link.feed = feed;
    }

    /// Batches handed to the driver and not yet sent.
    pub(in crate::replica) fn queued(&self) -> u32 {
        self.link.queued
    }

    pub(in crate::replica) fn acked(&self) -> Seq {
        self.link.acked
    }

    pub(in crate::replica) fn applied(&self) -> Seq {
        self.link.applied
    }

    pub(in crate::replica) fn is_caught_up(&self) -> bool {
        self.link.caught_up
    }

    /// Whether it has all but what is in flight, and its disks take that.
    pub(in crate::replica) fn keeps_up(&self) -> bool {
        self.is_fed() && self.is_caught_up() && self.disks() == Disks::Well
    }

    /// Whether it stages what it is fed.
    pub(in crate::replica) fn is_staging(&self) -> bool {
        self.link.staging
    }

    /// Whether it needs a resync, or is in one.
    pub(in crate::replica) fn is_in_resync(&self) -> bool {
        self.is_staging() || self.feed() == Feed::TooFar
    }

    /// Bytes that it lacks in its resync, and lacked at the beginning.
    pub(in crate::replica) fn sync(&self) -> (u64, u64) {
        self.link.sync
    }

    pub(in crate::replica) fn disks(&self) -> Disks {
        self.link.disks
    }

    pub(in crate::replica) fn advanced_at(&self) -> Time {
        self.advanced_at
    }

    /// It has everything that there is.
    pub(in crate::replica) fn advances(&mut self, now: Time) {
        self.advanced_at = now;
    }

    /// It counts as behind until it has acknowledged this.
    pub(in crate::replica) fn is_behind(&mut self, tail: Seq) {
        (self.link.caught_up, self.link.catch_up_to) = (false, tail);
    }

    /// It has a record, which ends there in the log that ends with `tail`.
    pub(in crate::replica) fn acknowledges(
        &mut self,
        seq: Seq,
        end: Option<Tail>,
        tail: Tail,
        now: Time,
    ) {
        let link = &mut self.link;
        // What it staged is its log now.
        link.staging &= seq < link.staged;
        if seq > link.acked {
            (link.acked, self.advanced_at) = (seq, now);
        }
        if let Some(end) = end {
            link.acked_position = link.acked_position.max(end.position);
            self.known.1 = self.known.1.max(end.id);
        }
        let lag = tail.position.saturating_sub(link.acked_position);
        if link.caught_up && lag > LAG_BLOCKS_MAX {
            (link.caught_up, link.catch_up_to) = (false, tail.id.seq);
        } else if !link.caught_up && link.acked >= link.catch_up_to {
            (link.caught_up, link.catch_up_to) = (lag <= WINDOW_BLOCKS, tail.id.seq);
        }
    }

    // --- Its support for this Primary.

    /// Until when it supports the lease, by the heartbeats that it has answered.
    pub(in crate::replica) fn supports_until(&self) -> Option<Time> {
        self.link.supports_until
    }

    /// The higher epoch for which it refused this Primary.
    pub(in crate::replica) fn refused(&self) -> Option<Refusal> {
        self.link.refused
    }

    /// It answers a heartbeat with how it is.
    pub(in crate::replica) fn says(&mut self, applied: Seq, disks: Disks) {
        // Less than before while it lays over its stores what a resync has brought.
        (self.link.applied, self.link.disks) = (applied, disks);
    }

    /// It has answered a heartbeat, and supports the lease until then.
    pub(in crate::replica) fn supports(&mut self, until: Time) {
        let link = &mut self.link;
        (link.supports_until, link.refused) = (link.supports_until.max(Some(until)), None);
    }

    pub(in crate::replica) fn refuses(&mut self, promised: Epoch, to_us: bool, now: Time) {
        let link = &mut self.link;
        let since = link.refused.map_or(now, |r| r.since);
        if link.refused.is_none_or(|r| r.promised < promised) {
            link.refused = Some(Refusal {
                promised,
                to_us,
                since,
            });
        }
    }

    /// A term of this node begins, or ends: nothing that it said to this Primary before counts.
    pub(in crate::replica) fn new_term(&mut self) {
        let link = &mut self.link;
        (link.acked, link.acked_position, link.applied) = (Seq(0), 0, Seq(0));
        (link.disks, link.caught_up, link.staging) = (Disks::Well, false, false);
        (link.supports_until, link.refused, link.feed) = (None, None, Feed::Off);
    }
}
