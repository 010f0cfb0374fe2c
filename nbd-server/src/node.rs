//! A configured node on this host: its files, sockets, devices, unit and running process. `repld`
//! and the tools both use this.

pub mod args;
pub mod attached;
pub(crate) mod backups;
pub mod history;
pub(crate) mod listen;
pub mod migration;
pub mod mounts;
pub(crate) mod needs;
pub(crate) mod observers;
pub mod pacemaker;
pub mod points;
pub(crate) mod protection;
pub mod rewind;
pub(crate) mod room;
pub mod running;
pub mod sandbox;
pub mod service_run;
pub(crate) mod software;
pub mod stores;
mod undo_place;
mod undo_record;
pub mod version;
