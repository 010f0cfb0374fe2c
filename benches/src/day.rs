//! A phone system's day: the latency of a database's commits beside other loads.
//!
//! `benches/real/day.sh` does the work, because its nodes need network namespaces and a shaped link.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tools::cluster::Programs;
use tools::demo::finish;

use crate::error::{BenchError, io_error};
use crate::run::Plan;

/// The name of this job on the command line.
pub const NAME: &str = "day";

/// The exit code of a script that cannot run on this machine.
const SKIPPED: i32 = 77;

/// The most time for one round, not counting its measurements.
const ROUND_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the day in the plan's first directory, and returns its section of the Markdown page.
///
/// # Errors
/// Fails if the script fails. A machine that cannot run it yields a section that says why.
pub fn run(
    plan: &Plan,
    programs: &Programs,
    interrupted: &AtomicBool,
) -> Result<String, BenchError> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("real/day.sh");
    let mut command = Command::new(&script);
    command
        .args(["--rounds", &plan.rounds.to_string()])
        .args(["--ms", &plan.span.run.as_millis().to_string()])
        .envs(programs.repld.parent().map(|d| ("REPLICATOR_PROGRAMS", d)))
        .envs(plan.dirs.first().map(|dir| ("TMPDIR", dir)));
    let bound = (ROUND_TIMEOUT + plan.span.run * 40) * plan.rounds;
    let finished = finish(&mut command, bound, interrupted)
        .map_err(|source| io_error("run", &script, source))?;
    match finished.code {
        0 | SKIPPED => Ok(format!("\n## A phone system's day\n\n{}", finished.stdout)),
        _ => Err(BenchError::Program {
            program: "day.sh".to_owned(),
            message: finished.message(),
        }),
    }
}
