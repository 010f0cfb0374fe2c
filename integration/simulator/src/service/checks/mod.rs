//! The checkers of the supervisor. They judge by the model and the cores, and never by the
//! observations that the supervisor was given.

mod exclusion;
mod facts;
mod reasons;
mod reports;

use supervisor::Action;

use super::host::Host;
use crate::world::Cluster;
use exclusion::Exclusion;
use facts::Facts;
use reports::Reports;

#[derive(Default)]
pub(super) struct Checkers {
    facts: [Facts; 3],
    exclusion: Exclusion,
    reports: Reports,
}

impl Checkers {
    /// Checks the state that has lasted since the previous tick.
    pub(super) fn on_tick(&mut self, c: &Cluster, hosts: &[Host]) {
        for (host, facts) in hosts.iter().zip(&mut self.facts) {
            facts.follow(c, host);
        }
        self.exclusion.check(c, hosts, &self.facts);
        self.reports.check(c, hosts);
    }

    /// Checks an action before it takes effect.
    pub(super) fn on_action(&mut self, c: &Cluster, hosts: &[Host], me: usize, action: &Action) {
        self.facts[me].follow(c, &hosts[me]);
        reasons::check(c, &hosts[me], &self.facts, action);
    }
}
