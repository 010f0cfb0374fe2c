//! This node as a voter: its promises of epochs (T1, L2), its support for leases, and its fence
//! marks (F1).
//!
//! A reply that asserts any of these waits in a queue until the superblock has it durably (S2).

use super::primary_tracker::PrimaryTracker;
use crate::disk::{Disk, Version};
use crate::env::Env;
use crate::memory::Memory;
use crate::meta::config::ClusterConfig;
use crate::meta::fences::FenceMark;
use crate::quorum::may_lead;
use crate::replica::common::local::{is_blank, is_fenced};
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::types::*;
use crate::wire::frame::{Fence, Frame, Report, ReservationNote, VoteNote};

/// A frame that is sent once the superblock has its contents.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reply {
    /// The answer to the request `token`. `granted` is the promised epoch, or 0.
    Report {
        conn: ConnId,
        token: u64,
        granted: Epoch,
    },
    HeartbeatAck {
        conn: ConnId,
        epoch: Epoch,
        number: u64,
    },
    /// A witness's acknowledgement of the config in record `at`.
    ConfigAck { conn: ConnId, at: RecordId },
    /// The fence marks, for all peers.
    FenceMarks,
}

impl Reply {
    fn is_grant(&self) -> bool {
        matches!(self, Self::Report { granted, .. } if *granted > Epoch(0))
    }

    /// Whether this reply makes `earlier` unnecessary. Apart from grants, the newest reply of each
    /// kind is enough for a connection.
    fn replaces(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (Self::Report { conn: a, .. }, Self::Report { conn: b, .. }) => {
                a == b && !self.is_grant() && !earlier.is_grant()
            }
            (Self::HeartbeatAck { conn: a, .. }, Self::HeartbeatAck { conn: b, .. })
            | (Self::ConfigAck { conn: a, .. }, Self::ConfigAck { conn: b, .. }) => a == b,
            (Self::FenceMarks, Self::FenceMarks) => true,
            _ => false,
        }
    }

    /// Whether the reply is still true, given the epoch that is now promised durably.
    fn is_current(&self, promised: Epoch) -> bool {
        match *self {
            Self::Report { granted, .. } => {
                granted == Epoch(0) || granted == promised || planted!(GrantBeforeDurable)
            }
            Self::HeartbeatAck { epoch, .. } => epoch == promised || planted!(StaleEpochHeard),
            Self::ConfigAck { at, .. } => at.epoch == promised,
            Self::FenceMarks => true,
        }
    }
}

/// A peer's request for a promise.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VoteRequest {
    pub(crate) token: u64,
    pub(crate) epoch: Epoch,
    pub(crate) incarnation: Incarnation,
    /// False if the peer takes the epoch only to fence another node.
    pub(crate) is_to_lead: bool,
}

impl VoteRequest {
    /// Whether the epoch is new and `peer` is entitled to it. The caller checks the lease and this
    /// node's condition.
    pub(crate) fn is_acceptable<M: Memory>(self, disk: &Disk<M>, peer: &Peer) -> bool {
        let promised = disk.superblock().promised;
        let is_new = self.epoch > promised || self.epoch == promised && planted!(TwoGrants);
        let is_barred = is_fenced(disk, peer.node()) && !planted!(FencedIsPromised);
        if !is_new || is_barred || peer.incarnation() != Some(self.incarnation) {
            return false;
        }
        let Some(own) = disk.log().config() else {
            return self.is_to_lead && is_blank(disk);
        };
        // The newer of the two configs decides. Any voter may fence.
        let reported = peer.report().and_then(|r| r.config.as_ref());
        let newest = reported.filter(|c| c.at > own.at).unwrap_or(own);
        let standing = newest.config.standing(self.incarnation);
        match self.is_to_lead {
            true => may_lead(&newest.config, self.incarnation),
            false => standing.is_some_and(|s| s.counts()),
        }
    }
}

/// Promises `epoch` to the node `to`. Returns the superblock version that makes the promise
/// durable.
pub(crate) fn promise<M: Memory>(
    env: &Env<M>,
    disk: &mut Disk<M>,
    tracker: &mut PrimaryTracker,
    epoch: Epoch,
    to: NodeId,
) -> Version {
    assert!(
        epoch >= disk.superblock().promised,
        "a promise is never revoked"
    );
    tracker.on_epoch(epoch);
    let name = env.name(to);
    disk.update_superblock(|sb| (sb.promised, sb.promised_to) = (epoch, name))
}

/// The rejection of a Primary whose `epoch` is below this node's promise. `None` until that promise
/// is durable.
pub(crate) fn refusal<M: Memory>(env: &Env<M>, disk: &Disk<M>, epoch: Epoch) -> Option<Frame> {
    let promised = disk.durable_state().promised;
    (promised > epoch).then(|| Frame::Refused {
        promised,
        promised_to: env.node_named(&disk.superblock().promised_to),
    })
}

/// The frame with this node's durable fence marks. A nonzero `epoch` also requests a promise.
pub(crate) fn fence_frame<M: Memory>(disk: &Disk<M>, token: u64, epoch: Epoch) -> Frame {
    Frame::Fence(Box::new(Fence {
        token,
        epoch,
        ..durable_marks(disk)
    }))
}

/// The frame with a message about a reservation.
pub(crate) fn reservation_frame<M: Memory>(disk: &Disk<M>, note: ReservationNote) -> Frame {
    Frame::Fence(Box::new(Fence {
        reservation: Some(note),
        ..durable_marks(disk)
    }))
}

/// Sends a message about a vote, even to an excluded peer. An older version gets none.
pub(crate) fn send_note<M: Memory>(
    env: &mut Env<M>,
    disk: &Disk<M>,
    peer: &mut Peer,
    note: VoteNote,
) {
    let fence = Fence {
        vote: Some(note),
        ..durable_marks(disk)
    };
    peer.send_even_if_excluded(env, Frame::Fence(Box::new(fence)));
}

fn durable_marks<M: Memory>(disk: &Disk<M>) -> Fence {
    Fence {
        token: 0,
        epoch: Epoch(0),
        incarnation: disk.superblock().incarnation,
        marks: disk.durable_state().fences,
        reservation: None,
        vote: None,
    }
}

/// Whether the sender of `report` shares this node's history, so that its fence marks apply here.
/// Marks must never cross a forced promotion, not even through a blank node.
fn shares_history<M: Memory>(disk: &Disk<M>, report: &Report) -> bool {
    let superblock = disk.superblock();
    let lists = |config: &ClusterConfig, incarnation| config.standing(incarnation).is_some();
    match (is_blank(disk), report.fresh) {
        (true, true) => true,
        (true, false) => report
            .config
            .as_ref()
            .is_some_and(|c| lists(&c.config, superblock.incarnation)),
        // A listed peer may have reported long ago, while it was still blank.
        (false, true) => disk
            .log()
            .config()
            .is_some_and(|c| lists(&c.config, report.incarnation)),
        (false, false) => report.history == superblock.history,
    }
}

/// The replies that wait for the superblock.
#[derive(Debug)]
pub(crate) struct Voter {
    replies: Vec<(Version, Reply)>,
    /// The superblock version that has the longest announced lease. No heartbeat is answered before
    /// it is durable.
    lease_version: Version,
}

impl Voter {
    pub(crate) fn new() -> Self {
        Self {
            replies: Vec::with_capacity(2 * NODES_MAX),
            lease_version: Version::default(),
        }
    }

    /// Queues `reply` until `version` of the superblock is durable.
    pub(crate) fn reply_after(&mut self, version: Version, reply: Reply) {
        self.replies.retain(|(_, earlier)| !reply.replaces(earlier));
        self.replies.push((version, reply));
    }

    /// Returns the next reply that may be sent. Replies that a newer promise has made false are
    /// dropped. Such a grant becomes a refusal, because its candidate waits for an answer.
    pub(crate) fn poll_reply<M: Memory>(&mut self, disk: &Disk<M>) -> Option<Reply> {
        let is_due = |(version, reply): &(Version, Reply)| {
            disk.is_version_durable(*version) || planted!(GrantBeforeDurable) && reply.is_grant()
        };
        loop {
            let at = self.replies.iter().position(is_due)?;
            let (_, reply) = self.replies.remove(at);
            if reply.is_current(disk.durable_state().promised) {
                return Some(reply);
            }
            if let Reply::Report { conn, token, .. } = reply {
                let granted = Epoch(0);
                return Some(Reply::Report {
                    conn,
                    token,
                    granted,
                });
            }
        }
    }

    pub(crate) fn discard_replies(&mut self) {
        self.replies.clear();
    }

    /// Records a lease length if it is the longest so far (S1).
    pub(crate) fn learn_lease<M: Memory>(&mut self, disk: &mut Disk<M>, lease_ms: u32) {
        if disk.superblock().lease_ms < lease_ms {
            self.lease_version = disk.update_superblock(|sb| sb.lease_ms = lease_ms);
        }
    }

    /// Queues the answer to a heartbeat, which waits until the epoch and the lease length are
    /// durable.
    pub(crate) fn on_heartbeat<M: Memory>(
        &mut self,
        disk: &mut Disk<M>,
        conn: ConnId,
        epoch: Epoch,
        number: u64,
        lease_ms: u32,
    ) {
        self.learn_lease(disk, lease_ms);
        let version = if disk.durable_state().promised < epoch {
            disk.schedule_superblock_write()
        } else {
            self.lease_version
        };
        self.reply_after(
            version,
            Reply::HeartbeatAck {
                conn,
                epoch,
                number,
            },
        );
    }

    /// Queues a report that waits for a new write of the superblock. It shows that all fence marks
    /// are durable, and that the disk answers (D7).
    pub(crate) fn confirm_marks<M: Memory>(
        &mut self,
        disk: &mut Disk<M>,
        conn: ConnId,
        token: u64,
    ) {
        let version = disk.schedule_superblock_write();
        let granted = Epoch(0);
        self.reply_after(
            version,
            Reply::Report {
                conn,
                token,
                granted,
            },
        );
    }

    /// Adopts the newer fence marks in the report of `from`, or of all peers for `None`. Returns
    /// whether this node has become fenced.
    pub(crate) fn learn_marks<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        peers: &Peers,
        from: Option<NodeId>,
    ) -> bool {
        let senders = peers
            .iter()
            .filter(|p| from.is_none_or(|node| p.node() == node));
        let mut is_newly_fenced = false;
        for report in senders.filter_map(Peer::report) {
            if shares_history(disk, report) {
                for (node, mark) in report.fences.iter().take(env.config().nodes.len()) {
                    is_newly_fenced |= self.raise_mark(env, disk, node, mark);
                }
            }
        }
        is_newly_fenced
    }

    /// Adopts a fence mark if it is newer. Returns whether this node has become fenced by it.
    pub(crate) fn raise_mark<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        node: NodeId,
        mark: FenceMark,
    ) -> bool {
        let was_fenced = is_fenced(disk, node);
        let Some(version) = disk.learn_fence(node, mark) else {
            return false;
        };
        self.reply_after(version, Reply::FenceMarks);
        if was_fenced == mark.is_fenced() {
            return false;
        }
        let name = env.name(node);
        if was_fenced {
            env.info(format!("{name} is no longer fenced"));
        } else if node == env.me() {
            env.warn("this node is fenced: it cannot be Primary until it is unfenced");
            return true;
        } else {
            env.warn(format!("{name} is fenced: it cannot be promoted"));
        }
        false
    }
}
