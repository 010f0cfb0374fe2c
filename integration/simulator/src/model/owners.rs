//! The state of the owners of write leases in a random run. `world/owners.rs` has their behaviour.

use replicator::write_lease::Claim;

/// The step that an owner is at.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Phase {
    /// The owner has no claim.
    Idle,
    /// Command `id` takes a lease at a node, which was in boot `boot`.
    Taking { id: u64, node: usize, boot: u64 },
    /// The owner has a claim, and no connection.
    Away(Claim),
    /// The owner uses a connection. `client` draws its requests once it is open.
    Connected {
        connection: u64,
        client: Option<usize>,
    },
}

/// A program that attaches one volume again and again.
#[derive(Clone, Debug)]
pub(crate) struct Owner {
    pub(crate) volume: usize,
    pub(crate) phase: Phase,
    /// The time at which the owner leaves an idle or connected phase, or returns with its claim.
    pub(crate) due: u64,
    /// The mean time without a claim, in nanoseconds.
    pub(crate) idle_ns: u64,
    /// The mean time for which the owner keeps a connection, in nanoseconds.
    pub(crate) connected_ns: u64,
    /// The claims that the owner has had. It may come back with any of them.
    pub(crate) claims: Vec<Claim>,
}

/// All owners of a run.
#[derive(Default)]
pub(crate) struct Owners {
    pub(crate) all: Vec<Owner>,
    /// The largest number of requests in flight on a connection.
    pub(crate) depth: usize,
    /// The mean pause between requests, in nanoseconds.
    pub(crate) pause: u64,
    /// Whether owners also take leases for rewinds.
    pub(crate) rewind: bool,
    pub(crate) stopped: bool,
}
