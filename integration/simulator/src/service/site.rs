//! A cluster with its hosts. The cores run event by event, and the hosts in irregular ticks.

use std::collections::BTreeMap;

use supervisor::Action;

use super::checks::Checkers;
use super::cloud::Cloud;
use super::host::Host;
use super::moves::Mover;
use super::setup::{Setup, host_named};
use crate::rng::Rng;
use crate::world::{Cluster, SECOND};

/// The time for which the service must work to count as back.
const SETTLED_NS: u64 = 7 * SECOND;

pub(super) struct Site {
    pub(super) setup: Setup,
    pub(super) c: Cluster,
    /// One for each node.
    pub(super) hosts: Vec<Host>,
    pub(super) cloud: Cloud,
    /// The time until which each link between two nodes is cut.
    cuts: BTreeMap<(usize, usize), u64>,
    mover: Option<Mover>,
    checks: Checkers,
    rng: Rng,
}

impl Site {
    /// Returns a site whose service works.
    pub(super) fn new(seed: u64, mut setup: Setup, trace: bool) -> Self {
        setup.bad_events_percent = Rng::stream(seed, "events").pick(&[0, 10, 50, 100]);
        let mut rng = Rng::stream(seed, "hosts");
        let mut c = Cluster::new(seed, setup.options(&mut rng));
        c.tracing = trace;
        c.trace(|| format!("{setup:?}"));
        c.run_for(SECOND / 2);
        c.promote(rng.index(setup.hosts), 20 * SECOND)
            .expect("the first promotion succeeds");
        let hosts = (0..c.nodes.len()).map(|me| Host::new(me, setup)).collect();
        let mut site = Self {
            setup,
            c,
            hosts,
            cloud: Cloud::new(seed),
            cuts: BTreeMap::new(),
            mover: None,
            checks: Checkers::default(),
            rng,
        };
        site.settle(30 * SECOND);
        site
    }

    /// Cuts the link from one node to another. Both directions heal together.
    pub(super) fn cut(&mut self, from: usize, to: usize, until: u64) {
        self.c.cut(from, to);
        let end = self.cuts.entry((from.min(to), from.max(to))).or_default();
        *end = until.max(*end);
    }

    /// Returns whether the move is announced.
    pub(super) fn begin_move(&mut self, from: usize, to: usize) -> bool {
        if self.mover.is_some() {
            return false;
        }
        self.mover = Mover::announce(&self.c, &mut self.hosts, from, to);
        self.mover.is_some()
    }

    fn tick(&mut self) {
        let elapsed_ns = self
            .rng
            .between(self.setup.tick_ns() / 2, self.setup.tick_ns());
        self.c.run_for(elapsed_ns);
        let now = self.c.now;
        for ((a, b), _) in self.cuts.extract_if(.., |_, until| now >= *until) {
            self.c.heal_link(a, b);
        }
        self.mover
            .take_if(|mover| mover.advance(&self.c, &mut self.hosts));
        self.checks
            .on_tick(&self.c, &self.hosts[..self.setup.hosts], &self.cloud);
        self.cloud.advance(&self.c, &mut self.hosts);
        for host in &mut self.hosts {
            host.advance(&mut self.c, elapsed_ns, &mut self.rng);
        }
        for me in 0..self.setup.hosts {
            for action in Host::decide(&mut self.hosts, me, &self.c, &mut self.rng) {
                self.c.trace(|| format!("host {me} decides {action:?}"));
                self.checks.on_action(&self.c, &self.hosts, me, &action);
                if let Action::MoveTo(to) | Action::MoveWhenIdle(to) = &action {
                    self.begin_move(me, host_named(to));
                } else {
                    self.hosts[me].act(&mut self.c, &action, &mut self.rng);
                }
            }
        }
    }

    /// Runs until a condition holds, for at most `limit_ns`. Returns whether the condition holds.
    pub(super) fn run_until(
        &mut self,
        limit_ns: u64,
        mut holds: impl FnMut(&Self) -> bool,
    ) -> bool {
        let end = self.c.now + limit_ns;
        while self.c.now < end {
            self.tick();
            if holds(self) {
                return true;
            }
        }
        false
    }

    pub(super) fn run_for(&mut self, time_ns: u64) {
        self.run_until(time_ns, |_| false);
    }

    /// Returns the host on which the service works.
    pub(super) fn server(&self) -> Option<usize> {
        self.hosts
            .iter()
            .position(|host| host.working(&self.c).is_some())
    }

    /// Waits until the service works steadily, and all nodes have caught up.
    pub(super) fn settle(&mut self, limit_ns: u64) {
        let mut since = self.c.now;
        let has_settled = self.run_until(limit_ns, |site| {
            let is_routed = |host| {
                !site.setup.has_provider
                    || (site.cloud.owner == Some(host) && site.cloud.pending.is_empty())
            };
            if !site
                .server()
                .is_some_and(|host| site.c.fed(host) && is_routed(host))
            {
                since = site.c.now;
            }
            site.c.now >= since + SETTLED_NS
        });
        for host in self.hosts.iter().filter(|_| !has_settled) {
            let (me, report) = (
                host.cx.me,
                host.driver.as_ref().map(|driver| driver.machine.report()),
            );
            self.c.trace(|| {
                format!(
                    "host {me}: {report:?} {:?} {:?}",
                    host.instance, self.c.nodes[me].view
                )
            });
        }
        assert!(
            has_settled,
            "the service does not return after the faults have ended"
        );
    }
}
