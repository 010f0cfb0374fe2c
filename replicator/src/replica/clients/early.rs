//! Serving early: while the lease of a lost Primary runs out, clients of this host may use the volumes here, so that what needs them is up
//! when this node is promoted. They are shown what this node's log and stores have. What they write is kept here, in order, and
//! answered at once: no disk and no peer sees any of it. If this node comes to lead with the very log that they were shown, what is
//! kept is admitted, in that order, before anything else. In every other case they are dropped, and it is forgotten (protocol E1 to E4).

use super::*;
use crate::memory::Memory;
use crate::replica::Replica;
use crate::replica::peers::state::Peer;
use crate::view::{DiskState, EarlyView};

/// The name of a request that was answered when it was kept.
pub(super) const KEPT: ReqId = ReqId(u64::MAX);

/// Writes kept at most; it is their memory that bounds them, but for zeroes, which have none.
const KEPT_MAX: usize = 1 << 16;

/// A Primary of which nothing was heard for this share of its lease is taken for lost.
pub(in crate::replica) const SILENT_SHARE: u64 = 4;

/// If nobody leads so many leases after the last word of the Primary, nobody is served early any longer.
const LEASES_MAX: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    #[default]
    Off,
    /// Clients may come, and none has asked for anything.
    Open,
    /// They were shown the log that ends with this record.
    Shown(RecordId),
    /// This node leads, and what is kept becomes records.
    Admitting,
    /// All of that is committed: they are clients like any others, until the term ends.
    Committed,
}

/// Whether clients are served early, and what they wrote.
#[derive(Debug, Default)]
pub(super) struct Early {
    phase: Phase,
    /// When it began, which names it.
    since: Time,
}

impl Early {
    /// Whether clients are served although this node is not Primary.
    pub(super) fn serves(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::Shown(_))
    }
}

impl<B: Buffer> Clients<B> {
    /// How many more the driver may hand in: one place is left for what is kept.
    pub(in crate::replica) fn offers(&self) -> u32 {
        match self.early.phase {
            Phase::Off | Phase::Committed => self.free(),
            Phase::Open | Phase::Shown(_) if self.kept.len() < KEPT_MAX => {
                self.free().saturating_sub(1)
            }
            _ => 0,
        }
    }

    /// Lays what is kept over what the log and the stores have of a range.
    pub(super) fn lay_over(&self, volume: VolumeId, begin: u64, bytes: &mut [u8]) {
        let end = begin + bytes.len() as u64;
        let at = |offset: u64| usize::try_from(offset - begin).expect("in a buffer");
        for kept in &self.kept {
            let span = kept.span;
            let (from, to) = (span.offset.max(begin), (span.offset + span.length).min(end));
            if span.volume != volume || from >= to || planted!(EarlyWritesHidden) {
                continue;
            }
            let target = &mut bytes[at(from)..at(to)];
            match &kept.what {
                What::Zeroes { .. } => target.fill(0),
                What::Data(buffer) => {
                    let skipped = usize::try_from(from - span.offset).expect("1 MiB at most");
                    let start = HEADER_BLOCKS as usize * BLOCK_BYTES + span.start();
                    let start = start + skipped;
                    target.copy_from_slice(&buffer.bytes()[start..start + target.len()]);
                }
            }
        }
    }

    /// Reads that were begun begin again: what they have so far is not of the log as it is from here on.
    fn read_anew(&mut self) {
        self.reads.clear();
        for (index, op) in (0..).zip(&mut self.ops) {
            if let Work::Read(read) = &mut op.work {
                read.blocks = None;
                op.generation = op.generation.wrapping_add(1);
                self.reads.push(index);
            }
        }
    }

    /// Whether something that was kept is on its way to be committed.
    fn has_kept_under_way(&self) -> bool {
        let is_kept = |op: &Op<B>| op.req == KEPT && !matches!(op.work, Work::Free);
        self.ops.iter().any(is_kept)
    }
}

impl<M: Memory> Replica<M> {
    /// From here on clients of this host may use the volumes while the lease of a lost Primary runs out (protocol E1). Who calls this
    /// promises that nobody outside of the host hears of what they do before this node is Primary.
    pub fn allow_early_clients(&mut self) {
        self.clients.allows_early = true;
    }

    pub(in crate::replica) fn early_view(&self) -> Option<EarlyView> {
        let early = &self.clients.early;
        (early.phase != Phase::Off).then_some(EarlyView {
            since: early.since,
            committed: early.phase == Phase::Committed,
        })
    }

    /// Whether clients that were served early keep the others waiting: what they wrote is not committed yet.
    pub(in crate::replica) fn admits_kept(&self) -> bool {
        self.clients.early.phase == Phase::Admitting
    }

    /// When the Primary is to be taken for lost unless it is heard, or it has been waited for the next one for too long.
    pub(in crate::replica) fn early_timeout(&self) -> Option<Time> {
        if !self.clients.allows_early || self.role.is_primary() {
            return None;
        }
        let ends = self.early_ends_at();
        let next = self.silent_at().into_iter().chain([ends]);
        next.filter(|at| *at > self.env.now()).min()
    }

    fn early_ends_at(&self) -> Time {
        let heard_at = self.seen.heard_at();
        heard_at.after(LEASES_MAX * self.longest_lease_ns())
    }

    /// From when on the Primary that is followed counts as silent; `None` if none is.
    fn silent_at(&self) -> Option<Time> {
        let heard_at = self.peer(self.followed()?.node)?.heard_at()?;
        Some(heard_at.after(self.longest_lease_ns() / SILENT_SHARE))
    }

    /// Whether a Primary is lost that this node has heard, and this node could follow it (protocol E1).
    fn may_serve_early(&self) -> bool {
        let now = self.env.now();
        let heard = self.seen.primary().is_some_and(|p| p != self.env.me());
        self.clients.allows_early
            && !self.role.is_primary()
            && heard
            && now < self.early_ends_at()
            && self.silent_at().is_none_or(|at| now >= at)
            && self.life.drain().is_none()
            && !self.is_renewing()
            && !self.forking()
            && !self.is_fenced(self.env.me())
            && self.resync.is_none()
            && self.disk.log().unapplied_volumes().is_empty()
            && (self.own_disk_state(self.has_quorum()) == DiskState::UpToDate
                || planted!(EarlyLogUnchecked))
    }

    /// Begins to serve early, or ends it, or has what was written committed.
    pub(in crate::replica) fn pump_early(&mut self) {
        match self.clients.early.phase {
            Phase::Off if self.may_serve_early() && self.peers_have_said() => {
                self.clients.early.phase = Phase::Open;
                self.clients.early.since = self.env.now();
                self.env.info(
                    "the Primary is not responding: starting to serve local clients early; their \
                     writes are buffered until this node is promoted"
                        .into(),
                );
            }
            Phase::Open | Phase::Shown(_)
                if !self.may_serve_early() || self.has_shown_other(self.disk.log().tail().id) =>
            {
                self.drop_early("a Primary is reachable again");
            }
            Phase::Admitting => self.admit_kept(),
            _ => {}
        }
    }

    /// Whether all who are connected have said how their logs end since the Primary was heard last: so it is known who is to be
    /// promoted, and need not begin on two nodes.
    fn peers_have_said(&self) -> bool {
        let silent = self.role.following().map(|f| f.node);
        let (asked_at, token) = self.seen.asked();
        let others = self.peers.iter().filter(|p| p.is_connected());
        let mut others = others.filter(|p| Some(p.node()) != silent);
        let has_said = |p: &Peer| p.report().is_some_and(|r| r.token >= token);
        asked_at >= self.seen.heard_at() && others.all(has_said)
    }

    /// Whether clients were shown another log than the one that ends with this record.
    fn has_shown_other(&self, tail: RecordId) -> bool {
        let shown = self.clients.early.phase;
        matches!(shown, Phase::Shown(shown) if shown != tail) && !planted!(EarlyLogUnchecked)
    }

    /// Clients that were served early are dropped, if there are any, and what they wrote is nowhere.
    pub(in crate::replica) fn drop_early(&mut self, why: &str) {
        if self.clients.early.serves() {
            self.env.info(format!("early start cancelled: {why}"));
            self.drop_clients();
            self.disk.clear_overlay();
        }
    }

    /// The first request: what is shown from here on is this very log.
    pub(super) fn shows_log(&mut self) {
        if self.clients.early.phase == Phase::Open {
            self.disk.rebuild_overlay();
            self.clients.early.phase = Phase::Shown(self.disk.log().tail().id);
        }
    }

    /// This node leads, with a log that ended with `tail` before its epoch record.
    pub(in crate::replica) fn early_leads(&mut self, tail: RecordId) {
        if self.has_shown_other(tail) {
            self.drop_early("the promotion changed the data that the clients had read");
        } else if self.clients.early.serves() {
            self.clients.early.phase = Phase::Admitting;
            self.clients.read_anew();
        }
    }

    /// Gives what was kept its place in the log, one write after the other: none may overtake another, since all were answered.
    fn admit_kept(&mut self) {
        while self.serving()
            && self.clients.free() > 0
            && (self.clients.parked.is_empty()
                || self.clients.is_next() && planted!(EarlyWritesOvertake))
            && let Some(write) = self.clients.kept.pop_front()
        {
            self.park(KEPT, write);
        }
        let all_admitted = self.admits_kept() && self.clients.kept.is_empty();
        if self.serving() && all_admitted && !self.clients.has_kept_under_way() {
            self.clients.early.phase = Phase::Committed;
            self.clients.kept = VecDeque::new();
            let text = "early writes are committed: their clients are now served normally";
            self.env.info(text.into());
        }
    }
}
