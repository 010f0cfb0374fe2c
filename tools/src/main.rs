//! `replctl`: the operator's command.

use std::process::ExitCode;

fn main() -> ExitCode {
    nbd_server::internal::version::set_commit(commit::hash!());
    ExitCode::from(tools::cli::main(std::env::args_os()))
}
