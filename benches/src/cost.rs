//! Measures the cost of a job for each process of a system: CPU time from /proc, and system calls
//! from `perf stat` or `strace -c`.
//!
//! This is a separate pass, because counting slows the system down. It lasts until the system has
//! finished its deferred work, so that work is included. Kernel work outside of the processes, such
//! as disk and network interrupts, is not counted.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, SysconfVar, sysconf};
use serde::Serialize;

use crate::error::BenchError;
use crate::fio::{Fio, Measured, Span, parse, run_to_completion, timeout_of};
use crate::jobs::Job;
use crate::process::{is_installed, wait_for};
use crate::run::Context;
use crate::systems::Running;

/// The seconds for which counting continues after the job, to include deferred work.
const PAUSE_SECONDS: &str = "0.7";

/// The tool that counts system calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Counter {
    /// `perf stat -e raw_syscalls:sys_enter`.
    Perf,
    /// `strace -c -f`.
    Strace,
    /// System calls are not counted.
    None,
}

/// The cost of one operation for one process.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Cost {
    /// The process's name.
    pub name: String,
    /// The user and system CPU time.
    pub cpu_us_per_op: f64,
    /// The number of system calls, if they were counted.
    pub syscalls_per_op: Option<f64>,
}

impl Counter {
    /// Returns the best tool that works on this machine.
    #[must_use]
    pub fn find(scratch: &Path) -> Self {
        let file = scratch.join("perf-probe");
        let perf = Command::new("perf")
            .args(perf_arguments(&file, std::process::id()))
            .args(["--", "true"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        if perf.is_ok_and(|status| status.success()) && read_perf(&file).is_some() {
            return Self::Perf;
        }
        // strace attaches to processes that are not its children. Whether that is permitted shows
        // only when it runs.
        if is_installed("strace") && nix::unistd::geteuid().is_root() {
            return Self::Strace;
        }
        Self::None
    }
}

fn perf_arguments(file: &Path, pid: u32) -> Vec<String> {
    let file = file.display().to_string();
    let pid = pid.to_string();
    [
        "stat",
        "-x,",
        "-e",
        "raw_syscalls:sys_enter",
        "-o",
        &file,
        "-p",
        &pid,
    ]
    .map(str::to_owned)
    .to_vec()
}

/// Reads the count from perf's output. perf reports "not counted" for a process that never ran,
/// which means zero.
fn read_perf(file: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find(|line| line.contains("raw_syscalls"))?;
    match line.split(',').next()? {
        "<not counted>" => Some(0),
        count => count.parse().ok(),
    }
}

/// Runs a job once more, and returns its cost for each process.
///
/// # Errors
/// Fails if the job fails.
pub fn measure(
    context: &Context,
    fio: &Fio,
    running: &mut Running,
    job: &Job,
    length: Duration,
) -> Result<Vec<Cost>, BenchError> {
    let span = Span {
        run: length,
        ramp: Duration::ZERO,
    };
    let processes = running.processes();
    let files: Vec<PathBuf> = (0..processes.len())
        .map(|n| context.scratch().join(format!("calls-{n}")))
        .collect();
    let mut words = Vec::new();
    if context.counter == Counter::Perf {
        for ((_, pid), file) in processes.iter().zip(&files) {
            words.push("perf".to_owned());
            words.extend(perf_arguments(file, *pid));
            words.push("--".to_owned());
        }
    }
    let before = cpu_times(&processes);
    let measured = run_then_pause(context, fio, (running, job), span, words)?;
    running.settle()?;
    let after = cpu_times(&processes);
    let mut calls: Vec<Option<u64>> = files.iter().map(|file| read_perf(file)).collect();
    let mut call_operations = measured.operations;
    if context.counter == Counter::Strace {
        let tracers = trace(context, &processes, &files)?;
        let measured = run_then_pause(context, fio, (running, job), span, Vec::new());
        for tracer in tracers {
            end(tracer);
        }
        call_operations = measured?.operations;
        calls = files.iter().map(|file| read_strace(file)).collect();
        running.settle()?;
    }
    for file in &files {
        // A file is missing if no counter wrote it.
        let _ = std::fs::remove_file(file);
    }
    let per_op = |count: f64, operations: u64| count / operations.max(1) as f64;
    Ok(processes
        .into_iter()
        .zip(before.iter().zip(&after))
        .zip(calls)
        .map(|(((name, _), (before, after)), calls)| Cost {
            name,
            cpu_us_per_op: per_op((after - before).max(0.0) * 1e6, measured.operations),
            syscalls_per_op: calls.map(|calls| per_op(calls as f64, call_operations)),
        })
        .collect())
}

/// Runs the job and then a pause, both under the wrapper command in `words`.
fn run_then_pause(
    context: &Context,
    fio: &Fio,
    (running, job): (&Running, &Job),
    span: Span,
    mut words: Vec<String>,
) -> Result<Measured, BenchError> {
    let script = format!("\"$@\"; code=$?; sleep {PAUSE_SECONDS}; exit $code");
    words.extend(["sh", "-c", &script, "sh"].map(str::to_owned));
    words.extend(fio.arguments(job, &running.uri, span, 1));
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    let text = run_to_completion(&mut command, timeout_of(span), &context.interrupted)?;
    parse(&text, job)
}

/// Returns the CPU time of each process, including its exited children, in seconds.
fn cpu_times(processes: &[(String, u32)]) -> Vec<f64> {
    let ticks = sysconf(SysconfVar::CLK_TCK).ok().flatten().unwrap_or(100);
    let seconds = |pid: u32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        Some(ticks_of(&stat)? as f64 / ticks as f64)
    };
    let times = processes
        .iter()
        .map(|(_, pid)| seconds(*pid).unwrap_or(0.0));
    times.collect()
}

/// Sums utime, stime, cutime and cstime, which are fields 14 to 17 in proc(5). Field 2, the name in
/// parentheses, may contain any character.
fn ticks_of(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(") ")?;
    let fields = rest.split(' ').skip(11).take(4);
    let numbers: Vec<u64> = fields.map_while(|field| field.parse().ok()).collect();
    (numbers.len() == 4).then(|| numbers.iter().sum())
}

fn trace(
    context: &Context,
    processes: &[(String, u32)],
    files: &[PathBuf],
) -> Result<Vec<Child>, BenchError> {
    let mut tracers = Vec::new();
    for ((_, pid), file) in processes.iter().zip(files) {
        let child = Command::new("strace")
            .args(["-q", "-c", "-f", "-o"])
            .arg(file)
            .args(["-p", &pid.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let child = child.map_err(|source| BenchError::Os {
            what: "can not run strace",
            source,
        })?;
        let tracer = child.id();
        tracers.push(child);
        let path = format!("/proc/{pid}/status");
        let attached = wait_for(&context.interrupted, || {
            let status = std::fs::read_to_string(&path).unwrap_or_default();
            let line = format!("TracerPid:\t{tracer}");
            let gone = !Path::new(&format!("/proc/{tracer}/exe")).exists();
            Ok(gone || status.lines().any(|found| found == line))
        });
        if let Err(error) = attached {
            for tracer in tracers {
                end(tracer);
            }
            return Err(error);
        }
    }
    Ok(tracers)
}

/// Interrupts strace, which then writes its summary.
fn end(mut tracer: Child) {
    if let Ok(pid) = i32::try_from(tracer.id()) {
        // The child has not been reaped, so its pid cannot have been reused. It may have exited
        // already.
        let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
    }
    let _ = tracer.wait();
}

/// Reads the number of calls from strace's last line:
/// `100.00 SECONDS USECS/CALL CALLS [ERRORS] total`.
fn read_strace(file: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().rev().find(|line| line.ends_with(" total"))?;
    line.split_whitespace().nth(3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_may_contain_parentheses() {
        let stat = "12 (a) b (c) S 1 1 1 0 -1 4194304 1 2 3 4 10 20 30 40 20 0 1 0";
        assert_eq!(ticks_of(stat), Some(100));
        assert_eq!(ticks_of("12 (a) S 1 1"), None);
        let own = std::fs::read_to_string("/proc/self/stat").unwrap();
        assert!(ticks_of(&own).is_some());
    }

    #[test]
    fn perf_and_strace_output_is_parsed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("table");
        std::fs::write(
            &file,
            "# started\n\n4711,,raw_syscalls:sys_enter,99,100.00,,\n",
        )
        .unwrap();
        assert_eq!(read_perf(&file), Some(4711));
        std::fs::write(&file, "<not counted>,,raw_syscalls:sys_enter,0,100.00,,\n").unwrap();
        assert_eq!(read_perf(&file), Some(0));
        std::fs::write(
            &file,
            "<not supported>,,raw_syscalls:sys_enter,0,100.00,,\n",
        )
        .unwrap();
        assert_eq!(read_perf(&file), None);
        let table = "% time seconds usecs/call calls errors syscall\n------\n 90.00 0.1 1 70 2 read\n 10.00 0.1 1 30 write\n\
                     ------\n100.00 0.2 1 100 2 total\n";
        std::fs::write(&file, table).unwrap();
        assert_eq!(read_strace(&file), Some(100));
        assert_eq!(read_perf(&file), None);
    }
}
