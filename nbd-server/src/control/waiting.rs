//! Limits the connections that have not completed their handshake. When the limit is reached, the
//! oldest is evicted. So idle connections, however many, cannot lock out a client that sends its
//! request.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// The shortest interval between two log lines about evictions.
const LOG_PAUSE: Duration = Duration::from_secs(10);

type Waiting = Rc<RefCell<VecDeque<Rc<Notify>>>>;

/// A bounded queue of connections that are in their handshake.
#[derive(Debug)]
pub(super) struct WaitingRoom {
    waiting: Waiting,
    max: usize,
    /// The kind of connection, for the log.
    kind: &'static str,
    logged_at: Cell<Option<Instant>>,
}

/// A connection's entry in a [`WaitingRoom`]. Dropping it removes the entry.
#[derive(Debug)]
pub(super) struct Ticket {
    waiting: Waiting,
    evicted: Rc<Notify>,
}

impl WaitingRoom {
    pub(super) fn new(max: u32, kind: &'static str) -> Self {
        Self {
            waiting: Waiting::default(),
            max: usize::try_from(max).unwrap_or(usize::MAX),
            kind,
            logged_at: Cell::new(None),
        }
    }

    pub(super) fn taken(&self) -> u32 {
        u32::try_from(self.waiting.borrow().len()).unwrap_or(u32::MAX)
    }

    /// Adds an entry. If the room is full, evicts the oldest.
    pub(super) fn enter(&self) -> Ticket {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.len() >= self.max
            && let Some(oldest) = waiting.pop_front()
        {
            oldest.notify_one();
            let quiet = |at: Instant| at.elapsed() < LOG_PAUSE;
            if !self.logged_at.get().is_some_and(quiet) {
                self.logged_at.set(Some(Instant::now()));
                tracing::warn!(
                    "{} {} are idle before their handshake: closing the oldest",
                    self.max,
                    self.kind
                );
            }
        }
        let evicted = Rc::new(Notify::new());
        waiting.push_back(Rc::clone(&evicted));
        Ticket {
            waiting: Rc::clone(&self.waiting),
            evicted,
        }
    }
}

impl Ticket {
    /// Completes when this entry has been evicted.
    pub(super) async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|other| !Rc::ptr_eq(other, &self.evicted));
    }
}
