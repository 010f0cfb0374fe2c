//! The checkers. Each one is fed with observations and panics when the core breaks a promise.
//!
//! A checker keeps its own state, and receives the nodes, frames and requests that it needs as
//! read-only arguments. Most also consult [`log::LogChecker`], the record of the committed log.
//!
//! Labels such as P3 name promises, and labels such as N1 or M4 name rules in
//! `docs/internals/protocol.md`.

pub(crate) mod batches;
pub(crate) mod blocks;
pub(crate) mod drains;
mod exemption;
pub(crate) mod fences;
pub(crate) mod history;
pub(crate) mod leases;
pub(crate) mod limits;
pub(crate) mod log;
pub(crate) mod oracle;
pub(crate) mod progress;
pub(crate) mod recovery;
pub(crate) mod reservations;
pub(crate) mod rings;
pub(crate) mod routine;
pub(crate) mod shrinks;
pub(crate) mod stalls;
pub(crate) mod stores;
pub(crate) mod undo;
pub(crate) mod verify;
pub(crate) mod votes;
pub(crate) mod windows;
pub(crate) mod write_leases;
pub(crate) mod write_order;
