//! Sends the verbs' requests to this node's `repld`, and prints the responses.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::nodes::queries::{has_current_disks, report_within};
use repl_base::nodes::send::{delay, report_in, send_with_bar};
use repl_base::ui::bar::{Waiting, Watcher};
use repl_base::ui::output::{Reader, print, print_styled, to_json};
use repl_base::ui::{explain, status};
use repl_cluster::admin::adjusted::Line;
use repl_cluster::admin::client::{Client, ClientError};
use repl_cluster::admin::facts::Facts;
use repl_cluster::admin::file_system::FileSystem;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::undo::UndoStatus;
use repl_cluster::admin::{Problem, Status, feed};
use repl_cluster::config::{Config, Node};
use repl_operate::unapplied::Pending;
use repl_operate::{reload, rollout};
use serde::Serialize;

/// Fails if the `repld` at this node's admin socket belongs to another node.
///
/// This protects verbs that use the node's NBD socket or directories without a request to `repld`.
/// If no daemon answers, the check passes.
pub(super) fn refuse_other_node(node: &Node) -> Result<(), Failure> {
    let asked = Client::connect_to(node).and_then(|mut client| {
        client.submit(&Request::Status)?;
        client.receive(Some(OPTIONAL_STATUS_TIMEOUT))
    });
    match asked {
        Err(error @ ClientError::OtherNode { .. }) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns the node's report, unless `repld` is absent or slow to answer.
pub(super) fn optional_report(node: &Node) -> Option<Status> {
    let mut client = Client::connect_to(node).ok()?;
    report_within(&mut client, OPTIONAL_STATUS_TIMEOUT)
}

/// Makes a node reload its config file, and returns the result as text.
pub(super) fn adjust(
    node: &Node,
    dry_run: bool,
    timeout_ms: u64,
    discard_points: bool,
    may_lose: &[String],
) -> Result<Vec<Line>, Failure> {
    let request = |may_lose| Request::Adjust {
        dry_run,
        timeout_ms,
        discard_points,
        may_lose,
    };
    let bar = Waiting::start("adjust", timeout_ms);
    let explained = delay::explain(node);
    let answer = reload::request(node, may_lose, request)?;
    drop((explained, bar));
    match answer {
        Response::Done { lines, .. } => Ok(lines),
        other => Err(Failure::of(other)),
    }
}

/// Raises the feature level.
pub(super) fn upgrade(node: &Node, timeout_ms: u64) -> Result<(), Failure> {
    let bar = || Waiting::start("upgrade", timeout_ms);
    send_with_bar(bar, node, &Request::Upgrade { timeout_ms })
}

/// Fails if a running node would load more than its secret and `[tls]`.
pub(super) fn refuse_edits_beside_tls(node: &Node, may_lose: &[String]) -> Result<(), Failure> {
    match Pending::observe_losing(node, may_lose) {
        Err(Failure::Daemon(ClientError::Absent { .. })) => Ok(()),
        edits => edits?.keys.require_only("tls"),
    }
}

/// Makes a running node reload its files. A stopped node reads them at its next start.
pub(super) fn adjust_if_running(node: &Node, may_lose: &[String]) -> Result<(), Failure> {
    match Client::connect_to(node) {
        Ok(_) => rollout::print_outcome(&adjust(node, false, 30_000, false, may_lose)?),
        Err(ClientError::Absent { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The time-out for a status request whose answer is optional.
const OPTIONAL_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a watched `repld` may be silent. It normally sends a status every second.
const WATCH_SILENCE: Duration = Duration::from_secs(5);

/// The interval at which `invalidate` checks whether the node is UpToDate.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Invalidates the node's data. Without `force`, then waits until the node is UpToDate again.
pub(super) fn invalidate(node: &Node, force: bool, timeout_ms: u64) -> Result<(), Failure> {
    let began = Instant::now();
    let bar = || Waiting::start("invalidate", timeout_ms);
    send_with_bar(bar, node, &Request::Invalidate { timeout_ms, force })?;
    if force {
        eprintln!(
            "replctl: {} has discarded its data. A Primary that was connected admits it again \
             automatically; otherwise run replctl replace {} on the Primary",
            node.name, node.name
        );
        return Ok(());
    }
    let _bar = Watcher::start(node, &node.name);
    let mut client = Client::connect_to(node)?;
    loop {
        let status = report_in(client.request(&Request::Status)?)?;
        if has_current_disks(&status) {
            return Ok(());
        }
        if began.elapsed() >= Duration::from_millis(timeout_ms) {
            bail!(
                "{} has discarded its data and is not UpToDate yet: the resync continues in the \
                 background, see replctl status; if it does not start, run replctl replace {} on \
                 the Primary",
                node.name,
                node.name
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Connects to the node and returns its status.
///
/// Without `--node` (`named` is false), accepts the local node of this resource even if its name
/// differs from the host name.
fn first_status(node: &Node, named: bool) -> Result<(Client, Status), Failure> {
    let mut client = Client::connect_to(node)?;
    let answer = match client.request(&Request::Status) {
        Err(ClientError::OtherNode {
            path,
            found_node,
            found_resource,
            ..
        }) if !named && found_resource == node.resource => {
            eprintln!(
                "replctl: this host is named {}, but the repld here is node {found_node}: other \
                 commands need --node {found_node}",
                node.name
            );
            client = Client::connect(&path)?;
            client.request(&Request::Status)?
        }
        answer => answer?,
    };
    Ok((client, report_in(answer)?))
}

/// The JSON form of a status, with the `replctl explain` codes and the causes of its problems.
#[derive(Serialize)]
pub(super) struct StatusWithCodes<'a> {
    #[serde(flatten)]
    status: &'a Status,
    codes: Vec<&'static str>,
    causes: Vec<Problem>,
}

impl<'a> StatusWithCodes<'a> {
    pub(super) fn new(status: &'a Status, config: &Config) -> Self {
        Self {
            status,
            codes: Vec::from_iter(status.codes(config).iter().map(|code| code.name())),
            causes: status.causes(config),
        }
    }
}

/// The output format of a status.
pub(super) struct Screen {
    terminal: bool,
    pub(super) colour: bool,
    pub(super) json: bool,
}

impl Screen {
    pub(super) fn new(json: bool) -> Self {
        let terminal = std::io::stdout().is_terminal();
        let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self {
            terminal,
            colour: terminal && !plain,
            json,
        }
    }

    /// Formats a value as JSON: on one line if `line`, otherwise indented.
    pub(super) fn json<T: Serialize>(&self, value: &T, line: bool) -> Result<String, Failure> {
        Ok(to_json(value, !line)? + "\n")
    }

    /// Prints an update. Text on a terminal replaces the previous screen; other output is appended.
    pub(super) fn redraw(&self, text: &str) -> Result<Reader, Failure> {
        match (self.json, self.terminal) {
            (true, _) => print(text),
            (false, true) => print_styled(&format!("\x1b[H\x1b[2J{text}")),
            (false, false) => print(&format!("{text}\n")),
        }
    }
}

/// Returns the status without the values that change with time alone, for comparing two statuses.
pub(super) fn without_clock_values(
    status: &Status,
) -> (Status, Option<Vec<FileSystem>>, Option<UndoStatus>) {
    let steady = Status {
        // Round to seconds, so that only a stall of the data thread counts as a change.
        last_progress_ms: status.last_progress_ms.map(|ms| ms / 1000),
        lease_left_ms: None,
        ..status.clone()
    };
    (steady, status.file_systems.clone(), status.undo.clone())
}

/// Prints the status; with `watch`, again at every change. `named` is whether `--node` was given.
pub(super) fn show_status(
    config: &Config,
    node: &Node,
    named: bool,
    json: bool,
    watch: bool,
) -> Result<(), Failure> {
    let screen = Screen::new(json);
    let is_managed = repl_pacemaker::host::manages(config, node);
    let text = |status: &Status, facts: Option<Facts>| {
        let status = &mut status.clone();
        if is_managed {
            status.facts.get_or_insert_default().set_pacemaker();
        }
        if json {
            return screen.json(&StatusWithCodes::new(status, config), watch);
        }
        let causes = status.causes(config);
        // A notice names the mount of fstab.
        status.facts = status.facts.take().or(facts);
        let table = status::table(status, &causes, screen.colour);
        let codes = status.codes(config).into_iter();
        // Without a fault, only a finding is on the screen.
        let shown = codes.filter(|code| !causes.is_empty() || status.has(*code));
        Ok::<_, Failure>(table + &explain::hint_for(&causes, shown))
    };
    let (mut client, mut status) = first_status(node, named)?;
    if !watch {
        // If `repld` stops now, its first answer is still worth showing.
        let facts = feed::renew(&mut client, &mut status).ok().flatten();
        return print_styled(&text(&status, facts)?).map(drop);
    }
    client.submit(&Request::Watch)?;
    let mut last = None;
    loop {
        let answer = match client.receive(Some(WATCH_SILENCE)) {
            Err(ClientError::Late(_)) => {
                eprintln!("replctl: repld stopped answering, so the status above is old; waiting");
                last = None;
                client.receive(None)
            }
            answer => answer,
        };
        let status = report_in(answer?)?;
        let shown = without_clock_values(&status);
        if last.as_ref() == Some(&shown) {
            continue;
        }
        last = Some(shown);
        if screen.redraw(&text(&status, None)?)? == Reader::Closed {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::DiskState;

    use super::*;
    use repl_testing::Site;

    #[test]
    fn only_a_stall_of_whole_seconds_counts_as_a_change() {
        let at = |ms| {
            without_clock_values(&Status {
                last_progress_ms: Some(ms),
                lease_left_ms: Some(ms),
                ..repl_testing::example_status()
            })
        };
        assert_eq!(at(0), at(999));
        assert_ne!(at(999), at(1000));
    }

    #[test]
    fn an_invalidation_waits_for_every_volume_unless_it_is_forced() {
        let site = Site::new("a");
        let repld = site.mock_repld();
        invalidate(site.node(), false, 0).unwrap();
        repld.change(|r| repl_testing::add_volume(r, DiskState::Inconsistent));
        assert!(
            invalidate(site.node(), false, 0)
                .unwrap_err()
                .line()
                .contains("not UpToDate yet")
        );
        invalidate(site.node(), true, 0).unwrap();
    }

    #[test]
    fn status_accepts_another_node_only_of_this_resource_and_only_if_none_was_named() {
        let site = Site::new("a");
        let repld = site.mock_repld();
        for (resource, named, is_shown) in [
            ("pbx", false, true),
            ("pbx", true, false),
            ("other", false, false),
        ] {
            repld.change(|r| (r.resource, r.node) = (resource.into(), "pbx-x".into()));
            assert_eq!(
                first_status(site.node(), named).is_ok(),
                is_shown,
                "{resource}, {named}"
            );
        }
    }
}
