//! `cargo instructions`: counts the instructions that the Primary's core executes for one request
//! at depth 1. Unlike a time, this count does not depend on the load of the machine.
//!
//! The program runs itself under Valgrind's callgrind, which counts only within [`trio::measured`].

mod trio;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::{Parser, ValueEnum};
use trio::Trio;

/// As many writes as one write-back covers at this rate.
const REQUESTS: u64 = 5_000;

const WITHOUT_STRING_INSTRUCTIONS: &str =
    "glibc.cpu.x86_rep_stosb_threshold=0x7fffffff:glibc.cpu.x86_rep_movsb_threshold=0x7fffffff";

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Job {
    Write,
    Read,
}

/// Counts the instructions of the Primary's core for one write and one read of 4 KiB
#[derive(Debug, Parser)]
struct Args {
    /// Keep the profiles in DIR, for callgrind_annotate
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Run the requests of one job, and count nothing
    #[arg(long, hide = true)]
    run: Option<Job>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Some(job) = args.run {
        run(job);
        return ExitCode::SUCCESS;
    }
    match report(args.keep.as_deref()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("instructions: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(job: Job) {
    let mut trio = Trio::filled();
    for _ in 0..REQUESTS {
        match job {
            Job::Write => trio.write_at_random(),
            Job::Read => trio.read_at_random(),
        }
    }
    trio.apply_all();
}

fn report(keep: Option<&Path>) -> Result<(), String> {
    let scratch =
        tempfile::tempdir().map_err(|error| format!("no temporary directory: {error}"))?;
    let dir = keep.unwrap_or(scratch.path());
    std::fs::create_dir_all(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    for job in ["write", "read"] {
        let each = count(job, &dir.join(format!("{job}.callgrind")))? / REQUESTS;
        println!("{job:5} {each:6} instructions");
    }
    Ok(())
}

/// Runs one job under callgrind, and returns the number of instructions in its `profile`.
fn count(job: &str, profile: &Path) -> Result<u64, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let status = Command::new("valgrind")
        // Callgrind counts a string instruction once for each byte, and a processor does not.
        .env("GLIBC_TUNABLES", WITHOUT_STRING_INSTRUCTIONS)
        .args(["--quiet", "--tool=callgrind"])
        .arg("--toggle-collect=instructions::trio::measured")
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(program)
        .args(["--run", job])
        .status()
        .map_err(|error| format!("cannot run valgrind ({error}): apt-get install valgrind"))?;
    if !status.success() {
        return Err(format!("valgrind failed: {status}"));
    }
    let text = std::fs::read_to_string(profile).map_err(|error| error.to_string())?;
    let total = text.lines().find_map(|line| line.strip_prefix("summary: "));
    let total = total.and_then(|total| total.trim().parse().ok());
    total
        .filter(|total| *total > 0)
        .ok_or_else(|| "callgrind has counted nothing: the program needs its symbols".into())
}
