//! The main loop of `auto-failover`: observe, let the state machine decide, and act.

use std::thread::{JoinHandle, park_timeout};
use std::time::Duration;

use data_path::reactor::priority;
use repl_base::Failure;
use repl_base::nodes::idle::IdleWait;
use repl_base::system::{step, systemd};
use repl_cluster::admin::Role;
use repl_cluster::admin::protocol::Request;
use repl_cluster::config::{Config, Failover, Node, Service};
use repl_cluster::manager::admin::placement::{Attachments, Orders};
use repl_cluster::manager::admin::service::ServiceView;
use repl_service::{Clock, say, warn};
use supervisor::{Action, Cleanup, Kind, Moment, Observation, Run, Settings, Supervisor};

use super::control::Control;
use super::devices::Devices;
use super::gateway::Gateways;
use super::leftovers::Leftovers;
use super::managed::Managed;
use super::news::{Asked, News};
use super::observe::{self, Answer};
use super::peers::{Answers, Peers};
use super::provider::OpenCall;
use super::replace::{State, Successor};
use super::reporter::{self, Reporter};
use super::sightings::Sightings;
use super::term::{self, Term};
use crate::BeginMove;

pub(super) struct Driver<'a> {
    config: &'a Config,
    node: &'a Node,
    machine: Supervisor,
    news: News,
    term: Option<Term>,
    peers: Peers,
    sightings: Sightings,
    gateways: Gateways,
    /// The newest orders of all nodes. `None` until `repld` has sent its copy.
    orders: Option<Orders>,
    promotion: Asked,
    demotion: Asked,
    /// The thread that begins a move.
    begin_move: BeginMove,
    mover: Option<JoinHandle<()>>,
    service: Managed,
    /// The latest call of the provider's program.
    call: Option<OpenCall>,
    devices: Devices,
    leftovers: Leftovers,
    reporter: Reporter,
    control: Control,
    successor: Successor,
}

fn settings(config: &Config, node: &Node, failover: &Failover) -> Settings {
    Settings {
        name: node.name.clone(),
        kind: match failover.service {
            _ if config.service.is_some() => Kind::Declared,
            Service::Unit(_) => Kind::Unit,
            Service::Command(_) => Kind::Command,
        },
        lease: Duration::from_millis(config.policy.lease_ms.into()),
        start_delay: failover.start_delay,
        stop_timeout: failover.stop_timeout,
        prefer: config
            .service
            .as_ref()
            .and_then(|service| service.prefer.clone()),
        has_provider: config.provider().is_some(),
    }
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        config: &'a Config,
        node: &'a Node,
        failover: &Failover,
        begin_move: BeginMove,
    ) -> Result<Self, Failure> {
        say(&format!(
            "watching node {} of resource {}",
            node.name, config.resource
        ));
        if config.service.is_some() {
            priority::protect_memory();
        }
        if config.service.is_some() || priority::is_unit() {
            priority::enable();
            priority::raise_thread();
        }
        let news = News::start(config, node)?;
        if config.service.is_some() || matches!(failover.service, Service::Unit(_)) {
            systemd::bus::keep_connected().map_err(Failure::Failed)?;
        }
        let (passed, memory) = State::inherited()?
            .map(|state| (state.service, state.memory))
            .unzip();
        if memory.is_some() {
            say("continuing with the state of the previous program");
        }
        let machine = Supervisor::new(settings(config, node, failover), memory);
        let until = machine.first_step_by(Moment::now());
        while news.newest().is_none() && !news.is_of_other_node() && Moment::now() < until {
            park_timeout(until.since(Moment::now()));
        }
        let gateways = config.service.as_ref().map(Gateways::watch);
        let gateways = gateways.transpose().map_err(Failure::Failed)?;
        let successor = Successor::new(failover);
        Ok(Self {
            config,
            node,
            orders: machine.orders().map(reporter::orders),
            machine,
            news,
            term: None,
            peers: Peers::default(),
            sightings: Sightings::default(),
            gateways: gateways.unwrap_or_default(),
            promotion: Asked::default(),
            demotion: Asked::default(),
            begin_move,
            mover: None,
            call: None,
            service: Managed::new(config, node, failover, passed).map_err(Failure::Failed)?,
            devices: Devices::default(),
            leftovers: Leftovers::new(node, failover.stop_timeout),
            reporter: Reporter::start(node)?,
            control: Control::start(node, successor.clone())?,
            successor,
        })
    }

    /// Runs one iteration of the loop. Returns `true` once a requested shutdown is complete.
    pub(super) fn turn(&mut self, shuts_down: bool) -> bool {
        let (seen, view) = self.observe(shuts_down || self.news.is_of_other_node());
        let actions = self.machine.step(seen);
        // A full log blocks, so the network comes first.
        self.service
            .expose(self.machine.exposure(), self.machine.lease());
        if let Some(call) = &self.call {
            call.follow(self.machine.exposure());
        }
        for action in actions {
            self.act(action);
        }
        self.devices.poll(self.node, Moment::now());
        self.sightings
            .follow(self.machine.needs_sightings(), self.config, self.node);
        let mut report = reporter::describe(
            self.machine.report(),
            view,
            self.orders,
            self.gateways.of_phones(),
            self.networks(),
        );
        self.service.add_to(&mut report);
        self.reporter.offer(report, self.news.due());
        self.replace_if_ordered();
        self.machine.has_ended()
    }

    /// Returns the time of the next turn, unless an observer wakes the loop before it.
    pub(super) fn deadline(&self) -> Moment {
        let others = [
            Some(self.reporter.deadline()),
            self.service.deadline(),
            self.devices.deadline(),
        ];
        others
            .into_iter()
            .flatten()
            .fold(self.machine.deadline(), Moment::min)
    }

    /// Fails if the loop has ended because this host's `repld` belongs to another node.
    pub(super) fn finish(self) -> Result<(), Failure> {
        Ok(self.news.other_node()?)
    }

    fn observe(&mut self, shuts_down: bool) -> (Observation, ServiceView) {
        let (is_promoting, is_demoting) = (self.promotion.is_open(), self.demotion.is_open());
        let mut service = self.service.observe();
        if service.run == Run::Stopped && service.cleanup == Cleanup::Done {
            service.cleanup = self.leftovers.remove();
        }
        let (answer, view) = self.news.newest().unzip();
        let view = view.unwrap_or_default();
        // A status from during a restart must not be combined with a reading from before it.
        let reservation = observe::reservation(self.node);
        if let Some(answer) = answer.as_ref().filter(|a| a.status.role == Role::Primary) {
            self.term = Term::of(answer);
        }
        let answers = self.exchange_orders(&view, answer.as_ref());
        let seen = Observation {
            node: answer.map(|answer| observe::node(self.config, &answer, &answers.reports)),
            exited_epoch: self.term.as_ref().and_then(Term::exited_epoch),
            reservation,
            sightings: self.sightings.latest(),
            is_promoting,
            is_demoting,
            orders: self.orders.map(observe::orders),
            awaits_orders: answers.are_incomplete,
            awaits_count: view.awaits_count,
            handicap: view.handicap,
            standing: observe::standing(self.reporter.last()).unwrap_or_default(),
            planned: observe::planned(&view),
            gateway: observe::reach(self.gateways.of_phones()),
            networks: observe::networks(&self.networks()),
            network_move_wait: self
                .config
                .service
                .as_ref()
                .and_then(|service| service.network_move_wait),
            service,
            reply: self.call.as_ref().and_then(OpenCall::reply),
            shuts_down,
            // The clock is read last, so that a pause before it makes the lease look shorter.
            now: Moment::now(),
        };
        (seen, view)
    }

    fn networks(&self) -> Attachments {
        self.gateways.added_to(self.service.links())
    }

    fn exchange_orders(&mut self, view: &ServiceView, answer: Option<&Answer>) -> Answers {
        let Some(own) = self
            .orders
            .into_iter()
            .chain(view.orders)
            .reduce(Orders::merged)
        else {
            return Answers {
                are_incomplete: answer.is_some_and(|answer| answer.status.service.is_some()),
                ..Answers::default()
            };
        };
        let (status, now) = (answer.map(|answer| &*answer.status), Moment::now());
        self.peers.follow(self.config, self.node, status, now);
        let answers = self.peers.exchange(own, now);
        self.orders = Some(answers.orders);
        self.service.follow(&answers, view.offer_task);
        answers
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Log(line) => say(&line),
            Action::Warn(line) => warn(&line),
            Action::Promote(timeout) => {
                let request = Request::Promote {
                    timeout_ms: reporter::millis(timeout),
                    force: false,
                };
                self.promotion.ask(self.node, request);
            }
            // With force, clients that the service has left attached cannot block the demotion.
            Action::Demote => self
                .demotion
                .ask(self.node, Request::Demote { force: true }),
            Action::ReportExit(epoch) => term::report_exit(self.config, self.node, epoch),
            Action::MoveTo(to) => self.begin_move(to, None),
            Action::MoveWhenIdle(to) => self.begin_move(to, Some(IdleWait::for_one_count())),
            Action::Call(call) => {
                let provider = self.config.provider().expect("only a provider is called");
                self.call = Some(OpenCall::begin(provider, call, self.machine.exposure()));
            }
            Action::CancelCall => {
                // After the last turn, no thread would be left to kill the program.
                if let Some(call) = self.call.take().filter(|_| self.machine.has_ended()) {
                    call.interrupt();
                }
            }
            Action::CountCalls => self.service.count_calls(self.machine.is_count_awaited()),
            Action::FailWaitingDevices => self.devices.fail(Moment::now()),
            Action::Start(_) => {
                self.devices.spare();
                self.leftovers.expect();
                self.service.act(action);
            }
            _ => self.service.act(action),
        }
    }

    fn begin_move(&mut self, to: String, idle: Option<IdleWait>) {
        if self.mover.as_ref().is_none_or(JoinHandle::is_finished) {
            let (config, node, begin) = (self.config.clone(), self.node.clone(), self.begin_move);
            let work = move || {
                if let Err(failure) = begin(&config, &node, &to, idle) {
                    warn(&failure.line());
                }
            };
            self.mover = step::spawn("move", work).ok();
        }
    }

    fn replace_if_ordered(&self) {
        if let Some(memory) = self.machine.memory()
            && let Some(service) = self.service.pass()
            && let Some(failed) = self.control.take_order()
        {
            if let Some(call) = &self.call {
                call.interrupt();
            }
            let why = self
                .successor
                .execute(&State { service, memory }, &self.service);
            warn(&why);
            let _ = failed.send(why);
        }
    }

    #[cfg(test)]
    pub(super) fn report(&self) -> &supervisor::Report {
        self.machine.report()
    }
}
