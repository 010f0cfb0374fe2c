//! A snapshot of a replica, for status, metrics and tests: made and copied all the time, so nothing in it is allocated.

use std::fmt::{self, Write as _};
use std::ops::Deref;

use arrayvec::{ArrayString, ArrayVec};

use crate::meta::config::Standing;
use crate::types::*;
use crate::wire::frame::Verified;

/// DRBD's words for roles.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    /// Serves the exports.
    Primary,
    /// Holds a copy.
    Secondary,
    /// Votes only.
    Witness,
    /// Not known.
    #[default]
    Unknown,
}

/// DRBD's words for the state of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DiskState {
    /// Not known.
    #[default]
    DUnknown,
    /// Freshly created: holds nothing of the resource yet.
    Inconsistent,
    /// A consistent point in time, known to be behind.
    Outdated,
    /// A consistent point in time; nobody can be asked whether it is the newest.
    Consistent,
    /// The newest.
    UpToDate,
    /// A device failed.
    Failed,
    /// There is none: a witness.
    Diskless,
}

/// DRBD's words for a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ConnectionState {
    /// Being attempted.
    #[default]
    Connecting,
    /// Stands.
    Connected,
    /// Nothing is exchanged: an operator wanted that, or the data of the two has nothing in common.
    StandAlone,
}

/// DRBD's words for what happens on a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReplicationState {
    /// Nothing.
    #[default]
    Off,
    /// Live.
    Established,
    /// The peer is being fed from the journal.
    Behind,
    /// The peer feeds this node from its journal.
    Ahead,
    /// This node gives the peer what is past its journal.
    SyncSource,
    /// The peer gives this node what is past its journal.
    SyncTarget,
}

/// How far a resync is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SyncView {
    /// Bytes of which it is not known whether they have to come, or known that they have to.
    pub left_bytes: u64,
    /// The same when it began.
    pub total_bytes: u64,
    /// There is no room for more.
    pub full: bool,
    /// It goes straight to the stores, which are no image meanwhile.
    pub in_place: bool,
}

/// Why I/O is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Suspended {
    /// It is not.
    #[default]
    No,
    /// The lease is over or a majority can not be reached.
    Quorum,
    /// An operator holds writes. Reads go on while there is a quorum.
    User,
}

/// A text that is kept in place. What does not fit is cut.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Sentence(ArrayString<{ Self::BYTES_MAX }>);

impl Sentence {
    /// What fits: a few words on each of seven peers.
    pub const BYTES_MAX: usize = 768;

    /// With this text.
    #[must_use]
    pub fn new(text: impl fmt::Display) -> Self {
        let mut sentence = Self::default();
        // It ends with an error where the text is cut.
        let _ = write!(sentence, "{text}");
        sentence
    }
}

/// Takes what fits, to the last character.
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

/// One verdict over everything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Health {
    /// As it should be.
    #[default]
    Ok,
    /// Serving or ready, but redundancy is lost.
    Degraded,
    /// Can not serve.
    Down,
}

/// Whether a node counts, by the newest config.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Membership {
    /// Not known.
    #[default]
    Unknown,
    /// It votes and its journal counts; a witness votes.
    Full,
    /// Its journal does not count; it returns by itself once it has everything.
    Dropped,
    /// It is new, or has new disks, and counts once it has everything.
    Joining,
    /// It does not count until an operator says otherwise.
    Out,
}

/// What is known of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeerView {
    /// Which node.
    pub node: NodeId,
    /// It is promised no epoch.
    pub fenced: bool,
    /// Its role.
    pub role: Role,
    /// The connection.
    pub connection: ConnectionState,
    /// Why it is StandAlone, unless an operator wanted that.
    pub apart: Option<&'static str>,
    /// What happens on it.
    pub replication: ReplicationState,
    /// Its disk.
    pub disk_state: DiskState,
    /// Whether it counts.
    pub membership: Membership,
    /// Its feature level.
    pub level: u16,
    /// How far its journal is known to be durable.
    pub durable: Option<Seq>,
    /// How far its stores are known to have all, in this term.
    pub applied: Option<Seq>,
    /// Journal bytes that it lacks.
    pub behind_bytes: Option<u64>,
    /// A resync between it and this node.
    pub sync: Option<SyncView>,
}

/// What was found of the blocks at rest in this node's stores, since it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Integrity {
    /// Blocks that were not what was recorded of them when they were written.
    pub bad_blocks: u64,
    /// Those of them that were written anew from a good copy.
    pub repaired_blocks: u64,
    /// Those of them that no node has a good copy of.
    pub lost_blocks: u64,
    /// Pages of the table of checksums that could not be read: nothing is known of their blocks.
    pub sums_pages_lost: u32,
}

/// What is wrong with a copy of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FindingKind {
    /// The store does not give back what was written there.
    Bad,
    /// Another block was recorded than on the nodes that are right.
    Differs,
    /// Nothing was recorded.
    Unknown,
}

/// Something that a verification found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Finding {
    /// Whose copy it is.
    pub node: NodeId,
    /// The volume.
    pub volume: VolumeId,
    /// The block.
    pub block: u64,
    /// What is wrong with it.
    pub kind: FindingKind,
}

/// Verifications: the one that is under way, and what the last one came to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VerifyView {
    /// Who runs one; this node or a peer.
    pub by: Option<NodeId>,
    /// What it came to so far, if this node runs it.
    pub running: Option<Verified>,
    /// Bytes that it has to compare yet.
    pub left_bytes: u64,
    /// How many have ended since this node started, as far as it knows.
    pub ended: u64,
    /// Who ran the last of them, and what it came to.
    pub last: Option<(NodeId, Verified)>,
    /// The first things that were found, by the newest one that this node has run.
    pub findings: ArrayVec<Finding, 16>,
}

/// A snapshot of a replica.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct View {
    /// This node's role.
    pub role: Role,
    /// The newest epoch in which this node has seen a Primary; 0 before the first promotion.
    pub epoch: Epoch,
    /// Who is Primary, as far as this node knows.
    pub primary: Option<NodeId>,
    /// Whether a majority of voters is reached.
    pub quorum: bool,
    /// Why I/O is held.
    pub suspended: Suspended,
    /// The verdict.
    pub health: Health,
    /// Why it is not ok; empty if it is.
    pub health_reason: Sentence,
    /// What an operator has to know although this node is well, and what to do; empty if there is nothing.
    pub notice: Sentence,
    /// Whether exports serve: this node is Primary and its epoch record is committed.
    pub serving: bool,
    /// Whether clients of this host use the volumes before this node is Primary, or did and what they wrote was taken over.
    pub early: Option<EarlyView>,
    /// The newest record admitted here.
    pub admitted: Seq,
    /// The newest record such that it and all before are durable here.
    pub durable: Seq,
    /// The newest record known to be committed.
    pub committed: Seq,
    /// The newest record such that it and all before are in the stores.
    pub applied: Seq,
    /// For how long the oldest committed record has waited that no apply is about. They begin late, on purpose.
    pub unapplied_ns: u64,
    /// The oldest record that the journal still has.
    pub journal_floor: Seq,
    /// The state of this node's disks.
    pub disk_state: DiskState,
    /// Whether it has stepped aside: a device failed, and it does nothing more until it is restarted.
    pub failed: bool,
    /// Whether its disks do not answer.
    pub disks_hang: bool,
    /// Whether a store is not the one that this node wrote. Nothing is written to any of them then.
    pub strange_stores: bool,
    /// Whether this node counts.
    pub membership: Membership,
    /// Whether this node is promised no epoch, as it knows itself.
    pub fenced: bool,
    /// The feature level of the resource, by the newest config.
    pub level: u16,
    /// Whether a change of the membership is under way, as a Primary knows it.
    pub changing: bool,
    /// Bytes of the journal ring.
    pub journal_bytes: u64,
    /// Bytes of it that hold records not yet applied durably.
    pub journal_used_bytes: u64,
    /// Batches of the Primary that are not in the log yet; at most [`INCOMING_MAX`](crate::replica::INCOMING_MAX).
    pub incoming: u32,
    /// Until when a Primary may answer; the beginning of time on others, the end of time where nobody is to be asked.
    pub lease_until: Time,
    /// Until when this node, as a voter, keeps to the lease of a Primary that it has heard of; the beginning of time if to none.
    pub heard_lease_until: Time,
    /// Client requests being worked on, and their bound.
    pub requests: u32,
    /// The bound of `requests`.
    pub requests_max: u32,
    /// What was found of the blocks at rest.
    pub integrity: Integrity,
    /// Verifications.
    pub verify: VerifyView,
    /// The peers, by node.
    pub peers: ArrayVec<PeerView, NODES_MAX>,
}

/// Facts about the node's health, in addition to its [`View`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Diagnosis {
    /// Nodes that count towards the majority, but are missing from this node's config.
    pub unlisted: ArrayVec<Standing, NODES_MAX>,
    /// The same number as [`VerifyView::ended`].
    pub verifications_ended: u64,
    /// One bit for each node on which the last verification left damaged blocks. A node that did
    /// not run that verification knows only its own bit.
    pub damaged_nodes: u8,
}

/// How far the log has come, here and at the peers: what can be asked for in each turn, since next to nothing is worked out for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Acknowledged {
    /// The epoch of the term.
    pub epoch: Epoch,
    /// The last record that was admitted.
    pub admitted: Seq,
    /// How far a peer has acknowledged the log, by node; `None` for those that are not given it as it grows.
    pub by: [Option<Seq>; NODES_MAX],
}

/// Clients that are served before this node is Primary (protocol E1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EarlyView {
    /// Since when. With another time they are others: those before were dropped.
    pub since: Time,
    /// This node is Primary, and all that they wrote is committed.
    pub committed: bool,
}

impl View {
    /// Whether clients of this host may open exports although this node does not serve yet.
    #[must_use]
    pub fn serves_early(&self) -> bool {
        self.early.is_some_and(|early| !early.committed)
    }
}

/// A range of blocks for which a store does not have the last word: records that it lacks say otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unapplied {
    /// The first block.
    pub start: u64,
    /// How many blocks; never 0.
    pub blocks: u64,
    /// What the range is known to hold.
    pub holds: Holds,
}

/// What is known of a range without a look at its bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holds {
    /// Nothing is known: any bytes.
    Anything,
    /// It reads as zeroes, and no failover can change that.
    Zeroes {
        /// Whether the stores may deallocate it.
        may_deallocate: bool,
    },
}
