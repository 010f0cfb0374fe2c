//! `repl-witness`: the third vote for clusters of two hosts.

use std::process::ExitCode;

fn main() -> ExitCode {
    nbd_server::internal::version::set_commit(commit::hash!());
    nbd_server::witness::main()
}
