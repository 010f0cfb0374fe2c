//! Runs jobs with fio and parses its results.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use repl_cluster::nbd_client::Uri;
use serde::Deserialize;
use tools::demo::finish;

use crate::error::{BenchError, io_error};
use crate::jobs::{Job, Pattern};
use crate::process::is_installed;

/// The result of one run of a job.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Measured {
    /// Completed reads or writes per second. In a job with flushes, a write counts once it is
    /// flushed.
    pub iops: f64,
    /// The mean latency. In a job with flushes, the sum of the means of the write and the flush.
    pub mean_us: f64,
    /// The 99th percentile of the latency. In a job with flushes, the higher of the write's and the
    /// flush's.
    pub p99_us: Option<f64>,
    /// The number of reads or writes.
    pub operations: u64,
}

/// The duration of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// The measured period.
    pub run: Duration,
    /// The warm-up before it, which brings caches and queues to a steady state.
    pub ramp: Duration,
}

/// fio with its NBD engine.
#[derive(Debug)]
pub struct Fio {
    volume_bytes: u64,
}

impl Fio {
    /// Checks that fio is installed and has the NBD engine.
    ///
    /// # Errors
    /// Returns [`BenchError::Missing`] otherwise.
    pub fn find(volume_bytes: u64) -> Result<Self, BenchError> {
        if !is_installed("fio") {
            return Err(BenchError::Missing("fio", "fio"));
        }
        let help = Command::new("fio")
            .arg("--enghelp")
            .output()
            .map_err(|source| BenchError::Os {
                what: "can not run fio",
                source,
            })?;
        let engines = String::from_utf8_lossy(&help.stdout).into_owned();
        if engines.lines().any(|line| line.trim() == "nbd") {
            Ok(Self { volume_bytes })
        } else {
            Err(BenchError::Missing("fio with ioengine=nbd", "fio"))
        }
    }

    /// Returns the command line for a job. `seed` determines the random offsets.
    #[must_use]
    pub fn arguments(&self, job: &Job, uri: &Uri, span: Span, seed: u32) -> Vec<String> {
        let pattern = match job.pattern {
            // Database jobs run in pgbench and never get here.
            Pattern::RandomWrite | Pattern::Database => "randwrite",
            Pattern::RandomRead => "randread",
            Pattern::SequentialWrite => "write",
        };
        let mut arguments = vec![
            "fio".to_owned(),
            "--name=job".to_owned(),
            "--ioengine=nbd".to_owned(),
            format!("--uri={uri}"),
            format!("--rw={pattern}"),
            format!("--bs={}", job.block_bytes),
            format!("--iodepth={}", job.depth),
            format!("--size={}", self.volume_bytes),
            "--time_based".to_owned(),
            format!("--runtime={}ms", span.run.as_millis()),
            format!("--ramp_time={}ms", span.ramp.as_millis()),
            "--norandommap".to_owned(),
            "--randrepeat=1".to_owned(),
            format!("--randseed={seed}"),
            "--output-format=json".to_owned(),
        ];
        if job.flush {
            arguments.push("--fsync=1".to_owned());
        }
        arguments
    }

    /// Writes the whole volume once.
    ///
    /// # Errors
    /// Fails if fio fails.
    pub fn fill(&self, uri: &Uri, interrupted: &AtomicBool) -> Result<(), BenchError> {
        let mut command = Command::new("fio");
        command
            .args(["--name=fill", "--ioengine=nbd", "--rw=write", "--bs=1M"])
            .args(["--iodepth=4", "--end_fsync=1", "--output-format=json"])
            .arg(format!("--uri={uri}"))
            .arg(format!("--size={}", self.volume_bytes));
        let bound = Duration::from_secs(300);
        run_to_completion(&mut command, bound, interrupted).map(drop)
    }

    /// Runs a job.
    ///
    /// # Errors
    /// Fails if fio or one of its operations fails.
    pub fn run(
        &self,
        (job, uri): (&Job, &Uri),
        span: Span,
        seed: u32,
        interrupted: &AtomicBool,
    ) -> Result<Measured, BenchError> {
        let arguments = self.arguments(job, uri, span, seed);
        let mut command = Command::new(&arguments[0]);
        command.args(&arguments[1..]);
        let text = run_to_completion(&mut command, timeout_of(span), interrupted)?;
        parse(&text, job)
    }
}

/// Returns the timeout for a job of this duration.
#[must_use]
pub fn timeout_of(span: Span) -> Duration {
    (span.run + span.ramp) * 4 + Duration::from_secs(60)
}

/// Runs a command to completion and returns its stdout.
///
/// # Errors
/// Fails if the command fails or takes longer than `bound`.
pub fn run_to_completion(
    command: &mut Command,
    bound: Duration,
    interrupted: &AtomicBool,
) -> Result<String, BenchError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let finished = finish(command, bound, interrupted)
        .map_err(|source| io_error("run", Path::new(&program), source))?;
    if interrupted.load(Ordering::Relaxed) {
        return Err(BenchError::Interrupted);
    }
    if finished.code == 0 {
        return Ok(finished.stdout);
    }
    let message = finished.message();
    Err(BenchError::Program { program, message })
}

#[derive(Deserialize)]
struct Output {
    jobs: Vec<JobOutput>,
}

#[derive(Deserialize)]
struct JobOutput {
    error: i64,
    read: Side,
    write: Side,
    #[serde(default)]
    sync: Option<Side>,
}

#[derive(Deserialize)]
struct Side {
    total_ios: u64,
    #[serde(default)]
    iops: f64,
    lat_ns: Latency,
    #[serde(default)]
    clat_ns: Option<Completion>,
}

#[derive(Deserialize)]
struct Latency {
    mean: f64,
    #[serde(default)]
    percentile: std::collections::BTreeMap<String, f64>,
}

#[derive(Deserialize)]
struct Completion {
    #[serde(default)]
    percentile: std::collections::BTreeMap<String, f64>,
}

/// Parses fio's JSON output, which may be preceded by warnings.
///
/// # Errors
/// Fails if the output is malformed, an operation failed, or none completed.
pub fn parse(text: &str, job: &Job) -> Result<Measured, BenchError> {
    let wrong = |message: String| BenchError::Program {
        program: format!("fio ({})", job.name),
        message,
    };
    let json = &text[text.find('{').unwrap_or(0)..];
    let output: Output = serde_json::from_str(json)
        .map_err(|error| wrong(format!("its JSON is not as expected: {error}")))?;
    let Some(done) = output.jobs.first() else {
        return Err(wrong("it did nothing".to_owned()));
    };
    if done.error != 0 {
        return Err(wrong(format!(
            "an operation failed with error {}",
            done.error
        )));
    }
    let side = match job.pattern {
        Pattern::RandomRead => &done.read,
        _ => &done.write,
    };
    if side.total_ios == 0 {
        return Err(wrong("no operation was answered".to_owned()));
    }
    const P99: &str = "99.000000";
    let answers = side.clat_ns.as_ref();
    let mut p99_ns = answers.and_then(|clat| clat.percentile.get(P99)).copied();
    let mut mean_ns = side.lat_ns.mean;
    if job.flush {
        let flushes = done.sync.as_ref().filter(|sync| sync.total_ios > 0);
        let flushes = flushes.ok_or_else(|| wrong("no flush was answered".to_owned()))?;
        mean_ns += flushes.lat_ns.mean;
        let flushed = flushes.lat_ns.percentile.get(P99);
        p99_ns = p99_ns.zip(flushed).map(|(write, flush)| write.max(*flush));
    }
    Ok(Measured {
        iops: side.iops,
        mean_us: mean_ns / 1e3,
        p99_us: p99_ns.map(|ns| ns / 1e3),
        operations: side.total_ios,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"fio: a warning
        {"jobs": [{"error": 0,
          "read": {"total_ios": 0, "iops": 0.0, "lat_ns": {"mean": 0.0}},
          "write": {"total_ios": 500, "iops": 250.5, "lat_ns": {"mean": 2000.0},
                    "clat_ns": {"percentile": {"99.000000": 9000}}},
          "sync": {"total_ios": 499, "lat_ns": {"mean": 3000.0, "percentile": {"99.000000": 12000}}}}]}"#;

    #[test]
    fn the_latency_of_a_flushed_write_includes_the_flush() {
        let job = Job::named("randwrite-4k-qd1-flush").unwrap();
        let measured = parse(TEXT, job).unwrap();
        assert_eq!((measured.mean_us, measured.p99_us), (5.0, Some(12.0)));
        let job = Job::named("randwrite-4k-qd1").unwrap();
        let measured = parse(TEXT, job).unwrap();
        assert_eq!((measured.mean_us, measured.p99_us), (2.0, Some(9.0)));
        assert_eq!((measured.iops, measured.operations), (250.5, 500));
    }

    #[test]
    fn an_empty_or_failed_job_is_an_error() {
        let job = Job::named("randread-4k-qd32").unwrap();
        assert!(parse(TEXT, job).is_err());
        let failed = TEXT.replace(r#""error": 0"#, r#""error": 5"#);
        let job = Job::named("randwrite-4k-qd1").unwrap();
        assert!(parse(&failed, job).unwrap_err().to_string().contains('5'));
        let unflushed = TEXT.replace("499", "0");
        let job = Job::named("randwrite-4k-qd1-flush").unwrap();
        assert!(parse(&unflushed, job).is_err());
        assert!(parse("fio: no such engine", job).is_err());
    }
}
