//! Polls the status of `repld` and sends it requests. Both run on separate threads, so that a hung
//! or frozen `repld` cannot block the main loop.

use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, Thread, park_timeout, sleep};
use std::time::Duration;

use nbd_server::admin::client::{Client, ClientError};
use nbd_server::admin::{Report, Role, Status};
use nbd_server::config::Node;
use nbd_server::internal::admin::{Request, Response};

use super::process::Process;
use super::{Clock, Moment, say};
use crate::Failure;
use crate::system::mutex::lock;
use crate::system::step;

/// The normal interval between two status requests.
const EVERY: Duration = Duration::from_millis(50);
/// The pause before reconnecting.
const ABSENT: Duration = Duration::from_millis(100);

/// A status received from `repld`.
#[derive(Debug, Clone)]
pub(super) struct Answer {
    /// The time at which the status was requested.
    pub(super) at: Moment,
    pub(super) status: Arc<Report>,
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
                                let pause = pause(&report);
                                put(Some(Answer {
                                    at,
                                    status: report.into(),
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
        let thread = step::spawn("news", ask).map_err(Failure::Failed)?;
        let asker = thread.thread().clone();
        step::spawn("watch", move || wake_at_changes(&watched, &asker)).map_err(Failure::Failed)?;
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

    /// Returns the latest status, of any age.
    pub(super) fn newest(&self) -> Option<Answer> {
        lock(&self.newest).clone()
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

/// A slow request to `repld` that runs in the background.
#[derive(Default)]
pub(super) struct Asked {
    open: Option<JoinHandle<Result<(), Failure>>>,
}

impl Asked {
    /// Sends a request without waiting for the response. The response triggers a status poll, so
    /// the request's effect shows at once.
    pub(super) fn ask(&mut self, node: &Node, request: Request, news: &News) {
        let (node, news) = (node.clone(), news.thread.clone());
        let work = move || {
            let answer = Client::connect_to(&node)?.request(&request);
            news.unpark();
            match answer? {
                Response::Error(error) => Err(error.into()),
                _ => Ok(()),
            }
        };
        match step::spawn("asked", work) {
            Ok(thread) => self.open = Some(thread),
            Err(why) => say(&why),
        }
    }

    /// Whether the request has not completed. Logs the failure of one that has.
    pub(super) fn is_open(&mut self) -> bool {
        if let Some(thread) = self.open.take_if(|thread| thread.is_finished())
            && let Ok(Err(failure)) = thread.join()
        {
            say(&failure.line());
        }
        self.open.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_waits_for_a_lease_polls_at_its_end() {
        let mut status = crate::ui::status::example();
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
}
