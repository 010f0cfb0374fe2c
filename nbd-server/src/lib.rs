//! The control thread of `repld`. Its data thread is in the crate `data-path`, and all that it shares
//! with the tools is in `repl-cluster`.

pub mod control;
#[cfg(test)]
#[path = "../cluster/src/fixtures.rs"]
mod fixtures;
#[cfg(test)]
mod floors;
