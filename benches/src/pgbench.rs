//! Runs pgbench, PostgreSQL's benchmark, on a file system on the volume.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use repl_cluster::nbd_client::Uri;

use crate::error::{BenchError, io_error};
use crate::fio::{Measured, Span, run_to_completion, timeout_of};
use crate::jobs::Job;
use crate::process::is_installed;

const SCRIPT: &str = include_str!("pgbench.sh");

/// The minimum volume size for the database and its file system.
const VOLUME_BYTES_MIN: u64 = 256 << 20;

/// The minimum duration of a run. A transaction takes as long as many writes, so a shorter run has
/// too few samples.
const RUN_MIN: Duration = Duration::from_secs(5);

/// Returns the reason why pgbench cannot run on this machine, if there is one.
#[must_use]
pub fn missing(volume_bytes: u64) -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("only root can mount".to_owned());
    }
    if volume_bytes < VOLUME_BYTES_MIN {
        return Some(format!(
            "it needs volumes of {} MiB",
            VOLUME_BYTES_MIN >> 20
        ));
    }
    let programs = [
        ("nbdfuse", "libnbd-bin"),
        ("fusermount3", "fuse3"),
        ("mkfs.ext4", "e2fsprogs"),
    ];
    let absent = programs.iter().find(|(program, _)| !is_installed(program));
    if let Some((program, package)) = absent {
        return Some(format!("no {program} (Debian has it in {package})"));
    }
    let versions = std::fs::read_dir("/usr/lib/postgresql");
    let has_pgbench = versions
        .into_iter()
        .flatten()
        .flatten()
        .any(|version| version.path().join("bin/pgbench").exists());
    if !has_pgbench {
        return Some("no PostgreSQL (Debian has it in postgresql)".to_owned());
    }
    let devices = ["/dev/fuse", "/dev/loop-control"];
    let absent = devices.into_iter().find(|path| !Path::new(path).exists());
    absent.map(|path| format!("no {path}"))
}

/// Creates a file system with a database on the volume, and runs pgbench on it. `dir` caches the
/// initial database between runs.
///
/// # Errors
/// Fails if one of the programs fails.
pub fn run(
    dir: &Path,
    (job, uri): (&Job, &Uri),
    span: Span,
    interrupted: &AtomicBool,
) -> Result<Measured, BenchError> {
    std::fs::create_dir_all(dir).map_err(|source| io_error("make", dir, source))?;
    let seconds = span.run.max(RUN_MIN).as_secs();
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"])
        .args(["bash", "-c", SCRIPT, "pgbench.sh"])
        .arg(uri.to_string())
        .arg(dir)
        .args([job.depth.to_string(), seconds.to_string()]);
    let bound = timeout_of(span) + Duration::from_secs(60 + seconds);
    let output = run_to_completion(&mut command, bound, interrupted)?;
    let path = dir.join("transactions");
    let log = std::fs::read_to_string(&path).map_err(|source| io_error("read", &path, source))?;
    parse(&output, &log).ok_or_else(|| BenchError::Program {
        program: "pgbench".to_owned(),
        message: format!("no transaction was committed: {output}"),
    })
}

/// Parses pgbench's summary and its transaction log. Each log line starts with the client, the
/// transaction number, and the latency in microseconds.
fn parse(output: &str, log: &str) -> Option<Measured> {
    let rate = output
        .lines()
        .find_map(|line| line.strip_prefix("tps = "))?;
    let iops = rate.split(' ').next()?.parse().ok()?;
    let mut times: Vec<u64> = log
        .lines()
        .filter_map(|line| line.split(' ').nth(2)?.parse().ok())
        .collect();
    times.sort_unstable();
    let p99_us = *times.get(times.len() * 99 / 100)? as f64;
    Some(Measured {
        iops,
        mean_us: times.iter().sum::<u64>() as f64 / times.len() as f64,
        p99_us: Some(p99_us),
        operations: times.len() as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_come_from_the_transaction_log() {
        let output = "latency average = 3.0 ms\ntps = 284.5 (without initial connection time)\n";
        let log =
            "0 1 1000 0 1797907787 879747\n1 1 2000 0 1797907787 901345\n0 2 6000 0 1797907788 1\n";
        let measured = parse(output, log).unwrap();
        assert_eq!((measured.iops, measured.operations), (284.5, 3));
        assert_eq!((measured.mean_us, measured.p99_us), (3000.0, Some(6000.0)));
        assert_eq!(parse(output, ""), None);
        assert_eq!(parse("pgbench: error", log), None);
    }
}
