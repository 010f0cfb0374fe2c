//! The queue of events in virtual time.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// An event that is due at some virtual time.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Event {
    /// A node takes a turn.
    Wake(usize),
    /// A disk operation completes, unless the node has restarted since `boot`.
    Disk { node: usize, boot: u64, flight: u64 },
    /// A frame may have arrived at this connection and side.
    Readable(usize, usize),
    /// A batch has left this connection and side.
    Sent(usize, usize),
    /// The handshake ends at this connection and side.
    PeerUp(usize, usize),
    /// This connection and side is closed.
    Closed(usize, usize),
    /// Two nodes try to connect.
    Dial(usize, usize),
    /// A client may send its next request.
    Tick(usize),
    /// A node starts, unless it has already started since `boot`.
    Restart { node: usize, boot: u64 },
    /// An owner of a write lease may take its next step.
    Owner(usize),
    /// The request with this id reaches its server.
    Arrival(u64),
    /// A server notices that the owner has closed the connection with this id.
    Hangup(u64),
    /// The restart of this node under a reservation may take its next step.
    RestartStep(usize),
    /// A writer of this database has got its answer, and sends its next write.
    Return(usize),
}

/// Pending events, ordered by time and then by insertion.
#[derive(Default)]
pub(crate) struct EventQueue {
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    sequence: u64,
}

impl EventQueue {
    pub(crate) fn push(&mut self, at: u64, event: Event) {
        self.sequence += 1;
        self.events.push(Reverse((at, self.sequence, event)));
    }

    /// Removes the next event and returns it with its time, if it is due by `limit`.
    pub(crate) fn pop(&mut self, limit: u64) -> Option<(u64, Event)> {
        let next = self.events.peek_mut().filter(|next| next.0.0 <= limit)?;
        let Reverse((at, _, event)) = PeekMut::pop(next);
        Some((at, event))
    }
}
