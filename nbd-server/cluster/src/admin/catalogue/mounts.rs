//! The text and advice of the findings about a file system that takes no writes.

use super::Code;
use super::load::sparing;
use crate::admin::advice::Action;
use crate::admin::file_system::FileSystem;
use crate::admin::{Advice, Problem, Severity, repairs};
use crate::config::Config;
use crate::host::shell::quoted;

/// The way to mount a file system again.
pub enum Mounter {
    /// The operator runs this line, which unmounts, checks and mounts it.
    Operator(String),
    AutoFailover,
    Pacemaker,
}

/// A file system has met an error, and refuses all writes until it is mounted again.
pub fn broken(config: &Config, node: &str, used: &FileSystem, mounter: Mounter) -> Problem {
    let text = format!(
        "the file system at {} (volume {}) on {node} has met an error, and is read-only or shut \
         down",
        used.mount_point, used.volume
    );
    let cause = Advice::run(node, "see the kernel's reason", "dmesg | tail -n 30");
    let steps = match mounter {
        Mounter::Operator(line) => vec![repairs::unmount(node, line), repairs::start_users(node)],
        Mounter::AutoFailover => {
            let stop = "unless auto-failover is restarting the service already, stop it";
            vec![
                Advice::replctl(config, node, stop, "service stop"),
                Advice::replctl(config, node, "start it on a new mount", "service start"),
            ]
        }
        Mounter::Pacemaker => repairs::STANDBY
            .map(|[text, line]| Advice::run(node, text, line).doing(Action::AskPacemaker))
            .into(),
    };
    // The other hosts have the same file system, so the fault says nothing about this one.
    sparing(Code::BrokenMount, Severity::Degraded, &text)
        .with(steps)
        .with([cause])
}

/// A file system has been frozen for longer than a snapshot needs.
pub fn frozen(node: &str, used: &FileSystem) -> Problem {
    let text = format!(
        "the file system at {} (volume {}) on {node} is frozen, so all writes to it wait",
        used.mount_point, used.volume
    );
    let thaw = format!("fsfreeze --unfreeze {}", quoted(&used.mount_point));
    let step = "unless a snapshot or a backup still runs, thaw it";
    sparing(Code::BrokenMount, Severity::Degraded, &text).with([Advice::run(node, step, thaw)])
}

/// The state of a mounted file system is unknown.
pub fn unseen(node: &str, why: &std::io::Error) -> Problem {
    let text = format!("{node} cannot see whether its mounted volumes take writes: {why}");
    let remedy = "repair that, or mount the volume on another directory";
    sparing(Code::BrokenMount, Severity::Degraded, &text)
        .on(node)
        .fix(remedy)
}
