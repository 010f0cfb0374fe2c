//! Checks that a Primary replies only while it holds a lease (P5, L1), and that a voter waits for
//! the lease that it supported before it promises a new epoch (L2). Also checks that a Primary does
//! not give its lease up early.
//!
//! The leases are computed from the heartbeats and their acknowledgements.

use std::collections::BTreeMap;

use replicator::meta::config::majority;
use replicator::types::*;
use replicator::view::{Role, View};
use replicator::wire::frame::Frame;

use super::exemption::Exemption;
use super::log::LogChecker;
use crate::model::clock::MS;
use crate::model::net::End;
use crate::model::node::Node;

/// A heartbeat that a voter has received.
#[derive(Clone, Copy)]
struct Heartbeat {
    epoch: u64,
    number: u64,
    received_at: u64,
    lease_ns: u64,
}

/// The heartbeats that a Primary has sent in its current epoch. Times are on the Primary's clock.
#[derive(Default)]
struct Term {
    epoch: u64,
    boot: u64,
    /// The end of the lease that each heartbeat requests, counted from its first transmission.
    sent: BTreeMap<u64, Time>,
    /// The latest end of a lease that each peer has acknowledged.
    acknowledged: BTreeMap<Incarnation, Time>,
}

#[derive(Default)]
struct NodeLeases {
    /// The last heartbeat received on each connection.
    received: BTreeMap<usize, Heartbeat>,
    /// The last heartbeat that the node acknowledged, and the Primary that sent it.
    supported: Option<(usize, Heartbeat)>,
    /// The last peer that an operator confirmed to this node as stopped, and the time.
    confirmed_stopped: Option<(usize, u64)>,
    term: Term,
    exemption: Exemption,
}

/// The leases that each node holds and supports.
pub(crate) struct Leases {
    nodes: Vec<NodeLeases>,
    /// The incarnation that last sent from each end of a connection.
    senders: BTreeMap<End, Incarnation>,
    /// Whether a Primary has ever had only its own lease.
    pub(crate) has_served_without_votes: bool,
}

impl Leases {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            nodes: (0..nodes).map(|_| NodeLeases::default()).collect(),
            senders: BTreeMap::new(),
            has_served_without_votes: false,
        }
    }

    /// Returns the leases of a forked history, in which no earlier lease counts.
    pub(super) fn fork(&self) -> Self {
        Self::new(self.nodes.len())
    }

    pub(super) fn forget(&mut self, node: usize) {
        self.nodes[node] = NodeLeases::default();
    }

    /// Records that an operator has confirmed to `node` that `peer` is stopped.
    pub(crate) fn on_stop_confirmed(&mut self, node: usize, peer: usize, now: u64) {
        self.nodes[node].confirmed_stopped = Some((peer, now));
    }

    /// Records a heartbeat or an acknowledgement that `sender` sends to node `to`.
    pub(crate) fn on_send(
        &mut self,
        sender: &Node,
        end: End,
        to: usize,
        frame: &Frame,
        now: u64,
        log: &LogChecker,
    ) {
        let (node, boot) = (sender.index, sender.boot);
        self.senders.insert(end, log.incarnation(node));
        let leases = &mut self.nodes[node];
        match *frame {
            Frame::Heartbeat {
                epoch,
                number,
                lease_ms,
                ..
            } => {
                let (epoch, term) = (epoch.0, &mut leases.term);
                if (term.epoch, term.boot) != (epoch, boot) {
                    // A Primary that moves to a higher epoch keeps its answers (L1).
                    let continues = term.boot == boot && sender.view.role == Role::Primary;
                    let acknowledged = continues.then(|| std::mem::take(&mut term.acknowledged));
                    *term = Term {
                        epoch,
                        boot,
                        sent: BTreeMap::new(),
                        acknowledged: acknowledged.unwrap_or_default(),
                    };
                }
                // The Primary must leave 1 % for clock drift.
                let lease_ns = u64::from(lease_ms) * MS / 100 * 99;
                let until = sender.clock.local(now).after(lease_ns);
                term.sent.entry(number).or_insert(until);
            }
            Frame::HeartbeatAck { epoch, number, .. } if !log.excuses(sender) => {
                let received = leases.received.get(&end.0);
                let Some(&heartbeat) =
                    received.filter(|h| (h.epoch, h.number) == (epoch.0, number))
                else {
                    return;
                };
                let durable_ns = sender
                    .superblock()
                    .map_or(0, |s| u64::from(s.lease_ms) * MS);
                assert!(
                    durable_ns >= heartbeat.lease_ns,
                    "S2: node {node} supports a lease of {} ns, but would wait only {durable_ns} ns after a restart",
                    heartbeat.lease_ns
                );
                leases.supported = Some((to, heartbeat));
            }
            _ => {}
        }
    }

    /// Records a heartbeat or an acknowledgement that is passed to the core of `receiver`.
    pub(crate) fn on_receive(
        &mut self,
        receiver: &Node,
        (conn, side): End,
        frame: &Frame,
        now: u64,
    ) {
        let leases = &mut self.nodes[receiver.index];
        match *frame {
            Frame::Heartbeat {
                epoch,
                number,
                lease_ms,
                ..
            } => {
                let heartbeat = Heartbeat {
                    epoch: epoch.0,
                    number,
                    received_at: now,
                    lease_ns: u64::from(lease_ms) * MS,
                };
                leases.received.insert(conn, heartbeat);
            }
            Frame::HeartbeatAck { epoch, number, .. } => {
                let term = &mut leases.term;
                if (term.epoch, term.boot) == (epoch.0, receiver.boot)
                    && let Some(&from) = self.senders.get(&(conn, 1 - side))
                    && let Some(&until) = term.sent.get(&number)
                {
                    let newest = term.acknowledged.entry(from).or_insert(until);
                    *newest = until.max(*newest);
                }
            }
            _ => {}
        }
    }

    /// Checks that the lease that `voter` last supported is over when it promises `epoch` to
    /// `candidate`.
    ///
    /// `ended_terms` lists the Primaries whose processes have ended, each with its epoch.
    pub(crate) fn check_promise(
        &self,
        (voter, candidate): (usize, usize),
        epoch: Epoch,
        now: u64,
        nodes: &[Node],
        ended_terms: &[(usize, Epoch)],
        log: &LogChecker,
    ) {
        let leases = &self.nodes[voter];
        let Some((primary, heartbeat)) = leases.supported else {
            return;
        };
        // Half of the drift bound covers the voter's clock against virtual time.
        let over = heartbeat.received_at + heartbeat.lease_ns * 1005 / 1000;
        let is_stopped = |(peer, at)| peer == primary && at >= heartbeat.received_at;
        let has_ended =
            |&(node, epoch): &(usize, Epoch)| node == primary && epoch.0 >= heartbeat.epoch;
        // A forked node neither needs a promise nor depends on one for its lease.
        let need_not_wait = primary == candidate
            || nodes[candidate].forked
            || nodes[primary].forked
            || ended_terms.iter().any(has_ended)
            || leases.confirmed_stopped.is_some_and(is_stopped)
            || log.ended_cleanly(heartbeat.epoch)
            || log.newest_epoch() > heartbeat.epoch;
        assert!(
            need_not_wait || now >= over,
            "L2: node {voter} promises epoch {epoch} to {candidate}, {} ns before the lease of node {primary} in epoch {} is over",
            over - now,
            heartbeat.epoch
        );
    }

    /// Takes the new view of a node that may continue alone.
    pub(crate) fn follow_exemption(
        &mut self,
        node: &Node,
        view: &View,
        now: u64,
        log: &LogChecker,
    ) {
        let supported_until = self.supported_until(node, log);
        self.has_served_without_votes |=
            (supported_until..view.lease_until).contains(&node.clock.local(now));
        let exemption = &mut self.nodes[node.index].exemption;
        exemption.on_turn(node, view, supported_until, now, log);
    }

    /// Checks that no other node has an own lease when `primary` begins to serve (O3).
    pub(crate) fn check_new_primary(
        &self,
        primary: usize,
        now: u64,
        ended_terms: &[(usize, Epoch)],
        log: &LogChecker,
    ) {
        let stopped = self.nodes[primary].confirmed_stopped.map(|(peer, _)| peer);
        for (former, leases) in self.nodes.iter().enumerate() {
            if former != primary && Some(former) != stopped {
                leases
                    .exemption
                    .check_is_over(former, now, ended_terms, log);
            }
        }
    }

    /// Returns the end of a node's lease, on its own clock (L1, O1).
    pub(crate) fn lease_end(&self, node: &Node, log: &LogChecker) -> Time {
        let own = self.nodes[node.index].exemption.allowed_until;
        self.supported_until(node, log).max(own)
    }

    /// Returns until when the voters support a node's lease. While a membership change is pending,
    /// that needs a majority of the voters of every config in force (L1).
    fn supported_until(&self, node: &Node, log: &LogChecker) -> Time {
        let committed = node.view.committed.0.max(node.committed);
        let term = &self.nodes[node.index].term;
        let configs = log.configs_in_force(node.index, committed);
        let ends = configs.iter().map(|config| {
            let own = config.is_voter(log.incarnation(node.index));
            let needed = majority(config.voters()) - usize::from(own);
            if needed == 0 {
                return Time(u64::MAX);
            }
            if term.boot != node.boot {
                return Time(0);
            }
            let acknowledged = term
                .acknowledged
                .iter()
                .filter(|(i, _)| config.is_voter(**i));
            let mut times: Vec<Time> = acknowledged.map(|(_, at)| *at).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times.get(needed - 1).copied().unwrap_or_default()
        });
        ends.min().unwrap_or(Time(0))
    }

    /// Checks that a node holds a lease when it replies to a client.
    pub(crate) fn check_reply(&self, node: &Node, now: u64, log: &LogChecker) {
        let (over, now) = (self.lease_end(node, log), node.clock.local(now));
        assert!(
            now < over || log.is_unrecoverable(),
            "P5: node {} replies {} ns after its lease was over",
            node.index,
            now.0 - over.0
        );
    }

    /// Checks that a node shows no longer a lease than its voters support. Returns whether the node
    /// is serving under a lease at `now`.
    pub(crate) fn check_view(&self, node: &Node, now: u64, log: &LogChecker) -> bool {
        let view = &node.view;
        if !view.serving && view.lease_until == Time(0) {
            return false;
        }
        let lease = self.lease_end(node, log);
        assert!(
            view.lease_until <= lease,
            "P5: node {} shows a lease until {:?}, but its voters support {lease:?}",
            node.index,
            view.lease_until
        );
        view.serving && node.clock.local(now) < lease
    }
}

/// Checks that the end of a Primary's lease does not move closer from one turn to the next, whatever
/// happens to its connections (L1). `view` is the new view of `node`.
///
/// A change of the voters may shorten the lease, and so may a peer that has lost its state or is
/// excluded.
pub(crate) fn check_lease_is_kept(nodes: &[Node], node: usize, view: &View) {
    let before = &nodes[node].view;
    let is_steady = |view: &View| view.serving && !view.changing;
    let has_lost_state = |n: &Node| n.damage.severe || n.forced || n.resync.invalidating;
    assert!(
        view.lease_until >= before.lease_until
            || !is_steady(before)
            || !is_steady(view)
            || view.peers.iter().any(|peer| peer.apart.is_some())
            || nodes.iter().any(has_lost_state),
        "L1: node {node} shortens its lease from {:?} to {:?}",
        before.lease_until,
        view.lease_until
    );
}
