//! The verbs that no other code builds on. None imports another.

pub(crate) mod backup;
pub(crate) mod certs;
pub mod demo;
pub(crate) mod drbd;
pub(crate) mod dump;
pub(crate) mod files;
pub(crate) mod init;
pub(crate) mod ocf;
pub(crate) mod protect;
pub(crate) mod restart;
pub(crate) mod rewind;
pub(crate) mod verify;
pub(crate) mod web;
