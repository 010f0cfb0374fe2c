//! What `repld`, `repl-witness` and the tools share: the config, the admin protocol with the
//! verdict, TLS, and access to a node's files.
//!
//! The modules are floors, and each imports only from lower ones: see
//! `docs/internals/architecture.md`.

// The daemons include `fixtures` too, so it names this crate as they do.
#[cfg(test)]
extern crate self as repl_cluster;

pub mod admin;
pub mod config;
#[cfg(test)]
mod fixtures;
pub mod host;
pub mod manager;
pub mod nbd_client;
pub mod node;
pub mod restart;
pub mod startup;
pub mod tls;
pub mod witness;
