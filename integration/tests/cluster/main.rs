//! Tests of a cluster from outside: its bytes, replies and exit codes, while nodes are killed,
//! frozen and cut off.
//!
//! The tests are one program, so that they are linked once. Each test has its own
//! [`integration::Scene`]. Tests of protocol rules belong in the simulator's scenarios.

mod add_node;
mod adjust;
mod adopted;
mod advice;
mod aged;
mod all_nodes;
mod auto_failover;
mod bad_input;
mod changed_config;
mod commands;
mod contract;
mod damage;
mod data;
mod edits;
mod encryption;
mod engines;
mod examples;
mod failover;
mod fence_peer;
mod fencing;
mod findings;
mod force;
mod holding;
mod host_checks;
mod incident;
mod invalidate;
mod membership;
mod metrics;
mod needrestart;
mod one_writer;
mod oracle;
mod packs;
mod pages;
mod paused;
mod points;
mod programs;
mod released;
mod repl_witness;
mod restart_in_place;
mod rewind;
mod sizes;
mod sockets;
mod stores;
mod two_nodes;
mod undo_file;
mod verify;
mod volumes;
mod waiting;
mod witness_access;
mod write_leases;
mod wrong_node;
