//! Creates, attaches and mounts volumes, hides their stores, and reads their undo points.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
extern crate repl_base;

pub mod attach;
pub mod block_use;
pub mod create;
pub mod hiding;
pub mod mount;
pub mod undo;
