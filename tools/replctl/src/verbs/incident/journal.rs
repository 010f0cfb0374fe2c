//! Reads systemd's journal, and keeps only the lines of known programs. A hook's output goes to the
//! journal of our units, and may have any secret.

use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use repl_base::system::programs::output;
use repl_cluster::admin::timestamp;
use serde_json::Value;

use super::host::PROGRAM_LIMIT;

/// The most lines of one log. The newest ones stay.
const LINES_MAX: usize = 10_000;
const FIELDS: &str = "MESSAGE,PRIORITY,_COMM,_TRANSPORT,_SYSTEMD_UNIT";
/// The names of the processes whose lines stay, as the kernel shortens them. Pacemaker's daemons
/// that run agents are not among them.
const PROGRAMS: &str = "repld replctl repl-fence repl-observer repl-silencer systemd corosync \
                        pacemakerd pacemaker-contr pacemaker-sched";

/// Returns the log of our units with this instance name, and of the cluster manager.
pub(super) fn of_units(instance: &str, since: SystemTime) -> String {
    let own = [
        format!("repld@{instance}.service"),
        format!("replicator-*@{instance}.service"),
    ];
    let shared = [
        "replicator-attach@*",
        "replicator-unmount",
        "pacemaker",
        "corosync",
    ];
    let units = own.iter().map(String::as_str).chain(shared);
    read(units.map(|unit| format!("--unit={unit}")), since)
}

/// Returns the kernel's warnings and errors, also those of earlier boots.
pub(super) fn of_kernel(since: SystemTime) -> String {
    read(
        ["--priority=warning", "_TRANSPORT=kernel"].map(String::from),
        since,
    )
}

fn read(selection: impl IntoIterator<Item = String>, since: SystemTime) -> String {
    let since = since
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let mut journalctl = Command::new("journalctl");
    // With --since, --lines counts from the newest line only in reverse.
    journalctl.args(["--quiet", "--no-pager", "--reverse", "--output=json"]);
    journalctl.args([
        format!("--output-fields={FIELDS}"),
        format!("--since=@{since}"),
        format!("--lines={LINES_MAX}"),
    ]);
    match output(journalctl.args(selection), PROGRAM_LIMIT) {
        Ok(json) => text_of(&json),
        Err(failure) => format!("[{}]\n", failure.line()),
    }
}

/// Converts entries, the newest first, to lines in the order of time.
fn text_of(json: &str) -> String {
    let entries = json
        .lines()
        .rev()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let (mut text, mut is_omitting) = (String::new(), false);
    if json.lines().count() >= LINES_MAX {
        text += &format!("[only the newest {LINES_MAX} lines follow]\n");
    }
    for entry in entries {
        let field = |name: &str| entry[name].as_str().unwrap_or_default();
        let program = match field("_TRANSPORT") {
            "kernel" => "kernel",
            _ => field("_COMM"),
        };
        // The journal lacks the name of a process that has ended right after its line.
        let is_known = match program {
            "" => ["repld: ", "replctl: "]
                .iter()
                .any(|start| field("MESSAGE").starts_with(start)),
            _ => field("_TRANSPORT") == "kernel" || PROGRAMS.split(' ').any(|name| name == program),
        };
        if std::mem::replace(&mut is_omitting, !is_known) && !is_known {
            continue;
        }
        let micros = field("__REALTIME_TIMESTAMP").parse().unwrap_or(0);
        let time = timestamp(UNIX_EPOCH + Duration::from_micros(micros));
        let level = match field("PRIORITY") {
            "0" | "1" | "2" | "3" => "error",
            "4" => "warning",
            _ => "info",
        };
        let message = match entry["MESSAGE"].as_str() {
            _ if !is_known => "[the lines of other programs are left out]",
            Some(message) => message,
            None => "[a long or binary line is left out]",
        };
        let head = [time.as_str(), level, field("_SYSTEMD_UNIT"), program];
        let head = Vec::from_iter(head.into_iter().filter(|word| !word.is_empty())).join(" ");
        text += &format!("{head}: {message}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_known_programs_stay_and_the_oldest_comes_first() {
        let json = r#"{"MESSAGE": "I/O error", "_TRANSPORT": "kernel", "PRIORITY": "3"}
            {"MESSAGE": [255], "_COMM": "repld"}
            {"MESSAGE": "repld: cannot start"}
            {"MESSAGE": "token"}
            {"MESSAGE": "token", "_COMM": "kernel"}
            {"MESSAGE": "repld: token", "_COMM": "replace-ip"}
            {"MESSAGE": "started", "_COMM": "repld", "_SYSTEMD_UNIT": "u", "__REALTIME_TIMESTAMP": "1000"}"#;
        let expected = [
            "00.001Z info u repld: started",
            "00.000Z info replace-ip: [the lines of other programs are left out]",
            "00.000Z info: repld: cannot start",
            "00.000Z info repld: [a long or binary line is left out]",
            "00.000Z error kernel: I/O error",
        ];
        let text = text_of(json).replace("1970-01-01T00:00:", "");
        assert_eq!(Vec::from_iter(text.lines()), expected);
    }
}
