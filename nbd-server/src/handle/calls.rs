//! The queue that carries calls about write leases and reservations to the data thread.
//!
//! The core has methods for these, not commands, and some of them return a value. The data thread
//! handles a call before any command that was sent after it.

use std::sync::{Arc, mpsc};

use nix::sys::eventfd::EventFd;
use replicator::reservation::ReservationView;
use replicator::types::{RecordId, Time, VOLUMES_MAX, VolumeId};
use replicator::write_lease::{Claim, ClaimRefusal, LeaseView, TakeRefusal};
use tokio::sync::oneshot;

use super::{AnswerSender, Stream};
use crate::admin::votes::Decision;
use crate::early_start::EarlyStart;
use crate::nbd::Terms;
use crate::tls::Encryption;

/// Identifies a writer from its opening until its socket reaches the data thread. The control
/// thread chooses it, so that it can abandon a writer without having seen the answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Opening(pub(crate) u64);

/// A lease that the core has granted, but not necessarily committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Granted {
    pub(crate) claim: Claim,
    /// The start of the early phase, if the lease is provisional.
    pub(crate) early_since: Option<Time>,
}

/// An entry of the queue.
#[derive(Debug)]
pub(crate) enum Call {
    /// Checks a claim. With an `opening`, also makes it the volume's only writer.
    Check {
        volume: VolumeId,
        claim: Claim,
        /// The committed record that the claim names.
        known: Option<RecordId>,
        opening: Option<Opening>,
        answer: oneshot::Sender<Result<(), ClaimRefusal>>,
    },
    /// Passes on the connection of an opened writer, after its negotiation.
    Attach {
        opening: Opening,
        stream: Stream,
        tls: Option<Box<Encryption>>,
        terms: Terms,
        leftover: Vec<u8>,
    },
    /// Closes an opened writer, unless its connection has been attached.
    Abandon(Opening),
    /// Takes a write lease. `committed` is answered only after a grant.
    Take {
        volume: VolumeId,
        take_over: bool,
        start: Option<EarlyStart>,
        deadline: Time,
        decision: oneshot::Sender<Result<Granted, TakeRefusal>>,
        committed: AnswerSender,
    },
    /// Ends a write lease.
    Release {
        claim: Claim,
        deadline: Time,
        answer: AnswerSender,
    },
    /// Asks the voters for a reservation.
    Reserve {
        duration_ms: u32,
        deadline: Time,
        answer: AnswerSender,
    },
    /// Releases this node's reservation, if it has one.
    EndReservation,
    /// Decides about a witness's vote.
    Decide {
        decision: Decision,
        answer: AnswerSender,
    },
}

/// The state of the write leases and of the reservation, which the data thread publishes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Grants {
    /// The write leases, by volume slot.
    pub(crate) leases: [Option<LeaseView>; VOLUMES_MAX],
    pub(crate) reservation: Option<ReservationView>,
}

/// The data thread's end of the queue. The default never receives a call.
#[derive(Debug)]
pub struct CallReceiver(mpsc::Receiver<Call>);

impl Default for CallReceiver {
    fn default() -> Self {
        Self(mpsc::channel().1)
    }
}

impl CallReceiver {
    pub(crate) fn next(&self) -> Option<Call> {
        self.0.try_recv().ok()
    }
}

/// The control thread's end of the queue.
#[derive(Clone, Debug)]
pub(crate) struct CallSender {
    queue: mpsc::Sender<Call>,
    bell: Arc<EventFd>,
}

impl CallSender {
    /// Creates a queue whose sender wakes the data thread through `bell`.
    pub(crate) fn new(bell: Arc<EventFd>) -> (Self, CallReceiver) {
        let (queue, receiver) = mpsc::channel();
        (Self { queue, bell }, CallReceiver(receiver))
    }

    /// Sends a call. If the data thread has ended, the call is dropped with its answer's sender.
    pub(crate) fn send(&self, call: Call) {
        if self.queue.send(call).is_ok() {
            // The write fails only if the counter is full, and then the bell is already ringing.
            let _ = self.bell.write(1);
        }
    }
}
