//! `repl-witness`: the third vote for clusters of two hosts.

use std::process::ExitCode;

fn main() -> ExitCode {
    nbd_server::witness::main()
}
