//! Collects the fill levels of all bounded queues and memory shares, for the snapshot.

use replicator::types::NODES_MAX;

use super::acks::Acknowledgements;
use super::client::Client;
use super::disk::Disks;
use super::engine::Engine;
use super::peer::{Peer, QUEUE_MAX};
use super::pool::Pool;
use super::slab::Slab;
use super::{CLIENTS_MAX, OPERATIONS_MAX, PEERS_MAX};
use crate::channel::{Queues, Usage};

/// Returns the current fill levels. `starved` is the number of connections that wait for memory or
/// for capacity in the core.
pub fn gather(
    engine: &Engine,
    disks: &Disks,
    pool: &Pool,
    (clients, peers, starved): (&Slab<Client>, &Slab<Peer>, usize),
    acks: &Acknowledgements,
) -> Queues {
    Queues {
        memory: pool.shares(),
        read_answers: engine.reads.usage(),
        operations: Usage {
            used: count(engine.ring.in_flight()),
            limit: OPERATIONS_MAX,
        },
        disk_operations: disks.usage(),
        disk_waiting: count(disks.waiting()),
        disk_silent_nanos: disks.watch().silent_for_nanos(),
        nbd_connections: slab_usage(clients, CLIENTS_MAX),
        peer_connections: slab_usage(peers, PEERS_MAX),
        starved: count(starved),
        peer_frames: frames_waiting(peers),
        peer_frames_max: count(QUEUE_MAX),
        unacknowledged_since: acks.waits_since(),
    }
}

fn count(items: usize) -> u32 {
    u32::try_from(items).unwrap_or(u32::MAX)
}

fn slab_usage<T>(slab: &Slab<T>, limit: usize) -> Usage {
    Usage {
        used: count(slab.taken_places()),
        limit: count(limit),
    }
}

fn frames_waiting(peers: &Slab<Peer>) -> [u32; NODES_MAX] {
    let mut waiting = [0; NODES_MAX];
    for (_, peer) in peers.iter().filter(|(_, peer)| peer.over().is_none()) {
        waiting[usize::from(peer.node().0)] += count(peer.frames_waiting());
    }
    waiting
}
