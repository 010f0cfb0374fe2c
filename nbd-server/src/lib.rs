//! The library behind `repld` and `repl-witness`. `replctl` and the other tools use it too, for the
//! config, the admin protocol and access to a node's files.
//!
//! The modules are floors, and each imports only from lower ones: see
//! `docs/internals/architecture.md`. The data thread is in the crate `data-path`.

pub mod admin;
mod compat;
pub mod config;
pub mod control;
#[cfg(test)]
mod floors;
mod host;
#[doc(hidden)]
pub mod internal;
pub mod nbd;
mod node;
pub mod reactor;
pub mod restart;
pub mod startup;
pub mod tls;
pub mod witness;

use data_path::channel;

pub use channel::meters;
#[allow(deprecated)]
pub use compat::{handle, whole};
#[doc(hidden)]
pub use host::bounded;
pub use host::{atomic_file, early_start, inspect, lock, lossy, program, shell, unix};
pub use node::{args, attached, history, mounts, pacemaker, running, sandbox, stores};
