//! Relays the state of the `[failover]` service and planned moves ([`repl_cluster::manager::admin::service`]), and
//! reports a failed service or a missing `replctl auto-failover` as findings. [`register`] stores
//! the operator's orders.

mod presence;
mod register;
mod served;

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use repl_cluster::admin::Code;
use repl_cluster::admin::feed::OBSERVERS_WAIT;
use repl_cluster::admin::finding::ServiceState;
use repl_cluster::admin::{AdminError, ExitCode, Problem, Role, Severity, Status, faults};
use repl_cluster::config::NodeRole;
use repl_cluster::host::threads::lock;
use repl_cluster::manager::admin::offer::Task;
use repl_cluster::manager::admin::placement::Reach;
use repl_cluster::manager::admin::service::{Move, ServiceReport, ServiceRequest, ServiceView};
use repl_cluster::manager::admin::{networks, provider};

use crate::control::common::{Caller, Context};
use crate::control::runtime;
use register::Register;
use served::Served;

/// The source of the finding about a missing `replctl auto-failover`.
const SOURCE: &str = "auto-failover";
/// `replctl auto-failover` counts as absent when its last report is older than this.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);
/// How long it may be absent before the node is degraded. systemd restarts it within a second.
const RESTART_GRACE: Duration = Duration::from_secs(5);
/// The grace period beside a `[service]`, which the silencer silences within a lease. It covers only an
/// update in place.
const SERVING_GRACE: Duration = Duration::from_millis(500);
/// The grace period if it has never reported. An operator starts it after the first promotion.
const FIRST_START_GRACE: Duration = Duration::from_secs(30);
/// How long a move that has not begun excludes other moves. Its command may have been interrupted.
const RESERVATION: Duration = Duration::from_secs(10);
/// How long the calls are counted often after a request for that.
const COUNT_AWAITED: Duration = Duration::from_secs(4);
/// How long a task about the offer lasts. Its command repeats the request while it waits.
const TASK_LIFETIME: Duration = Duration::from_secs(4);
/// How long a move lasts beyond the time that the service may take to stop.
const MOVE_MARGIN: Duration = Duration::from_secs(120);

/// The service's state on this node.
#[derive(Debug)]
pub(in crate::control) struct Service {
    cx: Rc<Context>,
    state: Arc<Mutex<State>>,
    register: Rc<Register>,
    served: Served,
}

#[derive(Debug, Default)]
struct State {
    /// The latest report, and when it expires.
    report: Option<(Instant, ServiceReport)>,
    planned: Option<Planned>,
    count_awaited_until: Option<Instant>,
    /// Like `count_awaited_until`, but the first new count ends the wait.
    one_count_until: Option<Instant>,
    /// The latest task, and when it expires.
    offer_task: Option<(Instant, Task)>,
}

#[derive(Debug)]
struct Planned {
    what: Move,
    begun: bool,
    reserved_until: Instant,
    expires: Instant,
}

impl State {
    fn view(&mut self, now: Instant) -> ServiceView {
        self.planned.take_if(|planned| now >= planned.expires);
        self.offer_task.take_if(|(expires, _)| now >= *expires);
        let fresh = self.report.as_ref();
        let fresh = fresh.filter(|(expires, _)| now < *expires);
        ServiceView {
            report: fresh.map(|(_, report)| report.clone()),
            planned: self.planned.as_ref().map(|planned| planned.what.clone()),
            begun: self.planned.as_ref().is_some_and(|planned| planned.begun),
            awaits_count: self.count_awaited_until.max(self.one_count_until) > Some(now),
            offer_task: self.offer_task.map(|(_, task)| task),
            ..ServiceView::default()
        }
    }

    fn prepare(&mut self, what: Move, lifetime: Duration, now: Instant) -> Result<(), String> {
        let current = self.planned.as_ref();
        let current = current.filter(|p| p.what.epoch >= what.epoch && now < p.expires);
        if let Some(other) = current
            && other.what != what
            && (other.begun || now < other.reserved_until)
        {
            return Err(format!(
                "a move to {} is in progress; try again when it has ended",
                other.what.to
            ));
        }
        self.planned = Some(Planned {
            begun: current.is_some_and(|same| same.begun),
            what,
            reserved_until: now + RESERVATION,
            expires: now + lifetime,
        });
        Ok(())
    }

    fn begin(&mut self, what: &Move) -> Result<(), String> {
        let planned = self.planned.as_mut().filter(|p| p.what == *what);
        let planned = planned.ok_or("the move was cancelled or replaced; try again")?;
        planned.begun = true;
        Ok(())
    }

    fn cancel(&mut self, what: &Move) {
        self.planned.take_if(|p| p.what == *what && !p.begun);
    }
}

impl Service {
    pub(in crate::control) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            state: Arc::default(),
            register: Rc::new(Register::load(cx)),
            served: Served::load(&cx.node()),
        }
    }

    fn view(&self, now: Instant) -> ServiceView {
        ServiceView {
            orders: Some(self.register.orders()),
            storage: self.register.storage(),
            reads_networks: true,
            ..lock(&self.state).view(now)
        }
    }

    /// Returns the service's part of the status, which a witness lacks.
    pub(in crate::control) fn status(&self) -> Option<ServiceState> {
        let is_data = self.cx.config().nodes[self.cx.me].role == NodeRole::Data;
        is_data.then(|| ServiceState {
            last_served_at: self
                .served
                .at_seconds()
                .filter(|_| self.cx.config().service.is_some()),
            ..ServiceState::from(&self.view(Instant::now()))
        })
    }

    /// Returns a finding for each order that is in force.
    pub(in crate::control) fn order_findings(&self) -> Vec<Problem> {
        let (config, orders) = (self.cx.config(), self.register.orders());
        let name = &config.nodes[self.cx.me].name;
        let maintenance = orders
            .maintenance
            .is_on
            .then(|| faults::maintenance(&config, name));
        let stopped = orders
            .stopped
            .is_on
            .then(|| faults::service_stopped(&config, name));
        let all = maintenance.into_iter().chain(stopped);
        all.filter(|_| config.failover.is_some()).collect()
    }

    fn report_findings(&self, report: &ServiceReport) -> Vec<Problem> {
        let config = self.cx.config();
        let name = &config.nodes[self.cx.me].name;
        let failed = report
            .failure
            .as_deref()
            .map(|how| match report.retry_pause_s {
                Some(pause_s) => faults::service_retried(&config, name, how, pause_s),
                None => faults::service_failed(&config, name, how),
            });
        let gateway = match report.fitness.gateway {
            Reach::Lost => Some(faults::no_gateway(&config, name)),
            Reach::Forbidden => Some(faults::gateway_untested(name)),
            _ if networks::is_untested(report) => Some(faults::gateway_untested(name)),
            Reach::Steady | Reach::Silent | Reach::Unknown => None,
        };
        let down = match (report.is_silenced, report.trouble.as_deref()) {
            (true, _) => Some(faults::service_silenced(name)),
            (false, why) => why.map(|why| faults::service_down(&config, name, why)),
        };
        let own = report.problems().into_iter().map(|found| match found.code {
            Code::ServiceUnfit => faults::service_unfit(name, found),
            _ => faults::service_impaired(&config, name, found),
        });
        let audit = report.audit.iter();
        [failed, down]
            .into_iter()
            .flatten()
            .chain(own)
            .chain(gateway)
            .chain(networks::findings(&config, name, report))
            .chain(
                report
                    .routing
                    .iter()
                    .flat_map(|routing| provider::findings(&config, name, routing)),
            )
            .chain(audit.map(|found| faults::not_replicated(name, found)))
            .collect()
    }

    /// Starts to store the orders, and to check that `replctl auto-failover` runs where it is
    /// configured.
    pub(in crate::control) fn watch(&self) {
        runtime::spawn(Rc::clone(&self.register).run());
        runtime::spawn(presence::watch(
            Rc::clone(&self.cx),
            Arc::clone(&self.state),
        ));
    }

    pub(in crate::control) fn current(&self) -> ServiceView {
        self.view(Instant::now())
    }

    /// Has the calls counted now, and waits a moment for their number and for the forecast of their
    /// recovery. A count that fails or hangs is not awaited.
    pub(in crate::control) async fn count_anew(&self) {
        let is_old = |r: ServiceReport| r.calls.is_some_and(|c| c.result.is_ok() && !c.is_fresh);
        let lacks_forecast =
            |r: ServiceReport| r.recovers_calls == Some(true) && r.returning_calls.is_none();
        if self.current().report.is_some_and(is_old) {
            lock(&self.state).one_count_until = Some(Instant::now() + OBSERVERS_WAIT);
            self.cx.changes.announce();
        }
        let mut changed = self.cx.changes.subscribe();
        let renewed = async {
            while self.current().report.is_some_and(is_old) {
                let _ = changed.changed().await;
            }
            while self.current().report.is_some_and(lacks_forecast) {
                let _ = changed.changed().await;
            }
        };
        let _ = tokio::time::timeout(OBSERVERS_WAIT, renewed).await;
    }

    /// Withdraws the report when its connection has ended, so that `can-stop` on another host does
    /// not count on this node for a few seconds more.
    pub(in crate::control) fn withdraw_report(&self) {
        if let Some((expires, _)) = &mut lock(&self.state).report {
            *expires = Instant::now();
        }
        let (config, node) = (self.cx.config(), self.cx.node());
        let view = self.cx.snapshot().view;
        if config.failover.is_some() && view.epoch.0 > 0 && !self.cx.is_stopping() {
            let is_primary = view.role == Role::Primary;
            let finding =
                faults::no_auto_failover(Severity::Notice, &node.resource, &node.name, is_primary);
            self.cx.findings.set(SOURCE, vec![finding]);
        }
    }

    /// Carries out a request whose origin has been checked. `status` returns the node's status.
    pub(in crate::control) fn answer(
        &self,
        caller: &Caller,
        request: ServiceRequest,
        status: impl FnOnce() -> Status,
    ) -> Result<ServiceView, AdminError> {
        let now = Instant::now();
        let refused = |why| AdminError::new(ExitCode::Failed, why);
        let before = lock(&self.state).view(now);
        match request {
            ServiceRequest::Show => {}
            ServiceRequest::AwaitCount => {
                lock(&self.state).count_awaited_until = Some(now + COUNT_AWAITED)
            }
            ServiceRequest::Offer(task) => {
                lock(&self.state).offer_task = Some((now + TASK_LIFETIME, task));
            }
            ServiceRequest::Report(report) => {
                if self.cx.config().service.is_some() && report.works() {
                    self.served.note(&self.cx);
                }
                if report.calls.as_ref().is_some_and(|calls| calls.is_fresh) {
                    lock(&self.state).one_count_until = None;
                }
                let findings = self.report_findings(&report);
                self.register
                    .merge(report.orders, "auto-failover, for another host");
                lock(&self.state).report = Some((now + REPORT_LIFETIME, report));
                self.cx.findings.set(SOURCE, Vec::new());
                let lifetime_ms = u64::try_from(REPORT_LIFETIME.as_millis()).ok();
                let source = SOURCE.to_owned();
                self.cx
                    .findings
                    .set_of_program(source, &findings, lifetime_ms)?;
            }
            ServiceRequest::Order(orders) => self.register.merge(orders, &caller.short_name()),
            ServiceRequest::Prepare(_) | ServiceRequest::Begin(_)
                if self.register.orders().maintenance.is_on =>
            {
                let why = "maintenance is on; run replctl maintenance off first";
                return Err(refused(why.to_owned()));
            }
            ServiceRequest::Prepare(what) => {
                let lifetime = self.move_lifetime(&what).map_err(refused)?;
                let prepared = lock(&self.state).prepare(what, lifetime, now);
                prepared.map_err(refused)?;
            }
            ServiceRequest::Begin(what) => {
                let begun = Self::check_begin(&what, &status());
                let begun = begun.and_then(|()| lock(&self.state).begin(&what));
                begun.map_err(refused)?;
                tracing::info!("the service moves to {}", what.to);
                self.cx.history.record_command(
                    &caller.short_name(),
                    &format!("move {}", what.to),
                    &Ok(()),
                );
            }
            ServiceRequest::Cancel(what) => lock(&self.state).cancel(&what),
        }
        let after = lock(&self.state).view(now);
        if before != after {
            // Knocks are routine, and a change of the status makes all checks frequent for a while.
            match without_knocks(before) == without_knocks(after) {
                true => self.cx.knocks.announce(),
                false => self.cx.changes.announce(),
            }
        }
        Ok(self.view(now))
    }

    /// How long a move stays planned, if this node's config allows it.
    fn move_lifetime(&self, what: &Move) -> Result<Duration, String> {
        let config = self.cx.config();
        let (me, to) = (&config.nodes[self.cx.me].name, &what.to);
        if !self.cx.is_data_node(to) {
            return Err(format!(
                "the config of {me} has no data node {to:?}; use the same file on all hosts"
            ));
        }
        let stop = config.failover.as_ref().map(|f| f.stop_timeout);
        Ok(stop.unwrap_or_default() + MOVE_MARGIN)
    }

    /// The last check before the service stops. The state may have changed since `replctl move`
    /// checked it.
    fn check_begin(what: &Move, status: &Status) -> Result<(), String> {
        let to = &what.to;
        if status.role != Role::Primary || status.epoch != what.epoch {
            return Err("the Primary has just changed; try again".to_owned());
        }
        if !status.reaches(to) {
            return Err(format!(
                "{to} is not connected to the Primary; run replctl status --all"
            ));
        }
        Ok(())
    }

    /// A notice for `demote`, whose effect does not last while `replctl auto-failover` runs.
    pub(in crate::control) fn demotion_notice(&self) -> Option<String> {
        let runs = lock(&self.state).view(Instant::now()).report.is_some();
        (runs && !self.register.orders().maintenance.is_on).then(|| {
            "auto-failover promotes a node of its own choice; to choose one, run replctl move NODE"
                .to_owned()
        })
    }
}

fn without_knocks(mut view: ServiceView) -> ServiceView {
    if let Some(offer) = view
        .report
        .as_mut()
        .and_then(|report| report.offer.as_mut())
    {
        (offer.wanted_knocks, offer.sent_knocks) = (None, None);
    }
    view
}

fn severity(has_run: bool, serves: bool, absent_for: Duration) -> Severity {
    let grace = match (has_run, serves) {
        (true, true) => SERVING_GRACE,
        (true, false) => RESTART_GRACE,
        (false, _) => FIRST_START_GRACE,
    };
    if absent_for < grace {
        Severity::Notice
    } else {
        Severity::Degraded
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_cluster::admin::Connection;

    const CALLER: Caller = Caller::Named("anna");
    const LIFETIME: Duration = Duration::from_secs(100);

    #[test]
    fn a_report_ends_with_its_connection_and_a_move_needs_a_data_node() {
        let service = Service::new(&crate::control::testing::Bench::new(2).cx);
        let answer = |request| service.answer(&CALLER, request, crate::fixtures::example);
        answer(ServiceRequest::Report(ServiceReport::default())).unwrap();
        service.withdraw_report();
        assert_eq!(answer(ServiceRequest::Show).unwrap().report, None);
        assert!(answer(ServiceRequest::Prepare(Move::new("x", 1))).is_err());
        assert!(answer(ServiceRequest::Prepare(Move::new("b", 1))).is_ok());
    }

    #[test]
    fn one_move_excludes_another_until_it_is_abandoned_or_its_epoch_ends() {
        let (mut state, now) = (State::default(), Instant::now());
        let (b, c) = (Move::new("b", 1), Move::new("c", 1));
        state.prepare(b.clone(), LIFETIME, now).unwrap();
        assert!(state.prepare(c.clone(), LIFETIME, now).is_err());
        assert!(state.begin(&c).is_err());

        let later = now + RESERVATION;
        state.prepare(c.clone(), LIFETIME, later).unwrap();
        assert!(state.begin(&b).is_err());
        state.begin(&c).unwrap();
        state.prepare(c.clone(), LIFETIME, later).unwrap();
        state.cancel(&c);
        assert!(state.view(later).begun);
        assert!(state.prepare(b, LIFETIME, later + RESERVATION).is_err());

        state.prepare(Move::new("b", 2), LIFETIME, later).unwrap();
        assert!(!state.view(later).begun);
        assert_eq!(state.view(later + LIFETIME).planned, None);
    }

    #[test]
    fn auto_failover_that_never_started_degrades_the_node_after_a_grace_period() {
        assert_eq!(severity(false, true, RESTART_GRACE), Severity::Notice);
        assert_eq!(severity(false, true, FIRST_START_GRACE), Severity::Degraded);
    }

    #[test]
    fn a_move_begins_only_in_its_own_term_and_with_a_connected_target() {
        let check = |change: fn(&mut Status)| {
            let mut status = crate::fixtures::example();
            change(&mut status);
            Service::check_begin(&Move::new("pbx-b", 3), &status).is_ok()
        };
        assert!(check(|_| ()));
        assert!(!check(|status| status.epoch = 4));
        assert!(!check(|status| status.role = Role::Secondary));
        assert!(!check(|status| status.peers[0].name = "pbx-c".into()));
        assert!(!check(
            |status| status.peers[0].connection = Connection::Connecting
        ));
    }

    #[test]
    fn only_its_own_cancellation_ends_a_move_and_then_frees_the_way() {
        let (mut state, now) = (State::default(), Instant::now());
        let (b, c) = (Move::new("b", 2), Move::new("c", 2));
        state.prepare(b.clone(), LIFETIME, now).unwrap();
        for other in [c.clone(), Move::new("b", 1)] {
            state.cancel(&other);
            assert!(state.prepare(other, LIFETIME, now).is_err());
        }
        state.cancel(&b);
        assert!(state.begin(&b).is_err());
        state.prepare(c, LIFETIME, now).unwrap();
    }

    #[test]
    fn a_failure_of_the_service_lasts_as_long_as_it_is_reported() {
        let bench = crate::control::testing::Bench::new(2);
        let service = Service::new(&bench.cx);
        let report = |failure: Option<&str>| {
            let report = ServiceReport {
                failure: failure.map(str::to_owned),
                ..ServiceReport::default()
            };
            service
                .answer(
                    &CALLER,
                    ServiceRequest::Report(report),
                    crate::fixtures::example,
                )
                .unwrap();
        };
        bench.cx.findings.set(
            SOURCE,
            vec![faults::no_auto_failover(Severity::Notice, "pbx", "a", true)],
        );
        report(Some("exit status: 1"));
        let later = Instant::now() + REPORT_LIFETIME;
        assert_eq!(bench.codes(), [repl_cluster::admin::Code::ServiceFailed]);
        assert_eq!(lock(&service.state).view(later).report, None);
        assert_eq!(bench.cx.findings.current(later), []);
        report(Some("exit status: 1"));
        report(None);
        assert_eq!(bench.codes(), []);
    }

    #[test]
    fn a_silenced_service_is_not_reported_as_failing_and_hides_no_impairment() {
        use repl_cluster::admin::Code::{ServiceImpaired, ServiceSilenced};
        let bench = crate::control::testing::Bench::new(2);
        let report = ServiceRequest::Report(ServiceReport {
            is_silenced: true,
            trouble: Some("no lease".into()),
            impairments: vec!["apache2.service has stopped".into()],
            ..ServiceReport::default()
        });
        Service::new(&bench.cx)
            .answer(&CALLER, report, crate::fixtures::example)
            .unwrap();
        assert_eq!(bench.codes(), [ServiceSilenced, ServiceImpaired]);
    }

    #[test]
    fn each_problem_of_the_service_keeps_its_own_command_and_has_a_text_for_0_7_0() {
        use repl_cluster::manager::admin::impairment::{of_unit, unfit};
        let bench = crate::control::testing::Bench::new(2);
        let mut report = ServiceReport::default();
        report.add([
            of_unit("web", "web has failed"),
            of_unit("mail", "mail has stopped"),
            unfit("pbx is masked").run("unmask it", "systemctl unmask pbx"),
        ]);
        let service = Service::new(&bench.cx);
        let found = service.report_findings(&report);
        assert_eq!(
            Vec::from_iter(found.iter().map(|own| String::from_iter(own.commands()))),
            [
                "systemctl status --no-pager web",
                "systemctl status --no-pager mail",
                "systemctl unmask pbx"
            ]
        );
        report.problems.clear();
        let texts = service
            .report_findings(&report)
            .into_iter()
            .map(|own| own.to_string());
        assert_eq!(
            texts.filter(|text| text.contains("run systemctl")).count(),
            3
        );
    }

    #[test]
    fn a_move_outlasts_the_stop_of_the_service_and_never_goes_to_a_witness() {
        let bench = crate::control::testing::Bench::new(2);
        bench.configure(|config| *config = bench.site.with("[failover]\nunit = 'a.target'\n"));
        let lifetime = || Service::new(&bench.cx).move_lifetime(&Move::new("b", 1));
        assert_eq!(lifetime(), Ok(Duration::from_secs(60) + MOVE_MARGIN));
        bench.configure(|config| config.nodes[1].role = NodeRole::Witness);
        assert!(lifetime().is_err());
    }

    #[test]
    fn auto_failover_that_has_run_gets_the_shorter_grace_period() {
        assert_eq!(
            severity(true, false, RESTART_GRACE - presence::ABSENT_PERIOD),
            Severity::Notice
        );
        assert_eq!(severity(true, false, RESTART_GRACE), Severity::Degraded);
        assert_eq!(
            severity(true, true, presence::ABSENT_PERIOD),
            Severity::Degraded
        );
    }

    #[test]
    fn a_knock_is_announced_only_to_peers_and_any_other_change_to_all() {
        use repl_cluster::manager::admin::offer::{Knocks, OfferReport};
        let bench = crate::control::testing::Bench::new(2);
        let service = Service::new(&bench.cx);
        for (version, source_port, expected) in [
            (1, 1, [true, false]),
            (1, 1, [false, false]),
            (1, 2, [false, true]),
            (2, 3, [true, false]),
        ] {
            let watchers = [bench.cx.changes.subscribe(), bench.cx.knocks.subscribe()];
            let wanted_knocks = Some(Knocks {
                source_port,
                ports: Vec::new(),
            });
            let offer = Some(OfferReport {
                version,
                wanted_knocks,
                ..OfferReport::default()
            });
            let request = ServiceRequest::Report(ServiceReport {
                offer,
                ..ServiceReport::default()
            });
            service
                .answer(&CALLER, request, crate::fixtures::example)
                .unwrap();
            assert_eq!(watchers.map(|own| own.has_changed().unwrap()), expected);
        }
    }
}
