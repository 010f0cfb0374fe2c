//! The verbs that move a service's files: `protect`, `restore`, `backup` and `files`.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
extern crate repl_base;

pub mod backup;
pub mod files;
pub mod protect;
