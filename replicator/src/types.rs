//! Newtypes for the numbers of the protocol, so that a sequence number cannot be mistaken for a
//! block number, or a node for a connection. Each wraps a plain integer and compares like one.

use std::fmt;

/// The smallest journal, in bytes.
pub const JOURNAL_BYTES_MIN: u64 = 16 << 20;

/// The size of a block in bytes. The journal, wire, overlay, stores and checksums handle only
/// complete blocks.
pub const BLOCK_BYTES: usize = 4096;

/// [`BLOCK_BYTES`] as a `u64`, for offsets.
pub const BLOCK_BYTES_U64: u64 = 4096;

/// The most data nodes plus witnesses that one resource can have.
pub const NODES_MAX: usize = 8;

/// The most volumes that one resource can have.
pub const VOLUMES_MAX: usize = 16;

macro_rules! newtype {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

newtype! {
    /// A point in time: nanoseconds of `CLOCK_BOOTTIME`, given by the driver, never decreasing.
    Time(u64)
}
newtype! {
    /// A record's position in the single order of writes. The first record of a resource is 1, and
    /// 0 means "none".
    Seq(u64)
}
newtype! {
    /// The term of one Primary. 0 means "before the first promotion".
    Epoch(u64)
}
newtype! {
    /// A node: its position in the list of the resource's nodes sorted by name.
    NodeId(u8)
}
newtype! {
    /// A volume, identified by its slot in the volume table.
    VolumeId(u16)
}
newtype! {
    /// A random id that `create` gives to a node's disks. A wiped node is a new incarnation.
    Incarnation(u128)
}
newtype! {
    /// The identity of a resource, drawn once at its first promotion. 0 means "none yet".
    ResourceUuid(u128)
}
newtype! {
    /// The line of history that a log belongs to. A forced promotion starts a new one. 0 means
    /// "none yet".
    HistoryId(u128)
}
newtype! {
    /// A connection to a peer. Ids are never reused, so a late frame from a closed connection is
    /// recognised.
    ConnId(u64)
}
newtype! {
    /// The id of a client request, chosen by the driver. It may be reused after the reply.
    ReqId(u64)
}
newtype! {
    /// The id of a disk operation, chosen by the core. Each ticket gets exactly one completion.
    Ticket(u64)
}
newtype! {
    /// The id of an operator's command, chosen by the driver.
    AdminId(u64)
}

/// The upper limit of sequence numbers and epochs, which no real resource reaches. Decoders reject
/// larger values from wire or disk, so that later arithmetic cannot overflow.
pub const NUMBER_MAX: u64 = 1 << 62;

impl Seq {
    /// The record after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Validates a sequence number from wire or disk. Returns `None` if it exceeds [`NUMBER_MAX`].
    #[must_use]
    pub fn checked(n: u64) -> Option<Self> {
        (n <= NUMBER_MAX || planted!(NumbersUnchecked)).then_some(Self(n))
    }
}

impl Epoch {
    /// Validates an epoch from wire or disk. Returns `None` if it exceeds [`NUMBER_MAX`].
    #[must_use]
    pub fn checked(n: u64) -> Option<Self> {
        (n <= NUMBER_MAX || planted!(NumbersUnchecked)).then_some(Self(n))
    }
}

/// Returns the earliest of `deadlines`. The last instant counts as no deadline.
#[inline(always)]
pub(crate) fn earliest<const N: usize>(deadlines: [Option<Time>; N]) -> Option<Time> {
    let mut first = u64::MAX;
    for deadline in &deadlines {
        first = first.min(deadline.map_or(u64::MAX, |at| at.0));
    }
    (first < u64::MAX).then_some(Time(first))
}

impl Time {
    /// Returns this time plus `nanos`, saturating.
    #[must_use]
    pub fn after(self, nanos: u64) -> Self {
        Self(self.0.saturating_add(nanos))
    }

    /// Returns the nanoseconds since `earlier`, or 0 if `earlier` is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The unique id of a record: its epoch and its sequence number. Ids are ordered by epoch first,
/// which is how the tails of two logs are compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct RecordId {
    /// The epoch in which the record was created.
    pub epoch: Epoch,
    /// The record's position in the log.
    pub seq: Seq,
}

impl RecordId {
    /// The id that precedes the first record.
    pub const NONE: Self = Self {
        epoch: Epoch(0),
        seq: Seq(0),
    };

    /// Validates an id from wire or disk. Returns `None` if either number exceeds [`NUMBER_MAX`].
    #[must_use]
    pub fn checked(epoch: u64, seq: u64) -> Option<Self> {
        Some(Self {
            epoch: Epoch::checked(epoch)?,
            seq: Seq::checked(seq)?,
        })
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.seq)
    }
}
