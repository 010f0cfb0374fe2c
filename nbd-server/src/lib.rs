//! The library behind `repld`. `replctl` and the other tools use it too, for the config, the admin
//! protocol and access to a node's files.

pub mod admin;
pub mod args;
pub mod atomic_file;
pub mod attached;
mod channel;
mod compat;
pub mod config;
pub mod control;
mod disk_probe;
pub mod early_start;
mod file_id;
pub mod history;
pub mod inspect;
#[doc(hidden)]
pub mod internal;
pub mod lock;
pub mod lossy;
pub mod meters;
mod migration;
pub mod mounts;
pub mod nbd;
mod net;
pub mod pacemaker;
pub mod program;
pub mod reactor;
pub mod restart;
pub mod running;
pub mod sandbox;
pub mod shell;
pub mod startup;
pub mod stores;
pub mod tls;
pub mod unix;
pub mod witness;

#[allow(deprecated)]
pub use compat::{handle, whole};
