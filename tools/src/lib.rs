//! The implementation of `replctl` and `repl-fence`.

mod actions;
mod attach;
mod backup;
mod bar;
mod certs;
mod check;
pub mod cli;
pub mod create;
pub mod demo;
mod drbd;
mod dump;
mod explain;
mod failover;
mod failure;
pub mod fence;
mod help;
mod host;
mod in_use;
mod init;
mod netlink;
mod ocf;
mod on_disk;
mod output;
mod owner;
mod programs;
mod protect;
mod relocate;
mod restart;
mod rollback;
mod send;
mod signals;
mod status;
mod survey;
#[cfg(test)]
mod testing;
mod top;
mod undo;
mod verify;
mod web;

pub use demo::cluster;
pub use failure::Failure;
