//! `replctl status --nagios`: one line on stdout and an exit code from 0 to 3, even after an error.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::Path;

use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::nodes::queries::judge;
use repl_base::system::host::host_name;
use repl_base::text;
use repl_base::ui::output::print;
use repl_cluster::admin::nagios::{Outcome, State};
use repl_cluster::node::monitor::{self, GROUP, TIMEOUT};
use repl_pacemaker::reporter::ask_all;

use super::access;
use super::verb::Verb;

/// Whether a command line that does not parse was meant as the check.
pub(super) fn is_meant(args: &[OsString]) -> bool {
    args.iter().any(|word| word == "--nagios")
}

/// Reports an error that keeps the check from running. Returns the exit code.
pub(super) fn refuse(failure: &Failure) -> u8 {
    show(&Outcome::new(State::Unknown, &failure.line()))
}

/// Runs the check, and returns the exit code.
pub(super) fn run(verb: &Verb, file: &Path, node: Option<String>) -> u8 {
    // Several nodes on one host cannot share the socket.
    let Some(socket) = monitor::socket(file).filter(|_| node.is_none()) else {
        let outcome = ask_nodes(verb, file, node);
        return outcome.map_or_else(|failure| refuse(&failure), |outcome| show(&outcome));
    };
    show(&monitor::ask(&socket).unwrap_or_else(|error| unanswered(file, &socket, &error)))
}

fn show(outcome: &Outcome) -> u8 {
    let printed = print(&(text::line(&outcome.line) + "\n"));
    printed.map_or(State::Unknown, |_| outcome.state) as u8
}

/// Judges the cluster as `status --all` does, which needs the config and the secret.
fn ask_nodes(verb: &Verb, file: &Path, name: Option<String>) -> Result<Outcome, Failure> {
    let name = name.map_or_else(host_name, Ok)?;
    let config = in_use::load(file, &name, Renamed::Follow)?;
    let (_, node) = config.local_node(&name)?;
    access::require(verb, &config, node)?;
    let replies = ask_all(&config, node);
    let reports = Vec::from_iter(replies.iter().map(|reply| reply.as_ref().ok()));
    Ok(Outcome::of(
        &config.resource,
        &judge(&config, &replies),
        &reports,
    ))
}

/// A stopped `repld` is critical, because nothing else would alert if it were stopped on all hosts.
fn unanswered(file: &Path, socket: &Path, error: &io::Error) -> Outcome {
    let instance = file.file_stem().unwrap_or_default().display();
    let (shown, unit) = (socket.display(), format!("repld@{instance}"));
    let (state, text) = match error.kind() {
        ErrorKind::PermissionDenied => (
            State::Unknown,
            format!(
                "permission denied on {shown}: run usermod -aG {GROUP} ACCOUNT, and restart the monitoring agent"
            ),
        ),
        ErrorKind::NotFound if matches!(file.try_exists(), Ok(false)) => (
            State::Unknown,
            format!(
                "{} does not exist: name the config file with --config",
                file.display()
            ),
        ),
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => (
            State::Critical,
            format!(
                "{instance}: repld does not listen on {shown}: run systemctl start {unit}, or replctl restart after an update"
            ),
        ),
        ErrorKind::WouldBlock => (
            State::Critical,
            format!(
                "{instance}: repld does not answer within {} s: run journalctl -u {unit}",
                TIMEOUT.as_secs()
            ),
        ),
        _ => (
            State::Unknown,
            format!("no valid answer on {shown} ({error}): run replctl status --all as root"),
        ),
    };
    Outcome::new(state, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_in_the_set_up_is_unknown_and_an_absent_daemon_is_critical() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let missing = file.path().with_extension("missing");
        for (file, kind, state) in [
            (file.path(), ErrorKind::PermissionDenied, State::Unknown),
            (missing.as_path(), ErrorKind::NotFound, State::Unknown),
            (file.path(), ErrorKind::NotFound, State::Critical),
            (file.path(), ErrorKind::ConnectionRefused, State::Critical),
            (file.path(), ErrorKind::WouldBlock, State::Critical),
        ] {
            let outcome = unanswered(file, Path::new("/s"), &kind.into());
            assert_eq!(outcome.state, state, "{kind}");
        }
    }
}
