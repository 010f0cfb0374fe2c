//! The text and advice of the findings about full volumes and slow writes.
//!
//! None of them makes a node unfit to serve. A volume is equally full on every node, and a slow
//! service is better than none.

use super::Code;
use crate::admin::file_system::FileSystem;
use crate::admin::{Advice, Problem, Severity};
use crate::config::{Config, size};
use crate::host::shell::quoted;

pub(crate) fn sparing(code: Code, severity: Severity, text: &str) -> Problem {
    Problem::new(code, severity, text).sparing()
}

/// A file system is nearly full. `grown_bytes` is a size that `resize --grow` can give it.
pub fn volume_full(
    config: &Config,
    node: &str,
    file_system: &FileSystem,
    severity: Severity,
    grown_bytes: Option<u64>,
) -> Problem {
    let FileSystem {
        volume,
        mount_point,
        ..
    } = file_system;
    let (what, option) = match file_system.inodes_percent() > file_system.bytes_percent() {
        true => ("inodes", "--inodes"),
        false => ("space", "-h"),
    };
    let state = match severity {
        _ if file_system.percent() == 100 => "out of",
        Severity::Notice => "running low on",
        _ => "almost out of",
    };
    let text = format!("the volume {volume} is {state} {what} at {mount_point} on {node}");
    let list = format!("du -x {option} {} | sort -h | tail", quoted(mount_point));
    let delete = Advice::run(
        node,
        "see what takes the room; delete old recordings or logs, but no file of a database",
        list,
    );
    let grow = match grown_bytes.map(size::format) {
        Some(size) => {
            let arguments = format!("resize --grow {} {size}", quoted(volume));
            Advice::replctl(config, node, "or enlarge the volume", &arguments)
        }
        None => Advice::manual(
            node,
            "or enlarge the volume with replctl resize, and then its file system",
        ),
    };
    sparing(Code::VolumeFull, severity, &text).with([delete, grow])
}

fn top(config: &Config, node: &str) -> Advice {
    Advice::replctl(config, node, "see what writes wait for", "top --count 5")
}

/// Writes have queued in the network between the Primary `node` and `peer`.
pub fn slow_link(config: &Config, node: &str, peer: &str) -> Problem {
    let text = format!(
        "the link from {node} to {peer} is slow: writes queue on it at less than 10 Mbit/s"
    );
    let work = "check that link's speed, its packet loss and its other traffic";
    sparing(Code::SlowLink, Severity::Degraded, &text)
        .with([top(config, node), Advice::manual(node, work)])
}

/// Commits on the Primary `node` wait long for the copy on `awaited`.
pub fn slow_writes(config: &Config, node: &str, awaited: &str, severity: Severity) -> Problem {
    let part = if awaited == node {
        "disk"
    } else {
        "disk or link"
    };
    let text = format!("writes are slow: they wait a second or more for the {part} of {awaited}");
    let work = format!("check the {part}, and the load of the host");
    sparing(Code::SlowWrites, severity, &text)
        .with([top(config, node), Advice::manual(awaited, work)])
}
