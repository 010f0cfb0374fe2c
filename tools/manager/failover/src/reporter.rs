//! Sends the state of the service to `repld` on a separate thread: at each change, and every second.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use data_path::reactor::priority;
use repl_base::Failure;
use repl_base::system::mutex::lock;
use repl_base::system::step;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::Node;
use repl_cluster::manager::admin::impairment;
use repl_cluster::manager::admin::placement::{
    Access, Attachments, Fitness, Orders, Reach, Route, Routing, Switch,
};
use repl_cluster::manager::admin::service::{
    CallCount, Outage, Phase, Remedy, ServiceReport, ServiceRequest, ServiceView,
};
use repl_service::Clock;
use supervisor::Moment;

/// The usual pause between two reports. Only the main loop repeats one, so they end if it hangs.
const PERIOD: Duration = Duration::from_secs(1);
/// A report may be this late, so that the turn for the next status can send it.
const SLACK: Duration = Duration::from_millis(50);
/// The pause after a failed connection.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The report that is not sent yet, and its time.
type Outbox = Mutex<Option<(Moment, ServiceReport)>>;

pub(super) struct Reporter {
    outbox: Arc<Outbox>,
    /// Wakes the thread, which ends when this is dropped.
    signal: SyncSender<()>,
    last: ServiceReport,
    repeat_at: Moment,
}

impl Reporter {
    pub(super) fn start(node: &Node) -> Result<Self, Failure> {
        let ((signal, signals), outbox) = (sync_channel(1), Arc::default());
        let (node, shared) = (node.clone(), Arc::clone(&outbox));
        step::spawn("reporter", move || relay(&node, &signals, &shared))
            .map_err(Failure::Failed)?;
        Ok(Self {
            outbox,
            signal,
            last: ServiceReport::default(),
            repeat_at: Moment::default(),
        })
    }

    /// Sends the report if it is new, or due before the `next_turn`. Never blocks.
    pub(super) fn offer(&mut self, report: ServiceReport, next_turn: Moment) {
        let now = Moment::now();
        if report != self.last || now.max(next_turn) >= self.repeat_at {
            *lock(&self.outbox) = Some((now, report.clone()));
            (self.last, self.repeat_at) = (report, now.after(PERIOD + SLACK));
            let _ = self.signal.try_send(());
        }
    }

    pub(super) fn last(&self) -> &ServiceReport {
        &self.last
    }

    pub(super) fn deadline(&self) -> Moment {
        self.repeat_at
    }
}

fn connect(node: &Node) -> Option<Client> {
    let mut client = Client::connect_to(node).ok()?;
    let Response::Status(status) = client.request(&Request::Status).ok()? else {
        return None;
    };
    client.omit_repeats(&status).ok()?;
    Some(client)
}

fn relay(node: &Node, signals: &Receiver<()>, outbox: &Outbox) {
    // Without reports, a busy host would look as if it had no `auto-failover`.
    priority::raise_thread();
    let mut client = None;
    let next = || {
        lock(outbox)
            .take()
            .filter(|(at, _)| Moment::now() < at.after(PERIOD))
    };
    for () in signals {
        while let Some((at, report)) = next() {
            client = client.or_else(|| connect(node));
            let request = ServiceRequest::Report(report.clone());
            let answer = client
                .as_mut()
                .map(|client| client.request(&Request::Service { request }));
            let pause = match answer {
                Some(Ok(Response::Service(_))) => continue,
                // A `repld` of version 0.1 refuses every report.
                Some(Ok(_)) => PERIOD,
                Some(Err(_)) | None => RETRY_PAUSE,
            };
            client = None;
            lock(outbox).get_or_insert((at, report));
            std::thread::sleep(pause);
        }
    }
}

/// Converts the state machine's report. `view` and `orders` are those that it has observed.
pub(super) fn describe(
    own: &supervisor::Report,
    view: ServiceView,
    orders: Option<Orders>,
    gateway: Reach,
    networks: Attachments,
) -> ServiceReport {
    let phase = match own.phase {
        supervisor::Phase::Stopped => Phase::Stopped,
        supervisor::Phase::Starting => Phase::Starting,
        supervisor::Phase::Running => Phase::Running,
        supervisor::Phase::Stopping => Phase::Stopping,
    };
    let mut report = ServiceReport {
        phase,
        ..ServiceReport::default()
    };
    (report.failure, report.failures) = (own.failure.clone(), own.failures);
    report.trouble.clone_from(&own.trouble);
    report.add(own.impairments.iter().map(|own| match &own.unit {
        Some(unit) => impairment::of_unit(unit, &own.text),
        None => impairment::impaired(&own.text).fix("see the server's log"),
    }));
    report.is_silenced = own.is_silenced;
    report.calls = own
        .calls
        .clone()
        .map(|supervisor::CallCount { result, is_fresh }| CallCount { result, is_fresh });
    report.accepted = view.planned.filter(|_| own.accepts_move);
    report.orders = orders.unwrap_or_default();
    let lacks_link = networks.values().any(|own| own.link_fault.is_some());
    (report.networks, report.awaited_move) = (networks, own.awaited_move.clone());
    report.fitness = Fitness {
        ready_in_epoch: own.ready_in_epoch.filter(|_| !lacks_link),
        ready_without_link_in_epoch: own.ready_in_epoch.filter(|_| lacks_link),
        gateway,
        has_failed: own.has_failed,
    };
    report.retry_pause_s = own.retry_pause.map(|pause| pause.as_secs());
    report.outages = own.outages.iter().map(outage).collect();
    report.routing = own.routing.clone().map(routing);
    report
}

fn routing((route, access): (supervisor::Route, supervisor::Access)) -> Routing {
    Routing {
        route: match route {
            supervisor::Route::Unused => Route::Unused,
            supervisor::Route::Stray => Route::Stray,
            supervisor::Route::Unconfirmed => Route::Unconfirmed,
            supervisor::Route::Here => Route::Here,
            supervisor::Route::Elsewhere => Route::Elsewhere,
        },
        access: match access {
            supervisor::Access::Untested => Access::Untested,
            supervisor::Access::Works => Access::Works,
            supervisor::Access::Fails(why) => Access::Fails(why),
        },
    }
}

fn outage(outage: &supervisor::Outage) -> Outage {
    Outage {
        ended_ms: millis(outage.ended.0),
        length_ms: millis(outage.length),
        remedy: match outage.remedy.clone() {
            supervisor::Remedy::Continued => Remedy::Continued,
            supervisor::Remedy::Restarted(units) => Remedy::Restarted(units),
            supervisor::Remedy::MovedFrom(node) => Remedy::MovedFrom(node),
        },
        cause: outage.cause.clone(),
        is_planned: Some(outage.is_planned),
        calls: None,
    }
}

pub(super) fn orders(orders: supervisor::Orders) -> Orders {
    let switch = |supervisor::Switch { version, is_on }| Switch { version, is_on };
    Orders {
        maintenance: switch(orders.maintenance),
        stopped: switch(orders.stopped),
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use repl_cluster::manager::admin::placement::Attachment;

    use super::*;

    #[test]
    fn a_host_without_one_link_is_ready_but_is_no_heir_for_an_older_primary() {
        let own = supervisor::Report {
            ready_in_epoch: Some(4),
            ..supervisor::Report::default()
        };
        for (link_fault, for_older) in [(None, Some(4)), (Some(String::new()), None)] {
            let attachment = Attachment {
                link_fault,
                ..Attachment::default()
            };
            let networks = Attachments::from([("trunk".to_owned(), attachment)]);
            let fitness =
                describe(&own, ServiceView::default(), None, Reach::Steady, networks).fitness;
            assert_eq!(fitness.ready_in_epoch, for_older);
            assert_eq!(fitness.ready_epoch(), Some(4));
        }
    }

    #[test]
    fn a_change_is_sent_at_once_and_a_repeat_in_the_last_turn_before_it_is_due() {
        let due = Moment::now().after(100 * PERIOD);
        for (failures, repeat_at, next_turn, is_sent) in [
            (0, due, due.before(SLACK), false),
            (1, due, due.before(SLACK), true),
            (0, due, due, true),
            (0, Moment::now(), Moment::default(), true),
        ] {
            let ((signal, signals), mut report) = (sync_channel(1), ServiceReport::default());
            let mut reporter = Reporter {
                outbox: Arc::default(),
                signal,
                last: report.clone(),
                repeat_at,
            };
            report.failures = failures;
            reporter.offer(report, next_turn);
            assert_eq!(signals.try_recv().is_ok(), is_sent);
        }
    }
}
