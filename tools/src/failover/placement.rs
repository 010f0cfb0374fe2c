//! Applies the rules for whether and where the service runs. None of them overrides the lease.
//!
//! [`peers`] and [`gateway`] collect the facts. [`permission`] and [`choice`] decide, without I/O.

mod choice;
mod gateway;
mod peers;
mod permission;

use std::thread::JoinHandle;
use std::time::Duration;

use nbd_server::admin::Status;
use nbd_server::admin::service::{Phase, ServiceReport};
use nbd_server::config::Config;
use nbd_server::internal::admin::placement::{Fitness, Orders};

use super::handover::Duty;
use super::news::Answer;
use super::{Keeper, Moment, Standing, say};
use crate::{Failure, relocate};
use choice::Choice;
use gateway::Gateway;
use peers::{Answers, Peers};
pub(super) use permission::Permission;

/// The pause after an attempt to move the service to a host that has the gateway.
const MOVE_PAUSE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Placement {
    pub(super) permission: Permission,
    peers: Peers,
    answers: Answers,
    gateway: Gateway,
    /// Whether the last report showed a running service.
    runs_here: bool,
    /// Whether the last report named something that this host lacks for the service.
    has_obstacle: bool,
    /// Whether a rewind has locked a volume of the service. A start would fail on every host.
    awaits_rewind: bool,
    /// The thread that begins a move, and then pauses.
    mover: Option<JoinHandle<()>>,
}

impl Placement {
    pub(super) fn start(config: &Config) -> Result<Self, Failure> {
        let placement = Self::default();
        if let Some(service) = &config.service
            && let Some(address) = service.gateway
        {
            let started = placement.gateway.watch(address, service.interface.clone());
            started.map_err(|error| Failure::Failed(format!("cannot start a thread: {error}")))?;
        }
        Ok(placement)
    }

    pub(super) fn allows_start(&self, now: Moment) -> bool {
        !self.answers.are_incomplete && !self.awaits_rewind && self.permission.allows_start(now)
    }

    fn runs_anywhere(&self) -> bool {
        self.runs_here || self.answers.reports.values().any(ServiceReport::works)
    }
}

fn log_changes(old: Orders, new: Orders) {
    match (old.maintenance.is_on, new.maintenance.is_on) {
        (false, true) => say("maintenance is on: no promotion, move or restart until it ends"),
        (true, false) => say("maintenance is off"),
        _ => {}
    }
    match (old.stopped.is_on, new.stopped.is_on) {
        (false, true) => say("an operator has stopped the service on all hosts"),
        (true, false) => say("an operator has started the service again"),
        _ => {}
    }
}

impl Keeper<'_> {
    /// Whether an operator has run `replctl maintenance on`.
    pub(super) fn in_maintenance(&self) -> bool {
        self.placement.permission.orders().maintenance.is_on
    }

    /// Collects the orders and the peers' reports.
    pub(super) fn follow_orders(
        &mut self,
        answer: Option<&Answer>,
        standing: Standing,
        now: Moment,
    ) {
        let placement = &mut self.placement;
        if let Some(answer) = answer {
            let mut locked = answer.rewinding.iter();
            let awaits = locked.any(|volume| self.config.service_may_use(volume));
            if !std::mem::replace(&mut placement.awaits_rewind, awaits) && awaits {
                say("a volume is being rewound: the service cannot start until that ends");
            }
        }
        let (old, stored) = (placement.permission.orders(), self.reporter.view().orders);
        let has_orders = stored.is_some() || placement.permission.has_orders();
        let status = answer.filter(|_| has_orders).map(|answer| &*answer.status);
        placement.peers.follow(self.config, self.node, status, now);
        placement.answers = placement
            .peers
            .exchange(old.merged(stored.unwrap_or(old)), now);
        if has_orders {
            log_changes(old, placement.answers.orders);
            placement
                .permission
                .follow_orders(placement.answers.orders, now);
        } else {
            placement.answers.are_incomplete = answer.is_some_and(|answer| answer.stores_orders);
        }
        let runs = placement.runs_anywhere();
        placement.permission.follow_service(runs, now);
        let is_current = answer.is_some_and(|answer| self.asked.is_seen_at(answer.at));
        if self.service.is_wanted() {
            placement.permission.on_started();
        } else if is_current && !matches!(standing, Standing::Primary { .. }) {
            placement.permission.on_secondary();
        }
    }

    /// Applies the orders, the hosts' fitness and a planned move. Returns the standing that this
    /// node acts on.
    pub(super) fn place(&mut self, status: &Status, standing: Standing, now: Moment) -> Standing {
        let waits = self.in_maintenance() || self.placement.answers.are_incomplete;
        let standing = match (standing, self.choice(status)) {
            (Standing::Fit { .. } | Standing::Early { .. }, _) if waits => Standing::Secondary,
            (Standing::Fit { .. }, Some(choice)) => Standing::Fit {
                place: choice.place(self.former.as_deref()),
            },
            _ => standing,
        };
        // A move from before the maintenance is completed, or the service would stay down.
        match self
            .handover
            .duty(self.reporter.view(), status, standing, now)
        {
            Duty::None => standing,
            Duty::Wait => Standing::Secondary,
            Duty::TakeOver(first) => {
                self.not_before = now;
                first
            }
            Duty::Release(to) => {
                if !std::mem::replace(&mut self.giving_up, true) {
                    say(&format!(
                        "moving to {to}: stopping the service and demoting this node"
                    ));
                }
                standing
            }
        }
    }

    fn fitness(&self, status: Option<&Status>) -> Fitness {
        let is_able = !self.giving_up && !self.placement.has_obstacle;
        let ready = status.filter(|status| is_able && choice::is_ready(status));
        Fitness {
            ready_in_epoch: ready.map(|status| status.epoch),
            gateway: self.placement.gateway.reach(),
            has_failed: self.placement.permission.has_failed(),
        }
    }

    /// Returns `None` for a `unit` or a `command`, whose hosts may run versions without a fitness.
    fn choice<'a>(&'a self, status: &'a Status) -> Option<Choice<'a>> {
        Some(Choice {
            prefer: self.config.service.as_ref()?.prefer.as_deref(),
            status,
            own: self.fitness(Some(status)),
            reports: &self.placement.answers.reports,
        })
    }

    /// Whether a Primary that stays shows a stable service. With `[service]` a Primary also stays
    /// while it retries.
    pub(super) fn is_term_stable(&self) -> bool {
        self.config.service.is_none() || self.placement.runs_anywhere()
    }

    pub(super) fn add_placement(
        &mut self,
        report: &mut ServiceReport,
        status: Option<&Status>,
        now: Moment,
    ) {
        self.placement.has_obstacle = report.obstacle.is_some();
        let permission = &self.placement.permission;
        if report.phase == Phase::Running && permission.is_unit_inactive(now) {
            report.phase = Phase::Stopped;
        }
        let pause = permission.retry_pause().filter(|_| !self.giving_up);
        report.retry_pause_s = pause.map(|pause| pause.as_secs());
        (report.orders, report.fitness) = (Some(permission.orders()), self.fitness(status));
        self.placement.runs_here = report.works();
    }

    /// Handles a service that has ended without being asked to.
    pub(super) fn on_end(&mut self, how: &str, now: Moment) {
        // The unit stays wanted, because the lease must stop it if an operator starts it again.
        let is_unit = self.config.service.is_none() && self.service.is_wanted();
        if is_unit && self.placement.permission.excuses_inactive_unit(now) {
            return;
        }
        say(how);
        if !self.early.has_ended(now) {
            self.fail(how, "the service has ended", now);
        }
    }

    /// Handles a failure of the service. The status shows `how`, and the log shows `what`.
    pub(super) fn fail(&mut self, how: &str, what: &str, now: Moment) {
        self.track.fail(how, now);
        let is_declared = self.config.service.is_some();
        let pause = is_declared.then(|| self.placement.permission.on_failure(now));
        if self.in_maintenance() {
            say(&format!(
                "{what}: it stays stopped, because maintenance is on"
            ));
        } else if let Some(pause) = pause {
            say(&format!(
                "{what}: trying again in {} s, unless another host can run it",
                pause.as_secs()
            ));
        } else {
            self.give_up(what, now);
        }
    }

    /// Gives the service away if it has failed or lost the gateway here, and another host is better.
    pub(super) fn seek_better_host(&mut self, status: Option<&Status>, now: Moment) {
        let permission = &self.placement.permission;
        let is_free = self.has_lease(now) && !self.giving_up && !permission.orders().hold_service();
        let Some(choice) = status.filter(|_| is_free).and_then(|s| self.choice(s)) else {
            return;
        };
        if permission.awaits_retry() && choice.has_untried_host() {
            self.give_up("another host can run the service", now);
        } else if let Some(to) = choice.host_with_gateway()
            && self
                .placement
                .mover
                .as_ref()
                .is_none_or(JoinHandle::is_finished)
        {
            say(&format!(
                "the gateway answers {to}, but not this host: moving the service"
            ));
            let (config, node, to) = (self.config.clone(), self.node.clone(), to.to_owned());
            let work = move || {
                if let Err(failure) = relocate::give_to(&config, &node, &to) {
                    say(&failure.line());
                }
                std::thread::sleep(MOVE_PAUSE);
            };
            let thread = std::thread::Builder::new().name("move".into());
            self.placement.mover = thread.spawn(work).ok();
        }
    }
}
