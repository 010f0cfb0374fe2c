//! `replctl drill`: moves the service to each standby and back, and judges it on each host.

use std::time::Duration;

use clap::Args;
use nbd_server::admin::service::{Outage, Remedy, ServiceReport};
use nbd_server::config::{Config, Node};
use nbd_server::internal::admin::offer::Work;
use nbd_server::tls::identity::replctl;
use repl_base::Failure;
use repl_base::system::programs::{wait_until, within};
use repl_base::system::signals;
use repl_base::ui::help::seconds;
use repl_base::ui::output::say;

use super::nodes::{Answers, NodeAnswer, Nodes};
use super::{MoveArgs, calls, checks, first_answers, offer, unchanged};
use crate::{hosts, local};

/// The default time limit of each move. FreePBX can take minutes to start.
const TIMEOUT_SECS: u64 = 300;
/// How long the cluster may take to be free of faults after a move.
const SETTLE: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
pub struct DrillArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Do not wait for moments without calls
    #[arg(long)]
    now: bool,
    /// How long to wait for each such moment, and for each move
    #[arg(long, value_name = "SECS", default_value_t = TIMEOUT_SECS, value_parser = seconds(1))]
    timeout: u64,
}

/// Runs the command on the host of `here`. `confirm` asks the operator to accept an effect.
pub fn run(
    config: &Config,
    here: &Node,
    args: &DrillArgs,
    confirm: &dyn Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let nodes = Nodes { config, here };
    let hosts = route(&nodes).map_err(unchanged)?;
    let home = hosts.last().expect("a route ends at home");
    let mut differences = warnings(&nodes, home);
    warn(&differences);
    let when_idle = !args.now && nodes.ask().answering().all(calls::is_counted);
    if !when_idle && !args.now {
        say("The service does not count its calls, so no move waits for them.");
    }
    if !args.yes {
        let effect = if when_idle {
            "waits for a moment without calls"
        } else if config.service.iter().any(|service| service.recovers_calls) {
            "interrupts all calls"
        } else {
            "ends all calls"
        };
        confirm(&format!(
            "the service moves to {}, and each move {effect}",
            hosts.join(", then to ")
        ))?;
        // The prompt may have been open for hours.
        if route(&nodes).map_err(unchanged)? != hosts {
            return Err(unchanged(Failure::Failed(
                "the service has moved meanwhile; run this again".into(),
            )));
        }
    }
    offer::order(&nodes, home, Work::Record).map_err(unchanged)?;
    // The last move would return to a host that is known to be worse.
    let mut gaps = offer::await_comparison(&nodes, home, Duration::from_secs(args.timeout))
        .require_all("the service lacks these items now: replctl status --all names the remedies")
        .map_err(unchanged)?;
    let back = format!("{} move {home}", replctl(config));
    let _guard = signals::warn_of_interrupt(
        format!(
            "the drill was interrupted. A move that has begun continues, so wait for its end. If \
             the service has left {home} then, run: {back}"
        )
        .leak(),
    );
    let older = hosts::older_hosts(config, here);
    let mut failed = Vec::new();
    // A failure does not end the route, whose last move brings the service home.
    for host in &hosts {
        let epoch = epoch_if_movable(&nodes, host);
        match visit(&nodes, host, args.timeout, when_idle, !older.contains(host)) {
            Ok(more) => gaps.extend(more),
            // Calls that go on say nothing about the host.
            Err(why)
                if failed.is_empty()
                    && epoch.is_some()
                    && epoch == epoch_if_movable(&nodes, host) =>
            {
                return Err(Failure::Failed(format!(
                    "the drill has no result, because the move to {host} did not begin: {why}. \
                     Repeat it later, or add --now. If the service has left {home}, run: {back}"
                )));
            }
            Err(why) => {
                say(&format!("{host}: failed: {why}"));
                failed.push(host.as_str());
                await_failover(&nodes, host);
            }
        }
    }
    if !failed.is_empty() {
        note(&nodes, Work::NoteFailedDrill);
        return Err(Failure::Failed(format!(
            "the drill failed on {}: repair the faults above, and repeat it. replctl status --all \
             shows where the service runs",
            failed.join(" and ")
        )));
    }
    if !older.is_empty() {
        say(&format!(
            "The service ran on every host, but was not audited on {}. Repeat the drill after the update.",
            older.join(" and ")
        ));
        return Ok(());
    } else if !gaps.is_empty() {
        say("The service ran on every host, but the drill is incomplete.\n");
        gaps.sort();
        gaps.dedup();
        warn(&gaps);
        return Ok(());
    }
    note(&nodes, Work::NotePassedDrill);
    if !differences.is_empty() {
        // A notice about a comparison in progress has ended by now.
        let current = warnings(&nodes, home);
        differences.retain(|warning| current.contains(warning));
    }
    if differences.is_empty() {
        say("The drill has passed: every host can run the service.");
    } else {
        // The probe cannot see the effect of a wrong odbc.ini, for example.
        say("The service ran on every host, but these warnings may affect its calls.\n");
        warn(&differences);
    }
    Ok(())
}

/// Returns the epoch of the Primary, if its service works and could move to `host`.
fn epoch_if_movable(nodes: &Nodes<'_>, host: &str) -> Option<u64> {
    let answers = nodes.ask();
    checks::cluster(nodes.config, &answers, host).ok()?;
    let primary = answers.primary()?;
    (primary.name() != host && primary.report()?.works()).then_some(primary.status.epoch)
}

fn warnings(nodes: &Nodes<'_>, home: &str) -> Vec<String> {
    let mut warnings = local::warnings(nodes.config, nodes.here, home);
    // The route is free only if all hosts have lost the same networks.
    let lost = lost_networks(&nodes.ask(), home).into_iter();
    warnings.extend(lost.map(|name| format!("no host reaches the network {name}.")));
    warnings
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        say(&format!("Warning: {warning}\n"));
    }
}

/// Records the drill's result for `status`.
fn note(nodes: &Nodes<'_>, result: Work) {
    let answers = nodes.ask();
    let host = answers
        .primary()
        .map_or(nodes.here.name.as_str(), NodeAnswer::name);
    if let Err(why) = offer::order(nodes, host, result) {
        eprintln!("replctl: warning: status will not show this drill: {why}");
    }
}

/// Waits while a failed service leaves `host`. That would end the next move, and blame its target.
fn await_failover(nodes: &Nodes<'_>, host: &str) {
    let stays =
        |node: &NodeAnswer| node.name() != host || node.report().is_some_and(ServiceReport::works);
    wait_until(SETTLE, || nodes.ask().primary().is_some_and(stays));
}

fn lost_networks(answers: &Answers, host: &str) -> Vec<String> {
    let service = answers
        .get(host)
        .ok()
        .and_then(|n| n.status.service_state.as_ref());
    service.map_or_else(Vec::new, |service| service.lost_networks.clone())
}

/// Returns each standby, and then the active host. Refuses unless all standbys can take over.
fn route(nodes: &Nodes<'_>) -> Result<Vec<String>, Failure> {
    let refuse = |text: &str| Err(Failure::Failed(text.to_owned()));
    if nodes.config.service.is_none() {
        checks::manager(nodes.config, nodes.here, &nodes.ask(), "HOST")?;
        return refuse(
            "the config has no [service]: run replctl protect first, or test with replctl move",
        );
    }
    checks::names(nodes.config, nodes.here, &nodes.here.name)?;
    let answers = first_answers(nodes);
    let works = |node: &&NodeAnswer| node.report().is_some_and(ServiceReport::works);
    let Some(home) = answers.primary().filter(works).map(NodeAnswer::name) else {
        return refuse("the service does not work now: replctl status --all names the remedy");
    };
    let mut hosts = Vec::from_iter(answers.0.iter().map(|(name, _)| name.clone()));
    hosts.sort_by_key(|name| name == home);
    if hosts.len() == 1 {
        return refuse("the cluster has no standby: add a second data node");
    }
    for host in &hosts {
        checks::cluster(nodes.config, &answers, host)?;
    }
    for host in &hosts {
        let is_reached = |name: &&String| !lost_networks(&answers, host).contains(name);
        if let Some(name) = lost_networks(&answers, home).iter().find(is_reached) {
            return refuse(&format!(
                "the service could not move back: {host} reaches the network {name}, and {home} \
                 does not; repair that link first"
            ));
        }
    }
    let differences = answers.judge(nodes.config).differences;
    match differences.iter().find(|found| found.is_one_way()) {
        Some(found) => refuse(&format!(
            "the service could not move back: {}",
            found.finding
        )),
        None => Ok(hosts),
    }
}

/// Returns the outage of the latest move to `host`.
fn last_move(answers: &Answers, host: &str) -> Option<Outage> {
    let mut outages = answers.get(host).ok()?.report()?.outages.iter();
    outages
        .rfind(|outage| matches!(outage.remedy, Remedy::MovedFrom(_)))
        .cloned()
}

/// Moves the service to `host`, and judges it. Returns the parts of the offer that were not compared.
fn visit(
    nodes: &Nodes<'_>,
    host: &str,
    timeout: u64,
    when_idle: bool,
    has_audit: bool,
) -> Result<Vec<String>, Failure> {
    // The previous move may have left this host behind for a moment.
    within(SETTLE, || {
        checks::cluster(nodes.config, &nodes.ask(), host).map(drop)
    })?;
    let (before, target) = (last_move(&nodes.ask(), host), host.to_owned());
    super::run_command(
        nodes.config,
        nodes.here,
        &MoveArgs {
            target,
            when_idle,
            timeout: Some(timeout),
        },
    )?;
    let audited = if has_audit {
        await_audit(nodes, host, Duration::from_secs(timeout))
    } else {
        Ok(())
    };
    // FreePBX goes on with its start long after Asterisk answers.
    wait_until(Duration::from_secs(timeout), || {
        let answers = nodes.ask();
        let report = answers.get(host).ok().and_then(NodeAnswer::report);
        !report.is_some_and(|report| report.causes().is_still_starting)
    });
    let judged = audited.and_then(|()| within(SETTLE, || judge(nodes, host, has_audit)));
    if let Some(outage) = last_move(&nodes.ask(), host).filter(|new| Some(new) != before.as_ref()) {
        let seconds = Duration::from_millis(outage.length_ms).as_secs_f64();
        say(&format!(
            "{host}: took over after an outage of {seconds:.1} s"
        ));
    }
    judged?;
    let gaps = offer::await_comparison(nodes, host, Duration::from_secs(timeout))
        .require_all("the service has lost these items")?;
    // The service may have failed during that wait.
    within(SETTLE, || judge(nodes, host, has_audit))?;
    let has_probe = nodes
        .config
        .service
        .iter()
        .any(|service| service.probe.is_some());
    let probe = if has_probe {
        "the probe succeeds"
    } else {
        "the units run, without a probe"
    };
    let audit = if has_audit {
        "the audit has no finding"
    } else {
        "this older version has no audit"
    };
    say(&format!("{host}: {probe}, and {audit}"));
    Ok(gaps)
}

/// Waits until the audit of the running service has a result, or the service no longer runs there.
fn await_audit(nodes: &Nodes<'_>, host: &str, limit: Duration) -> Result<(), Failure> {
    within(limit, || {
        match nodes.ask().get(host).ok().and_then(NodeAnswer::report) {
            Some(report) if report.works() && !report.is_audited => Err(Failure::Failed(
                "the audit has no result: run replctl check there".to_owned(),
            )),
            _ => Ok(()),
        }
    })
}

/// Succeeds if the service works on `host`, and the verdict has no cause on that host.
fn judge(nodes: &Nodes<'_>, host: &str, has_audit: bool) -> Result<(), Failure> {
    let answers = nodes.ask();
    let report = answers.get(host).ok().and_then(NodeAnswer::report);
    // The verdict follows the report only after some seconds.
    let mut faults = Vec::from_iter(report.iter().flat_map(|report| {
        report
            .audit
            .iter()
            .map(ToString::to_string)
            .chain(report.impairment.clone())
    }));
    if faults.is_empty() {
        let causes = answers.judge(nodes.config).causes.into_iter();
        faults.extend(
            causes
                .filter(|cause| cause.node.as_deref() == Some(host) && cause.fails_drill())
                .map(|cause| cause.text),
        );
    }
    if faults.is_empty() && !report.is_some_and(|r| r.works() && (r.is_audited || !has_audit)) {
        faults.push("the service does not keep running there".to_owned());
    }
    faults
        .is_empty()
        .then_some(())
        .ok_or_else(|| Failure::Failed(faults.join("; ")))
}
