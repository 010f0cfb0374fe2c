//! The process of `replctl auto-failover`: its start, its main loop and its end.

use std::time::Duration;

use replicator::io::AdminCommand;
use replicator::types::Epoch;
use supervisor::{
    Action, Cleanup, Kind, Memory, Moment, Move, Observation, Owner, PeerReport, Reply,
    Reservation, Route, Run, Supervisor,
};

use super::instance::{Instance, Stage};
use super::news::News;
use super::repld::Published;
use super::sleep::Sleep;
use super::status::answers;
use super::{Context, Host, nanos};
use crate::rng::Rng;
use crate::service::cloud::Program;
use crate::world::{Cluster, node_id};

/// A request to `repld`: the id of its command, and the boot of the process that has received it.
type Asked = Option<(u64, u64)>;

pub(crate) struct Driver {
    pub(crate) machine: Supervisor,
    pub(crate) began: u64,
    pub(crate) news: News,
    sleep: Sleep,
    /// Until this time the first step waits for a status.
    first_step_by: Option<Moment>,
    has_orders: bool,
    planned: Option<Move>,
    promotion: Asked,
    demotion: Asked,
    is_counting: bool,
    pub(crate) program: Option<Program>,
    /// Whether the provider's last answer has named another owner, or none.
    pub(crate) told_elsewhere: bool,
    /// Set by SIGTERM: the time for which the host then stays down.
    pub(crate) shutdown_ns: Option<u64>,
}

impl Host {
    pub(super) fn start_supervisor(&mut self, c: &Cluster, memory: Option<Memory>) {
        c.trace(|| format!("host {} starts its supervisor", self.cx.me));
        let machine = Supervisor::new(self.cx.setup.settings(self.cx.me), memory);
        self.network.forget_goal();
        if let Some(instance) = self
            .instance
            .as_mut()
            .filter(|_| self.cx.setup.is_declared())
        {
            instance.adopt(c.now);
        }
        self.driver = Some(Box::new(Driver {
            first_step_by: Some(machine.first_step_by(self.cx.moment(c))),
            has_orders: machine.orders().is_some(),
            machine,
            began: c.now,
            news: News::default(),
            sleep: Sleep::default(),
            planned: None,
            promotion: None,
            demotion: None,
            is_counting: false,
            program: None,
            told_elsewhere: false,
            shutdown_ns: None,
        }));
    }

    /// Executes a new program in place, if the supervisor can pass its state on.
    pub(crate) fn replace_supervisor(&mut self, c: &Cluster) -> bool {
        let driver = self
            .driver
            .as_ref()
            .filter(|driver| self.is_supervised(c.now) && driver.shutdown_ns.is_none());
        let Some(memory) = driver.and_then(|driver| driver.machine.memory()) else {
            return false;
        };
        let text = serde_json::to_string(&memory).expect("the state has a text");
        self.start_supervisor(c, serde_json::from_str(&text).expect("the text is valid"));
        true
    }

    /// Kills the supervisor. The next one starts after `pause_ns`.
    pub(crate) fn kill_supervisor(&mut self, c: &mut Cluster, pause_ns: u64) {
        c.trace(|| format!("host {} loses its supervisor", self.cx.me));
        (self.driver, self.cx.troubles.no_supervisor) = (None, c.now + pause_ns);
        if let Some(mut instance) = self
            .instance
            .take_if(|_| self.cx.setup.kind == Kind::Command)
        {
            instance.device.fail(c);
        }
    }

    /// Returns whether the supervisor's main loop runs.
    pub(crate) fn is_supervised(&self, now: u64) -> bool {
        self.cx.troubles.let_supervisor_run(now)
            && self
                .driver
                .as_ref()
                .is_some_and(|driver| driver.first_step_by.is_none())
    }

    /// Lets the supervisor of host `me` take a step if it wakes, and returns its actions.
    pub(crate) fn decide(hosts: &mut [Self], me: usize, c: &Cluster, rng: &mut Rng) -> Vec<Action> {
        let cx = hosts[me].cx;
        let Some(mut driver) = hosts[me]
            .driver
            .take_if(|_| cx.troubles.let_supervisor_run(c.now))
        else {
            return Vec::new();
        };
        driver.news.poll_status(c, &cx, rng);
        driver
            .news
            .poll_peers(c, &cx, hosts, driver.machine.needs_sightings());
        driver.news.ping(c.now, &cx);
        let is_first = driver
            .first_step_by
            .take_if(|by| driver.news.status_at().is_some() || cx.moment(c) >= *by)
            .is_some();
        let (host, mut actions) = (&mut hosts[me], Vec::new());
        if driver.first_step_by.is_none()
            && let seen = host.observe(&mut driver, is_first, c, rng)
            && let Some(seen) = driver.sleep.wake(
                seen,
                host.needs_address(),
                driver.machine.deadline(),
                c.now,
                &cx,
                rng,
            )
        {
            if let Some(Reply::Owner(owner)) = seen.reply {
                driver.told_elsewhere = owner != Owner::Here;
            }
            actions = driver.machine.step(seen);
            driver.machine.assert_deadline(&actions);
            if cx.setup.is_declared() {
                let needs_address = host.needs_address();
                host.network
                    .expose(c, &cx, driver.machine.exposure(), needs_address);
            }
            if answers(c, me, me) {
                host.repld.published = Some(driver.publish(c.now, &cx));
            }
        }
        host.driver = Some(driver);
        actions
    }

    fn needs_address(&self) -> bool {
        self.instance
            .as_ref()
            .is_some_and(|instance| instance.needs_address)
    }

    fn observe(
        &mut self,
        driver: &mut Driver,
        is_first: bool,
        c: &Cluster,
        rng: &mut Rng,
    ) -> Observation {
        let (cx, me) = (&self.cx, self.cx.me);
        let mut seen = driver.news.observe(c, cx);
        if answers(c, me, me) {
            driver.has_orders = true;
            driver.planned = self.repld.planned.clone().map(|(planned, _)| planned);
        }
        driver
            .news
            .orders_of_peers()
            .for_each(|orders| self.repld.merge_orders(orders));
        seen.orders = driver.has_orders.then_some(self.repld.orders);
        seen.planned.clone_from(&driver.planned);
        let is_open = |(id, boot)| c.nodes[me].boot == boot && !c.admin_results.contains_key(&id);
        seen.is_promoting = driver.promotion.is_some_and(is_open);
        seen.is_demoting = driver.demotion.is_some_and(is_open);
        seen.shuts_down = driver.shutdown_ns.is_some();
        seen.reply = driver
            .program
            .as_ref()
            .and_then(|program| program.reply(c.now));
        driver.program.take_if(|_| seen.reply.is_some());

        let limit = seen.now.after(Duration::from_nanos(cx.setup.lease_ns()));
        seen.reservation = self.repld.reservation.map(|file| Reservation {
            until: file.until.min(limit),
            ..file
        });
        match &mut self.instance {
            Some(instance) => seen.service = instance.observe(c, cx, &self.network, rng),
            // A new driver first stops the units that run on the host's own files.
            None if is_first && cx.setup.is_declared() => seen.service.run = Run::Stopping,
            None if !self.network.is_cleared() => seen.service.cleanup = Cleanup::Flushes,
            None => {}
        }
        if cx.troubles.calls.is_some() && std::mem::take(&mut driver.is_counting) {
            seen.service.count = Some(Ok(cx.troubles.has_calls(c.now).into()));
        }
        self.instance
            .take_if(|instance| instance.stage == Stage::Ended);
        if cx.setup.is_declared() {
            self.network
                .describe(c.now, &cx.troubles, &mut seen.service);
        }
        seen
    }

    pub(crate) fn act(&mut self, c: &mut Cluster, action: &Action, rng: &mut Rng) {
        let (me, driver) = (
            self.cx.me,
            self.driver.as_mut().expect("the supervisor runs"),
        );
        let ask =
            |c: &mut Cluster, command| c.up(me).then(|| (c.admin(me, command), c.nodes[me].boot));
        match *action {
            Action::Log(_) | Action::Warn(_) | Action::Reload(_) => {}
            Action::CountCalls => driver.is_counting = true,
            Action::Call(call) => {
                let open = driver.program.replace(Program::start(call, c.now));
                assert!(open.is_none(), "A14: host {me} runs two calls");
            }
            Action::CancelCall => driver.program = None,
            Action::Promote(timeout) => {
                let deadline = c.deadline(me, nanos(timeout));
                driver.promotion = ask(c, AdminCommand::Promote { deadline });
            }
            Action::Demote => driver.demotion = ask(c, AdminCommand::Demote),
            Action::ReportExit(epoch) => {
                for other in 0..c.nodes.len() {
                    if other != me && answers(c, me, other) {
                        c.admin(
                            other,
                            AdminCommand::TermEnded {
                                peer: node_id(me),
                                epoch: Epoch(epoch),
                            },
                        );
                    }
                }
            }
            Action::Start(epoch) => {
                self.instance = Some(Instance::start(c, &self.cx, epoch));
                self.inform_core(c);
            }
            _ => {
                if let Some(instance) = &mut self.instance {
                    instance.act(c, &self.cx, action, rng);
                }
            }
        }
    }
}

impl Driver {
    fn publish(&self, now: u64, cx: &Context) -> Published {
        let report = self.machine.report();
        Published {
            at: now,
            report: PeerReport {
                phase: report.phase,
                trouble: report.trouble.clone(),
                failure: report.failure.clone(),
                has_failed: report.has_failed,
                has_address: matches!(report.routing, Some((Route::Stray, _))),
                gateway: self.news.gateway(),
                networks: self.news.networks(now, cx),
                ..PeerReport::default()
            },
            ready_in_epoch: report.ready_in_epoch,
            accepted_move: self.planned.clone().filter(|_| report.accepts_move),
        }
    }
}
