//! `replctl`: the operator's command.

use std::process::ExitCode;

fn main() -> ExitCode {
    repl_cluster::node::version::set_commit(commit::hash!());
    repl_cluster::admin::catalogue::page::set_messages_page(include_str!(
        "../../../docs/reference/messages.md"
    ));
    ExitCode::from(tools::cli::main(std::env::args_os()))
}
