//! Checks whether this host could start the service, so that a fault shows before the failover.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use repl_base::system::systemd::bus::Stamp;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::impairment::unfit;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::{containers, units};

use crate::network::interfaces;
use crate::wake::Latest;

/// The longest pause between two checks.
const PERIOD: Duration = Duration::from_secs(10);
/// How long units count as usable without a signal. A standby's systemd loads them for each question.
const UNITS_FULL_LOOK: Duration = Duration::from_secs(60);
/// How long the last answer of systemd counts while it gives no new one.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Returns why this host could not start the service, as far as that shows without the volumes.
pub fn obstacles(declared: &ServiceConfig) -> Vec<Problem> {
    [
        unplaced(declared),
        units::unusable(&declared.units).unwrap_or_else(|why| vec![why]),
        containers::obstacles(&declared.units),
    ]
    .concat()
}

/// Describes each network beside the phones' in which this host has no link. None is an obstacle.
pub fn missing_links(declared: &ServiceConfig) -> Vec<Problem> {
    let links = interfaces::other_links(declared).into_iter();
    let faults = links.filter_map(|(name, own)| Some((name, own.link_fault?)));
    faults
        .map(|(name, why)| {
            Problem::warning(
                Code::NoNetwork,
                format!("this host does not reach the network {name}"),
            )
            .fix(why)
        })
        .collect()
}

/// Describes each of the phones' addresses that has no interface.
fn unplaced(declared: &ServiceConfig) -> Vec<Problem> {
    let named = declared.interface.as_deref();
    declared
        .phone_addresses()
        .iter()
        .filter_map(|address| interfaces::find(*address, named).err())
        .map(no_link)
        .collect()
}

/// `fault` names the interface, and has the remedy.
pub(super) fn no_link(fault: String) -> Problem {
    unfit("it has no link to the phones").fix(fault)
}

/// The last answer about the units, and since when systemd has given no new one.
#[derive(Default)]
struct Answer {
    last: Option<Vec<Problem>>,
    silent_since: Option<Instant>,
}

impl Answer {
    /// Returns the obstacles. A failure is one only if it lasts, or if no answer has come before it.
    fn after(&mut self, result: Result<Vec<Problem>, Problem>, now: Instant) -> Vec<Problem> {
        match result {
            Ok(found) => {
                self.silent_since = None;
                self.last.insert(found).clone()
            }
            Err(why) => {
                let is_passing = now < *self.silent_since.get_or_insert(now) + SILENCE_MAX;
                self.last
                    .clone()
                    .filter(|_| is_passing)
                    .unwrap_or(vec![why])
            }
        }
    }
}

/// Repeats the check on a thread, until this value is dropped.
pub(super) struct Readiness(Arc<Latest<Option<Problem>>>);

impl Readiness {
    pub(super) fn watch(declared: &ServiceConfig, run_dir: &Path) -> Result<Self, String> {
        let first = Arc::new(Latest::default());
        let owner = Arc::downgrade(&first);
        containers::facts::watch(declared, run_dir, move || owner.strong_count() > 0)?;
        let (declared, wanted) = (declared.clone(), Arc::downgrade(&first));
        repl_base::system::step::spawn("readiness", move || {
            let (mut usable, mut answer) = (None::<Stamp>, Answer::default());
            let mut engines = containers::ObstacleCache::default();
            while let Some(first) = wanted.upgrade() {
                let stamp = Stamp::now();
                let mut found = unplaced(&declared);
                if !usable.is_some_and(|usable| usable.is_current(UNITS_FULL_LOOK)) {
                    found.extend(answer.after(units::unusable(&declared.units), Instant::now()));
                    usable = (found.is_empty() && answer.silent_since.is_none()).then_some(stamp);
                }
                let found = found.into_iter().next();
                first.set(found.or_else(|| engines.first_obstacle(&declared.units)));
                stamp.await_change(PERIOD);
            }
        })?;
        Ok(Self(first))
    }

    pub(super) fn first_obstacle(&self) -> Option<Problem> {
        self.0.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_systemd_is_an_obstacle_only_if_that_lasts_or_nothing_is_known() {
        let (mut answer, began) = (Answer::default(), Instant::now());
        for (at_s, result, obstacles) in [
            (0, None, "silent"),
            (10, Some("masked"), "masked"),
            (100, None, "masked"),
            (129, None, "masked"),
            (130, None, "silent"),
            (140, Some(""), ""),
            (200, None, ""),
        ] {
            let result = result
                .map(|found| vec![unfit(found)])
                .ok_or(unfit("silent"));
            let found = answer.after(result, began + Duration::from_secs(at_s));
            assert_eq!(found, [unfit(obstacles)], "at {at_s} s");
        }
    }
}
