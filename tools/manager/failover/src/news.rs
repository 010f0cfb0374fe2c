//! Receives the news of `repld` and sends it requests. Both run on separate threads, so that a hung
//! or frozen `repld` cannot block the main loop.
//!
//! One request for news is always open. `repld` answers it at a change, or when the lease is due.
//! Unlike a stream, this dates each status by the receiver's clock, and leaves no backlog after a pause.

use std::sync::{Arc, Mutex};
use std::thread::{Thread, sleep};
use std::time::Duration;

use data_path::reactor::priority;
use repl_base::Failure;
use repl_base::system::mutex::lock;
use repl_base::system::step;
use repl_cluster::admin::Status;
use repl_cluster::admin::client::{Client, ClientError};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::ticks;
use repl_cluster::manager::admin::service::ServiceView;
use repl_service::pidfd::Process;
use repl_service::{Clock, warn};
use supervisor::{Moment, NodeView};

use super::observe::{self, Answer};
use super::peers::Reports;
use super::wake::Task;

/// The longest pause between two statuses. After a second, the main loop would wake without one.
const PAUSE_MAX: Duration = Duration::from_millis(995);
/// The longest pause between two renewals of a lease.
const HEARTBEAT_MAX: Duration = Duration::from_millis(500);
/// The pause before reconnecting.
const ABSENT: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Inbox {
    /// `None` while there is no connection.
    newest: Option<(Answer, ServiceView)>,
    /// When the next status is expected.
    due: Moment,
    /// The error that was received if the local `repld` belongs to a different node.
    other_node: Option<ClientError>,
}

/// The latest news of `repld`.
pub(super) struct News(Arc<Mutex<Inbox>>);

impl News {
    /// Each answer, the end of the connection and the exit of `repld` unpark the calling thread.
    pub(super) fn start(config: &Config, node: &Node) -> Result<Self, Failure> {
        let inbox = Arc::default();
        let receiver = Receiver {
            config: config.clone(),
            node: node.clone(),
            inbox: Arc::clone(&inbox),
            reader: std::thread::current(),
            process: None,
        };
        step::spawn("news", move || receiver.run()).map_err(Failure::Failed)?;
        Ok(Self(inbox))
    }

    /// Whether the `repld` on this host belongs to a different node.
    pub(super) fn is_of_other_node(&self) -> bool {
        lock(&self.0).other_node.is_some()
    }

    /// Takes and returns the error that names the other node, if `repld` belongs to one.
    pub(super) fn other_node(&self) -> Result<(), ClientError> {
        lock(&self.0).other_node.take().map_or(Ok(()), Err)
    }

    /// Returns the time at which the next status is expected.
    pub(super) fn due(&self) -> Moment {
        lock(&self.0).due
    }

    /// Returns the latest status, of any age, with the orders and the planned move.
    pub(super) fn newest(&self) -> Option<(Answer, ServiceView)> {
        lock(&self.0).newest.clone()
    }
}

struct Receiver {
    config: Config,
    node: Node,
    inbox: Arc<Mutex<Inbox>>,
    reader: Thread,
    /// The process of the last connection, until it has exited.
    process: Option<Arc<Process>>,
}

impl Receiver {
    fn run(mut self) {
        priority::raise_thread();
        while Arc::strong_count(&self.inbox) > 1 {
            // After a refusal `repld` is alive, so its last status stays until it expires.
            if let Err(error) = self.follow() {
                let mut inbox = lock(&self.inbox);
                let is_other = matches!(error, ClientError::OtherNode { .. });
                if is_other {
                    inbox.other_node = Some(error);
                }
                if inbox.newest.take().is_some() || is_other {
                    self.reader.unpark();
                }
            }
            // A process closes its sockets some time before it has exited.
            if self.process.is_none() {
                sleep(ABSENT);
            } else if self
                .process
                .take_if(|process| process.ends_within(ABSENT))
                .is_some()
            {
                self.reader.unpark();
            }
        }
    }

    /// Receives news until the connection fails or is refused.
    fn follow(&mut self) -> Result<(), ClientError> {
        let mut client = Client::connect_to(&self.node)?;
        self.process = Process::of(&client).ok().map(Arc::new);
        let Response::Status(first) = client.request(&Request::Status)? else {
            return Ok(());
        };
        client.omit_repeats(&first)?;
        let mut due = Moment::default();
        loop {
            let asked_at = Moment::now();
            let limit_ms = due.since(asked_at).as_micros().div_ceil(1000);
            let limit_ms = u16::try_from(limit_ms).unwrap_or(u16::MAX);
            let Response::News {
                waited_ms,
                status,
                view,
            } = client.request(&Request::AwaitNews { limit_ms })?
            else {
                return Ok(());
            };
            let at = asked_at.after(Duration::from_millis(waited_ms));
            due = self.deliver(at.min(Moment::now()), status, view);
        }
    }

    /// Passes a status to the main loop, and returns the time at which the next one is due.
    fn deliver(&self, at: Moment, status: Box<Status>, view: ServiceView) -> Moment {
        let answer = Answer {
            at,
            status: status.into(),
            process: self.process.clone(),
        };
        let node = observe::node(&self.config, &answer, &Reports::default());
        let until_tick = ticks::until_next(ticks::SHORTEST_PERIOD);
        let due = next_status_at(node, Moment::now().after(until_tick));
        let mut inbox = lock(&self.inbox);
        (inbox.newest, inbox.due) = (Some((answer, view)), due);
        drop(inbox);
        self.reader.unpark();
        due
    }
}

/// Returns when to get the next status: when it is needed, or earlier if that saves a wake-up.
fn next_status_at(mut node: NodeView, tick: Moment) -> Moment {
    let needed = node.refresh_at();
    // A tick can be just before a renewal. With a short lease, another status would follow at once.
    node.lease_left = node.lease.checked_sub(HEARTBEAT_MAX);
    let suits_ticks =
        !node.is_primary && node.refresh_at() >= node.at.after(ticks::SHORTEST_PERIOD);
    needed.min(if suits_ticks {
        tick
    } else {
        node.at.after(PAUSE_MAX)
    })
}

/// A slow request to `repld` that runs in the background.
#[derive(Default)]
pub(super) struct Asked(Option<Task>);

impl Asked {
    /// Sends a request without waiting for the response. Logs a failure.
    pub(super) fn ask(&mut self, node: &Node, request: Request) {
        let node = node.clone();
        let send = move || match Client::connect_to(&node)?.request(&request)? {
            Response::Error(error) => Err(Failure::from(error)),
            _ => Ok(()),
        };
        match Task::spawn("asked", move || {
            // After a crash of `repld`, a late request would lose the calls to another host.
            priority::raise_thread();
            send().unwrap_or_else(|failure| warn(&failure.line()))
        }) {
            Ok(task) => self.0 = Some(task),
            Err(why) => warn(&why),
        }
    }

    /// Whether the request has not completed.
    pub(super) fn is_open(&self) -> bool {
        self.0.as_ref().is_some_and(|task| !task.is_finished())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_is_never_later_than_needed_and_only_a_standby_with_a_long_lease_uses_the_tick() {
        let ms = Duration::from_millis;
        for (is_primary, lease_ms, left_ms, expected_ms) in [
            (false, 4500, 4400, 200),
            (false, 4500, 3000, 50),
            (false, 2500, 2500, 500),
            (true, 4500, 4500, 995),
            (true, 4500, 4000, 580),
        ] {
            let node = NodeView {
                is_primary,
                primary: Some("a".to_owned()),
                lease: ms(lease_ms),
                lease_left: Some(ms(left_ms)),
                ..NodeView::default()
            };
            assert!(Moment(ms(expected_ms)) <= node.refresh_at());
            assert_eq!(
                next_status_at(node, Moment(ms(200))),
                Moment(ms(expected_ms))
            );
        }
    }
}
