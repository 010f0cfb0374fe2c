//! The code that all tools share: errors, text for people, this host's system, and the nodes.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
pub mod text;
#[macro_use]
pub mod failure;

pub mod nodes;
pub mod procedure;
pub mod system;
pub mod ui;
pub mod xml;

pub use failure::Failure;
