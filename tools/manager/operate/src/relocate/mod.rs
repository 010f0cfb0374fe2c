//! `replctl move`: moves the service of `[failover]` to a chosen node.
//!
//! 1. Check that the target can take over ([`checks`]).
//! 2. Announce the move to every data node, and wait until each `replctl auto-failover` has it.
//!    No other node will now race the target for the promotion.
//! 3. Tell the Primary to give up the service, if need be at a moment without [`calls`]. From here
//!    the move continues without this command.
//! 4. Wait until the service runs on the target.
//!
//! [`orders`] has the other verbs that steer the service on all nodes.

mod calls;
mod checks;
pub mod drill;
mod nodes;
mod offer;
pub mod orders;

use std::time::{Duration, Instant};

use clap::Args;
use repl_base::Failure;
use repl_base::nodes::events::keep_command;
use repl_base::nodes::idle::{self, IdleWait};
use repl_base::system::programs::poll;
use repl_base::system::signals;
use repl_base::ui::help::seconds;
use repl_cluster::admin::AdminError;
use repl_cluster::admin::feed::Look;
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::placement::{Access, Route, Routing};
use repl_cluster::manager::admin::service::{Move, Phase, ServiceRequest};

use nodes::{Answers, NodeAnswer, Nodes};

/// The pause between two queries of the nodes.
const POLL: Duration = Duration::from_millis(100);
/// How long an `auto-failover` that has just been started may take to send its first report.
const FIRST_REPORT: Duration = Duration::from_secs(2);
/// How long a finding may outlast its repair, because `repld` checks periodically.
const FINDING_LAG: Duration = Duration::from_secs(5);
/// The longest wait between the last acceptance of a move and its beginning.
const SETTLE_MAX: Duration = Duration::from_secs(2);
/// How long a move stays announced while it waits for the calls. It then uses even a short gap, but
/// keeps other moves out.
const ANNOUNCED_MAX: Duration = Duration::from_secs(30);
/// The default time limit of a move.
const TIMEOUT_SECS: u64 = 120;
/// How long the nodes may take to accept a move that `auto-failover` begins, in seconds.
const ACCEPT_TIMEOUT_SECS: u64 = 15;

#[derive(Debug, Args)]
pub struct MoveArgs {
    /// The node that takes over
    #[arg(value_name = "NODE")]
    target: String,
    /// Wait for a moment without calls, and fail if none comes
    #[arg(long)]
    when_idle: bool,
    /// How long to wait for that moment, and then until the service runs there [default: 300, 120]
    #[arg(long, value_name = "SECS", value_parser = seconds(0))]
    timeout: Option<u64>,
}

impl MoveArgs {
    /// The arguments of the page's buttons. Nothing cancels their wait, so it is shorter.
    pub fn to(target: &str, when_idle: bool) -> Self {
        Self {
            target: target.to_owned(),
            when_idle,
            timeout: Some(TIMEOUT_SECS),
        }
    }
}

/// Like [`run`], in a process that a signal may end.
pub fn run_command(config: &Config, here: &Node, args: &MoveArgs) -> Result<(), Failure> {
    let _guard = args
        .when_idle
        .then(|| calls::cancel_on_interrupt(config, here, &args.target));
    let result = run(config, here, args);
    keep_command(here, &format!("move {}", args.target), &result);
    result
}

/// Runs the command on the host of `here`.
pub fn run(config: &Config, here: &Node, args: &MoveArgs) -> Result<(), Failure> {
    let to = args.target.as_str();
    let mut wait = Wait::new(args.timeout.unwrap_or(TIMEOUT_SECS));
    checks::names(config, here, to)?;
    let nodes = Nodes { config, here };
    let answers = first_answers(&nodes);
    checks::manager(config, here, &answers, to)?;
    if config.failover.is_none() {
        return checks::without_failover(config, &answers, to);
    }
    let answers = await_findings(&nodes, answers, to);
    let target = checks::cluster(config, &answers, to).map_err(unchanged)?;
    for finding in answers.judge(config).warnings_of_move(to) {
        eprintln!(
            "replctl: warning: {}; see replctl status --all",
            finding.text
        );
    }
    let source = answers.primary();
    let mut planned = Move::new(to, source.unwrap_or(target).status.epoch);
    match source {
        Some(source) if source.name() == to => {}
        Some(source) if args.when_idle => {
            let limit = Duration::from_secs(args.timeout.unwrap_or(idle::LIMIT_SECS));
            planned = begin_when_idle(&nodes, source, to, &mut IdleWait::new(limit))?;
            wait = Wait::new(wait.seconds);
        }
        _ => {
            begin(&nodes, &answers, &mut planned, &wait, None)?;
        }
    }
    let failures = target.report().map_or(0, |report| report.failures);
    let explain = |failure| await_service_failure(&nodes, to, failures).unwrap_or(failure);
    while let Some(step) = next_step(&nodes.look(None), &planned, failures).map_err(explain)? {
        if awaits_rewind(config, nodes.here)
            && nodes.ask().primary().is_some_and(|p| p.name() == to)
        {
            break;
        }
        wait.pause(step).map_err(|late| {
            Failure::Failed(format!(
                "{late}; the move continues, and replctl status --all shows how it ends"
            ))
        })?;
    }
    if awaits_rewind(config, here) {
        eprintln!("replctl: {to} is Primary; the service needs replctl rewind --finish there");
    } else if answers.orders().stopped.is_on {
        eprintln!("replctl: {to} is Primary; the service starts there with replctl service start");
    } else {
        eprintln!("replctl: the service runs on {to}");
        let now = nodes.ask();
        let report = now.get(to).ok().and_then(|node| node.report());
        let problems = report.map(|report| report.problems()).unwrap_or_default();
        for problem in &problems {
            eprintln!("replctl: warning: on {to}, {problem}");
        }
        if let Some(home) = source.filter(|home| home.name() != to && !problems.is_empty()) {
            eprintln!("replctl: to go back, run replctl move {}", home.name());
        }
    }
    Ok(())
}

/// Whether an unfinished rewind keeps the service from starting.
fn awaits_rewind(config: &Config, here: &Node) -> bool {
    // A node without a Primary may have missed the end of the rewind.
    repl_cluster::admin::client::status_of(here).is_ok_and(|report| {
        report.primary.is_some() && report.rewinds().any(|l| config.service_may_use(&l.volume))
    })
}

/// Begins a move from `here` to the data node `to`, unless `here` is no longer Primary. With
/// `idle`, the move begins only after a count without calls.
pub fn give_to(
    config: &Config,
    here: &Node,
    to: &str,
    mut idle: Option<IdleWait>,
) -> Result<(), Failure> {
    let nodes = Nodes { config, here };
    let answers = nodes.ask();
    checks::cluster(config, &answers, to).map_err(unchanged)?;
    let Some(source) = answers.primary().filter(|node| node.name() == here.name) else {
        return Ok(());
    };
    let mut planned = Move::new(to, source.status.epoch);
    let wait = Wait::new(ACCEPT_TIMEOUT_SECS);
    if begin(&nodes, &answers, &mut planned, &wait, idle.as_mut())? {
        keep_command(here, &format!("move {to}"), &Ok(()));
    }
    Ok(())
}

/// Announces a move at the first moment without calls, and begins it at the next one.
fn begin_when_idle(
    nodes: &Nodes<'_>,
    source: &NodeAnswer,
    to: &str,
    idle: &mut IdleWait,
) -> Result<Move, Failure> {
    let (name, refuse) = (source.name(), |text| Err(unchanged(Failure::Failed(text))));
    if !calls::is_counted(source) {
        return refuse(format!(
            "{name} does not count its calls: set calls under [service] and run replctl adjust \
             there, or leave out --when-idle"
        ));
    }
    loop {
        let is_idle = calls::is_idle_soon(nodes, name, idle).map_err(unchanged)?;
        let answers = await_reports(nodes, |node| node == name || node == to);
        let answers = await_findings(nodes, answers, to);
        let Some(primary) = answers.primary().filter(|node| node.name() == name) else {
            return refuse(format!(
                "the service has left {name} meanwhile; see replctl status --all"
            ));
        };
        checks::cluster(nodes.config, &answers, to).map_err(unchanged)?;
        let mut planned = Move::new(to, primary.status.epoch);
        if is_idle
            && begin(
                nodes,
                &answers,
                &mut planned,
                &Wait::new(TIMEOUT_SECS),
                Some(idle),
            )?
        {
            return Ok(planned);
        }
    }
}

/// Begins a move, or withdraws it from all nodes. Returns `false` if the calls went on for too long.
fn begin(
    nodes: &Nodes<'_>,
    answers: &Answers,
    planned: &mut Move,
    wait: &Wait,
    idle: Option<&mut IdleWait>,
) -> Result<bool, Failure> {
    let result = hand_over(nodes, answers, planned, wait, idle);
    if !matches!(result, Ok(true)) {
        for node in answers.answering() {
            // A move that cannot be cancelled expires.
            let _ = nodes.send(node.name(), ServiceRequest::Cancel(planned.clone()));
        }
    }
    result
}

fn first_answers(nodes: &Nodes<'_>) -> Answers {
    let answers = nodes.look(Some(Look::Anew));
    match nodes.config.failover.is_none() || answers.answering().all(|node| node.report().is_some())
    {
        true => answers,
        false => await_reports(nodes, |_| true),
    }
}

/// Asks again for a moment while a needed node has no report, as during an `adjust`.
fn await_reports(nodes: &Nodes<'_>, is_needed: impl Fn(&str) -> bool) -> Answers {
    let has_reported = |node: &NodeAnswer| node.report().is_some() || !is_needed(node.name());
    let is_complete = |answers: &Answers| {
        nodes.config.failover.is_none() || answers.answering().all(has_reported)
    };
    poll(FIRST_REPORT, POLL, || nodes.ask(), is_complete)
}

/// Asks again for a moment while a finding may be the only reason to refuse the move.
fn await_findings(nodes: &Nodes<'_>, mut answers: Answers, to: &str) -> Answers {
    let deadline = Instant::now() + FINDING_LAG;
    while answers.get(to).is_ok_and(|node| node.report().is_some())
        && !answers.orders().maintenance.is_on
        && answers
            .answering()
            .any(|node| !node.status.findings.is_empty())
        && answers.judge(nodes.config).move_to(to).is_err()
        && Instant::now() < deadline
    {
        std::thread::sleep(POLL);
        answers = nodes.ask();
    }
    answers
}

/// Announces the move and tells the Primary to begin (steps 2 and 3 in the module's description).
fn hand_over(
    nodes: &Nodes<'_>,
    answers: &Answers,
    planned: &mut Move,
    wait: &Wait,
    mut idle: Option<&mut IdleWait>,
) -> Result<bool, Failure> {
    signals::halt_if_interrupted();
    let source = answers.primary().map(NodeAnswer::name);
    // The Primary comes first, so it decides between two moves that start together.
    let others = answers.answering().map(NodeAnswer::name);
    let others = others.filter(|name| Some(*name) != source);
    for name in source.into_iter().chain(others) {
        let prepare = ServiceRequest::Prepare(planned.clone());
        nodes.send(name, prepare).map_err(unchanged)?;
    }
    let Some(source) = source else {
        return Ok(true);
    };
    // A promotion that has just failed makes the Primary take a higher epoch after its next
    // heartbeat, which would end the move. So the epoch has to last for a moment.
    let settle = SETTLE_MAX.min(Duration::from_millis(nodes.config.policy.lease_ms.into()) / 2);
    let mut accepted_at = None;
    loop {
        std::thread::sleep(POLL);
        let answers = await_reports(nodes, |name| name == source || name == planned.to);
        checks::cluster(nodes.config, &answers, &planned.to).map_err(unchanged)?;
        if let Some(primary) = answers.primary().filter(|node| node.name() == source)
            && primary.status.epoch > planned.epoch
        {
            wait.check(format!("{source} to keep its epoch"))
                .map_err(|late| unchanged(Failure::Failed(late)))?;
            planned.epoch = primary.status.epoch;
            return hand_over(nodes, &answers, planned, wait, idle);
        }
        if answers.primary().map(|node| node.status.epoch) != Some(planned.epoch) {
            let text = "the Primary has just changed; try again";
            return Err(unchanged(Failure::Failed(text.to_owned())));
        }
        let lacks = |node: &&NodeAnswer| {
            let report = node.report();
            report.is_some_and(|report| report.accepted.as_ref() != Some(planned))
        };
        let Some(slow) = answers.answering().find(lacks) else {
            let accepted_for = accepted_at.get_or_insert_with(Instant::now).elapsed();
            let loss = answers
                .primary()
                .and_then(|primary| calls::loss(nodes, primary));
            if accepted_for < settle {
                continue;
            } else if let Some(idle) = &mut idle
                && !calls::is_idle_soon(nodes, source, idle).map_err(unchanged)?
            {
                if accepted_for < ANNOUNCED_MAX {
                    continue;
                }
                return Ok(false);
            }
            signals::halt_if_interrupted();
            nodes.send(source, ServiceRequest::Begin(planned.clone()))?;
            if let Some(text) = idle
                .map(|_| "the service has no call now".to_owned())
                .or(loss)
            {
                eprintln!("replctl: {text}");
            }
            return Ok(true);
        };
        let step = format!("auto-failover on {} to accept the move", slow.name());
        wait.check(step)
            .map_err(|late| unchanged(Failure::Failed(late)))?;
    }
}

/// Returns the failure of the service on `to`, if that node has reported more than `failures`.
fn service_failure(answers: &Answers, to: &str, failures: u64) -> Option<Failure> {
    answers.new_failure(to, failures).map(|how| {
        Failure::Failed(format!(
            "the service failed on {to} ({how}), so another node takes over if one can; run replctl status --all"
        ))
    })
}

/// Another node can take over before the target has reported why, so this waits briefly.
fn await_service_failure(nodes: &Nodes<'_>, to: &str, failures: u64) -> Option<Failure> {
    let failure = || service_failure(&nodes.ask(), to, failures);
    poll(FIRST_REPORT, POLL, failure, Option::is_some)
}

/// Returns the step that the move waits for, or `None` once the service runs on the target.
fn next_step(answers: &Answers, planned: &Move, failures: u64) -> Result<Option<String>, Failure> {
    let to = planned.to.as_str();
    let target = answers.get(to);
    let report = target.ok().and_then(NodeAnswer::report);
    if let Some(failure) = service_failure(answers, to, failures) {
        return Err(failure);
    }
    let Some(primary) = answers.primary() else {
        return Ok(Some(match target {
            Ok(_) => format!("{to} to become Primary"),
            Err(_) => format!("a new Primary, because {to} does not answer"),
        }));
    };
    let name = primary.name();
    if name == to {
        let runs = report.is_some_and(|report| report.phase == Phase::Running);
        if runs && let Some(routing) = report.and_then(|report| report.routing.as_ref()) {
            return routing_step(routing, to);
        }
        let is_done = runs || answers.orders().stopped.is_on;
        return Ok((!is_done).then(|| format!("the service to start on {to}")));
    }
    if primary.status.epoch > planned.epoch {
        let why = match target {
            Err(why) => why.to_string(),
            Ok(_) if report.is_none() => format!("auto-failover is not running on {to}"),
            Ok(_) => format!("the log of auto-failover on {to} has the cause"),
        };
        return Err(Failure::Failed(format!(
            "{name} took over instead of {to}: {why}"
        )));
    }
    Ok(Some(format!("{name} to stop the service")))
}

/// Returns the step that a running service waits for, or `None` once it has the provider's address.
fn routing_step(routing: &Routing, to: &str) -> Result<Option<String>, Failure> {
    match (routing.route, &routing.access) {
        (Route::Here, _) => Ok(None),
        (Route::Unconfirmed, Access::Fails(why)) => Err(Failure::Failed(format!(
            "the service runs on {to}, but the provider does not confirm the address: {why}; make a test call"
        ))),
        (_, Access::Fails(why)) => Ok(Some(format!("the provider, which fails on {to}: {why}"))),
        _ => Ok(Some(format!("the provider to route the address to {to}"))),
    }
}

/// Prefixes an error with the assurance that nothing was stopped.
fn unchanged(failure: Failure) -> Failure {
    let text = format!("nothing was stopped: {failure}");
    AdminError::new(failure.exit_code(), text).into()
}

/// The time limit of the whole command.
struct Wait {
    seconds: u64,
    deadline: Instant,
    announced: String,
}

impl Wait {
    fn new(seconds: u64) -> Self {
        Self {
            seconds,
            deadline: Instant::now() + Duration::from_secs(seconds),
            announced: String::new(),
        }
    }

    /// Returns a message that names the step if the time is up.
    fn check(&self, step: impl std::fmt::Display) -> Result<(), String> {
        if Instant::now() < self.deadline {
            return Ok(());
        }
        let seconds = self.seconds;
        Err(format!("timed out after {seconds} s waiting for {step}"))
    }

    /// Prints each step once, and sleeps until the next query.
    fn pause(&mut self, step: String) -> Result<(), String> {
        self.check(&step)?;
        if step != self.announced {
            eprintln!("replctl: waiting for {step}");
            self.announced = step;
        }
        std::thread::sleep(POLL);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_cluster::admin::{Role, Status};
    use repl_cluster::manager::admin::service::{ServiceReport, ServiceView};

    /// Returns the answers of `pbx-a` to `pbx-c`: a role and an epoch, or none. The service is in
    /// `phase` and has failed twice on each node.
    pub(super) fn answers(nodes: [Option<(Role, u64)>; 3], phase: Phase) -> Answers {
        let (mut report, mut service) = (ServiceReport::default(), ServiceView::default());
        (report.phase, report.failures) = (phase, 2);
        service.report = Some(report);
        let answers = ["pbx-a", "pbx-b", "pbx-c"]
            .into_iter()
            .zip(nodes)
            .map(|(name, state)| {
                let answer = state.map(|(role, epoch)| NodeAnswer {
                    status: Status {
                        node: name.into(),
                        role,
                        epoch,
                        ..repl_testing::example_status()
                    },
                    service: service.clone(),
                });
                (
                    name.to_owned(),
                    answer.ok_or(format!("{name} is silent").into()),
                )
            });
        Answers(answers.collect())
    }

    #[test]
    fn a_move_ends_only_when_the_service_runs_on_the_target() {
        let (old, new) = (Some((Role::Primary, 3)), Some((Role::Primary, 4)));
        let idle = Some((Role::Secondary, 3));
        for (nodes, phase, failures, words) in [
            (
                [old, idle, idle],
                Phase::Running,
                2,
                "Ok(Some(\"pbx-a to stop",
            ),
            (
                [None, idle, idle],
                Phase::Running,
                2,
                "Ok(Some(\"pbx-b to become",
            ),
            (
                [None, None, idle],
                Phase::Running,
                2,
                "Ok(Some(\"a new Primary",
            ),
            (
                [idle, new, idle],
                Phase::Starting,
                2,
                "Ok(Some(\"the service to start",
            ),
            ([old, new, old], Phase::Running, 2, "Ok(None)"),
            (
                [idle, new, idle],
                Phase::Running,
                1,
                "Err(\"the service failed on pbx-b",
            ),
            ([old, None, new], Phase::Running, 2, "Err(\"pbx-c took over"),
        ] {
            let step = next_step(&answers(nodes, phase), &Move::new("pbx-b", 3), failures);
            let step = format!("{:?}", step.map_err(|failure| failure.line()));
            assert!(step.starts_with(words), "{step}");
        }
    }

    #[test]
    fn a_silent_node_blocks_a_move_only_while_another_is_connected_to_it() {
        let site = repl_testing::Site::new("abc");
        // The example is connected to pbx-b, and not to pbx-c.
        let idle = Some((Role::Secondary, 3));
        for (nodes, may_move) in [([idle, idle, None], true), ([idle, None, idle], false)] {
            let answers = answers(nodes, Phase::Stopped);
            assert_eq!(
                checks::cluster(&site.config, &answers, "pbx-a").is_ok(),
                may_move
            );
        }
    }
}
