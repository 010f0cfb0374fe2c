//! `replctl`: the operator's command.

use std::process::ExitCode;

fn main() -> ExitCode {
    nbd_server::internal::version::set_commit(option_env!("REPLICATOR_COMMIT"));
    ExitCode::from(tools::cli::main(std::env::args_os()))
}
