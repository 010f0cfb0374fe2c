//! The state machine of one node in one resource. Comments cite the rules of
//! `docs/internals/protocol.md` by their labels, such as L1 or C2.
//!
//! The code has three layers, and each calls only the layers below it:
//!
//! - `node` defines [`Replica`]. It owns all state, and is the only module that sees all of it.
//! - The mechanisms. Each has its own state, borrows the few things that it needs for one call, and
//!   returns a description of any effect on another mechanism. `node` carries that effect out.
//! - `common` has the types that several mechanisms share.
//!
//! | module | mechanisms |
//! |---|---|
//! | `consensus` | ballots, voting, tracking the Primary, membership, identity, reservations |
//! | `replication` | leader, follower, feeding peers |
//! | `clients` | admission, reads, holds, write leases |
//! | `copies` | resync, block server, read repair, verification, invalidation |
//! | `volumes` | resizing, adding and removing volumes |
//! | `status` | disk states and health, without state of its own |

mod clients;
mod common;
mod consensus;
mod copies;
mod node;
mod replication;
mod status;
#[cfg(test)]
mod testing;
mod volumes;

pub use self::clients::CLIENT_BLOCKS_MIN;
pub use self::node::{Capacity, Replica};
pub use self::replication::follower::INCOMING_MAX;
pub use crate::config::{AckPolicy, OnNoQuorum, ReplicaConfig, WithoutRoom};
pub use crate::disk::UNAPPLIED_MAX;
