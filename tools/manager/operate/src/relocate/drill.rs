//! `replctl drill`: moves the service to each standby and back, and judges it on each host.

mod faults;
mod visit;

use std::time::Duration;

use clap::Args;
use repl_base::Failure;
use repl_base::system::signals;
use repl_base::ui::help::seconds;
use repl_base::ui::output::say;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::offer::Work;
use repl_cluster::manager::admin::service::ServiceReport;
use repl_cluster::tls::identity::replctl;
use repl_service::local;

use super::nodes::{Answers, NodeAnswer, Nodes};
use super::{calls, checks, first_answers, offer, unchanged};
use faults::Known;
use visit::{Setback, Visit};

/// The default time limit of each move. FreePBX can take minutes to start.
const TIMEOUT_SECS: u64 = 300;
/// The refusal if the last move would return to a host that is known to be worse.
const LACKS_ITEMS: &str =
    "the service lacks these items now: replctl status --all names the remedies";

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
    // A repair that the operator has just made needs a new test.
    if offer::has_losses(&nodes, home) {
        record(&nodes, home, args)?;
    }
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
            "the service moves to {}, and each move {effect}. A host that fails can leave the phones \
             without service for about 20 s, and without a trunk or audio for over a minute",
            hosts.join(", then to ")
        ))?;
        // The prompt may have been open for hours.
        if route(&nodes).map_err(unchanged)? != hosts {
            return Err(unchanged(Failure::Failed(
                "the service has moved meanwhile; run this again".into(),
            )));
        }
    }
    let mut gaps = record(&nodes, home, args)?;
    let known = Known {
        home,
        faults: faults::all(config, &nodes.ask()),
    };
    let later = unmentioned(&known.faults, &differences);
    warn(&later);
    differences.extend(later);
    let back = format!("{} move {home}", replctl(config));
    let _guard = signals::warn_of_interrupt(
        format!(
            "the drill was interrupted. A move that has begun continues, so wait for its end. If \
             the service has left {home} then, run: {back}"
        )
        .leak(),
    );
    let (mut failed, mut hidden) = (Vec::new(), Vec::new());
    // A failure does not end the route, whose last move brings the service home.
    for host in &hosts {
        let visit = Visit {
            nodes: &nodes,
            host,
            known: &known,
            timeout: Duration::from_secs(args.timeout),
            when_idle,
        };
        let result = visit.run();
        hidden.extend(matches!(result, Err(Setback::Hidden(_))).then_some(host));
        match result {
            Ok(more) => {
                gaps.extend(more);
                note_on(&nodes, host, Work::NotePassedVisit);
            }
            Err(Setback::NotMoved(why)) if failed.is_empty() => {
                return Err(Failure::Failed(format!(
                    "the drill has no result, because the move to {host} did not begin: {why}. \
                     Repeat it later, or add --now. If the service has left {home}, run: {back}"
                )));
            }
            Err(Setback::NotMoved(why)) => say(&format!(
                "{host}: not tested: {why}. If the service has left {home}, run: {back}"
            )),
            Err(Setback::Reported(why) | Setback::Hidden(why)) => {
                say(&format!("{host}: failed: {why}"));
                failed.push(host.as_str());
                visit.await_failover();
            }
        }
    }
    if !failed.is_empty() {
        // These requests wait until the phones have their service back.
        for host in hidden {
            note_on(&nodes, host, Work::NoteFailedVisit);
        }
        note(&nodes, Work::NoteFailedDrill);
        return Err(Failure::Failed(format!(
            "the drill failed on {}: repair the faults above, and repeat it. replctl status --all \
             shows where the service runs",
            failed.join(" and ")
        )));
    }
    if !gaps.is_empty() {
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
        // The text of a known fault can name a process, which is another one now.
        differences.extend(unmentioned(
            &faults::all(config, &nodes.ask()),
            &differences,
        ));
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

/// Tests each item on the active host, and refuses a loss. Returns the parts that were not compared.
fn record(nodes: &Nodes<'_>, home: &str, args: &DrillArgs) -> Result<Vec<String>, Failure> {
    offer::order(nodes, home, Work::Record).map_err(unchanged)?;
    let compared = offer::await_comparison(nodes, home, Duration::from_secs(args.timeout));
    compared.require_all(LACKS_ITEMS).map_err(unchanged)
}

/// Returns a warning for each of the faults that the `earlier` warnings lack.
fn unmentioned(faults: &[Problem], earlier: &[String]) -> Vec<String> {
    let all = faults
        .iter()
        .map(|own| format!("known before the drill: {}.", own.text));
    all.filter(|warning| !earlier.contains(warning)).collect()
}

fn warnings(nodes: &Nodes<'_>, home: &str) -> Vec<String> {
    let local = local::warnings(nodes.config, nodes.here, home);
    let mut warnings = Vec::from_iter(local.iter().map(Problem::to_string));
    let answers = nodes.ask();
    warnings.extend(unmentioned(&faults::all(nodes.config, &answers), &[]));
    // The route is free only if all hosts have lost the same networks.
    let lost = lost_networks(&answers, home).into_iter();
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
    note_on(nodes, host, result);
}

fn note_on(nodes: &Nodes<'_>, host: &str, result: Work) {
    if let Err(why) = offer::order(nodes, host, result) {
        eprintln!("replctl: warning: status will not show this drill: {why}");
    }
}

fn lost_networks(answers: &Answers, host: &str) -> Vec<String> {
    let service = answers
        .get(host)
        .ok()
        .and_then(|n| n.status.service.as_ref());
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
        Some(found) => refuse(&format!("the service could not move back: {}", found)),
        None => Ok(hosts),
    }
}
