//! Starts the service again after a rewind that was killed while no volume was locked.

use repl_base::Failure;
use repl_base::procedure::{Process, Rescue, Runtime};
use repl_base::ui::when::Clock;
use repl_cluster::admin::client::status_of;
use repl_cluster::manager::admin::placement::{Orders, Switch};
use repl_operate::relocate::orders;

use super::site::{Site, lock_path};

fn stored(site: &Site<'_>) -> Result<Orders, Failure> {
    orders::stored(site.node).ok_or(Failure::UnexpectedAnswer)
}

/// Returns the runtime whose rescue lifts the stop with this `version`.
fn runtime(site: &Site<'_>, version: u64) -> Process<'static> {
    let args = ["rewind", "--abandon", "--rescue", &version.to_string()];
    Process {
        confirm: &|_| Ok(()),
        rescue: Rescue::of_replctl(site.config, site.node, &args, &lock_path(site.node)),
    }
}

/// Arms the rescue, and stops the service.
pub(super) fn stop_service(site: &Site<'_>) -> Result<String, Failure> {
    let found = stored(site)?.stopped;
    let own = found.set(true, Clock::system().now().0);
    // The operator may have stopped the service while the question was open.
    if !found.is_on {
        runtime(site, own.version).arm_rescue()?;
    }
    orders::give_stop(site.config, site.node, own, site.timeout.as_secs())
}

pub(super) fn disarm(site: &Site<'_>) -> Result<(), Failure> {
    runtime(site, 0).disarm_rescue()
}

/// Runs `rewind --rescue`. After a failure, its unit tries again.
pub(super) fn run(site: &Site<'_>, version: u64) -> Result<(), Failure> {
    let (own, report) = (
        Switch {
            version,
            is_on: true,
        },
        status_of(site.node)?,
    );
    // A node without a Primary may have missed the start or the end of the rewind.
    let is_locked = report
        .primary
        .as_ref()
        .map(|_| report.rewinds().next().is_some());
    if lifts(own, stored(site)?, is_locked)? {
        let effect = orders::lift_stop(site.config, site.node, own, site.timeout.as_secs())?;
        eprintln!("replctl: {effect}");
    }
    Ok(())
}

fn lifts(own: Switch, orders: Orders, is_locked: Option<bool>) -> Result<bool, Failure> {
    if orders.stopped > own || orders.maintenance.is_on {
        return Ok(false);
    }
    let unknown = || failed!("no node is Primary yet: see replctl status --all");
    is_locked.map(|is_locked| !is_locked).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_stop_of_whole_volumes_is_lifted() {
        let (off, own) = (Switch::default(), Switch::default().set(true, 7));
        for (stopped, maintenance, is_locked, expected) in [
            (own, off, Some(false), Some(true)),
            (off, off, Some(false), Some(true)),
            (own, off, Some(true), Some(false)),
            (own, off, None, None),
            (own, own, Some(false), Some(false)),
            (own.set(true, 0), off, Some(false), Some(false)),
        ] {
            let orders = Orders {
                maintenance,
                stopped,
            };
            assert_eq!(lifts(own, orders, is_locked).ok(), expected, "{orders:?}");
        }
    }
}
