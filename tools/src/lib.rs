//! The implementation of `replctl` and `repl-fence`. `floors.rs` has the order of the modules.

/// Replaces the standard macro in this crate, so that no message can act on a terminal.
macro_rules! eprintln {
    () => { std::eprintln!() };
    ($($words:tt)+) => { std::eprintln!("{}", $crate::text::lines(&format!($($words)+))) };
}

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
mod text;
mod ui;
mod verbs;
mod volume;

pub use failure::Failure;
pub use verbs::demo::{self, cluster};
pub use volume::create;
