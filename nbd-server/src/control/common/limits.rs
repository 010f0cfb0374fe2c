//! The limits on open files and connections.

use std::cell::Cell;
use std::rc::Rc;

use data_path::reactor::CLIENTS_MAX;

/// The most NBD connections in transmission.
pub const NBD_CONNECTIONS_MAX: u32 = CLIENTS_MAX as u32;

/// The most NBD connections that have not chosen an export yet.
pub const NBD_NEGOTIATING_MAX: u32 = 100;

/// The most admin connections.
pub const ADMIN_CONNECTIONS_MAX: u32 = 64;

/// The most status connections at the replication address. They come from the web pages and
/// operators of up to seven other nodes.
pub const REMOTE_CONNECTIONS_MAX: u32 = 32;

/// A counter that limits the number of connections.
#[derive(Debug)]
pub(crate) struct Slots {
    taken: Rc<Cell<u32>>,
    max: u32,
}

/// One counted connection. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct Slot(Rc<Cell<u32>>);

impl Slots {
    pub(crate) fn new(max: u32) -> Self {
        Self {
            taken: Rc::default(),
            max,
        }
    }

    pub(crate) fn taken(&self) -> u32 {
        self.taken.get()
    }

    pub(crate) fn take(&self) -> Option<Slot> {
        if self.taken.get() == self.max {
            return None;
        }
        self.taken.set(self.taken.get() + 1);
        Some(Slot(Rc::clone(&self.taken)))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_connection_takes_no_slot_and_a_closed_one_frees_its_own() {
        let slots = Slots::new(2);
        let (first, _second) = (slots.take().unwrap(), slots.take().unwrap());
        assert!(slots.take().is_none());
        drop(first);
        assert_eq!(slots.taken(), 1);
        assert!(slots.take().is_some());
    }
}
