//! The exchange between `adjust --all` and the `adjust` of each host.

use repl_base::Failure;
use repl_base::ui::output::{print, readable};
use repl_cluster::admin::adjusted::{self, Line};
use repl_cluster::config::Config;

/// Makes `adjust` print each line as JSON. 0.7.0 would refuse an option.
const AS_JSON: &str = "REPLICATOR_ADJUST_JSON";

/// Gives `adjust` the names of the hosts that get the config in this run, with commas between them.
const HOSTS: &str = "REPLICATOR_ADJUST_HOSTS";

/// Returns the script that asks the `adjust` in `command` for data, in a run on `hosts`.
pub(super) fn ask(command: &str, hosts: &[&str]) -> String {
    format!("{HOSTS}={} {AS_JSON}=1 {command}", hosts.join(","))
}

/// Returns the hosts that the calling `adjust --all` is about to move to new addresses. They cannot
/// answer there yet, but each has tested its own.
#[must_use]
pub fn moving_hosts(before: Option<&Config>, file: &Config) -> Vec<String> {
    let hosts = std::env::var(HOSTS).unwrap_or_default();
    let has_moved = |name: &&str| {
        let both = before
            .and_then(|old| old.node(name).ok())
            .zip(file.node(name).ok());
        both.is_some_and(|((_, old), (_, new))| !new.shares_address_with(old))
    };
    hosts
        .split(',')
        .filter(has_moved)
        .map(str::to_owned)
        .collect()
}

/// Prints the outcome of `adjust`, in the form that its caller has asked for.
pub fn print_outcome(lines: &[Line]) -> Result<(), Failure> {
    let json = |line| serde_json::json!(line).to_string() + "\n";
    let text = match std::env::var_os(AS_JSON) {
        Some(_) => lines.iter().map(json).collect(),
        None => readable(adjusted::text(lines)),
    };
    print(&text).map(drop)
}

/// Reads that output. A line that is not JSON is only text for the operator.
pub(super) fn read(output: &[u8]) -> Vec<Line> {
    let line = |text: &str| serde_json::from_str(text).unwrap_or_else(|_| Line::new(text));
    String::from_utf8_lossy(output).lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::adjusted::Meaning;

    use super::*;

    #[test]
    fn a_line_without_data_has_no_meaning() {
        let text = "the service cannot start here";
        let sent = Line::new(text).means(Meaning::AwaitsStart);
        let output = format!("{}\n{text}\n", serde_json::json!(sent));
        let expected = [sent, Line::new(text)];
        assert_eq!(read(output.as_bytes()), expected);
    }
}
