//! What `repld` says, asked for on a thread of its own: one that hangs, or is frozen, holds nothing else up.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{JoinHandle, Thread, park_timeout, sleep};
use std::time::Duration;

use nbd_server::admin::client::{Client, ClientError};
use nbd_server::admin::{Request, Response, Role, Status};
use nbd_server::config::Node;

use super::process::Process;
use super::{Moment, say};
use crate::Failure;

/// How often it is asked, where nothing is expected.
const EVERY: Duration = Duration::from_millis(50);
/// The pause before another connection.
const ABSENT: Duration = Duration::from_millis(100);
/// What was said longer ago is no news.
const FRESH: Duration = Duration::from_secs(1);

/// An answer.
#[derive(Debug, Clone)]
pub(super) struct Answer {
    /// When it was asked for.
    pub(super) at: Moment,
    pub(super) status: Arc<Status>,
    /// Who gave it, if that could be found out.
    pub(super) process: Option<Arc<Process>>,
}

/// The newest answer; `None` once there is no connection.
type Newest = Arc<Mutex<Option<Answer>>>;

/// When it is to be asked again: a lease that is waited for is over then.
fn pause(status: &Status) -> Duration {
    let left = status
        .lease_left_ms
        .filter(|_| status.role != Role::Primary);
    let left = left.filter(|ms| *ms > 0).map(Duration::from_millis);
    left.map_or(EVERY, |left| left.min(EVERY))
}

/// What `repld` said last.
pub(super) struct News {
    newest: Newest,
    /// Who asks.
    thread: Thread,
    /// Another node's `repld` answers: this node is not on this host.
    other_node: Arc<Mutex<Option<ClientError>>>,
}

impl News {
    /// Wakes the calling thread at each answer.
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
                        match client.call(&Request::Status) {
                            Ok(Response::Status(status)) => {
                                let pause = pause(&status);
                                put(Some(Answer {
                                    at,
                                    status: Arc::from(status),
                                    process: process.clone(),
                                }));
                                park_timeout(pause);
                            }
                            // It lives, and has no time for this: what it said before gets old.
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

    /// Whether the `repld` on this host is another node's.
    pub(super) fn is_of_other_node(&self) -> bool {
        lock(&self.other_node).is_some()
    }

    /// Which node that is.
    pub(super) fn other_node(&self) -> Result<(), ClientError> {
        lock(&self.other_node).take().map_or(Ok(()), Err)
    }

    /// What was said last, if that is fresh.
    pub(super) fn newest(&self, now: Moment) -> Option<Answer> {
        lock(&self.newest)
            .clone()
            .filter(|answer| now < answer.at.after(FRESH))
    }
}

/// Has `repld` asked at once when something has changed there, or when it is gone.
fn wake_at_changes(node: &Node, asker: &Thread) {
    loop {
        if let Ok(mut client) = Client::connect_to(node)
            && client.send(&Request::Watch).is_ok()
        {
            while matches!(client.next(None), Ok(Response::Status(_))) {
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

/// A request that takes its time.
#[derive(Default)]
pub(super) struct Asked {
    open: Option<JoinHandle<Result<(), Failure>>>,
    /// When the last one was found to be answered.
    answered: Option<Moment>,
}

impl Asked {
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Sends a request, and comes back at once. What it has done is in the news as soon as it is answered.
    pub(super) fn ask(&mut self, node: &Node, request: Request, news: &News) {
        let (node, news) = (node.clone(), news.thread.clone());
        let work = move || {
            let answer = Client::connect_to(&node)?.call(&request);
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

    /// Takes note of an answer.
    pub(super) fn look(&mut self) {
        let Some(thread) = self.open.take_if(|thread| thread.is_finished()) else {
            return;
        };
        self.answered = Some(Moment::now());
        if let Ok(Err(failure)) = thread.join() {
            say(&failure.line());
        }
    }

    /// Whether what was asked for at that time shows what requests have done.
    pub(super) fn is_seen_at(&self, time: Moment) -> bool {
        !self.is_open() && self.answered.is_none_or(|answered| time >= answered)
    }
}
