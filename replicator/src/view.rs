//! A snapshot of a replica, for status, metrics and tests. Snapshots are made and copied
//! constantly, so they use no heap memory.

pub mod contact;
pub mod votes;

use std::fmt::{self, Write as _};
use std::ops::Deref;

use std::sync::Arc;

use arrayvec::{ArrayString, ArrayVec};

use self::votes::{LastHost, Share, Votes};
use crate::meta::config::{Name, Standing};
use crate::next_step::NextStep;
use crate::status::{self, ailment::Ailment};
pub use crate::status::{ConnectionState, DiskState, FindingKind, Health, ReplicationState, Role};
use crate::types::*;
use crate::wire::frame::Verified;
use crate::write_lease::LeaseView;

/// The progress of a resync.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SyncView {
    /// The bytes that still have to be compared or transferred.
    pub left_bytes: u64,
    /// The value of `left_bytes` when the resync began.
    pub total_bytes: u64,
    /// Whether the target has run out of space.
    pub full: bool,
    /// Whether the resync writes directly to the stores, which are inconsistent until it ends.
    pub in_place: bool,
}

/// Why I/O is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Suspended {
    /// I/O is not held.
    #[default]
    No,
    /// The lease has expired, or no majority is reachable.
    Quorum,
    /// An operator holds writes. Reads go on while there is a quorum.
    User,
}

/// A string that is stored inline. Text beyond the capacity is truncated.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Sentence(ArrayString<{ Self::BYTES_MAX }>);

impl Sentence {
    /// The capacity: enough for a few words about each of seven peers.
    pub const BYTES_MAX: usize = 768;

    /// Formats `text` into a new sentence, truncating it if necessary.
    #[must_use]
    pub fn new(text: impl fmt::Display) -> Self {
        let mut sentence = Self::default();
        // The only possible error is truncation, which is intended.
        let _ = write!(sentence, "{text}");
        sentence
    }
}

/// Appends as many complete characters as fit, and fails if the text was truncated.
impl fmt::Write for Sentence {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let fits = text.floor_char_boundary(self.0.remaining_capacity());
        self.0.push_str(&text[..fits]);
        if fits == text.len() {
            Ok(())
        } else {
            Err(fmt::Error)
        }
    }
}

impl Deref for Sentence {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Sentence {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

impl PartialEq<&str> for Sentence {
    fn eq(&self, other: &&str) -> bool {
        **self == **other
    }
}

impl fmt::Display for Sentence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}

/// A node's membership according to the newest config.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Membership {
    /// Not known.
    #[default]
    Unknown,
    /// The node votes and, unless it is a witness, its journal counts for commits.
    Full,
    /// The node's journal does not count. The node returns automatically once it has caught up.
    Dropped,
    /// The node is new or has new disks. It will count once it has caught up.
    Joining,
    /// The node does not count until an operator readmits it.
    Out,
}

/// This node's view of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeerView {
    /// The peer's node number.
    pub node: NodeId,
    /// Whether the peer is fenced, so that no voter promises it an epoch.
    pub fenced: bool,
    /// The peer's role.
    pub role: Role,
    /// The state of the connection to the peer.
    pub connection: ConnectionState,
    /// Why the connection is StandAlone. `None` if it is not, or if an operator disconnected it.
    pub apart: Option<(&'static str, NextStep)>,
    /// The replication activity on the connection.
    pub replication: ReplicationState,
    /// The state of the peer's disks.
    pub disk_state: DiskState,
    /// The peer's membership.
    pub membership: Membership,
    /// The peer's feature level.
    pub level: u16,
    /// The last record known to be durable in the peer's journal.
    pub durable: Option<Seq>,
    /// The last record that the peer is known to have applied, in this term.
    pub applied: Option<Seq>,
    /// The journal bytes that the peer lacks.
    pub behind_bytes: Option<u64>,
    /// The resync between the peer and this node, if one is running.
    pub sync: Option<SyncView>,
}

/// The damage found in this node's stores since the node started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Integrity {
    /// The blocks that did not match their recorded checksums.
    pub bad_blocks: u64,
    /// The bad blocks that were rewritten from a repair copy.
    pub repaired_blocks: u64,
    /// The bad blocks of which no node had an intact copy. Each counts once, and the count starts
    /// over when a verification finds this node intact.
    pub lost_blocks: u64,
    /// The pages of the checksum table that could not be read. Their blocks' checksums are unknown.
    pub sums_pages_lost: u32,
}

/// A faulty copy of a block that a verification found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The node that holds the copy.
    pub node: NodeId,
    /// The volume.
    pub volume: VolumeId,
    /// The block number.
    pub block: u64,
    /// The kind of fault.
    pub kind: FindingKind,
}

/// The most runs of lost blocks that a verification lists.
pub const LOST_RUNS_MAX: usize = 128;

/// Consecutive blocks that are bad on every node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LostRun {
    /// The volume.
    pub volume: VolumeId,
    /// The number of the first block.
    pub block: u64,
    /// The number of blocks.
    pub blocks: u64,
}

/// The running verification, and the result of the last one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VerifyView {
    /// The node that is running a verification: this node or a peer.
    pub by: Option<NodeId>,
    /// The result so far, if this node runs the verification.
    pub running: Option<Verified>,
    /// The bytes that remain to be compared.
    pub left_bytes: u64,
    /// The number of verifications that this node has seen end since it started.
    pub ended: u64,
    /// The node that ran the last verification, and the result.
    pub last: Option<(NodeId, Verified)>,
    /// The first findings of the latest verification that this node ran.
    pub findings: ArrayVec<Finding, 16>,
    /// The first lost blocks of the last verification, if this node ran it.
    pub lost: Option<Arc<[LostRun]>>,
}

/// A snapshot of a replica.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct View {
    /// This node's role.
    pub role: Role,
    /// The newest epoch in which this node has seen a Primary; 0 before the first promotion.
    pub epoch: Epoch,
    /// The Primary, as last seen by this node.
    pub primary: Option<NodeId>,
    /// Whether a majority of the voters is reachable.
    pub quorum: bool,
    /// Why I/O is held.
    pub suspended: Suspended,
    /// The overall health.
    pub health: Health,
    /// Why the health is not ok. Empty if it is ok. [`Diagnosis::steps`] has the remedy.
    pub health_reason: Sentence,
    /// Whether exports serve: this node is Primary and its epoch record is committed.
    pub serving: bool,
    /// The newest record admitted here.
    pub admitted: Seq,
    /// The last record of the log's durable prefix on this node.
    pub durable: Seq,
    /// The newest record known to be committed.
    pub committed: Seq,
    /// The last record that has been applied to the stores.
    pub applied: Seq,
    /// How long the oldest committed record has waited for its apply to start. Applies are delayed
    /// on purpose.
    pub unapplied_ns: u64,
    /// The oldest record that the journal still has.
    pub journal_floor: Seq,
    /// The state of this node's disks.
    pub disk_state: DiskState,
    /// Whether the node has stopped serving because a device failed. It stays idle until it is
    /// restarted.
    pub failed: bool,
    /// Whether a disk operation is overdue.
    pub disks_hang: bool,
    /// Whether any store is foreign, that is, not the one that this node wrote. If so, no store is
    /// written.
    pub strange_stores: bool,
    /// This node's membership.
    pub membership: Membership,
    /// Whether this node is fenced, according to its own fence marks.
    pub fenced: bool,
    /// The resource's feature level according to the newest config.
    pub level: u16,
    /// Whether a membership change is in progress. Only a Primary reports this.
    pub changing: bool,
    /// The size of the journal ring in bytes.
    pub journal_bytes: u64,
    /// The bytes of the ring that hold records that are not durably applied yet.
    pub journal_used_bytes: u64,
    /// The number of batches received from the Primary that are not in the log yet. At most
    /// [`INCOMING_MAX`](crate::replica::INCOMING_MAX).
    pub incoming: u32,
    /// When the Primary's lease expires. Zero on other nodes, and the maximum time if the Primary
    /// needs no other node's vote.
    pub lease_until: Time,
    /// Until when this node, as a voter, respects another Primary's lease. Zero if there is no such
    /// lease.
    pub heard_lease_until: Time,
    /// When the last heartbeat of a Primary has arrived, or else when this node has started.
    pub heartbeat_at: Time,
    /// The number of client requests in progress.
    pub requests: u32,
    /// The upper limit of `requests`.
    pub requests_max: u32,
    /// The damage found in the stores.
    pub integrity: Integrity,
    /// The running and the last verification.
    pub verify: VerifyView,
    /// The peers, by node.
    pub peers: ArrayVec<PeerView, NODES_MAX>,
}

/// Facts about the node's health, in addition to its [`View`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Diagnosis {
    /// Nodes that count towards the majority, but are missing from this node's config.
    pub unlisted: ArrayVec<Standing, NODES_MAX>,
    /// The same number as [`VerifyView::ended`].
    pub verifications_ended: u64,
    /// One bit for each node on which the last verification left damaged blocks other than lost
    /// ones. A node that did not run that verification knows only its own bit.
    pub damaged_nodes: u8,
    /// The code behind [`View::health_reason`].
    pub ailment: Option<Ailment>,
    /// The remedy for [`View::health_reason`].
    pub steps: ArrayVec<NextStep, NODES_MAX>,
    /// Whether no node is Primary, although one could be promoted. This does not lower the health.
    pub lacks_primary: bool,
    /// The peers that take no part in this node's resource, each with the reason.
    pub outsiders: ArrayVec<(NodeId, Ailment), NODES_MAX>,
    /// The volumes that the stores need and cannot get.
    pub lacking_volumes: ArrayVec<Name, VOLUMES_MAX>,
    /// Whether a confirmed stop of the other of two nodes would let this one serve (F2, F3).
    pub can_succeed_alone: bool,
    /// Whether a promotion would make this node a member again (T8).
    pub can_return: bool,
    /// The votes that do not count.
    pub votes: Votes,
    /// The exemption of the only member.
    pub last_host: LastHost,
    /// The nodes of the config file that count. Empty while this node knows no membership.
    pub shares: ArrayVec<(NodeId, Share), NODES_MAX>,
}

/// The progress of the log on this node and its peers. Cheap enough to query in every turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Acknowledged {
    /// The epoch of the term.
    pub epoch: Epoch,
    /// The last record that was admitted.
    pub admitted: Seq,
    /// The last record that each peer has acknowledged, by node number. `None` for a peer that does
    /// not receive the live log.
    pub by: [Option<Seq>; NODES_MAX],
}

/// A range of blocks that is out of date in the store, because unapplied records change it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unapplied {
    /// The first block.
    pub start: u64,
    /// The number of blocks. Never 0.
    pub blocks: u64,
    /// The known contents of the range.
    pub contents: Contents,
}

/// The contents of a range, as far as they are known without reading it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contents {
    /// The range may hold any data.
    Anything,
    /// The range reads as zeroes, and no failover can change that.
    Zeroes {
        /// Whether the stores may deallocate the range.
        may_deallocate: bool,
    },
}

impl From<Suspended> for status::Suspended {
    fn from(suspended: Suspended) -> Self {
        match suspended {
            Suspended::No => Self::No,
            Suspended::Quorum => Self::Quorum,
            Suspended::User => Self::User,
        }
    }
}

impl From<Membership> for Option<status::Membership> {
    fn from(membership: Membership) -> Self {
        match membership {
            Membership::Unknown => None,
            Membership::Full => Some(status::Membership::Member),
            Membership::Dropped => Some(status::Membership::Dropped),
            Membership::Joining => Some(status::Membership::Joining),
            Membership::Out => Some(status::Membership::Out),
        }
    }
}

impl LeaseView {
    /// Returns the newest committed record that the owner may name in later claims (W3). `view` is
    /// of the same node, and may be older or newer than `self`.
    #[must_use]
    pub fn known_record(&self, view: &View) -> Option<RecordId> {
        let mut record = self.served_in?;
        if view.serving && view.epoch == record.epoch {
            record.seq = record.seq.max(view.committed);
        }
        Some(record)
    }
}
