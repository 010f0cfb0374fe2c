//! The data thread of `repld`. This crate, `repl-nbd` and `replicator` have all code between a
//! client's request and the disks. It is the only crate with unsafe code.
//!
//! Each module imports only from those below it:
//!
//! | module | job |
//! |---|---|
//! | [`reactor`] | the thread that drives the core with one ring |
//! | [`channel`] | one queue to that thread; events and a snapshot from it |
//! | [`tls`] | the encryption of a connection after its handshake |
//! | [`host`] | files, devices, mounts, locks and the clock |

pub mod channel;
pub mod host;
pub mod reactor;
pub mod tls;
