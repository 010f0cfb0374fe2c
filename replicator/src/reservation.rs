//! The driver's interface to reservations (protocol R1 to R7).
//!
//! A reservation keeps other nodes from being promoted while the Primary's process is replaced. The
//! methods are those of [`Replica`](crate::Replica), starting with
//! [`reserve`](crate::Replica::reserve).

use crate::types::*;

/// The length of a reservation unless the operator names one, in milliseconds.
pub const RESERVATION_MS_DEFAULT: u32 = 30_000;

/// The longest reservation, in milliseconds.
pub const RESERVATION_MS_MAX: u32 = 120_000;

/// The reservation that a node has stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReservationView {
    /// The node that asked for it, or `None` if the config file no longer has that node.
    pub holder: Option<NodeId>,
    /// Until when this node promises no epoch to another node. Other voters may stop earlier, so
    /// the holder must not rely on this time.
    pub until: Time,
    /// Until when the holder may rely on the reservation. Known only to the process that received
    /// the majority's answers.
    pub granted_until: Option<Time>,
    /// Whether the reservation was released, or overridden by a fence. The holder must no longer
    /// rely on it.
    pub is_ending: bool,
}
