//! The codes behind a node's health reason.

use std::fmt;

words! {
    /// What is wrong with a node: the code behind its health reason.
    Ailment {
        /// The node has stopped working after an error of its disks.
        Failed = "failed",
        /// The node has stopped, because its committed records differ from the Primary's. Its disks
        /// are sound.
        Conflict = "conflict",
        /// A store is not the one that the node wrote.
        ForeignStores = "foreign-stores",
        /// A disk operation is overdue.
        DisksHang = "disks-hang",
        /// Repaired blocks go bad again.
        WornBlocks = "worn-blocks",
        /// A resync waits for space.
        NoRoom = "no-room",
        /// The stores cannot get the resource's volumes.
        LacksVolumes = "lacks-volumes",
        /// The resource has never had a Primary.
        NeverPromoted = "never-promoted",
        /// The node is new or recreated, and needs `replace`.
        NotAdmitted = "not-admitted",
        /// The node has the disks from before it was replaced.
        FormerDisks = "former-disks",
        /// An operator has dropped the node, and it needs `return`.
        Dropped = "dropped",
        /// The node is away, and has not joined since a forced promotion.
        LeftOut = "left-out",
        /// A forced promotion has separated two nodes.
        OtherHistory = "other-history",
        /// Two nodes belong to different resources with the same name.
        OtherResource = "other-resource",
        /// A witness withholds its vote (D6), or the data nodes distrust it (X2).
        VoteIgnored = "vote-ignored",
        /// The node lacks records that it has acknowledged.
        RolledBack = "rolled-back",
        /// The node catches up while it is connected to a Primary.
        Behind = "behind",
        /// The node may not be promoted until it is unfenced.
        Fenced = "fenced",
        /// The node reaches no majority.
        NoMajority = "no-majority",
        /// Every promotion has to wait for a node that is away.
        DataMissing = "data-missing",
        /// `suspend-io` holds the writes.
        Held = "held",
        /// The node is a Primary, and another node has a fault.
        Peers = "peers",
        /// Only the health reason describes the fault.
        Other = "other",
    }
}
