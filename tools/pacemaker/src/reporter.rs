//! Asks Pacemaker's tools for their view: for `repld`, as `replicator-pacemaker@.service`, and for
//! the verbs that print a verdict. The tools work on a copy, so nothing here changes the cluster.

use std::cell::Cell;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::nodes::queries::{self, Reply};
use repl_base::system::programs::{output, poll};
use repl_base::system::tree::cannot;
use repl_cluster::admin::client::as_it_runs;
use repl_cluster::admin::facts::pacemaker::{self as fact, NoView, TIME_LIMIT, View};
use repl_cluster::config::{Config, Node, NodeRole};

use crate::cibadmin::{Cib, temporary, xml_of};
use crate::risks::{Audit, Risks};
use crate::view::{Scene, Shutdown};
use crate::votes::Votes;
use crate::xml::Element;
use crate::{cib, host, needs};

/// The most transitions in a simulation. A promotion and the starts after it can need one each.
const TRANSITIONS_MAX: usize = 4;
/// The pause between two looks during an election, which follows the stop of a host.
const ELECTION_PAUSE: Duration = Duration::from_millis(500);
/// The reason for a missing view if the election lasts.
const ELECTS: &str = "Pacemaker has not elected its controller yet";
/// How long a verb waits for the unit before it asks Pacemaker's tools itself. The unit is quicker
/// on an idle cluster. But it has a low priority, and it first completes a look that has begun.
const UNIT_WAIT: Duration = Duration::from_secs(2);

/// Pacemaker's configuration and status, Corosync's votes, and the names of our nodes.
type Input = (Element, Votes, Vec<String>);

#[derive(Default)]
struct Reporter {
    /// The last view with its input, which saves the simulations on an idle cluster. The range has
    /// the times, in seconds since 1970, at which the scheduler gives the same answer.
    last: Option<(Input, Range<u64>, View)>,
    risks: Risks,
}

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Returns the next time at which a recurring rule can begin or end. The scheduler announces only
/// the times of the other rules.
fn next_recurrence_s(cib: &Element, now_s: u64) -> u64 {
    let step_s = |spec: &Element| match [spec.get("minutes"), spec.get("seconds")] {
        // In each time zone, an hour begins at a quarter of an hour of UTC.
        ["", ""] => 15 * 60,
        [_, ""] => 60,
        _ => 1,
    };
    let steps = cib.all().filter(|e| e.tag == "date_spec").map(step_s);
    steps
        .min()
        .map_or(u64::MAX, |step_s| (now_s + 1).next_multiple_of(step_s))
}

impl Reporter {
    fn look(&mut self, config: &Config, me: &str) -> Result<View, NoView> {
        let deadline = Instant::now() + TIME_LIMIT;
        poll(
            TIME_LIMIT / 2,
            ELECTION_PAUSE,
            || self.look_until(config, me, deadline),
            |seen| !matches!(seen, Ok(None)),
        )
        .and_then(|view| view.ok_or_else(|| NoView::Other(ELECTS.to_owned())))
        .map_err(|why| match left(deadline).as_secs() {
            0 => NoView::Late,
            _ if Cib::LIVE.is_stopped(left(deadline)) => NoView::Stopped,
            _ => why,
        })
    }

    /// Returns `None` during an election.
    fn look_until(
        &mut self,
        config: &Config,
        me: &str,
        deadline: Instant,
    ) -> Result<Option<View>, NoView> {
        let failed = |failure: Failure| NoView::Other(failure.line());
        let hosts = Vec::from_iter(config.nodes.iter().map(|node| node.name.clone()));
        let input = (
            Cib::LIVE.with_status(left(deadline)).map_err(failed)?,
            Votes::ask(left(deadline)).map_err(failed)?,
            hosts,
        );
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        if let Some((before, times, view)) = &self.last
            && *before == input
            && times.contains(&now_s)
        {
            return Ok(Some(view.clone()));
        }
        let cib = cib::resolved(&input.0);
        let file = temporary(&input.0.to_string()).map_err(failed)?;
        let graph = &host::graph(config, &cib).ok_or(NoView::NoResource)?;
        let scene = Scene {
            config,
            me,
            graph,
            status: &status_of(file.path(), deadline).map_err(failed)?,
            votes: &input.1,
        };
        let until_s = Cell::new(next_recurrence_s(&cib, now_s));
        let view = scene.view(&|shutdown, is_enough| {
            simulate(file.path(), shutdown, is_enough, &until_s, deadline).map_err(|f| f.line())
        });
        let needs = needs::of(graph, &host::agent_path(""));
        let view = view
            .map_err(NoView::Other)?
            .map(|view| View { needs, ..view });
        self.last = view.clone().map(|view| (input, now_s..until_s.get(), view));
        self.risks.forget();
        Ok(view)
    }

    /// Adds this host's risks to the view that [`Self::look`] has just returned.
    fn with_risks(&mut self, view: View, config: &Config, me: &Node, audit: Audit) -> View {
        if let Some(((cib, ..), ..)) = &self.last
            && me.role == NodeRole::Data
            && self.risks.is_due()
            && let Some(graph) = host::graph(config, &cib::resolved(cib))
        {
            let is_active = view.promoted.as_ref() == Some(&me.name);
            self.risks
                .look(&graph, &me.name, is_active.then_some(audit));
        }
        let risks = Some(self.risks.found().to_vec());
        View { risks, ..view }
    }
}

fn status_of(cib: &Path, deadline: Instant) -> Result<Element, Failure> {
    let mut crm_mon = Command::new("crm_mon");
    crm_mon.env("CIB_file", cib);
    // With the operations, a fail count is missing if the host has only probed the resource.
    crm_mon.arg("--exclude=operations");
    xml_of(
        crm_mon.args(["--output-as=xml", "--inactive"]),
        left(deadline),
    )
}

/// See [`crate::view::Simulate`]. `crm_mon` reads the result, because the XML of `crm_simulate` 3.0
/// ends before it. Lowers `until_s` to the time at which the scheduler expects a rule or a failure to
/// change its answer.
fn simulate(
    cib: &Path,
    mut shutdown: Option<Shutdown<'_>>,
    is_enough: &dyn Fn(&Element) -> bool,
    until_s: &Cell<u64>,
    deadline: Instant,
) -> Result<Element, Failure> {
    let (result, plan) = (temporary("")?, temporary("")?);
    let (mut input, mut status) = (cib, Element::new("none", &[]));
    for _ in 0..TRANSITIONS_MAX {
        let mut command = Command::new("crm_simulate");
        command
            .args(["--simulate", "--quiet", "--xml-file"])
            .arg(input);
        command.arg("--save-output").arg(result.path());
        command.arg("--save-graph").arg(plan.path());
        if let Some(Shutdown { node, keeps_quorum }) = shutdown.take() {
            command.args([
                format!("--node-down={node}"),
                format!("--quorum={keeps_quorum}"),
            ]);
        }
        output(&mut command, left(deadline))?;
        until_s.set(until_s.get().min(recheck_s(plan.path())?));
        input = result.path();
        let before = std::mem::replace(&mut status, status_of(input, deadline)?);
        if is_enough(&status) || before.section("resources") == status.section("resources") {
            break;
        }
    }
    Ok(status)
}

/// Reads the time at which the scheduler wants to run again from a saved transition.
fn recheck_s(plan: &Path) -> Result<u64, Failure> {
    let text = repl_cluster::host::lossy::read(plan).map_err(cannot("read", plan))?;
    let plan =
        Element::parse(&text).map_err(|error| failed!("crm_simulate saved no XML: {error}"))?;
    Ok(plan.get("recheck-by").parse().unwrap_or(u64::MAX))
}

/// Waits for a client, and returns it with all others that wait, so that one look serves them all.
fn clients(listener: &UnixListener) -> io::Result<Vec<UnixStream>> {
    listener.set_nonblocking(false)?;
    let mut all = vec![listener.accept()?.0];
    listener.set_nonblocking(true)?;
    all.extend(listener.incoming().map_while(Result::ok));
    Ok(all)
}

/// Answers each connection with the present view. Returns when an update has replaced this
/// program, and systemd then starts the new one.
pub fn serve(config: &Config, node: &Node, audit: Audit) -> Result<(), Failure> {
    let path = fact::socket(&as_it_runs(node).run_dir);
    // A socket of an earlier run may be left.
    let _ = fs::remove_file(&path);
    let listener = UnixListener::bind(&path).map_err(cannot("listen on", &path))?;
    fs::set_permissions(&path, Permissions::from_mode(0o600)).map_err(cannot("protect", &path))?;
    let mut reporter = Reporter::default();
    while std::env::current_exe().is_ok_and(|file| file.exists()) {
        let clients = clients(&listener).map_err(cannot("accept on", &path))?;
        let present = in_use::choose(&config.file, &node.name, Renamed::Follow);
        let config = present.as_ref().map_or(config, |(config, _)| config);
        let view = match repl_cluster::node::pacemaker::manages(node) {
            true => reporter.look(config, &node.name),
            false => Err(NoView::NoResource),
        };
        let view = view.map(|view| reporter.with_risks(view, config, node, audit));
        // A silent Pacemaker is a fault only if its stored configuration has this very disk.
        let view = view.map_err(|why| match host::manages(config, node) {
            true => why,
            false => NoView::NoResource,
        });
        let answer = serde_json::to_vec(&view).expect("a view has only text as keys");
        for mut client in clients {
            // A client may have given up.
            let _ = client.write_all(&answer);
        }
    }
    Ok(())
}

/// Queries every node, and waits for a view from after the call. `repld` waits only for a second,
/// and may then answer with a view that lacks the admin's last command.
pub fn ask_all(config: &Config, me: &Node) -> Vec<Reply> {
    if !host::manages(config, me) {
        return queries::ask_all(config, me);
    }
    let began = Instant::now();
    let view = fact::ask(&as_it_runs(me).run_dir, UNIT_WAIT)
        .or_else(|_| Reporter::default().look(config, &me.name));
    // The ages of facts are rounded down to seconds.
    let age_max = began.elapsed().saturating_sub(Duration::from_secs(1));
    let mut replies = queries::ask_all(config, me);
    let mut reports = Vec::from_iter(replies.iter_mut().flatten());
    // A witness and a stopped node have no facts, and then another report carries the view.
    reports.sort_by_key(|report| report.node != me.name);
    let mut view = Some(view);
    for report in reports {
        let is_own = report.node == me.name;
        if let Some(facts) = &mut report.facts {
            facts.expire_pacemaker_view(age_max);
            if let Some(view) = view.take().filter(|view| view.is_ok() || is_own) {
                facts.set_pacemaker_view(view);
            }
        }
    }
    replies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recurring_rule_limits_the_age_of_a_view() {
        for (rule, until_s) in [
            (
                "<date_expression operation='lt' end='2020-01-01'/>",
                u64::MAX,
            ),
            ("<date_spec hours='9-16' weekdays='1-5'/>", 2700),
            ("<date_spec hours='9'/><date_spec minutes='0-29'/>", 1860),
            ("<date_spec seconds='0-29'/>", 1801),
        ] {
            let cib = Element::parse(&format!("<cib>{rule}</cib>")).unwrap();
            assert_eq!(next_recurrence_s(&cib, 1800), until_s, "{rule}");
        }
    }
}
