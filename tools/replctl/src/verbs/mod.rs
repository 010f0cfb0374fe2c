//! The verbs that no other code builds on. None imports another.

pub(crate) mod certs;
pub mod demo;
pub(crate) mod dump;
pub(crate) mod incident;
pub(crate) mod init;
pub(crate) mod ocf;
pub(crate) mod restart;
pub(crate) mod rewind;
pub(crate) mod verify;
