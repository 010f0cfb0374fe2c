//! The command line of `replctl`, and the verbs of the disk. The other verbs have their own crates:
//! see `docs/internals/architecture.md`.

#[macro_use]
extern crate repl_base;

pub mod cli;
#[cfg(test)]
mod floors;
mod verbs;

pub use repl_base::Failure;
pub use verbs::demo::{self, cluster};

/// `replctl create`: formats the files of a node.
pub mod create {
    pub use repl_volume::create::{Contents, CreateError, create, refuse_unmounted};
}

/// The command line of `repl-fence`.
pub mod fence {
    pub use repl_fence::{Cli, command, main};
}
