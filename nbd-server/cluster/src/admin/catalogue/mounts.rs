//! The text and advice of the findings about a file system that takes no writes.

use super::Code;
use super::load::sparing;
use crate::admin::advice::Action;
use crate::admin::file_system::FileSystem;
use crate::admin::{Advice, Finding, Severity, repairs};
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
pub fn broken(config: &Config, node: &str, used: &FileSystem, mounter: Mounter) -> Finding {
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
    let remedy = "mount it again, with the steps of replctl status --all";
    // The other hosts have the same file system, so the fault says nothing about this one.
    sparing(Code::BrokenMount, Severity::Degraded, &text, remedy)
        .with_advice(steps)
        .with_advice([cause])
}

/// A file system has been frozen for longer than a snapshot needs.
pub fn frozen(node: &str, used: &FileSystem) -> Finding {
    let text = format!(
        "the file system at {} (volume {}) on {node} is frozen, so all writes to it wait",
        used.mount_point, used.volume
    );
    let thaw = format!("fsfreeze --unfreeze {}", quoted(&used.mount_point));
    let step = "unless a snapshot or a backup still runs, thaw it";
    let remedy = format!("{step} with {thaw}");
    sparing(Code::BrokenMount, Severity::Degraded, &text, &remedy)
        .with_advice([Advice::run(node, step, thaw)])
}

/// The state of a mounted file system is unknown.
pub fn unseen(node: &str, why: &std::io::Error) -> Finding {
    let text = format!("{node} cannot see whether its mounted volumes take writes: {why}");
    let remedy = "repair that, or mount the volume on another directory";
    sparing(Code::BrokenMount, Severity::Degraded, &text, remedy).by_hand(node)
}
