//! A configured node on this host: its files, sockets, devices, unit and running process. `repld`
//! and the tools both use this.

pub mod args;
pub mod attached;
pub mod backups;
pub mod history;
pub mod listen;
pub mod migration;
pub mod monitor;
pub mod mounts;
pub mod needs;
pub mod observers;
pub mod pacemaker;
pub mod points;
pub mod rewind;
pub mod room;
pub mod running;
pub mod sandbox;
pub mod stores;
mod undo_place;
mod undo_record;
pub mod unit_files;
pub mod version;
