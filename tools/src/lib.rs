//! The implementation of `replctl` and `repl-fence`. `floors.rs` has the order of the modules.

pub mod cli;
mod failure;
pub mod fence;
#[cfg(test)]
mod floors;
mod nodes;
mod procedure;
mod service;
mod system;
#[cfg(test)]
mod testing;
mod ui;
mod verbs;
mod volume;

pub use failure::Failure;
pub use verbs::demo::{self, cluster};
pub use volume::create;
