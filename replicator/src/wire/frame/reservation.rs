//! The messages about a reservation. They travel at the end of a [`Fence`](super::Fence) frame,
//! which carries a voter's other durable reason to refuse a promise.

use crate::layout::As;
use crate::reservation::RESERVATION_MS_MAX;
use crate::types::*;

/// The step of a reservation that a [`ReservationNote`] takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReservationStep {
    /// The Primary asks a voter to store the reservation.
    Request,
    /// A voter has the receiver's reservation durably.
    Stored,
    /// The holder no longer relies on this reservation, or on any earlier one.
    Release,
}

/// A message about a reservation. `epoch` and `serial` order the reservations of one holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReservationNote {
    /// The purpose of the message.
    pub step: ReservationStep,
    /// The epoch in which the holder asked.
    pub epoch: Epoch,
    /// Rises with each request of one process.
    pub serial: u64,
    /// The length that a request asks for, in milliseconds. Otherwise 0.
    pub duration_ms: u32,
}

const STEP_AT: As<ReservationStep, u8> = As(
    20,
    |step| match step {
        ReservationStep::Request => 1,
        ReservationStep::Stored => 2,
        ReservationStep::Release => 3,
    },
    |code| match code {
        1 => Some(ReservationStep::Request),
        2 => Some(ReservationStep::Stored),
        3 => Some(ReservationStep::Release),
        _ => None,
    },
);

layout!(ReservationNote: 24 { epoch: 0, serial: 8, duration_ms: 16, step: STEP_AT } if is_valid);

impl ReservationNote {
    /// Creates a message.
    #[must_use]
    pub fn new(step: ReservationStep, epoch: Epoch, serial: u64, duration_ms: u32) -> Self {
        Self {
            step,
            epoch,
            serial,
            duration_ms,
        }
    }

    fn is_valid(&self) -> bool {
        self.duration_ms <= RESERVATION_MS_MAX
            && (self.duration_ms > 0) == (self.step == ReservationStep::Request)
    }
}
