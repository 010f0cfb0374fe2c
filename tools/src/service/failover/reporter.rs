//! Sends the state of the service to `repld` and fetches the planned move, on a separate thread.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nbd_server::admin::client::Client;
use nbd_server::admin::service::{
    CallCount, Outage, Phase, Remedy, ServiceReport, ServiceRequest, ServiceView,
};
use nbd_server::config::Node;
use nbd_server::internal::admin::placement::{
    Access, Fitness, Orders, Reach, Route, Routing, Switch,
};
use nbd_server::internal::admin::{Request, Response};

use crate::Failure;
use crate::system::mutex::lock;
use crate::system::step;

/// The pause between two reports.
const PERIOD: Duration = Duration::from_millis(100);
/// The pause after a refusal. A `repld` of version 0.1 refuses every report.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Reporter {
    reports: SyncSender<ServiceReport>,
    view: Arc<Mutex<ServiceView>>,
}

impl Reporter {
    pub(super) fn start(node: &Node) -> Result<Self, Failure> {
        // Without a buffer every report is current, and the reports end if the main loop hangs.
        let (reports, received) = sync_channel(0);
        let view = Arc::default();
        let (node, shared) = (node.clone(), Arc::clone(&view));
        step::spawn("reporter", move || relay(&node, &received, &shared))
            .map_err(Failure::Failed)?;
        Ok(Self { reports, view })
    }

    /// Sends the report if one is due. Never blocks.
    pub(super) fn offer(&self, report: ServiceReport) {
        let _ = self.reports.try_send(report);
    }

    /// The latest answer of `repld`. It is empty while `repld` does not answer.
    pub(super) fn view(&self) -> ServiceView {
        lock(&self.view).clone()
    }
}

fn relay(node: &Node, reports: &Receiver<ServiceReport>, view: &Mutex<ServiceView>) {
    let mut client = None;
    for report in reports {
        client = client.or_else(|| Client::connect_to(node).ok());
        let request = ServiceRequest::Report(report);
        let answer = client
            .as_mut()
            .map(|client| client.request(&Request::Service { request }));
        let (new, pause) = match answer {
            Some(Ok(Response::Service(new))) => (Some(new), PERIOD),
            Some(Ok(_)) => (None, REFUSED_PAUSE),
            Some(Err(_)) | None => (None, PERIOD),
        };
        if new.is_none() {
            client = None;
        }
        *lock(view) = new.unwrap_or_default();
        std::thread::sleep(pause);
    }
}

/// Converts the state machine's report. `view` and `orders` are those that it has observed.
pub(super) fn describe(
    own: &supervisor::Report,
    view: ServiceView,
    orders: Option<Orders>,
    gateway: Reach,
) -> ServiceReport {
    let mut report = ServiceReport::default();
    report.phase = match own.phase {
        supervisor::Phase::Stopped => Phase::Stopped,
        supervisor::Phase::Starting => Phase::Starting,
        supervisor::Phase::Running => Phase::Running,
        supervisor::Phase::Stopping => Phase::Stopping,
    };
    (report.failure, report.failures) = (own.failure.clone(), own.failures);
    (report.trouble, report.impairment) = (own.trouble.clone(), own.impairment.clone());
    report.is_silenced = own.is_silenced;
    report.calls = own
        .calls
        .clone()
        .map(|supervisor::CallCount { result, is_fresh }| CallCount { result, is_fresh });
    report.accepted = view.planned.filter(|_| own.accepts_move);
    report.orders = Some(orders.unwrap_or_default());
    report.fitness = Fitness {
        ready_in_epoch: own.ready_in_epoch,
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
