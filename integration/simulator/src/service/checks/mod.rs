//! The checkers of the supervisor. They judge by the model and the cores, and never by the
//! observations that the supervisor was given.

mod exclusion;
mod facts;
mod reasons;
mod reports;
mod routing;

use supervisor::Action;

use super::cloud::Cloud;
use super::host::Host;
use super::setup::host_named;
use crate::world::Cluster;
use exclusion::Exclusion;
use facts::Facts;
use reports::Reports;
use routing::Routing;

#[derive(Default)]
pub(super) struct Checkers {
    facts: [Facts; 3],
    exclusion: Exclusion,
    reports: Reports,
    routing: Routing,
}

impl Checkers {
    /// Checks the state that has lasted since the previous tick.
    pub(super) fn on_tick(&mut self, c: &Cluster, hosts: &[Host], cloud: &Cloud) {
        for (host, facts) in hosts.iter().zip(&mut self.facts) {
            facts.follow(c, host);
            if host.cx.setup.has_provider {
                self.routing.check(c, host, cloud);
            }
        }
        self.exclusion.check(c, hosts, &self.facts);
        self.reports.check(c, hosts);
    }

    /// Checks an action before it takes effect.
    pub(super) fn on_action(&mut self, c: &Cluster, hosts: &[Host], me: usize, action: &Action) {
        self.facts[me].follow(c, &hosts[me]);
        if hosts[me].cx.setup.has_provider {
            self.routing.check_action(&hosts[me], action);
        }
        if matches!(action, Action::MoveTo(to) if self.routing.explains_move(me, host_named(to), c.now))
        {
            return;
        }
        reasons::check(c, &hosts[me], &self.facts, action);
    }
}
