//! `repl-witness`: the third vote for clusters of two hosts.

use std::process::ExitCode;

fn main() -> ExitCode {
    repl_cluster::node::version::set_commit(commit::hash!());
    repl_witness::main()
}
