//! Asks Pacemaker's tools for their view: for `repld`, as `replicator-pacemaker@.service`, and for
//! the verbs that print a verdict. The tools work on a copy, so nothing here changes the cluster.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use nbd_server::admin::client::as_it_runs;
use nbd_server::config::{Config, Node};
use nbd_server::internal::admin::facts::pacemaker::{
    self as fact, LATE, NO_RESOURCE, STOPPED, TIME_LIMIT, View,
};
use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::nodes::queries::{self, Reply};
use repl_base::system::programs::{output, poll};
use repl_base::system::tree::cannot;

use crate::cibadmin::{Cib, temporary, xml_of};
use crate::view::{Scene, Shutdown};
use crate::votes::Votes;
use crate::xml::Element;
use crate::{cib, host};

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

/// The last view with its input, which saves the simulations on an idle cluster.
#[derive(Default)]
struct Reporter(Option<(Input, View)>);

fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Whether the scheduler's answer can change without a change of its input.
fn depends_on_time(cib: &Element) -> bool {
    cib.all().any(|element| element.tag == "date_expression")
}

impl Reporter {
    fn look(&mut self, config: &Config, me: &str) -> Result<View, String> {
        let deadline = Instant::now() + TIME_LIMIT;
        poll(
            TIME_LIMIT / 2,
            ELECTION_PAUSE,
            || self.look_until(config, me, deadline),
            |seen| !matches!(seen, Ok(None)),
        )
        .and_then(|view| view.ok_or_else(|| Failure::Failed(ELECTS.to_owned())))
        .map_err(|failure| match left(deadline).as_secs() {
            0 => LATE.to_owned(),
            _ if Cib::LIVE.is_stopped(left(deadline)) => STOPPED.to_owned(),
            _ => failure.line(),
        })
    }

    /// Returns `None` during an election.
    fn look_until(
        &mut self,
        config: &Config,
        me: &str,
        deadline: Instant,
    ) -> Result<Option<View>, Failure> {
        let hosts = Vec::from_iter(config.nodes.iter().map(|node| node.name.clone()));
        let input = (
            Cib::LIVE.with_status(left(deadline))?,
            Votes::ask(left(deadline))?,
            hosts,
        );
        if let Some((before, view)) = &self.0
            && *before == input
            && !depends_on_time(&input.0)
        {
            return Ok(Some(view.clone()));
        }
        let (cib, file) = (cib::resolved(&input.0), temporary(&input.0.to_string())?);
        let graph =
            &host::graph(config, &cib).ok_or_else(|| Failure::Failed(NO_RESOURCE.to_owned()))?;
        let status = &status_of(file.path(), deadline)?;
        let scene = Scene {
            config,
            me,
            graph,
            status,
            votes: &input.1,
        };
        let view = scene.view(&|shutdown, is_enough| {
            simulate(file.path(), shutdown, is_enough, deadline).map_err(|failure| failure.line())
        });
        let view = view.map_err(Failure::Failed)?;
        self.0 = view.clone().map(|view| (input, view));
        Ok(view)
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
/// ends before it.
fn simulate(
    cib: &Path,
    mut shutdown: Option<Shutdown<'_>>,
    is_enough: &dyn Fn(&Element) -> bool,
    deadline: Instant,
) -> Result<Element, Failure> {
    let result = temporary("")?;
    let (mut input, mut status) = (cib, Element::new("none", &[]));
    for _ in 0..TRANSITIONS_MAX {
        let mut command = Command::new("crm_simulate");
        command
            .args(["--simulate", "--quiet", "--xml-file"])
            .arg(input);
        command.arg("--save-output").arg(result.path());
        if let Some(Shutdown { node, keeps_quorum }) = shutdown.take() {
            command.args([
                format!("--node-down={node}"),
                format!("--quorum={keeps_quorum}"),
            ]);
        }
        output(&mut command, left(deadline))?;
        input = result.path();
        let before = std::mem::replace(&mut status, status_of(input, deadline)?);
        if is_enough(&status) || before.section("resources") == status.section("resources") {
            break;
        }
    }
    Ok(status)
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
pub fn serve(config: &Config, node: &Node) -> Result<(), Failure> {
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
        let view = match nbd_server::pacemaker::manages(node) {
            true => reporter.look(config, &node.name),
            false => Err(NO_RESOURCE.to_owned()),
        };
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
        .filter(Result::is_ok)
        .unwrap_or_else(|| Reporter::default().look(config, &me.name));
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
