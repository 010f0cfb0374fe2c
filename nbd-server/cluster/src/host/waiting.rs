//! Limits the connections that have not completed their handshake. When the limit is reached, the
//! oldest connection of the source with the most connections is evicted. So idle connections,
//! however many, cannot lock out a client that sends its request.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// The shortest interval between two log lines about evictions.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// An IPv4 address, or an IPv6 network of 64 bits, which is what one customer usually gets.
type Source = u128;

type Waiting = Rc<RefCell<VecDeque<(Source, Rc<Notify>)>>>;

/// A bounded queue of connections that are in their handshake.
#[derive(Debug)]
pub struct WaitingRoom {
    waiting: Waiting,
    max: usize,
    /// The kind of connection, for the log.
    kind: &'static str,
    logged_at: Cell<Option<Instant>>,
}

/// A connection's entry in a [`WaitingRoom`]. Dropping it removes the entry.
#[derive(Debug)]
pub struct Ticket {
    waiting: Waiting,
    evicted: Rc<Notify>,
}

impl WaitingRoom {
    pub fn new(max: u32, kind: &'static str) -> Self {
        Self {
            waiting: Waiting::default(),
            max: usize::try_from(max).unwrap_or(usize::MAX),
            kind,
            logged_at: Cell::new(None),
        }
    }

    pub fn taken(&self) -> u32 {
        u32::try_from(self.waiting.borrow().len()).unwrap_or(u32::MAX)
    }

    /// Adds an entry whose source is not known.
    pub fn enter(&self) -> Ticket {
        self.enter_from(IpAddr::from([0; 4]))
    }

    /// Adds an entry. If the room is full, evicts another one.
    pub fn enter_from(&self, address: IpAddr) -> Ticket {
        let source = match address.to_canonical() {
            IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
            IpAddr::V6(address) => address.to_bits() >> 64 << 64,
        };
        let mut waiting = self.waiting.borrow_mut();
        if waiting.len() >= self.max
            && let Some((_, oldest)) = oldest_of_busiest(&waiting).and_then(|at| waiting.remove(at))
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
        waiting.push_back((source, Rc::clone(&evicted)));
        Ticket {
            waiting: Rc::clone(&self.waiting),
            evicted,
        }
    }
}

fn oldest_of_busiest(waiting: &VecDeque<(Source, Rc<Notify>)>) -> Option<usize> {
    let mut counts = HashMap::<Source, usize>::new();
    for (source, _) in waiting {
        *counts.entry(*source).or_default() += 1;
    }
    let most = counts.values().max()?;
    waiting.iter().position(|(s, _)| counts[s] == *most)
}

impl Ticket {
    /// Completes when this entry has been evicted.
    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.retain(|(_, other)| !Rc::ptr_eq(other, &self.evicted));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_from_one_network_does_not_evict_another_source() {
        let room = WaitingRoom::new(4, "connections");
        let host = room.enter_from([10, 0, 0, 1].into());
        let stranger = |n| room.enter_from([0x2001, 0xdb8, 0, 0, 0, 0, 0, n].into());
        let _flood: Vec<_> = (0..100).map(stranger).collect();
        assert_eq!(room.taken(), 4);
        drop(host);
        assert_eq!(room.taken(), 3);
    }

    #[test]
    fn the_oldest_connection_of_the_busiest_source_is_evicted() {
        for (sources, evicted) in [
            (["10.0.0.1", "10.0.0.2", "10.0.0.3"], 0),
            (["10.0.0.1", "10.0.0.2", "::ffff:10.0.0.2"], 1),
            (["fd00::1", "fd00:0:0:1::1", "fd00:0:0:1:8000::2"], 1),
        ] {
            let room = WaitingRoom::new(3, "connections");
            let tickets = sources.map(|source| room.enter_from(source.parse().unwrap()));
            let _newest = room.enter();
            let waiting = room.waiting.borrow();
            let is_gone = |t: &Ticket| {
                waiting
                    .iter()
                    .all(|(_, other)| !Rc::ptr_eq(other, &t.evicted))
            };
            assert_eq!(
                tickets.iter().position(is_gone),
                Some(evicted),
                "{sources:?}"
            );
        }
    }
}
