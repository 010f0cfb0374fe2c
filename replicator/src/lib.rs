//! The replication core of a block device that survives the loss of its machine: a state machine, a
//! journal, and the disk and wire formats.
//!
//! The crate has no I/O, clock, randomness or unsafe code. [`Replica`] is driven from outside: by
//! the reactor in production, and by a simulator in tests.
//!
//! # Promises
//!
//! - **P1** An acknowledged write is durable on a majority of the members.
//! - **P2** Writes have a single order across all volumes: in the journal, on the wire, in memory,
//!   in replay and in every store.
//! - **P3** The store of every node, unless it is marked Inconsistent, is the replay of records
//!   1..k for some k.
//! - **P4** At most one node commits writes in an epoch. Once a majority has promised an epoch, no
//!   older epoch commits anything more.
//! - **P5** A read returns only data that no failover can take back.
//! - **P6** Damage to journal and metadata is detected by checksum and never passed on.
//! - **P7** One slow, hung or dead node out of three adds nothing to the acknowledgement path.
//! - **P8** Every queue has a bound.
//! - **P9** No bytes from a peer or a disk can crash the core or get past a check.
//! - **P10** With the journal drained, a volume's store is its raw image.
//! - **P12** A point of the undo file returns the exact image of its record, or an I/O error.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`replica`] | the state machine, its contract, and the rules of the protocol |
//! | [`io`], [`view`] | the inputs and outputs, and the status snapshot |
//! | [`write_lease`], [`reservation`] | the types for write leases, and for the reservation of a restart |
//! | [`status`], [`next_step`] | the status words that operators see, and the codes of remedies |
//! | [`memory`], [`types`] | buffer handles, and the basic newtypes |
//! | [`journal`] | the batch format, the in-memory log, and the scan of the ring at startup |
//! | [`meta`] | the superblock, the membership, and the journal's label |
//! | [`recover`] | the recovery of a node's state from its disks |
//! | [`store`] | the location of each block's newest data, and the block checksums |
//! | [`undo`] | the format of the undo file, and reading a volume at an earlier point |
//! | [`wire`] | the hello and the frames |
//! | `layout` | the macros that declare the byte layouts of all formats |

#![forbid(unsafe_code)]

#[macro_use]
mod planted;
#[macro_use]
mod layout;
#[macro_use]
pub mod next_step;

mod checksum;
mod config;
pub mod disk;
mod env;
pub mod event;
pub mod io;
pub mod journal;
pub mod memory;
pub mod meta;
mod quorum;
pub mod recover;
pub mod replica;
pub mod reservation;
pub mod status;
pub mod store;
pub mod types;
pub mod undo;
pub mod view;
pub mod wire;
pub mod write_lease;

#[cfg(feature = "planted")]
pub use planted::{Bug, plant};
pub use replica::{AckPolicy, Capacity, OnNoQuorum, Replica, ReplicaConfig, WithoutRoom};
