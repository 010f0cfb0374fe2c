//! Checks the nodes' logs against each other: a record id names one batch (N1), there is one
//! committed log (P2, P4), a committed batch is durable on a majority (P1), and a store is the
//! replay of a prefix of the log (P3).

mod checker;
mod commits;
mod members;
mod metadata;
mod node_log;
mod points;
mod write_leases;

pub(crate) use checker::{LogChecker, Proven};
pub(crate) use node_log::Batch;
