//! The finding for an unfinished rewind.

use super::Code;
use crate::admin::{Advice, Finding, Severity, WriteLeaseStatus};
use crate::config::Config;

/// Returns the finding if one of the leases belongs to a rewind. Without a Primary it has no
/// advice, because only a Primary accepts the commands.
pub(crate) fn unfinished(
    config: &Config,
    leases: &[WriteLeaseStatus],
    primary: Option<&str>,
) -> Option<Finding> {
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
    let remedy = format!(
        "if it was interrupted, run replctl rewind --finish or replctl rewind --abandon on {}",
        primary.unwrap_or("the next Primary")
    );
    let steps = |host| {
        let step = |text, arguments| {
            Advice::replctl(config, host, text, arguments).confirmed(&config.resource)
        };
        let mut finish = step("if the rewind no longer runs, finish it", "rewind --finish");
        if owner != primary {
            finish = finish.losing(format!(
                "more changes than planned, if {host} has only an earlier point"
            ));
        }
        let abandon = step(
            "only if the rewind is not wanted, or no host can finish it, abandon it",
            "rewind --abandon",
        );
        let loss = format!("the file systems, if {host} lacks the mark from before the rewind");
        [finish, abandon.losing(loss)]
    };
    let finding = Finding::new(Code::Rewinding, Severity::Degraded, text, remedy);
    Some(Finding {
        // The lock is the same on all nodes, so it makes none of them a worse choice.
        spares_service: true,
        ..finding.with_advice(primary.into_iter().flat_map(steps))
    })
}
