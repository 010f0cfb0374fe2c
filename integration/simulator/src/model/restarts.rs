//! The state of the restarts under a reservation. `world/restarts.rs` has their steps.

use std::collections::BTreeMap;

use replicator::wire::frame::Frame;

use super::net::End;

/// The step that the restart of one node is at. Each id is that of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Reserving(u64),
    Demoting(u64),
    Draining(u64),
    /// The old process has ended, and the new one has not started yet.
    Down,
    Promoting(u64),
}

/// The restarts in progress, and the reservations that were requested.
#[derive(Default)]
pub(crate) struct Restarts {
    /// The step of each node that restarts, and the boot in which that step began.
    pub(crate) steps: BTreeMap<usize, (Step, u64)>,
    /// The length of each requested reservation in milliseconds, by the id of its command.
    pub(crate) requested: BTreeMap<u64, u32>,
    /// The last release that each node has delivered to each other node, with the receiving end.
    pub(crate) releases: BTreeMap<(usize, usize), (End, Frame)>,
    /// The number of reservations that were granted.
    pub(crate) granted: u64,
}
