//! The parts of this crate that serve only the manager of phone systems. An audit of the disk can
//! skip them.
//!
//! Each module is on the floor of its name, and `verdict` on that of `admin`.

pub mod admin;
pub mod config;
pub mod host;
pub mod node;
pub mod verdict;
