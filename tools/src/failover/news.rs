//! Polls the status of `repld` and sends it requests. Both run on separate threads, so that a hung
//! or frozen `repld` cannot block the main loop.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{JoinHandle, Thread, park_timeout, sleep};
use std::time::Duration;

use nbd_server::admin::client::{Client, ClientError};
use nbd_server::admin::{Role, Status};
use nbd_server::config::Node;
use nbd_server::internal::admin::{Request, Response};

use super::process::Process;
use super::{Moment, STOP_SHARE, say};
use crate::Failure;

/// The normal interval between two status requests.
const EVERY: Duration = Duration::from_millis(50);
/// The pause before reconnecting.
const ABSENT: Duration = Duration::from_millis(100);
/// The shortest time for which a status is valid.
const FRESH: Duration = Duration::from_secs(1);

/// A status received from `repld`.
#[derive(Debug, Clone)]
pub(super) struct Answer {
    /// The time at which the status was requested.
    pub(super) at: Moment,
    pub(super) status: Arc<Status>,
    /// Whether this node has granted a reservation to another node that restarts.
    pub(super) peer_restarts: bool,
    /// Whether this version of `repld` stores the operator's orders.
    pub(super) stores_orders: bool,
    /// The volumes that an unfinished rewind has locked.
    pub(super) rewinding: Vec<String>,
    /// The `repld` process that answered, if it could be identified.
    pub(super) process: Option<Arc<Process>>,
}

/// The latest status, or `None` while there is no connection.
type Newest = Arc<Mutex<Option<Answer>>>;

/// Returns the delay until the next status request. A node that waits for a lease to expire polls
/// at the moment of expiry.
fn pause(status: &Status) -> Duration {
    let left = status
        .lease_left_ms
        .filter(|_| status.role != Role::Primary);
    let left = left.filter(|ms| *ms > 0).map(Duration::from_millis);
    left.map_or(EVERY, |left| left.min(EVERY))
}

/// Returns how long a status is valid. A Primary's status lasts until its service has to stop, so
/// that a long lease also covers a pause of `repld` or of its host.
fn validity(status: &Status) -> Duration {
    let left_ms = status
        .lease_left_ms
        .filter(|_| status.role == Role::Primary);
    let stop_ms = u64::from(status.limits.lease_ms / STOP_SHARE);
    Duration::from_millis(left_ms.unwrap_or(0).saturating_sub(stop_ms)).max(FRESH)
}

/// The status poller, which holds the latest status from `repld`.
pub(super) struct News {
    newest: Newest,
    /// The polling thread.
    thread: Thread,
    /// The error that was received if the local `repld` belongs to a different node.
    other_node: Arc<Mutex<Option<ClientError>>>,
}

impl News {
    /// Starts polling. Each answer unparks the calling thread.
    pub(super) fn start(node: &Node) -> Result<Self, Failure> {
        let reader = std::thread::current();
        let newest = Newest::default();
        let other_node = Arc::default();
        let watched = node.clone();
        let (node, shared, other) = (node.clone(), Arc::clone(&newest), Arc::clone(&other_node));
        let put = move |news| {
            *lock(&shared) = news;
            reader.unpark();
        };
        let ask = move || {
            loop {
                if let Ok(mut client) = Client::connect_to(&node) {
                    let process = Process::of(&client).ok().map(Arc::new);
                    loop {
                        let at = Moment::now();
                        match client.request(&Request::Status) {
                            Ok(Response::Status(report)) => {
                                let locked = report.rewinds().map(|lease| lease.volume.clone());
                                let rewinding = locked.collect();
                                let (pause, restart) = (pause(&report), report.restart);
                                put(Some(Answer {
                                    at,
                                    peer_restarts: restart.is_some_and(|r| r.node != node.name),
                                    stores_orders: report.service.is_some(),
                                    rewinding,
                                    status: Arc::new(report.status),
                                    process: process.clone(),
                                }));
                                park_timeout(pause);
                            }
                            // `repld` is alive but too busy to answer. Keep the previous status
                            // until it expires.
                            Ok(_) => break,
                            Err(error) => {
                                put(None);
                                if matches!(error, ClientError::OtherNode { .. }) {
                                    *lock(&other) = Some(error);
                                }
                                break;
                            }
                        }
                    }
                } else {
                    put(None);
                }
                sleep(ABSENT);
            }
        };
        let thread = std::thread::Builder::new().name("news".into());
        let thread = thread
            .spawn(ask)
            .map_err(|error| Failure::Failed(format!("cannot start a thread: {error}")))?;
        let asker = thread.thread().clone();
        let wake = std::thread::Builder::new().name("watch".into());
        wake.spawn(move || wake_at_changes(&watched, &asker))
            .map_err(|error| Failure::Failed(format!("cannot start a thread: {error}")))?;
        Ok(Self {
            newest,
            thread: thread.thread().clone(),
            other_node,
        })
    }

    /// Whether the `repld` on this host belongs to a different node.
    pub(super) fn is_of_other_node(&self) -> bool {
        lock(&self.other_node).is_some()
    }

    /// Takes and returns the error that names the other node, if `repld` belongs to one.
    pub(super) fn other_node(&self) -> Result<(), ClientError> {
        lock(&self.other_node).take().map_or(Ok(()), Err)
    }

    /// Returns the latest status, unless it is older than its [`validity`].
    pub(super) fn newest(&self, now: Moment) -> Option<Answer> {
        lock(&self.newest)
            .clone()
            .filter(|answer| now < answer.at.after(validity(&answer.status)))
    }
}

/// Wakes the polling thread whenever `repld` reports a change or closes the connection.
fn wake_at_changes(node: &Node, asker: &Thread) {
    loop {
        if let Ok(mut client) = Client::connect_to(node)
            && client.submit(&Request::Watch).is_ok()
        {
            while matches!(client.receive(None), Ok(Response::Status(_))) {
                asker.unpark();
            }
            asker.unpark();
        }
        sleep(ABSENT);
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A slow request to `repld` that runs in the background.
#[derive(Default)]
pub(super) struct Asked {
    open: Option<JoinHandle<Result<(), Failure>>>,
    /// Whether the last request was a promotion.
    is_promotion: bool,
    /// The time at which the last request was found to be complete.
    answered: Option<Moment>,
}

impl Asked {
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn is_promoting(&self) -> bool {
        self.is_open() && self.is_promotion
    }

    /// Sends a request without waiting for the response. The response triggers a status poll, so
    /// the request's effect shows at once.
    pub(super) fn ask(&mut self, node: &Node, request: Request, news: &News) {
        self.is_promotion = matches!(request, Request::Promote { .. });
        let (node, news) = (node.clone(), news.thread.clone());
        let work = move || {
            let answer = Client::connect_to(&node)?.request(&request);
            news.unpark();
            match answer? {
                Response::Error(error) => Err(error.into()),
                _ => Ok(()),
            }
        };
        match std::thread::Builder::new().name("asked".into()).spawn(work) {
            Ok(thread) => self.open = Some(thread),
            Err(error) => say(&format!("cannot start a thread: {error}")),
        }
    }

    /// Collects the result of the request if it has completed, and logs a failure.
    pub(super) fn look(&mut self) {
        let Some(thread) = self.open.take_if(|thread| thread.is_finished()) else {
            return;
        };
        self.answered = Some(Moment::now());
        if let Ok(Err(failure)) = thread.join() {
            say(&failure.line());
        }
    }

    /// Whether a status that was requested at `time` reflects all requests sent so far.
    pub(super) fn is_seen_at(&self, time: Moment) -> bool {
        !self.is_open() && self.answered.is_none_or(|answered| time >= answered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_waits_for_a_lease_polls_at_its_end() {
        let mut status = crate::status::example();
        for (role, left_ms, ms) in [
            (Role::Secondary, 7, 7),
            (Role::Secondary, 0, 50),
            (Role::Secondary, 900, 50),
            (Role::Primary, 7, 50),
        ] {
            (status.role, status.lease_left_ms) = (role, Some(left_ms));
            assert_eq!(pause(&status).as_millis(), ms, "{role}, {left_ms}");
        }
    }

    #[test]
    fn the_status_of_a_primary_lasts_until_a_quarter_of_its_lease_is_left() {
        let mut status = crate::status::example();
        status.limits.lease_ms = 8000;
        for (role, left_ms, ms) in [
            (Role::Primary, 7000, 5000),
            (Role::Primary, 0, 1000),
            (Role::Secondary, 7000, 1000),
        ] {
            (status.role, status.lease_left_ms) = (role, Some(left_ms));
            assert_eq!(validity(&status).as_millis(), ms, "{role}, {left_ms}");
        }
    }

    #[test]
    fn a_status_expires_a_second_after_it_was_requested() {
        let at = Moment::now();
        let answer = Answer {
            at,
            status: Arc::new(crate::status::example()),
            peer_restarts: false,
            stores_orders: false,
            rewinding: Vec::new(),
            process: None,
        };
        let news = News {
            newest: Arc::new(Mutex::new(Some(answer))),
            thread: std::thread::current(),
            other_node: Arc::default(),
        };
        assert_eq!(
            [999, 1000].map(|ms| news.newest(at.after(Duration::from_millis(ms))).is_some()),
            [true, false]
        );
    }
}
