//! The operator's verbs for a protected service: `move`, `drill`, `maintenance`, `service` and
//! `adjust --all`.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
extern crate repl_base;

pub mod outdated;
pub mod reload;
pub mod relocate;
pub mod rollout;
pub mod unapplied;
