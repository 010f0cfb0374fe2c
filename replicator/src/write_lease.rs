//! The driver's interface to write leases (protocol W1 to W9).
//!
//! A write lease names the one host whose cache of a volume is current. The owner presents a
//! [`Claim`] with each connection, and is served only while that lease lasts. The methods are those
//! of [`Replica`](crate::Replica), starting with
//! [`take_write_lease`](crate::Replica::take_write_lease).

use std::fmt;
use std::str::FromStr;

use crate::types::*;

/// The number of a write lease. Committed numbers rise within a history, across all volumes. 0
/// means "none".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct LeaseNumber(pub u32);

impl fmt::Display for LeaseNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One connection whose claim was accepted. The core chooses the ids, and never reuses one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WriterId(pub u64);

/// The identity of a write lease, which each connection of its owner presents. Its text form is
/// `HISTORY.NUMBER.TAG`: 32 hex digits, a decimal number and 6 hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Claim {
    /// The history in which the lease was granted.
    pub history: HistoryId,
    /// The lease's number.
    pub number: LeaseNumber,
    /// 24 random bits. A number whose record was never committed is granted again, with another
    /// tag.
    pub tag: u32,
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:032x}.{}.{:06x}",
            self.history.0, self.number, self.tag
        )
    }
}

/// The text is not a [`Claim`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a write lease has the form HISTORY.NUMBER.TAG")]
pub struct BadClaim;

impl FromStr for Claim {
    type Err = BadClaim;

    /// Accepts exactly the texts that [`Display`](fmt::Display) produces for a granted lease.
    fn from_str(text: &str) -> Result<Self, BadClaim> {
        let parse = || {
            let (history, rest) = text.split_once('.')?;
            let (number, tag) = rest.split_once('.').filter(|(_, tag)| tag.len() == 6)?;
            Some(Self {
                history: HistoryId(u128::from_str_radix(history, 16).ok()?),
                number: LeaseNumber(number.parse().ok().filter(|n| *n > 0)?),
                tag: u32::from_str_radix(tag, 16).ok()?,
            })
        };
        parse()
            .filter(|claim| claim.to_string() == text)
            .ok_or(BadClaim)
    }
}

/// Why a claim is not served.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClaimRefusal {
    /// Final: the lease belongs to another resource, or to another history of this one.
    #[error("the write lease is from another resource, or from before a forced promotion")]
    OtherHistory,
    /// Final: the lease is over, was never committed, or is for another volume.
    #[error("the write lease has ended")]
    Ended,
    /// This node is not Primary, has not opened its exports, or cannot reach a majority.
    #[error("this node is not a serving Primary")]
    NotServing,
    /// A record about the lease is not committed yet.
    #[error("a change of the write lease is not committed yet")]
    Undecided,
    /// Final: the log lacks a record that was committed, so the owner's cache is newer than the
    /// volume.
    #[error(
        "the nodes have lost writes that they had acknowledged, as after a restore from a snapshot"
    )]
    RolledBack,
}

impl ClaimRefusal {
    /// Whether the owner must give up. Otherwise it may try again, here or on another node.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::OtherHistory | Self::Ended | Self::RolledBack)
    }
}

/// Why a write lease is not granted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TakeRefusal {
    /// This node does not serve as Primary.
    #[error("this node is not a serving Primary")]
    NotServing,
    /// There is no such volume.
    #[error("there is no such volume")]
    NoVolume,
    /// Another node has the lease, and may still be using it (W2).
    #[error("another host has the volume: detach it there, or use --take-over")]
    Owned {
        /// The owner, or `None` if the config file no longer has it.
        owner: Option<NodeId>,
        /// Whether the owner is connected to this node.
        is_connected: bool,
        /// When the lease can be taken, if the owner stays disconnected.
        free_at: Time,
    },
    /// A plain client is the volume's writer (W4). Only the driver knows such clients.
    #[error("another client writes to the volume: stop it, or use --take-over")]
    Written,
    /// The connection to adopt has ended, or may not write (W11). Only the driver knows it.
    #[error(
        "the connection has ended, is read-only, is one of several, or the volume has multi_writer"
    )]
    NoClient,
    /// All lease numbers are used up.
    #[error("the resource has used up its write lease numbers")]
    Exhausted,
    /// The volume is half rewound (U10).
    #[error("the volume has an unfinished rewind")]
    Rewinding,
}

/// An order for the driver about a connection with a claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriterEvent {
    /// Close this connection, and send nothing more on it.
    Close(WriterId),
    /// This request of a closed connection had no place in the log. It gets no reply.
    Dropped(ReqId),
}

/// A volume's write lease, for the status.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseView {
    /// The claim that the owner presents.
    pub claim: Claim,
    /// The owner, or `None` if the config file no longer has it.
    pub owner: Option<NodeId>,
    /// Whether the owner is connected to this node.
    pub is_connected: bool,
    /// Whether the lease belongs to an unfinished rewind.
    pub is_rewinding: bool,
    /// The committed epoch record of this node's term, if the term has accepted the claim.
    pub(crate) served_in: Option<RecordId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_has_exactly_one_text() {
        let text = "00000000000000000000000000000abc.17.00f00d";
        let claim: Claim = text.parse().unwrap();
        assert_eq!(
            (claim.history, claim.number, claim.tag),
            (HistoryId(0xabc), LeaseNumber(17), 0xf00d)
        );
        assert_eq!(claim.to_string(), text);
        for (good, bad) in [
            ("0abc", "abc"),
            ("abc", "ABC"),
            (".17", ".0"),
            (".17", ".017"),
            (".17", ".+17"),
            (".17", ".4294967296"),
            (".00f00d", ""),
            (".00f00d", ".100f00d"),
            (".00f00d", ".00f00d."),
        ] {
            let text = text.replace(good, bad);
            assert_eq!(text.parse::<Claim>(), Err(BadClaim), "{text}");
        }
    }
}
