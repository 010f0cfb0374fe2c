//! What one sees of a cluster from outside: its bytes, its answers, its exit codes, while nodes are killed, frozen and cut off.
//! One program, so that it is linked once; each test has a [`integration::Scene`] of its own.

mod adjust;
mod advice;
mod all_nodes;
mod auto_failover;
mod commands;
mod contract;
mod damage;
mod data;
mod early;
mod encryption;
mod examples;
mod failover;
mod fence_peer;
mod fencing;
mod findings;
mod force;
mod holding;
mod membership;
mod metrics;
mod names;
mod needrestart;
mod newcomer;
mod pages;
mod partition;
mod places;
mod released;
mod renewal;
mod sizes;
mod sockets;
mod stores;
mod strangers;
mod two_nodes;
mod verify;
mod volumes;
mod witness_access;
