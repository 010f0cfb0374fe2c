//! The calls that a move would end: waits until there are none, or names their number.

use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::nodes::idle::{self, IdleWait};
use repl_base::system::signals::{self, InterruptGuard};
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::service::{CallCount, ServiceRequest};

use super::POLL;
use super::nodes::{NodeAnswer, Nodes};

/// How long one round of [`is_idle_soon`] lasts. The caller checks the cluster between two rounds.
const ROUND: Duration = Duration::from_secs(1);

/// Returns the latest count of a host, and has it count often for a while.
fn count(nodes: &Nodes<'_>, host: &str) -> CallCount {
    let report = nodes
        .request(host, ServiceRequest::AwaitCount)
        .map(|view| view.report);
    let count = report.map_err(|failure| failure.line()).and_then(|report| {
        report
            .as_ref()
            .and_then(idle::count_in)
            .ok_or_else(|| format!("auto-failover on {host} sends no count"))
    });
    count.unwrap_or_else(|why| CallCount::now(Err(why)))
}

/// Whether the node can tell its number of calls.
pub(super) fn is_counted(node: &NodeAnswer) -> bool {
    node.report().is_some_and(|report| report.calls.is_some())
}

/// Returns `true` as soon as `host` has no call, and `false` after a round without such a moment.
pub(super) fn is_idle_soon(
    nodes: &Nodes<'_>,
    host: &str,
    wait: &mut IdleWait,
) -> Result<bool, Failure> {
    let began = Instant::now();
    let remedy = wait.remedy;
    let late = |why| Failure::Failed(format!("{why}; {remedy}"));
    while began.elapsed() < ROUND {
        if wait.is_over(&count(nodes, host)).map_err(late)? {
            return Ok(true);
        }
        std::thread::sleep(POLL / 2);
    }
    Ok(false)
}

/// Returns a sentence about the calls that a stop on this node ends, if it counts them. Never waits
/// for a count.
pub(super) fn loss(nodes: &Nodes<'_>, node: &NodeAnswer) -> Option<String> {
    let recovers = node
        .report()
        .is_some_and(|report| report.recovers_calls == Some(true));
    is_counted(node).then(|| match count(nodes, node.name()).result {
        Ok(0) => "the move ends no call".to_owned(),
        Ok(count) if recovers => format!(
            "the move interrupts {} for some seconds",
            repl_base::ui::output::calls(count)
        ),
        Ok(count) => format!("the move ends {}", repl_base::ui::output::calls(count)),
        Err(why) => format!("the move ends all calls; their number is unknown, because {why}"),
    })
}

/// Withdraws an announced move to `to` if a signal ends the process before the move has begun.
pub(super) fn cancel_on_interrupt(
    config: &Config,
    here: &Node,
    to: &str,
) -> Option<InterruptGuard> {
    let (config, here, to) = (config.clone(), here.clone(), to.to_owned());
    signals::on_interrupt(move || {
        let nodes = Nodes {
            config: &config,
            here: &here,
        };
        let answers = nodes.ask();
        let Some(source) = answers.primary() else {
            return;
        };
        let cancel = || ServiceRequest::Cancel(super::Move::new(&to, source.status.epoch));
        // The Primary decides whether the move has begun.
        if nodes
            .request(source.name(), cancel())
            .is_ok_and(|view| !view.begun)
        {
            for node in answers.answering() {
                let _ = nodes.send(node.name(), cancel());
            }
        }
    })
}
