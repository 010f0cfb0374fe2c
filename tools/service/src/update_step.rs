//! The steps that an update leaves to the admin. `replctl check` prints them.

use repl_cluster::admin::Code;
use repl_cluster::admin::problem::Problem;

/// A step that has no remedy yet.
pub fn new(reason: impl Into<String>) -> Problem {
    Problem::warning(Code::UpdateStep, reason)
}

/// A step that one shell line on this host completes.
pub fn run(reason: impl Into<String>, command: impl Into<String>) -> Problem {
    new(reason).run("complete the update", command)
}
