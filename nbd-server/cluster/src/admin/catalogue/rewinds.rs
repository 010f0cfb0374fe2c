//! The finding for an unfinished rewind.

use super::Code;
use crate::admin::{Advice, Problem, WriteLeaseStatus};
use crate::config::Config;

/// Returns the finding if one of the leases belongs to a rewind. Without a Primary it has no
/// advice, because only a Primary accepts the commands. `nodes` has the leases as each known node
/// reports them.
pub fn unfinished(
    config: &Config,
    leases: &[WriteLeaseStatus],
    primary: Option<&str>,
    nodes: &[(&str, &[WriteLeaseStatus])],
) -> Option<Problem> {
    let locks = leases.iter().filter(|lease| lease.rewinding);
    let owner = locks
        .clone()
        .max_by_key(|lease| lease.number)?
        .owner
        .as_deref();
    let volumes = Vec::from_iter(locks.map(|lease| lease.volume.as_str())).join(", ");
    let text = format!(
        "{} has begun a rewind, and until it ends clients are refused on {volumes}",
        owner.unwrap_or("a removed node")
    );
    let mut answers = nodes
        .iter()
        .map(|(name, own)| (*name, can_finish(leases, own)));
    let is_stuck = primary.is_some_and(|host| answers.clone().any(|a| a == (host, Some(false))));
    let able = answers.find_map(|(name, answer)| answer?.then_some(name));
    let later = "if it was interrupted, run replctl rewind --finish or replctl rewind --abandon on the next Primary";
    let steps = |host| {
        let step = |text, arguments| {
            Advice::replctl(config, host, text, arguments).confirmed(&config.resource)
        };
        let finish = step("if the rewind no longer runs, finish it", "rewind --finish");
        let finish = if is_stuck {
            without_data(
                config,
                host,
                able,
                owner.filter(|owner| nodes.iter().all(|(name, _)| name != owner)),
            )
        } else if owner != primary {
            finish.losing(format!(
                "more changes than planned, if {host} has only an earlier point"
            ))
        } else {
            finish
        };
        let abandon = step(
            "only if the rewind is not wanted, or no host can finish it, abandon it",
            "rewind --abandon",
        );
        let loss = format!("the file systems, if {host} lacks the mark from before the rewind");
        [finish, abandon.losing(loss)]
    };
    let finding = Problem::warning(Code::Rewinding, text).fix(primary.map_or(later, |_| ""));
    // The lock is the same on all nodes, so it makes none of them a worse choice.
    Some(finding.with(primary.into_iter().flat_map(steps)).sparing())
}

/// Returns whether a node that reports the leases `own` can finish the rewind in `leases`.
fn can_finish(leases: &[WriteLeaseStatus], own: &[WriteLeaseStatus]) -> Option<bool> {
    let mut locks = leases.iter().filter(|lease| lease.rewinding);
    locks.try_fold(true, |all, lock| {
        let same = own.iter().find(|lease| lease.number == lock.number)?;
        Some(same.can_finish? && all)
    })
}

/// Advises a Primary that lacks the rewind's data. The node `able` has that data. `silent_owner`
/// has begun the rewind, and its state is unknown.
fn without_data(
    config: &Config,
    primary: &str,
    able: Option<&str>,
    silent_owner: Option<&str>,
) -> Advice {
    let text =
        |way: &str| format!("{primary} lacks the data to finish an interrupted rewind, but {way}");
    let way = match (able, silent_owner) {
        (Some(node), _) if config.failover.is_some() => {
            let text = text(&format!("{node} has it: move there, and then finish it"));
            return Advice::replctl(config, primary, text, &format!("move {node}"));
        }
        (Some(node), _) => format!(
            "{node} has it: make that node the Primary (replctl move {node} prints the steps)"
        ),
        (None, Some(node)) => {
            format!("{node} may have it: make that node the Primary once it is up")
        }
        (None, None) => {
            "you can repeat it with replctl rewind --to and a point from replctl points".to_owned()
        }
    };
    Advice::manual(primary, text(&way))
}
