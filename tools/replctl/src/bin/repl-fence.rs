//! `repl-fence`: fences nodes. Under the name `fence_repl` it is a fence agent for Pacemaker.

use std::process::ExitCode;

fn main() -> ExitCode {
    repl_cluster::node::version::set_commit(commit::hash!());
    ExitCode::from(repl_fence::main(std::env::args_os()))
}
