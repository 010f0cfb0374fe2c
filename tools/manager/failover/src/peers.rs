//! Exchanges the orders with the connected data nodes, and receives their reports. Each connection
//! has a thread, so a dead host delays nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::thread::Thread;
use std::time::Duration;

use repl_base::nodes::queries::is_connected;
use repl_base::system::mutex::lock;
use repl_base::system::step;
use repl_cluster::admin::Status;
use repl_cluster::admin::client::{Client, ClientError};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::admin::placement::Orders;
use repl_cluster::manager::admin::service::{ServiceReport, ServiceRequest, ServiceView};
use repl_service::Clock;
use supervisor::Moment;

/// The pause before a new connection.
const RECONNECT: Duration = Duration::from_secs(1);
/// A report older than this is ignored.
const FRESH: Duration = Duration::from_secs(2);
/// How long a peer that is connected, but does not send its orders, can hold up the service.
const PATIENCE: Duration = Duration::from_secs(5);

/// The state that the main loop shares with one peer's thread.
#[derive(Default)]
struct Mailbox {
    /// The orders that the peer should have.
    orders: Orders,
    /// The peer's latest answer, and when it arrived.
    answer: Option<(Moment, ServiceView)>,
}

/// A connected peer. Its thread ends when this is dropped.
struct Link {
    since: Moment,
    mailbox: Arc<Mutex<Mailbox>>,
}

/// The current report of a peer's `auto-failover`.
pub(super) struct Received {
    pub(super) at: Moment,
    pub(super) report: ServiceReport,
    pub(super) handicap: u8,
}

/// The current reports, by node.
pub(super) type Reports = BTreeMap<String, Received>;

/// The answers of the connected peers.
#[derive(Default)]
pub(super) struct Answers {
    /// The newest orders of this node and of the peers.
    pub(super) orders: Orders,
    /// Whether a peer may have orders that have not arrived yet.
    pub(super) are_incomplete: bool,
    pub(super) reports: Reports,
}

#[derive(Default)]
pub(super) struct Peers(BTreeMap<String, Link>);

impl Peers {
    /// Keeps a link to each data node that `status` shows as connected.
    pub(super) fn follow(
        &mut self,
        config: &Config,
        me: &Node,
        status: Option<&Status>,
        now: Moment,
    ) {
        // New links after each late status would add handshakes to a busy host, and restart the
        // wait for the first answers without end.
        let Some(status) = status else {
            return;
        };
        self.0.retain(|name, _| is_connected(status, name));
        for peer in config.nodes.iter().filter(|n| n.role == NodeRole::Data) {
            if !is_connected(status, &peer.name) || self.0.contains_key(&peer.name) {
                continue;
            }
            let mailbox = Arc::default();
            let shared = Arc::downgrade(&mailbox);
            self.0.insert(
                peer.name.clone(),
                Link {
                    since: now,
                    mailbox,
                },
            );
            let (config, me, peer) = (config.clone(), me.clone(), peer.clone());
            let reader = std::thread::current();
            // Without the thread, the peer counts as one that does not answer.
            let _ = step::spawn("peer", move || {
                relay(
                    &|| Client::connect_remote(&config, &me, &peer),
                    &shared,
                    &reader,
                )
            });
        }
    }

    /// Offers `orders` to the peers, and returns their latest answers. Never blocks.
    pub(super) fn exchange(&self, orders: Orders, now: Moment) -> Answers {
        let mut answers = Answers {
            orders,
            ..Answers::default()
        };
        for (name, link) in &self.0 {
            let mut mailbox = lock(&link.mailbox);
            mailbox.orders = orders;
            let Some((at, view)) = &mailbox.answer else {
                answers.are_incomplete |= now < link.since.after(PATIENCE);
                continue;
            };
            answers.orders = answers.orders.merged(view.orders.unwrap_or_default());
            if let Some(report) = view.report.as_ref().filter(|_| now < at.after(FRESH)) {
                answers.reports.insert(
                    name.clone(),
                    Received {
                        at: *at,
                        report: report.clone(),
                        handicap: view.handicap,
                    },
                );
            }
        }
        answers
    }
}

type Connect<'a> = &'a dyn Fn() -> Result<Client, ClientError>;

fn relay(connect: Connect<'_>, mailbox: &Weak<Mutex<Mailbox>>, reader: &Thread) {
    while mailbox.strong_count() > 0 {
        let _ = follow(connect, mailbox, reader);
        std::thread::sleep(RECONNECT);
    }
}

/// Stores an answer, and wakes the `reader` unless it only confirms a current one.
fn deliver(mailbox: &Mutex<Mailbox>, view: ServiceView, reader: &Thread) {
    let now = Moment::now();
    let mut mailbox = lock(mailbox);
    let before = mailbox.answer.as_ref();
    let is_new = before.is_none_or(|(at, before)| *before != view || now >= at.after(FRESH));
    mailbox.answer = Some((now, view));
    drop(mailbox);
    if is_new {
        reader.unpark();
    }
}

/// Follows a peer until the link is dropped or a request is refused.
fn follow(
    connect: Connect<'_>,
    mailbox: &Weak<Mutex<Mailbox>>,
    reader: &Thread,
) -> Result<(), ClientError> {
    let mut client = connect()?;
    let Response::Status(status) = client.request(&Request::Status)? else {
        return Ok(());
    };
    client.omit_repeats(&status)?;
    client.submit(&Request::FollowService)?;
    while let Response::Service(view) = client.receive(Some(FRESH))?
        && let Some(mailbox) = mailbox.upgrade()
    {
        let (orders, known) = (lock(&mailbox).orders, view.orders);
        deliver(&mailbox, view, reader);
        if known.is_some_and(|known| !known.includes(orders)) {
            let request = ServiceRequest::Order(orders);
            connect()?.request(&Request::Service { request })?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::Connection;

    use super::*;

    #[test]
    fn a_link_ends_with_its_connection_and_not_with_a_late_status() {
        let site = repl_testing::Site::new("ab");
        let (since, mailbox) = (Moment(Duration::ZERO), Arc::default());
        let mut peers = Peers([("pbx-b".to_owned(), Link { since, mailbox })].into());
        let mut cut = repl_testing::example_status();
        cut.peers[0].connection = Connection::Connecting;
        for (status, links) in [(None, 1), (Some(&cut), 0)] {
            peers.follow(&site.config, site.node(), status, since);
            assert_eq!(peers.0.len(), links);
        }
    }

    #[test]
    fn only_the_first_answer_of_a_peer_is_awaited_and_only_its_report_expires() {
        let (since, mailbox) = (Moment(Duration::ZERO), Arc::default());
        let peers = Peers([("b".to_owned(), Link { since, mailbox })].into());
        let after = |time| peers.exchange(Orders::default(), since.after(time));
        assert!(after(FRESH).are_incomplete && !after(PATIENCE).are_incomplete);

        let mut view = ServiceView::default();
        view.orders.get_or_insert_default().stopped.is_on = true;
        view.report = Some(ServiceReport::default());
        lock(&peers.0["b"].mailbox).answer = Some((since, view));
        assert_eq!(after(FRESH / 2).reports.len(), 1);
        let late = after(FRESH);
        assert!(late.orders.stopped.is_on && late.reports.is_empty() && !late.are_incomplete);
    }
}
