//! `replctl check`: finds problems that would keep this node from starting or from reaching its
//! peers.
//!
//! The checks also work before the node is formatted. They remove every probe file that they
//! create.

mod backing_files;
mod block_stack;
mod call_loss;
mod cluster;
mod contents;
mod encryption;
mod exposure;
mod host;
mod peers;
mod platform;
mod pools;
mod repository;
mod running;
mod screen;
mod services;
mod snapshots;
mod start;
mod tls;
mod undo;
mod update;

use std::fmt;
use std::io::IsTerminal;
use std::os::unix::fs::PermissionsExt;

use nbd_server::config::{Config, Node, NodeRole};
use repl_base::Failure;
use repl_base::nodes::on_disk::is_running;
use repl_base::ui::explain::Code;
use repl_base::ui::output::{counted, is_brief, print, readable};

pub use backing_files::free_bytes;
pub use encryption::loses_encryption;
pub use snapshots::snapshot_risk;

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mark {
    /// The check passed.
    Pass,
    /// The node can run, but the operator should look at the finding.
    Warning,
    /// The node cannot work until the problem is fixed.
    Fail,
}

/// One line of the output.
#[derive(Clone, Debug)]
struct Line {
    mark: Mark,
    what: &'static str,
    text: String,
    /// The code for `replctl explain`; `None` if the check passed.
    code: Option<Code>,
}

/// The code and description of a problem.
type Problem = (Code, String);

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = match self.mark {
            Mark::Pass => "ok",
            Mark::Warning => "WARN",
            Mark::Fail => "FAIL",
        };
        write!(
            f,
            "{mark:<5} {:<9} {}",
            self.what,
            repl_base::text::line(&self.text)
        )?;
        match self.code {
            Some(code) => write!(f, " [{}]", code.name()),
            None => Ok(()),
        }
    }
}

/// A line, and the command that repairs its problem.
type Item = (Line, Option<String>);

fn pass(what: &'static str, text: impl Into<String>) -> Line {
    Line {
        mark: Mark::Pass,
        what,
        text: text.into(),
        code: None,
    }
}

fn warning(what: &'static str, code: Code, text: impl Into<String>) -> Line {
    Line {
        mark: Mark::Warning,
        what,
        text: text.into(),
        code: Some(code),
    }
}

fn fail(what: &'static str, code: Code, text: impl Into<String>) -> Line {
    Line {
        mark: Mark::Fail,
        what,
        text: text.into(),
        code: Some(code),
    }
}

/// Runs all checks and prints one line for each. Returns an error if any check failed.
pub fn check(config: &Config, node: &Node) -> Result<(), Failure> {
    let report = match running::report(config, node) {
        Ok(report) => report,
        // Most other checks query `repld` too, and each would wait for its time-out.
        Err(silent) => {
            print(&readable(format!("{silent}\n")))?;
            return Err(Failure::Failed(silent.text));
        }
    };
    // The lock file may have been deleted under a running `repld`.
    let daemon = start::daemon(config, node);
    let running = report.is_some() || daemon.is_some() || is_running(&node.data_dir);
    let count = |number: usize, noun| counted(number as u64, noun);
    let mut findings = vec![pass(
        "config",
        format!(
            "{}: resource {}, {}, {}; this is {}",
            config.file.display(),
            config.resource,
            count(config.nodes.len(), "node"),
            count(config.volumes.len(), "volume"),
            node.name
        ),
    )];
    findings.extend(tls::check(config, node));
    let (mut adoption, mut hiding) = (None, None);
    // A test write to a hung disk would never return.
    if !report
        .as_ref()
        .is_some_and(|report| report.has(Code::DiskHangs))
    {
        findings.extend(start::check(config, node, daemon.as_ref()));
        // The advice to save a mounted store's files must precede that for its repair.
        let (lines, step) = exposure::check(config, node, report.as_ref());
        findings.extend(lines);
        hiding = step;
        findings.extend(check_this_host(
            &start::as_created(config, node),
            node,
            running,
        ));
        findings.extend(undo::check(config, node, report.as_ref()));
        if let Some((line, step)) = repository::check(config, node) {
            findings.push(line);
            adoption = step;
        }
    }
    findings.extend(running.then(|| host::running_engine(report.as_ref())));
    if let Some(text) = repl_base::system::host::denial(&node.admin_socket()) {
        // The program that has this node's addresses may be its own `repld`.
        findings.retain(|finding| finding.what != "address");
        findings.insert(1, fail("run_dir", Code::Unreadable, text));
    }
    findings.extend(running::check(config, node, &findings));
    findings.extend(call_loss::check_level(config, report.as_ref()));
    // The survey and the probes run at the same time, because each waits for dead peers.
    let replies = std::thread::scope(|scope| {
        let replies = scope.spawn(|| repl_pacemaker::reporter::ask_all(config, node));
        findings.extend(peers::check(config, node, running));
        replies.join().unwrap_or_default()
    });
    findings.extend(cluster::check(config, node, &replies, &findings));
    let mut steps = update::steps(config, node, report.as_ref(), &replies);
    steps.extend(hiding);
    steps.extend(adoption);

    let mut items = Vec::from_iter(findings.iter().map(|line| (line.clone(), None)));
    items.extend(pacemaker(config, node));
    items.extend(steps.iter().map(update::item));
    print(&match std::io::stdout().is_terminal() {
        true => screen::for_terminal(&node.name, &items, is_brief()),
        false => screen::for_scripts(&items),
    })?;
    match texts(&findings, Mark::Fail).as_slice() {
        [] => Ok(()),
        [only] => Err(Failure::Failed(only.clone())),
        [first, more @ ..] => Err(Failure::Failed(format!(
            "{first} (and {} more)",
            more.len()
        ))),
    }
}

/// Returns the lines about Pacemaker's configuration, each with its command.
fn pacemaker(config: &Config, node: &Node) -> Vec<Item> {
    const WHAT: &str = "pacemaker";
    match repl_pacemaker::host::check(config, node) {
        Ok(Some(faults)) if faults.is_empty() => {
            let text = "the constraints, monitors, time-outs and fencing suit this disk";
            vec![(pass(WHAT, text), None)]
        }
        Ok(faults) => Vec::from_iter(faults.into_iter().flatten().map(|fault| {
            (
                warning(WHAT, Code::PacemakerSetting, fault.text),
                fault.command,
            )
        })),
        Err(failure) => {
            let text = format!("its configuration was not checked: {}", failure.line());
            vec![(warning(WHAT, Code::PacemakerUnknown, text), None)]
        }
    }
}

/// The checks whose failures a different config can fix.
const CONFIG_CHECKS: [&str; 5] = ["data_dir", "space", "run_dir", "memory", "address"];

/// Checks this host against a config that is not written yet.
///
/// Fails with all problems that the config causes. Otherwise returns the host's problems and all
/// warnings. If DRBD `has_stores`, it is no problem that they are in use and hold data.
pub fn before_writing(
    config: &Config,
    node: &Node,
    has_stores: bool,
) -> Result<Vec<String>, Failure> {
    let mut findings = check_this_host(config, node, is_running(&node.data_dir));
    findings.retain(|finding| !has_stores || finding.what != "store");
    let (of_config, of_host): (Vec<_>, Vec<_>) = findings
        .into_iter()
        .partition(|finding| CONFIG_CHECKS.contains(&finding.what));
    let failures = texts(&of_config, Mark::Fail);
    if !failures.is_empty() {
        let failures = failures.join("; also, ");
        return Err(Failure::Failed(format!("nothing was written: {failures}")));
    }
    let rest = [
        texts(&of_host, Mark::Fail),
        texts(&of_host, Mark::Warning),
        texts(&of_config, Mark::Warning),
    ];
    Ok(rest.concat())
}

/// Fails with all problems of this host that would keep `repld` from starting on DRBD's disks.
pub fn before_taking_disks(config: &Config, node: &Node) -> Result<(), Failure> {
    let mut findings = host::check(config, false);
    findings.extend(services::check(config, false));
    findings.extend(start::sandbox(config, node));
    findings.extend(peers::own_addresses(node));
    match texts(&findings, Mark::Fail) {
        failures if failures.is_empty() => Ok(()),
        failures => Err(Failure::Failed(failures.join("; also, "))),
    }
}

fn texts(findings: &[Line], mark: Mark) -> Vec<String> {
    let such = findings.iter().filter(|f| f.mark == mark);
    such.map(|finding| finding.text.clone()).collect()
}

/// Runs the checks that need neither another host nor the secret.
fn check_this_host(config: &Config, node: &Node, running: bool) -> Vec<Line> {
    let mut findings = backing_files::check(config, node, running);
    if is_data_node(node) && !running {
        findings.extend(contents::check(config, node));
    }
    findings.extend(pools::check(config, node));
    findings.extend(open_data_dir(node));
    findings.extend(encryption::check(config, node));
    findings.extend(host::check(config, running));
    findings.extend(services::check(config, running));
    findings.extend(services::check_backup(config, node));
    if is_data_node(node) {
        findings.extend(platform::check(node, config.service.is_some()));
    }
    if let Some(declared) = config.service.as_ref().filter(|_| is_data_node(node)) {
        findings.extend(services::check_declared(declared));
        findings.extend(services::audit(declared, node));
        findings.extend(services::check_files(declared, node));
        findings.extend(services::check_ties(config, declared, node));
        findings.extend(services::count(declared, node));
        findings.extend(call_loss::check(config));
        findings.extend(services::check_settings(config, node));
        findings.extend(services::check_ways_back(config, node));
        findings.extend(services::check_alerts(config, node));
    }
    findings.extend(start::sandbox(config, node));
    if !running {
        findings.extend(peers::own_addresses(node));
    }
    findings
}

/// Warns of a world-writable data directory, in which any user could replace the node's files.
fn open_data_dir(node: &Node) -> Option<Line> {
    let mode = node.data_dir.metadata().ok()?.permissions().mode();
    let dir = node.data_dir.display().to_string();
    let word = nbd_server::shell::quoted(&dir);
    let text = format!("every user can change the files in {dir}: run chmod 700 {word}");
    (mode & 0o002 != 0).then(|| warning("data_dir", Code::BadDirectory, text))
}

/// Returns whether the node is a data node, not a witness.
fn is_data_node(node: &Node) -> bool {
    node.role == NodeRole::Data
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_is_open_only_if_every_user_may_write() {
        let site = repl_testing::Site::new("a");
        for (mode, is_open) in [(0o775, false), (0o702, true)] {
            std::fs::set_permissions(site.path("a"), std::fs::Permissions::from_mode(mode))
                .unwrap();
            assert_eq!(open_data_dir(site.node()).is_some(), is_open, "{mode:o}");
        }
    }
}
