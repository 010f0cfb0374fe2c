//! One peer: its connection, its latest report, and its progress in this Primary's log.

use crate::io::ANOTHER_HISTORY;
use crate::journal::log::Tail;
use crate::types::*;
use crate::wire::frame::{Disks, Report};
use crate::wire::numbers::Numbers;

/// The most journal blocks that are sent to a peer and not yet acknowledged (4 MiB).
pub(crate) const WINDOW_BLOCKS: u64 = 1024;
/// A peer that lags by more blocks than this is no longer caught up (16 MiB).
const LAG_BLOCKS_MAX: u64 = 4 * WINDOW_BLOCKS;

/// The state of the stream that the Primary sends to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Feed {
    /// This node is not Primary, or it waits for the peer's report.
    #[default]
    Off,
    /// The log entry with this number is sent next.
    Sending(u64),
    /// The log entry with this number is being read from the journal, and is sent next.
    Loading(u64),
    /// The journal cannot bring the peer up to date.
    NeedsResync,
    /// No config in force lists the peer's incarnation.
    NotMember,
    /// The peer is a witness, and was sent the config of this record.
    Witness(Seq),
}

/// A peer's rejection of this Primary, because it has promised a higher epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refusal {
    pub(crate) promised: Epoch,
    /// Whether the peer promised that epoch to this node.
    pub(crate) is_to_this_node: bool,
    pub(crate) since: Time,
}

/// The reason why a peer's log and this node's cannot be joined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Divergence {
    /// The peer belongs to another resource.
    Resource,
    /// A forced promotion has split the history. Holds the peer's incarnation.
    History(Incarnation),
}

impl Divergence {
    /// The explanation for operators.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Resource => {
                "it belongs to another resource with the same name: check the addresses; if they \
                 are right, one side's data must be destroyed (replctl create --wipe)"
            }
            Self::History(_) => ANOTHER_HISTORY,
        }
    }
}

/// An open connection to a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    pub(crate) conn: ConnId,
    pub(crate) received_at: Time,
    pub(crate) sent_at: Time,
    /// The peer has diverged: its frames only keep the connection alive.
    is_ignored: bool,
}

/// State that is valid for one connection.
#[derive(Debug, Default)]
struct Link {
    report: Option<Box<Report>>,
    /// The number of batches that the driver has not sent yet.
    queued: u32,
    /// The peer, as Primary, has told this node to resync, and this node has not started yet.
    demands_resync: bool,
    progress: Progress,
}

/// State that is valid for one connection and one term of this node.
#[derive(Debug, Default)]
struct Progress {
    feed: Feed,
    acked: Seq,
    /// The journal position after `acked`, where the send window starts. Before the first
    /// acknowledgement, the position where the feed started.
    window_start: u64,
    /// The last record in the peer's stores.
    applied: Seq,
    disks: Disks,
    is_caught_up: bool,
    /// The peer counts as caught up once it acknowledges this record: the end of the log when its
    /// feed started, or when it last lagged.
    catch_up_to: Seq,
    staging: Option<Staging>,
    supports_until: Option<Time>,
    refusal: Option<Refusal>,
}

/// The progress of a peer that stages its feed for a resync. Staged records count for no commit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Staging {
    /// The last staged record.
    pub(crate) through: Seq,
    pub(crate) left_bytes: u64,
    pub(crate) total_bytes: u64,
}

/// Another node of the config file.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    node: NodeId,
    /// False after an operator's `disconnect`.
    is_enabled: bool,
    /// The feature level from the peer's last hello.
    level: u16,
    /// Translates the peer's node numbers into this node's.
    numbers: Numbers,
    disconnected_at: Option<Time>,
    /// The newest record that the peer ever had, and its incarnation at that time. If the same
    /// incarnation reports less, its disk was rolled back (S3).
    high_water: (Incarnation, RecordId),
    /// When the peer last acknowledged a new record or had all records, on any connection.
    advanced_at: Time,
    /// Taken from the peer's last report, on any connection.
    divergence: Option<Divergence>,
    /// The divergence was found while this history had no Primary, and it has had none since. So an
    /// operator chose the peer's data as the newest.
    supersedes_this_history: bool,
    connection: Option<Connection>,
    link: Link,
}

/// The connection.
impl Peer {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            is_enabled: true,
            ..Self::default()
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// The open connection, even if the peer is ignored.
    pub(crate) fn connection(&self) -> Option<Connection> {
        self.connection
    }

    /// The id of the connection, unless the peer is ignored.
    pub(crate) fn conn(&self) -> Option<ConnId> {
        self.connection.filter(|c| !c.is_ignored).map(|c| c.conn)
    }

    /// The id of the connection, even if the peer is ignored.
    pub(crate) fn any_conn(&self) -> Option<ConnId> {
        self.connection.map(|c| c.conn)
    }

    /// Whether the peer is connected and not ignored.
    pub(crate) fn is_connected(&self) -> bool {
        self.conn().is_some()
    }

    /// Whether the operator allows a connection to this peer.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Allows or forbids connections. Returns whether the setting changed.
    pub(crate) fn set_enabled(&mut self, is_enabled: bool) -> bool {
        if !is_enabled {
            self.divergence = None;
        }
        std::mem::replace(&mut self.is_enabled, is_enabled) != is_enabled
    }

    /// When the connection was lost. `None` while connected, and for a peer that has diverged.
    pub(crate) fn disconnected_at(&self) -> Option<Time> {
        self.disconnected_at
    }

    pub(crate) fn on_hello(&mut self, level: u16, numbers: Numbers) {
        (self.level, self.numbers) = (level, numbers);
    }

    pub(crate) fn level(&self) -> u16 {
        self.level
    }

    pub(crate) fn numbers(&self) -> &Numbers {
        &self.numbers
    }

    pub(crate) fn on_connected(&mut self, conn: ConnId, now: Time) {
        self.disconnected_at = None;
        self.connection = Some(Connection {
            conn,
            received_at: now,
            sent_at: now,
            is_ignored: false,
        });
        self.link = Link::default();
    }

    pub(crate) fn on_disconnected(&mut self, now: Time) {
        self.disconnected_at = self.divergence.is_none().then_some(now);
        (self.connection, self.link) = (None, Link::default());
    }

    pub(crate) fn on_receive(&mut self, now: Time) {
        if let Some(connection) = &mut self.connection {
            connection.received_at = now;
        }
    }

    pub(super) fn on_send(&mut self, now: Time, has_batch: bool) {
        if let Some(connection) = &mut self.connection {
            connection.sent_at = now;
        }
        self.link.queued += u32::from(has_batch);
    }

    pub(crate) fn on_batch_sent(&mut self) {
        self.link.queued = self.link.queued.saturating_sub(1);
    }

    /// The number of batches that the driver has not sent yet.
    pub(crate) fn queued(&self) -> u32 {
        self.link.queued
    }
}

/// The peer's reports.
impl Peer {
    /// The latest report on the current connection.
    pub(crate) fn report(&self) -> Option<&Report> {
        self.link.report.as_deref()
    }

    pub(crate) fn report_mut(&mut self) -> Option<&mut Report> {
        self.link.report.as_deref_mut()
    }

    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.report().map(|r| r.incarnation)
    }

    /// Stores a report of a peer that has not diverged; `record` is the newest record that it
    /// holds. Returns whether this is the first report on the connection and shows that the peer
    /// was rolled back.
    pub(crate) fn on_report(&mut self, report: Box<Report>, record: RecordId) -> bool {
        let before = self.high_water_of(Some(report.incarnation));
        self.high_water = (report.incarnation, record.max(before));
        self.divergence = None;
        let is_first = self.link.report.replace(report).is_none();
        is_first && record < before
    }

    /// The newest record that the connected incarnation ever had.
    pub(crate) fn high_water(&self) -> RecordId {
        self.high_water_of(self.incarnation())
    }

    fn high_water_of(&self, incarnation: Option<Incarnation>) -> RecordId {
        if incarnation == Some(self.high_water.0) {
            self.high_water.1
        } else {
            RecordId::NONE
        }
    }

    /// Ignores all further frames on the connection. Returns whether the divergence is new.
    pub(crate) fn ignore(&mut self, divergence: Divergence, supersedes_this_history: bool) -> bool {
        if let Some(connection) = &mut self.connection {
            connection.is_ignored = true;
        }
        self.link = Link::default();
        let is_new = self.divergence != Some(divergence);
        if is_new {
            self.divergence = Some(divergence);
            self.supersedes_this_history = supersedes_this_history;
        }
        is_new
    }

    pub(crate) fn divergence(&self) -> Option<Divergence> {
        self.divergence
    }

    pub(crate) fn has_other_history(&self) -> bool {
        matches!(self.divergence, Some(Divergence::History(_)))
    }

    /// The peer's incarnation, if it was promoted by force while this history had no Primary.
    pub(crate) fn superseding_incarnation(&self) -> Option<Incarnation> {
        match self.divergence {
            Some(Divergence::History(incarnation)) if self.supersedes_this_history => {
                Some(incarnation)
            }
            _ => None,
        }
    }

    /// Notes that this node's history has a Primary again, so the peer's fork no longer supersedes
    /// it.
    pub(crate) fn on_history_continued(&mut self) {
        self.supersedes_this_history = false;
    }

    /// Forgets the facts that were relative to the history which this node has discarded.
    pub(crate) fn forget_history(&mut self) {
        self.high_water = (Incarnation(0), RecordId::NONE);
        self.divergence = None;
    }

    /// Whether the peer has told this node to resync, and this node has not started yet.
    pub(crate) fn demands_resync(&self) -> bool {
        self.link.demands_resync
    }

    pub(crate) fn set_demands_resync(&mut self, demands: bool) {
        self.link.demands_resync = demands;
    }
}

/// The peer's progress while this node is Primary.
impl Peer {
    /// Forgets all progress, because a term of this node begins or ends.
    pub(crate) fn reset_progress(&mut self) {
        self.link.progress = Progress::default();
    }

    pub(crate) fn feed(&self) -> Feed {
        self.link.progress.feed
    }

    pub(crate) fn set_feed(&mut self, feed: Feed) {
        self.link.progress.feed = feed;
    }

    /// Whether batches are streamed to the peer.
    pub(crate) fn is_fed(&self) -> bool {
        matches!(self.feed(), Feed::Sending(_) | Feed::Loading(_))
    }

    /// Restarts the feed at journal position `position`, while the log ends at `tail`.
    pub(crate) fn restart_feed(&mut self, feed: Feed, position: u64, tail: Seq) {
        let progress = &mut self.link.progress;
        if progress.acked == Seq(0) {
            progress.window_start = position;
        }
        (progress.feed, progress.staging) = (feed, None);
        self.fall_behind(tail);
    }

    /// Ends the feed, because the journal cannot supply the next batch.
    pub(crate) fn require_resync(&mut self) {
        let progress = &mut self.link.progress;
        (progress.feed, progress.is_caught_up) = (Feed::NeedsResync, false);
    }

    /// Starts the feed of a resync with the log entry `next`, which follows `start`.
    pub(crate) fn start_staging(&mut self, next: u64, start: Tail) {
        let progress = &mut self.link.progress;
        progress.staging.get_or_insert_default().through = start.id.seq;
        (progress.acked, progress.window_start) = (Seq(0), start.position);
        (progress.is_caught_up, progress.feed) = (false, Feed::Sending(next));
    }

    /// Notes the progress of a resync. `position` is the journal position after the last staged
    /// record.
    pub(crate) fn on_staged(&mut self, reported: Staging, position: u64) {
        let progress = &mut self.link.progress;
        if let Some(staging) = &mut progress.staging {
            let through = staging.through.max(reported.through);
            *staging = Staging {
                through,
                ..reported
            };
            progress.window_start = progress.window_start.max(position);
        }
    }

    pub(crate) fn staging(&self) -> Option<Staging> {
        self.link.progress.staging
    }

    pub(crate) fn is_staging(&self) -> bool {
        self.staging().is_some()
    }

    /// Whether the peer needs a resync or is in one.
    pub(crate) fn is_in_resync(&self) -> bool {
        self.is_staging() || self.feed() == Feed::NeedsResync
    }

    /// The last record that the peer has acknowledged in this term, on this connection.
    pub(crate) fn acked(&self) -> Seq {
        self.link.progress.acked
    }

    /// The journal position where the send window starts.
    pub(crate) fn window_start(&self) -> u64 {
        self.link.progress.window_start
    }

    /// The last record in the peer's stores, according to its last heartbeat answer.
    pub(crate) fn applied(&self) -> Seq {
        self.link.progress.applied
    }

    pub(crate) fn disks(&self) -> Disks {
        self.link.progress.disks
    }

    /// Whether the peer lacks only records that are in flight.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.link.progress.is_caught_up
    }

    /// Whether the peer is caught up and its disks accept writes.
    pub(crate) fn keeps_up(&self) -> bool {
        self.is_fed() && self.is_caught_up() && self.disks() == Disks::Well
    }

    /// Counts the peer as behind until it acknowledges `tail`.
    pub(crate) fn fall_behind(&mut self, tail: Seq) {
        let progress = &mut self.link.progress;
        (progress.is_caught_up, progress.catch_up_to) = (false, tail);
    }

    /// When the peer last acknowledged a new record or had all records.
    pub(crate) fn advanced_at(&self) -> Time {
        self.advanced_at
    }

    pub(crate) fn set_advanced_at(&mut self, now: Time) {
        self.advanced_at = now;
    }

    /// Notes an acknowledgement of record `seq`. `end` is the end of its batch if the journal still
    /// has it, and `tail` is the end of the log.
    pub(crate) fn on_ack(&mut self, seq: Seq, end: Option<Tail>, tail: Tail, now: Time) {
        let progress = &mut self.link.progress;
        // An acknowledgement of the staged records shows that the resync is complete.
        progress.staging.take_if(|staging| seq >= staging.through);
        if seq > progress.acked {
            (progress.acked, self.advanced_at) = (seq, now);
        }
        if let Some(end) = end {
            progress.window_start = progress.window_start.max(end.position);
            self.high_water.1 = self.high_water.1.max(end.id);
        }
        let lag = tail.position.saturating_sub(progress.window_start);
        if progress.is_caught_up && lag > LAG_BLOCKS_MAX {
            self.fall_behind(tail.id.seq);
        } else if !progress.is_caught_up && progress.acked >= progress.catch_up_to {
            (progress.is_caught_up, progress.catch_up_to) = (lag <= WINDOW_BLOCKS, tail.id.seq);
        }
    }

    /// Notes the disk state in a heartbeat answer. `applied` falls to 0 while the peer merges a
    /// resync.
    pub(crate) fn on_disk_status(&mut self, applied: Seq, disks: Disks) {
        let progress = &mut self.link.progress;
        (progress.applied, progress.disks) = (applied, disks);
    }

    /// Until when the peer supports this Primary's lease.
    pub(crate) fn supports_until(&self) -> Option<Time> {
        self.link.progress.supports_until
    }

    pub(crate) fn extend_support(&mut self, until: Time) {
        let progress = &mut self.link.progress;
        progress.supports_until = progress.supports_until.max(Some(until));
        progress.refusal = None;
    }

    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.link.progress.refusal
    }

    pub(crate) fn on_refusal(&mut self, promised: Epoch, is_to_this_node: bool, now: Time) {
        let refusal = &mut self.link.progress.refusal;
        if refusal.is_none_or(|r| r.promised < promised) {
            *refusal = Some(Refusal {
                promised,
                is_to_this_node,
                since: refusal.map_or(now, |r| r.since),
            });
        }
    }
}
