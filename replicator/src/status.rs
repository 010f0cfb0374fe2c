//! The status words: DRBD's terms for the state of a node, a disk and a connection.
//!
//! This is their only definition. The core's [`View`](crate::view::View), the daemon's JSON, the
//! metrics, `replctl` and the web page all use these types. Scripts match the words, so they never
//! change. With the `serde` feature, each value is serialized as its word.

use std::fmt;

/// Defines an enum whose variants each have one word.
macro_rules! words {
    ($(#[$meta:meta])* $name:ident {
        $($(#[$variant_meta:meta])* $variant:ident = $word:literal,)+
    }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        pub enum $name {
            $(
                $(#[$variant_meta])*
                #[cfg_attr(feature = "serde", serde(rename = $word))]
                $variant,
            )+
        }

        impl $name {
            /// All values, in the order of their declaration.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the word that operators see.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }

            /// Returns the value with exactly this word.
            pub fn from_word(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| value.as_str() == word)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

words! {
    /// The role of a node.
    #[derive(Default)]
    Role {
        /// The node serves the exports.
        Primary = "Primary",
        /// The node holds a copy of the data.
        Secondary = "Secondary",
        /// The role is not known.
        #[default]
        Unknown = "Unknown",
        /// The node votes and stores no data.
        Witness = "Witness",
    }
}

words! {
    /// The overall health of a node or of the resource.
    #[derive(Default)]
    Health {
        /// Nothing is wrong.
        #[default]
        Ok = "ok",
        /// The node serves or is ready to, but redundancy is reduced or a fault needs attention.
        Degraded = "degraded",
        /// The node cannot serve.
        Down = "down",
    }
}

words! {
    /// The state of a node's copy of the data, from worst to best.
    #[derive(Default)]
    DiskState {
        /// The node is a witness and stores no data.
        Diskless = "Diskless",
        /// A device failed.
        Failed = "Failed",
        /// The stores are not an image of the resource, for example on a newly created node.
        Inconsistent = "Inconsistent",
        /// A consistent point in time, known to be behind.
        Outdated = "Outdated",
        /// The state is not known.
        #[default]
        DUnknown = "DUnknown",
        /// A consistent point in time, but no peer can confirm that it is the newest.
        Consistent = "Consistent",
        /// The node has the newest data.
        UpToDate = "UpToDate",
    }
}

words! {
    /// The state of the connection to a peer.
    #[derive(Default)]
    ConnectionState {
        /// Replication is off, because an operator disconnected the peer or the two nodes' data is
        /// unrelated.
        StandAlone = "StandAlone",
        /// The node is trying to connect.
        #[default]
        Connecting = "Connecting",
        /// The connection is established.
        Connected = "Connected",
    }
}

words! {
    /// The replication activity on a connection.
    #[derive(Default)]
    ReplicationState {
        /// No replication.
        #[default]
        Off = "Off",
        /// Records are replicated as they are written.
        Established = "Established",
        /// This node is resyncing the peer, which is too far behind for the journal.
        SyncSource = "SyncSource",
        /// The peer is resyncing this node, which is too far behind for the journal.
        SyncTarget = "SyncTarget",
        /// This node is catching up from the peer's journal.
        Ahead = "Ahead",
        /// The peer is catching up from this node's journal.
        Behind = "Behind",
    }
}

words! {
    /// The reason why I/O is held.
    ///
    /// The core reports [`crate::view::Suspended`], which lacks `Fencing`: only the daemon runs the
    /// fence-peer handler.
    #[derive(Default)]
    Suspended {
        /// I/O is not held.
        #[default]
        No = "no",
        /// The lease has expired, or no majority is reachable.
        Quorum = "quorum",
        /// As `Quorum`, and the fence-peer handler is running.
        Fencing = "fencing",
        /// An operator holds writes. Reads continue while there is a quorum.
        User = "user",
    }
}

words! {
    /// Whether a node counts towards the majority.
    ///
    /// The core reports [`crate::view::Membership`], which can also be unknown.
    Membership {
        /// The node votes. If it is a data node, its journal counts for commits.
        Member = "member",
        /// The node's journal does not count. It rejoins automatically once it has caught up.
        Dropped = "dropped",
        /// The node is new or has new disks. It counts once it has caught up.
        Joining = "joining",
        /// The node does not count until an operator returns or replaces it.
        Out = "out",
    }
}

words! {
    /// What a verification found wrong with a copy of a block.
    FindingKind {
        /// The store does not return the data that was written.
        Bad = "bad",
        /// The recorded checksum differs from that of the authoritative copy.
        Differs = "differs",
        /// No checksum is recorded.
        Unknown = "unknown",
    }
}

// This module needs the macro above.
pub mod ailment;
