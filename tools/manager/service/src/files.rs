//! The service's files outside its volumes. `docs/reference/files.md` has the limits for admins.
//!
//! A *carried* file is copied to the volume, and the next host installs it before a start. A
//! *compared* file is never copied, but a difference between the hosts is reported. A *local* file
//! is neither copied nor compared. No difference prevents a failover.
//!
//! | job | modules |
//! |---|---|
//! | find what the service uses, and compare a standby with that | [`footprint`], [`packages`] |
//! | give each path its class | [`class`], [`lists`] |
//! | copy the carried files to the volume, and back | [`carry`], with [`state`], [`body`] and [`store`] |
//! | find the changes that the service does not use | [`edits`] |
//! | read certificates, and the settings of their renewal | [`pem`], [`certbot`] |
//! | tell the other hosts | [`summary`] |
//!
//! All of this can block. `auto-failover` calls it from the threads of `declared/files.rs`.

mod body;
pub mod carry;
mod certbot;
pub mod class;
pub mod edits;
pub mod footprint;
pub mod lists;
mod packages;
mod pem;
pub(crate) mod state;
pub mod store;
pub mod summary;
mod words;
