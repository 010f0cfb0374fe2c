//! Exchanges the orders with the connected data nodes, and fetches their reports. Each connection
//! has a thread, so a dead host delays nothing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use nbd_server::admin::Status;
use nbd_server::admin::client::{Client, ClientError};
use nbd_server::admin::service::{ServiceReport, ServiceRequest, ServiceView};
use nbd_server::config::{Config, Node, NodeRole};
use nbd_server::internal::admin::placement::Orders;
use nbd_server::internal::admin::{Request, Response};

use super::{Clock, Moment};
use crate::nodes::survey::is_connected;
use crate::system::mutex::lock;
use crate::system::step;

/// The pause between two requests to a peer.
const PERIOD: Duration = Duration::from_millis(250);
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
    /// The peer's latest answer, and when it was requested.
    answer: Option<(Moment, ServiceView)>,
}

/// A connected peer. Its thread ends when this is dropped.
struct Link {
    since: Moment,
    mailbox: Arc<Mutex<Mailbox>>,
}

/// The current report of each `auto-failover` and the time of its request, by node.
pub(super) type Reports = BTreeMap<String, (Moment, ServiceReport)>;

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
            // Without the thread, the peer counts as one that does not answer.
            let _ = step::spawn("peer", move || relay(&config, &me, &peer, &shared));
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
                answers.reports.insert(name.clone(), (*at, report.clone()));
            }
        }
        answers
    }
}

fn relay(config: &Config, me: &Node, peer: &Node, mailbox: &Weak<Mutex<Mailbox>>) {
    while mailbox.strong_count() > 0 {
        let client = Client::connect_remote(config, me, peer);
        let result = client.and_then(|client| poll(client, mailbox));
        // An update ends the peer's connection, and this link with it.
        if let (Err(ClientError::Older { .. }), Some(mailbox)) = (result, mailbox.upgrade()) {
            lock(&mailbox).answer = Some((Moment::now(), ServiceView::default()));
            return;
        }
        std::thread::sleep(RECONNECT);
    }
}

/// Polls a peer until the link is dropped or a request is refused.
fn poll(mut client: Client, mailbox: &Weak<Mutex<Mailbox>>) -> Result<(), ClientError> {
    if let Response::Status(report) = client.request(&Request::Status)?
        && report.is_version_0_1()
    {
        let node = report.status.node;
        return Err(ClientError::Older { node });
    }
    let mut known: Option<Orders> = None;
    while let Some(mailbox) = mailbox.upgrade() {
        let (at, orders) = (Moment::now(), lock(&mailbox).orders);
        let request = match known {
            Some(known) if !known.includes(orders) => ServiceRequest::Order(orders),
            _ => ServiceRequest::Show,
        };
        let Response::Service(view) = client.request(&Request::Service { request })? else {
            break;
        };
        known = view.orders;
        lock(&mailbox).answer = Some((at, view));
        std::thread::sleep(PERIOD);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nbd_server::admin::Connection;

    use super::*;

    #[test]
    fn a_link_ends_with_its_connection_and_not_with_a_late_status() {
        let site = crate::testing::Site::new("ab");
        let (since, mailbox) = (Moment(Duration::ZERO), Arc::default());
        let mut peers = Peers([("pbx-b".to_owned(), Link { since, mailbox })].into());
        let mut cut = crate::ui::status::example();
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
        assert_eq!(after(PERIOD).reports.len(), 1);
        let late = after(FRESH);
        assert!(late.orders.stopped.is_on && late.reports.is_empty() && !late.are_incomplete);
    }
}
