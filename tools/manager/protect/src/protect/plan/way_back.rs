//! Decides how the service comes back after an interruption.
//!
//! `auto-failover` is always safe, because it needs the lease and obeys the operator's orders. The
//! local units start only with the newest data, and only if no other host can run the service.

use repl_cluster::manager::admin::inventory::Step as Stage;

use super::{Plan, check_orders, forward, is_shared, revert, server};
use crate::protect::facts::{Facts, Milestone, Progress};
use crate::protect::step::{Change, Steps};

/// `again` is the command that continues the interrupted one.
pub(in crate::protect) fn way_back(facts: &Facts, again: &str) -> Plan {
    let (progress, mut steps) = (facts.progress, Steps::default());
    let advice = format!("Fix any error above, and run `{again}` to continue");
    let stay = || Plan::new(Vec::new(), &advice);
    let resume = |mut steps: Steps, enables| {
        if !facts.has_section {
            return stay();
        }
        // Under an order, the mounts may be the operator's.
        let releases = facts.order.is_none();
        steps.then([Change::ResumeSupervisor { enables, releases }]);
        let outcome =
            format!("The volumes still have the data, and auto-failover runs again. {advice}");
        Plan::new(steps.0, outcome)
    };
    match progress.stage {
        Stage::Idle | Stage::Protected | Stage::Restoring => stay(),
        Stage::Copying | Stage::Starting | Stage::Joining if progress.was_supervised => {
            resume(steps, false)
        }
        Stage::Leaving | Stage::Returning if progress.was_supervised => resume(steps, true),
        Stage::Joining | Stage::Leaving => stay(),
        stage if server(facts).is_some() => {
            // The local directories are old from now on.
            let stage = if stage == Stage::Returned {
                Stage::Returning
            } else {
                stage
            };
            steps.then([Change::Record(Progress {
                stage,
                was_supervised: true,
                ..progress
            })]);
            resume(steps, true)
        }
        _ if stays_on_volumes(facts) => {
            if facts.order.is_some() {
                return resume(steps, true);
            }
            forward::add_start(facts, &mut steps);
            let outcome = forward::outcome(facts);
            Plan::new(
                steps.0,
                format!("The setup is complete nevertheless. {outcome}"),
            )
        }
        _ if is_overtaken(facts) => {
            let outcome = format!(
                "A later command has changed this host, so it stays as it is. Run `{again}` to continue"
            );
            Plan::new(Vec::new(), outcome)
        }
        Stage::Copying | Stage::Starting | Stage::Returning | Stage::Returned => {
            match check_orders(facts) {
                Ok(()) => to_local(facts),
                Err(why) => Plan::new(
                    Vec::new(),
                    format!("Nothing was taken back, because {why}. Then run `{again}`"),
                ),
            }
        }
    }
}

/// Whether a first `protect` is completed instead of taken back.
fn stays_on_volumes(facts: &Facts) -> bool {
    let progress = facts.progress;
    // Without a quorum the data cannot come back, and `auto-failover` waits for one.
    facts.supervisor.serves_all
        || progress.stage == Stage::Starting && (progress.can_start || !facts.has_quorum)
}

/// Whether the operator has reversed a step of the return to the local directories.
fn is_overtaken(facts: &Facts) -> bool {
    let (progress, is_supervised) = (facts.progress, facts.supervisor.is_in_use);
    let was_section_removed = progress.adds_section || progress.stage == Stage::Returned;
    facts.has_section
        && match facts.milestone {
            Milestone::None => false,
            Milestone::Stopped => is_supervised,
            Milestone::Back => is_supervised || was_section_removed,
        }
}

fn to_local(facts: &Facts) -> Plan {
    let (progress, mut steps, is_shared) = (facts.progress, Steps::default(), is_shared(facts));
    let may_have_served =
        facts.has_section && (facts.supervisor.is_in_use || facts.has_published && is_shared);
    match progress.stage {
        _ if facts.milestone == Milestone::Back => revert::add_clean_up(facts, &mut steps),
        Stage::Returning if facts.milestone == Milestone::Stopped => {
            steps.then([Change::Record(Progress {
                is_shared,
                ..progress
            })]);
            revert::add_return_after_stop(facts, is_shared, &mut steps);
        }
        Stage::Copying if !may_have_served => revert::add_abandon(facts, &mut steps),
        Stage::Returned => revert::add_finish(facts, &mut steps),
        _ => revert::add_return(
            facts,
            Progress {
                is_shared,
                ..progress
            },
            &mut steps,
        ),
    }
    let outcome = match progress.was_supervised {
        true => "The revert is complete nevertheless",
        false => "The service uses its local directories, as before",
    };
    Plan {
        summary: "That step did not finish. Returning to the local directories:".to_owned(),
        ..Plan::new(steps.0, outcome)
    }
}
