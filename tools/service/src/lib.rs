//! The protected service: its supervisor and drivers, its moves, its backups and its checks.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#![allow(missing_docs)]

#[macro_use]
extern crate repl_base;

pub mod backups;
pub mod check;
pub mod failover;
pub mod files;
pub mod hosts;
pub mod local;
mod offer;
pub mod outdated;
pub mod protocols;
pub mod released;
pub mod relocate;
pub mod required_settings;
pub mod rollout;
pub mod shares;
pub mod systems;
mod ties;
pub mod unapplied;
pub mod uncopied;
mod update_step;
mod view;
