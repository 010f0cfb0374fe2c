//! The state of the network paths to a peer that has several addresses.
//!
//! Nothing here is an interface of this crate. The JSON is one: see `docs/reference/contract.md`.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The way from the reporting node to one address of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathStatus {
    /// The peer's name.
    pub peer: String,
    /// The peer's address, as the config has it.
    pub address: String,
    /// Whether the connection to the peer takes this path.
    pub in_use: bool,
    /// The result of the tests.
    pub state: PathState,
    /// Whether the path has ever passed a test. On a data node, a peer's first address always
    /// counts as such.
    pub has_worked: bool,
    /// The error of a path that does not work. Null if it works, or is only silent.
    pub reason: Option<String>,
}

impl PathStatus {
    /// Whether the path leads into a network that a reporting witness is not part of.
    #[must_use]
    pub fn is_needless(&self, own_role: super::Role) -> bool {
        own_role == super::Role::Witness && !self.has_worked && self.state == PathState::NoAnswer
    }
}

/// The result of the tests of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PathState {
    /// Full packets arrive in both directions.
    Works,
    /// The path works now, but has failed several times in a short while.
    Unstable,
    /// Only small packets arrive.
    SmallPackets,
    /// The peer does not answer at this address.
    NoAnswer,
    /// The path carries little data in a second.
    Slow,
    /// The round trip is far longer than on another path.
    Delayed,
    /// The path loses many packets of any size.
    Lossy,
    /// Data arrives with wrong checksums.
    Damaging,
    /// There is no result yet. A state from a later version is read as this one.
    #[serde(other)]
    Untested,
}

impl PathState {
    /// Returns the word for screens.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::Works => "works",
            Self::Unstable => "unstable",
            Self::SmallPackets => "loses large packets",
            Self::NoAnswer => "no answer",
            Self::Slow => "slow",
            Self::Delayed => "delays packets",
            Self::Lossy => "loses packets",
            Self::Damaging => "damages data",
            Self::Untested => "not tested yet",
        }
    }

    /// Whether the path carries data, but badly.
    #[must_use]
    pub const fn is_poor(self) -> bool {
        matches!(
            self,
            Self::Slow | Self::Delayed | Self::Lossy | Self::Damaging
        )
    }

    /// Whether the path needs a repair.
    #[must_use]
    pub const fn is_fault(self) -> bool {
        !matches!(self, Self::Works | Self::Untested)
    }
}

/// Whether this entry of `Node::addresses` stands for the node's host name.
pub fn is_named(address: SocketAddr) -> bool {
    address.ip().is_unspecified()
}
