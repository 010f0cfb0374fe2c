//! `repl-witness`: a witness for many clusters in one process, without io_uring or privileges.
//!
//! It runs the same core as `repld`, once for each cluster, on one thread with epoll. It never
//! dials. A cluster is recognized by the authority that signs its certificates.
//!
//! | module | job |
//! |---|---|
//! | `cli`, `local` | the command line, and the Unix socket on which its verbs reach the server |
//! | `summary` | the lines of `repl-witness list` |
//! | `registry` | the clusters that are served, and every change to their files |
//! | `cluster` | drives one core: inputs, timers, frames and writes |
//! | `state`, `heap` | the core's state file, and its memory |
//! | `greeting` | accepts connections and authenticates them |
//! | `stream` | an authenticated connection |
//! | `link`, `queries` | serve a node's connection, or requests for the status |

mod cli;
mod cluster;
#[cfg(test)]
#[path = "../../cluster/src/fixtures.rs"]
mod fixtures;
mod greeting;
mod heap;
mod link;
mod local;
mod queries;
mod registry;
mod rival;
mod seat;
mod state;
mod status;
mod stream;
mod summary;
#[cfg(test)]
mod tests;

pub use cli::{command, main};

pub use repl_cluster::config::limits::WITNESS_PROGRAM as PROGRAM;
