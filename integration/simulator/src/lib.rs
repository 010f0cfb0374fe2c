//! A deterministic simulator that runs clusters of the production core in virtual time.
//!
//! Disks lose and tear writes, connections stall and break, nodes crash and freeze, and operators
//! make mistakes. One seed determines a whole run.
//!
//! The modules form layers, and each one uses only those listed before it:
//!
//! - `model`: disks, network, memory, clocks, clients and nodes.
//! - `checks`: the checkers. They read the model and never change it.
//! - `world`: the `Cluster`, which drives the model and reports each event to the checkers.
//! - `faults` and `scenarios`: scripts that act on a `Cluster`.
//! - `service`: hosts around a `Cluster`, each with the production supervisor.
//! - `runs`, `planted` and `cli`: random runs and the command that starts them.

mod checks;
mod cli;
mod faults;
mod hash;
mod model;
#[cfg(feature = "planted")]
mod planted;
mod rng;
mod runs;
#[cfg(test)]
mod scenarios;
mod service;
mod world;

pub use cli::main;
