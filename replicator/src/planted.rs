//! Bugs that a test can switch on, one at a time, to prove that the simulator finds them.
//!
//! Each bug is a plausible mistake, planted where a programmer would make it:
//! `if planted!(AckOnReceipt) { .. }`. Without the feature `planted`, the macro is the constant
//! `false`, so the build contains no bug, no switch and no run-time check.

/// Whether this bug is switched on.
#[cfg(not(feature = "planted"))]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

/// Whether this bug is switched on.
#[cfg(feature = "planted")]
macro_rules! planted {
    ($bug:ident) => {
        $crate::planted::is_planted($crate::planted::Bug::$bug)
    };
}

#[cfg(feature = "planted")]
macro_rules! bugs {
    ($($promise:literal { $($(#[$idea:meta])+ $bug:ident,)+ })+) => {
        /// A planted bug. Each variant describes the wrong behaviour, and names the protocol rule
        /// that it violates.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Bug {
            $($($(#[$idea])+ $bug,)+)+
        }

        impl Bug {
            /// All bugs, ordered by the promise that they break.
            pub const ALL: &[Self] = &[$($(Self::$bug,)+)+];

            /// Returns the bug's name, as used on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $($(Self::$bug => stringify!($bug),)+)+
                }
            }

            /// Returns the number of the first promise that the bug breaks.
            #[must_use]
            pub fn promise(self) -> u8 {
                match self {
                    $($(Self::$bug => $promise,)+)+
                }
            }
        }
    };
}

#[cfg(feature = "planted")]
bugs! {
    1 {
        /// The Primary counts its own copy of a record before that copy is durable (N3).
        CountOwnBeforeDurable,
        /// A follower acknowledges a batch on receipt, before it is durable (N3).
        AckOnReceipt,
        /// Records of an earlier epoch are committed by counting copies, without this epoch's
        /// record (N4).
        CommitByCounting,
        /// A record commits with one copy fewer than a majority.
        CommitWithOneLess,
        /// Recovery treats a log that lacks an acknowledged record as torn instead of damaged (S3).
        CutAcknowledged,
    }
    2 {
        /// A follower treats a record as a duplicate because its sequence number matches (N1, N2).
        SameNumberSameRecord,
        /// A large write is appended at once, and overtakes earlier records in the open batch.
        LargeWriteOvertakes,
        /// A small write is admitted at once, and overtakes the parked writes of its volume.
        SmallWriteOvertakes,
        /// After a promotion, the overlay is rebuilt in the wrong order, so older data hides newer
        /// data.
        OverlayBackwards,
        /// A claim is served although its lease has ended or a higher number was granted (W3).
        LowerLeaseServed,
        /// Write leases outlast a forced promotion, and the history of a claim is not compared
        /// (W3).
        OtherHistoryServed,
        /// A write without a claim leaves the lease of a disconnected owner alone (W5).
        PlainWriteKeepsLease,
        /// A fence leaves the fenced node's write leases alone (W6).
        FenceKeepsLease,
        /// A superseded connection stays open, and its requests are served (W4).
        OldWriterStays,
        /// A superseded connection is closed, but its parked writes are admitted later (W4).
        ParkedWriteSurvives,
        /// A write lease can be taken as soon as its owner is disconnected (W2).
        HeldLeaseTaken,
        /// A write lease is reported and served before its record is committed (W2, W3).
        LeaseBeforeCommit,
        /// A node keeps its own table of write leases when a resync replaces its log (W1).
        LeasesNotResynced,
        /// The superblock keeps the table of write leases that the node was created with (W1).
        LeasesForgotten,
        /// A write lease outlasts the shrinking or removal of its volume (W7).
        ShrinkKeepsLease,
    }
    3 {
        /// Durable records are applied even if they are not committed (N5).
        ApplyUncommitted,
        /// Committed records are applied before the superblock records that they are committed.
        AppliedBeforeKnown,
        /// The applied floor advances when the store writes complete, without a flush.
        FloorBeforeFlush,
        /// Ring space is reused as soon as its records are applied, before the superblock is
        /// updated.
        RecycledTooEarly,
        /// A follower extends the Primary's committed floor to records that it has not verified
        /// (N6).
        UnverifiedFloor,
        /// An apply performs all zero records before the writes, regardless of their order.
        ZeroesFirst,
        /// A resync transfers the newest data even if it is not committed (C2).
        ResyncUncommitted,
        /// An Inconsistent node is fed from the end of its log instead of being resynced (C3).
        InconsistentFed,
        /// An invalidated node keeps its incarnation (C4, S3).
        SameIncarnation,
        /// A resync's target is not sent changes that the Primary has not applied yet (C2).
        GroupMissed,
        /// The superblock keeps the table of volumes that the node was created with.
        TableForgotten,
        /// A volume grows without zeroing the new space, and without every peer having room.
        RoomAsItIs,
        /// The range by which a shrunk volume grows again counts as unchanged, so a resync skips
        /// it.
        RegrowthUnchanged,
        /// A merge continues after a failed flush, instead of starting over (C2).
        MergeNotRestarted,
        /// A resync flushes the stage together with its table, instead of before it (C2).
        OneFlushForStageAndTable,
    }
    4 {
        /// A follower accepts records and heartbeats from an epoch below its promise (N2).
        StaleEpochHeard,
        /// A voter promises without waiting for the old Primary's lease (L2).
        NoLeaseWait,
        /// A voter that has restarted promises at once, although the Primary still counts its last
        /// answer (L1, L2).
        RestartForgetsLease,
        /// A report that a Primary's process has exited also ends later terms of the same node
        /// (L2).
        OldWordEndsTerm,
        /// A voter grants the same epoch to more than one candidate (T1).
        TwoGrants,
        /// A promise is sent before it is durable (S2).
        GrantBeforeDurable,
        /// After a restart, the promise is derived from the log instead of the superblock (S1).
        ForgottenPromise,
        /// The promise of a node with blank disks counts as that of the node that it replaced (T2,
        /// S3).
        BlankGrantCounts,
        /// A candidate with enough promises starts its term without fetching missing records (T3).
        SkipFetch,
        /// A forced promotion takes a new epoch, but keeps the history id of the other nodes (D2).
        ForkKeepsHistory,
        /// A force-promoted node serves before the fork is durable in its superblock (D2).
        ForkServesEarly,
        /// A forced promotion does not wait for the lease that the node has supported (D2).
        ForceSkipsLease,
        /// A witness keeps voting in the old history after it has met the forced node (D6).
        WithheldVoteGiven,
        /// The exemption begins when the drop of the other member is appended (O1).
        ExemptBeforeCommit,
        /// The exemption lasts until an addition is committed (O2).
        ExemptDuringAddition,
        /// An addition is appended before the voters support the own lease (O3).
        AdditionWithinOwnLease,
        /// The only member needs no votes for a new term either (O2).
        ExemptAfterRestart,
        /// The exemption continues although a voter has another history (O2).
        ExemptDespiteFork,
        /// The exemption continues although a witness withholds its vote (O2).
        ExemptDespiteWithheld,
        /// The exemption continues although the Primary is fenced (O2).
        ExemptDespiteFence,
        /// The exemption continues although a voter has promised a higher epoch (O2).
        ExemptDespitePromise,
        /// The exemption returns as soon as the cause of its end is out of reach (O2).
        ExemptAgainWithoutVotes,
        /// Two sessions of a witness count as two copies, although it has only restarted (X1).
        RestartTakenForCopy,
        /// A witness acknowledges a config on receipt, before it is durable (N2).
        ConfigAckOnReceipt,
        /// A config is sent to a witness as soon as the Primary has the record (M4).
        WitnessToldEarly,
        /// A membership change is committed by the voters of the new config alone (M3).
        OldVotersForgotten,
        /// While a membership change is pending, writes commit by the new config's rule alone (M2).
        NewRuleTooEarly,
        /// A dropped node is sent the new config at once, before any other node has it (M4).
        DroppedToldEarly,
        /// While a membership change is pending, the lease needs only the new config's voters (L1).
        LeaseOfNewAlone,
        /// A handed vote stays with its receiver after a new connection (F4).
        HandedVoteKept,
        /// A handed vote ends the wait for its node's lease, as a confirmed stop does (F4).
        HandedVoteEndsLease,
        /// Voters promise an epoch to a fenced node (F1).
        FencedIsPromised,
        /// The fence marks in a report keep the sender's node numbers (F1).
        MarksNotRenumbered,
        /// The old config's rules end when a change is committed, before the committed floor is
        /// durable (M3).
        FloorNotKept,
        /// A voter stores a reservation, and promises epochs to other nodes anyway (R3).
        ReservationIgnored,
        /// A voter that restarts forgets the reservation (R2).
        ReservationNotDurable,
        /// A demotion, or the end of the holder's process, ends the reservation too (R3).
        ReservationEndsWithTerm,
        /// A reservation counts as granted without the voters' answers (R1).
        ReservationByMinority,
        /// A voter promises an epoch at once after a release (R5).
        ReleaseWithoutWait,
        /// A late release ends a newer reservation (R5).
        LateReleaseAccepted,
        /// A fence of the holder leaves its reservation alone (R4).
        ReservationOutlastsFence,
        /// The voters change while a reservation lasts (R6).
        VotersChangeWhileReserved,
    }
    5 {
        /// The lease is checked when a request arrives, not when its reply is released (L1).
        AnswerPastLease,
        /// A read returns the newest data even if it is not committed (N5).
        UncommittedRead,
        /// The map of holes reflects only the store, and ignores unapplied records.
        MapForgetsUnapplied,
        /// The lease is counted from the arrival of a heartbeat's reply, not from its sending (L1).
        LeaseFromReceipt,
    }
    6 {
        /// Recovery accepts a batch with an intact header without verifying its payload.
        ScanTrustsPayload,
        /// Recovery uses the newest copy of the superblock, without a checksum or a second copy.
        LoneSuperblock,
        /// Batches from a peer are not verified.
        PeerBatchTrusted,
        /// Batches that are read back from the journal are not verified.
        LoadTrusted,
        /// Blocks that are read from a store are not verified.
        SumsUnchecked,
        /// A store read is returned without waiting for its evicted checksums to be loaded.
        SumsNotAwaited,
        /// The applied floor advances before the checksums of the applied blocks are durable.
        SumsAfterFloor,
        /// Recovery trusts the checksum summary even for pages that were written after it.
        SummaryOutdated,
        /// A repair copy from a peer is used without being verified.
        RepairTrusted,
        /// A verification compares copies even if the nodes have applied different records.
        VerifyUnaligned,
        /// A verification compares only the recorded checksums, and reads no blocks.
        VerifyTrustsTable,
        /// The missed nodes in a verification's result keep the sender's node numbers.
        MissedNotRenumbered,
    }
    7 {
        /// A record commits only when every connected peer has it, even under `ack = "majority"`.
        CommitWaitsForAll,
        /// A read of newly written data waits until every connected peer has that data.
        ReadsWaitForAll,
        /// Peers are fed in lockstep: none gets more than a window beyond the slowest peer's
        /// acknowledgement.
        FeedsInStep,
    }
    8 {
        /// An apply submits all its writes at once, without a limit.
        UnboundedApply,
        /// Requests are admitted even when there is no memory for them.
        CapacityForgetsMemory,
        /// The memory of a read is never freed if its client has disconnected.
        LeakedRead,
        /// Batches are sent to a peer without regard to its send window.
        WindowIgnored,
        /// Once the journal has overwritten a peer's last acknowledged record, the peer's send
        /// window is measured from the journal's start.
        WindowFromJournal,
    }
    9 {
        /// The checksum of a frame's body is not verified.
        BodyUnchecked,
        /// A peer's records are not checked against the bounds of the volumes.
        RecordsUnchecked,
        /// A batch is accepted even if its epoch is later than that of the frame that carries it.
        LaterEpochTaken,
        /// A peer's acknowledgement is not checked against the records that it was sent.
        AckUnchecked,
        /// Epochs and sequence numbers from wire or disk are not range-checked, so they can
        /// overflow.
        NumbersUnchecked,
    }
    10 {
        /// A drain completes when the term is over and no apply runs, even if records are
        /// unapplied.
        DrainBeforeApplied,
        /// The stores are not flushed during a drain.
        DrainWithoutFlush,
        /// A hold is reported as complete before the admitted writes are applied.
        HoldBeforeApplied,
        /// A hold stops only small writes. Large and unaligned writes are still admitted.
        HoldForgetsParked,
        /// Trims are treated as hints, and are not applied to the stores.
        TrimIsAHint,
    }
    12 {
        /// The stores are written before the undo file's header is flushed (U1).
        StoreBeforeUndoFlush,
        /// The header is written before the chunks that it lists are flushed (U1).
        HeaderBeforeChunks,
        /// The blocks that a trim destroys are not saved (U1).
        TrimNotSaved,
        /// The blocks that the merge of a resync overwrites are not saved (U1).
        MergeNotSaved,
        /// A block counts as saved if its group has changed after the applied record (U1).
        LastChangedSkipsSave,
        /// A block that was saved before the newest point is not saved again (U1).
        SavedOnceForAllPoints,
        /// A point is offered before its write-back is complete (U2).
        PointBeforeWriteBack,
        /// The room of a dropped point is overwritten while the header still lists the point (U2).
        RingReusedTooEarly,
        /// The hourly ring frees data that a recent point still needs (U11).
        SharedRoomFreed,
        /// The rings share data while an older version may still return (U11).
        SharedBelowLevel,
        /// A point from before the sharing is dropped as if it needed the whole hourly ring (U11).
        UnsharedPointDisplaced,
        /// A later copy of a block replaces the first one (U3).
        LastCopyWins,
        /// A point is made while the stores may hold parts of later records (U3).
        PointDuringReplay,
        /// A restart keeps the point of an interrupted write-back (U3).
        UnfinishedPointKept,
        /// A point's reader looks for new copies before it reads the store, and accepts any block
        /// there that has its checksum (U4).
        HeaderBeforeStore,
        /// A point's reader does not check the blocks from the store (U4).
        StoredBlockUnchecked,
        /// A point's reader does not check the blocks from the ring (U4).
        SavedBlockUnchecked,
        /// A point's reader takes a damaged chunk for the end of the ring (U4).
        BrokenRingRead,
        /// An old block is saved with a new checksum, and without a check (U4).
        BadBlockSaved,
        /// The stores are written before the withdrawal of the points is durable (U5).
        StoreBeforeWithdrawal,
        /// An undo file is used although the stores have changed without it (U6).
        UndoOfOtherStores,
        /// A resync in place keeps the points (U6).
        InPlaceKeepsPoints,
        /// Shrinking or removing a volume keeps the points (U6).
        ShrinkKeepsPoints,
        /// The blocks of expired points stay in the file (U7).
        ExpiredNotErased,
        /// The chunks that a crash left behind the head count as erased (U7).
        UnlistedChunksKept,
        /// Points expire after an unexplained jump of the clock (U8).
        ClockJumpErases,
        /// A fence or a forced promotion ends the lease of an unfinished rewind (U10).
        FenceEndsRewind,
    }
}

#[cfg(feature = "planted")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Switches `bug` on for all replicas of this thread, replacing the previous bug.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

#[cfg(feature = "planted")]
pub(crate) fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}
