//! One peer: its connection, its latest report, and its progress in this Primary's log.

use crate::env::Env;
use crate::io::Output;
use crate::journal::log::Tail;
use crate::memory::Memory;
use crate::meta::cautions::DistrustReason;
use crate::next_step::NextStep;
use crate::types::*;
use crate::wire::frame::{Disks, Frame, Presence, Report, Stance};
use crate::wire::numbers::Numbers;

/// The most journal blocks that are sent to a peer and not yet acknowledged (4 MiB).
pub(crate) const WINDOW_BLOCKS: u64 = 1024;
/// A peer that lags by more blocks than this is no longer caught up (16 MiB).
const LAG_BLOCKS_MAX: u64 = 4 * WINDOW_BLOCKS;

/// A peer is *quiet* after this long without a frame: three of the longest pauses between pings.
const QUIET_NS: u64 = 3 * super::peers::PING_NS_MAX;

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
    /// The journal is searched for this record, which the peer needs next.
    Searching(Seq),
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

/// The reason why a connected peer counts for nothing, and its frames are ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exclusion {
    /// The peer belongs to another resource.
    Resource,
    /// A forced promotion has split the history.
    History,
    /// The peer is a witness of this history that withholds its vote (D6).
    Withheld,
    /// The peer is a witness that the data nodes no longer count (X2).
    Distrusted(DistrustReason),
}

impl Exclusion {
    /// The explanation for operators, and the remedy.
    pub(crate) fn reason(self) -> (&'static str, NextStep) {
        use {DistrustReason::*, NextStep::*};
        match self {
            Self::Resource => (
                "it belongs to another resource with the same name: check the addresses; if they \
                 are right, one side's data must be destroyed",
                Wipe,
            ),
            Self::History => (
                "it has another history after a forced promotion",
                DiscardOneHistory,
            ),
            Self::Withheld => (
                "it withholds its vote, because a node was promoted with --force",
                Explain("vote-withheld"),
            ),
            Self::Distrusted(Copied) => (
                "two copies of it have run at once",
                Explain("witness-copied"),
            ),
            Self::Distrusted(Overruled) => {
                ("an operator has overruled it", Explain("witness-ahead"))
            }
        }
    }
}

/// The facts about a peer's vote. They are valid for one connection, even while the peer is
/// excluded.
#[derive(Debug, Default)]
struct Vote {
    /// The latest report of an excluded peer.
    excluded_report: Option<Box<Report>>,
    /// The peer's stance, and the end of the last lease that it has supported.
    stance: Option<(Stance, Time)>,
    /// The stance that this node has sent last.
    told: Stance,
    /// A witness's latest statement of its session.
    presence: Option<Presence>,
    /// Whether another data node is connected to a second copy of this witness.
    has_copy: bool,
}

/// An open connection to a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    pub(crate) conn: ConnId,
    pub(crate) received_at: Time,
    pub(crate) sent_at: Time,
    /// The peer is excluded: only its reports and its notes about votes are read.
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
    /// The token and the record of a candidate's fetch request that waits for a search.
    waiting_fetch: Option<(u64, Seq)>,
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

/// A peer's answer to a heartbeat of this Primary. The voter is bound by it even if the connection
/// ends or its process restarts (L1, L2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Support {
    /// The incarnation that answered.
    pub(crate) incarnation: Incarnation,
    pub(crate) until: Time,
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
    exclusion: Option<Exclusion>,
    vote: Vote,
    support: Option<Support>,
    /// The peer has announced a clean stop, and has not connected again since (M7).
    is_stopping: bool,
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
            self.exclusion = None;
        }
        std::mem::replace(&mut self.is_enabled, is_enabled) != is_enabled
    }

    /// When the connection was lost. `None` while connected, and for an excluded peer.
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
        (self.disconnected_at, self.is_stopping) = (None, false);
        self.connection = Some(Connection {
            conn,
            received_at: now,
            sent_at: now,
            is_ignored: false,
        });
        (self.link, self.vote) = Default::default();
    }

    pub(crate) fn on_disconnected(&mut self, now: Time) {
        // Only the connection showed these two, and the next one shows them again.
        self.exclusion
            .take_if(|why| matches!(why, Exclusion::Withheld | Exclusion::Distrusted(_)));
        self.disconnected_at = self.exclusion.is_none().then_some(now);
        (self.connection, self.link, self.vote) = Default::default();
    }

    /// When the peer counts as quiet, unless another frame arrives.
    pub(crate) fn quiet_at(&self) -> Time {
        self.connection
            .map_or(Time(0), |c| c.received_at.after(QUIET_NS))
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
        self.exclusion = None;
        let is_first = self.link.report.replace(report).is_none();
        let is_rolled_back = is_first && record < before;
        // A restored disk may have forgotten the length of the lease, or the term.
        self.support.take_if(|_| is_rolled_back);
        is_rolled_back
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

    /// The latest report on the current connection, even if the peer is excluded.
    pub(crate) fn any_report(&self) -> Option<&Report> {
        self.report().or(self.vote.excluded_report.as_deref())
    }

    /// Stores the report of a peer that is excluded, or is about to be.
    pub(crate) fn on_excluded_report(&mut self, report: Box<Report>) {
        (self.link.report, self.vote.excluded_report) = (None, Some(report));
    }

    /// Stops counting the peer. Returns whether the reason is new.
    pub(crate) fn exclude(&mut self, why: Exclusion) -> bool {
        if let Some(connection) = &mut self.connection {
            connection.is_ignored = true;
        }
        // A forked node of an older version, or a copied witness, may not keep to its answer.
        self.support = None;
        if let Some(report) = std::mem::take(&mut self.link).report {
            self.vote.excluded_report = Some(report);
        }
        self.exclusion.replace(why) != Some(why)
    }

    /// Counts an excluded peer again. Returns its latest report, which the caller must process.
    pub(crate) fn readmit(&mut self) -> Option<Box<Report>> {
        self.connection.as_mut()?.is_ignored = false;
        self.vote.excluded_report.take()
    }

    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        self.exclusion
    }

    pub(crate) fn has_other_history(&self) -> bool {
        self.exclusion == Some(Exclusion::History)
    }

    /// Whether the peer is connected, and is a serving Primary of another history.
    pub(crate) fn serves_other_history(&self) -> bool {
        self.has_other_history() && self.stance().is_some_and(|(stance, _)| stance.is_serving)
    }

    /// Forgets the facts that were relative to the history which this node has discarded.
    pub(crate) fn forget_history(&mut self) {
        self.high_water = (Incarnation(0), RecordId::NONE);
        self.exclusion = None;
    }

    /// Whether the peer has told this node to resync, and this node has not started yet.
    pub(crate) fn demands_resync(&self) -> bool {
        self.link.demands_resync
    }

    pub(crate) fn set_demands_resync(&mut self, demands: bool) {
        self.link.demands_resync = demands;
    }

    /// Keeps a fetch request until the journal has been searched.
    pub(crate) fn defer_fetch(&mut self, token: u64, after: Seq) {
        self.link.waiting_fetch = Some((token, after));
    }

    pub(crate) fn take_deferred_fetch(&mut self) -> Option<(u64, Seq)> {
        self.link.waiting_fetch.take()
    }

    /// Whether the peer has announced a clean stop, and has not connected again since (M7).
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub(crate) fn on_stop_announced(&mut self) {
        self.is_stopping = true;
    }
}

/// The peer's vote.
impl Peer {
    /// Sends a frame if there is a connection.
    pub(crate) fn send_even_if_excluded<M: Memory>(&mut self, env: &mut Env<M>, frame: Frame) {
        if let Some(conn) = self.any_conn() {
            self.on_send(env.now(), false);
            let batch = None;
            env.put(Output::Send { conn, frame, batch });
        }
    }

    /// The peer's stance, and the end of the last lease that it has supported.
    pub(crate) fn stance(&self) -> Option<(Stance, Time)> {
        self.vote.stance
    }

    pub(crate) fn on_stance(&mut self, stance: Stance, lease_until: Time) {
        self.vote.stance = Some((stance, lease_until));
    }

    /// Notes that this node's stance is sent now. Returns `false` if that is not needed.
    pub(crate) fn tell_stance(&mut self, stance: Stance) -> bool {
        self.connection.is_some() && std::mem::replace(&mut self.vote.told, stance) != stance
    }

    pub(crate) fn presence(&self) -> Option<Presence> {
        self.vote.presence
    }

    pub(crate) fn set_presence(&mut self, presence: Presence) {
        self.vote.presence = Some(presence);
    }

    /// Whether another data node is connected to a second copy of this witness.
    pub(crate) fn has_copy(&self) -> bool {
        self.vote.has_copy
    }

    pub(crate) fn set_has_copy(&mut self, has_copy: bool) {
        self.vote.has_copy = has_copy;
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
        matches!(
            self.feed(),
            Feed::Sending(_) | Feed::Loading(_) | Feed::Searching(_)
        )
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
        if progress
            .staging
            .take_if(|staging| seq >= staging.through)
            .is_some()
        {
            // The merge begins now, and the last heartbeat's answer is from before it.
            progress.applied = Seq(0);
        }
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

    /// The peer's support of this Primary's lease, from any connection.
    pub(crate) fn support(&self) -> Option<Support> {
        self.support
    }

    /// Notes that the connected incarnation supports the lease until `until`.
    pub(crate) fn extend_support(&mut self, until: Time) {
        let Some(incarnation) = self.incarnation() else {
            return;
        };
        let earlier = self.support.filter(|s| s.incarnation == incarnation);
        let until = earlier.map_or(until, |s| s.until.max(until));
        self.support = Some(Support { incarnation, until });
        self.link.progress.refusal = None;
    }

    /// Forgets the peer's support, because this node is no longer Primary.
    pub(crate) fn end_support(&mut self) {
        self.support = None;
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
