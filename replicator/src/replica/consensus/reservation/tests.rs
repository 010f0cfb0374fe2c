//! Reservations on the node "a", as holder and as voter.

use super::*;
use crate::replica::testing::*;
use crate::wire::frame::{Frame, ReservationStep::*};

const DURATION_MS: u32 = 30_000;
/// The duration and the lease as a voter counts them.
const KEPT_NS: u64 = 30_300_000_000;
const LEASE_NS: u64 = 1_010_000_000;

struct Node {
    bench: Bench,
    reservations: Reservations,
}

fn note(step: ReservationStep, epoch: u64, serial: u64) -> ReservationNote {
    let duration_ms = if step == Request { DURATION_MS } else { 0 };
    ReservationNote::new(step, Epoch(epoch), serial, duration_ms)
}

impl Node {
    /// A Primary of epoch 2.
    fn new() -> Self {
        let mut bench = Bench::new();
        if let RoleView::Leader(term) = &mut bench.role {
            term.epoch = Epoch(2);
        }
        Self {
            reservations: Reservations::recover(&bench.rig.env, &bench.rig.disk),
            bench,
        }
    }

    /// A voter that has received a request of "b".
    fn voter() -> Self {
        let mut node = Self::new();
        node.bench.follow(Seq(0));
        node.with(|r, cx| r.on_request(cx, B, node_on(B), note(Request, 2, 5)));
        node
    }

    fn with<T>(&mut self, call: impl FnOnce(&mut Reservations, &mut Context<'_, Heap>) -> T) -> T {
        let mut cx = Context {
            env: &mut self.bench.rig.env,
            disk: &mut self.bench.rig.disk,
            peers: &mut self.bench.peers,
            role: self.bench.role,
            conditions: self.bench.conditions,
        };
        call(&mut self.reservations, &mut cx)
    }

    fn request(&mut self, wait_ns: u64) -> AdminResult {
        self.with(|r, cx| r.request(cx, AdminId(1), DURATION_MS, cx.env.now().after(wait_ns)))
    }

    fn release_by_b(&mut self, epoch: u64, serial: u64) {
        self.with(|r, cx| r.on_release(cx, node_on(B), note(Release, epoch, serial)));
    }

    /// Polls, and then lets the disk finish. Returns the messages that the poll sent.
    fn poll(&mut self) -> Vec<(ConnId, ReservationNote)> {
        self.with(|r, cx| r.poll(cx));
        self.bench.rig.run(1);
        self.bench.rig.settle();
        let notes = self.bench.sent().into_iter().map(|sent| match sent {
            (conn, Frame::Fence(fence), None) => (conn, fence.reservation.unwrap()),
            other => panic!("not about a reservation: {other:?}"),
        });
        notes.collect()
    }

    fn restart(&mut self) {
        self.reservations = Reservations::recover(&self.bench.rig.env, &self.bench.rig.disk);
    }

    fn left_ns(&self) -> u64 {
        self.reservations.left_ns(self.bench.rig.env.now())
    }

    fn pass(&mut self, ns: u64) {
        let env = &mut self.bench.rig.env;
        env.advance_time(env.now().after(ns));
    }
}

#[test]
fn a_reservation_needs_a_bounded_duration() {
    for duration_ms in [0, RESERVATION_MS_MAX + 1] {
        let request = |r: &mut Reservations, cx: &mut Context<'_, Heap>| {
            r.request(cx, AdminId(1), duration_ms, Time(u64::MAX))
        };
        assert!(Node::new().with(request).is_err());
    }
}

#[test]
fn a_grant_needs_a_majority_and_counts_from_the_request() {
    let mut node = Node::new();
    let asked_at = node.bench.rig.env.now();
    node.request(KEPT_NS).unwrap();
    let request = note(Request, 2, 0);
    assert_eq!(node.poll(), [(B, request), (C, request)]);
    node.with(|r, cx| r.on_stored(cx, B, note(Stored, 1, 0)));
    assert_eq!((node.poll(), node.bench.answers()), (vec![], vec![]));
    node.with(|r, cx| r.on_stored(cx, B, note(Stored, 2, 0)));
    node.poll();
    assert_eq!(node.bench.answers(), [Ok(())]);
    let granted_until = node.reservations.granted_until;
    assert_eq!(granted_until, Some(asked_at.after(29_700_000_000)));
}

#[test]
fn a_failed_request_is_released_unless_it_renews_a_reservation() {
    for is_renewal in [false, true] {
        let mut node = Node::new();
        if is_renewal {
            node.request(KEPT_NS).unwrap();
            node.poll();
            node.restart();
        }
        node.request(0).unwrap();
        let has_released = node.poll().iter().any(|(_, note)| note.step == Release);
        assert!(matches!(
            node.bench.answers()[..],
            [Err(AdminError::NoQuorum(_))]
        ));
        assert_eq!(has_released, !is_renewal);
    }
}

#[test]
fn a_voter_answers_only_when_the_reservation_is_durable() {
    let mut node = Node::voter();
    assert_eq!(node.left_ns(), KEPT_NS);
    assert_eq!(node.poll(), []);
    assert_eq!(node.poll(), [(B, note(Stored, 2, 5))]);
}

#[test]
fn a_voter_counts_from_its_own_start_until_the_reservation_runs_out() {
    let mut node = Node::voter();
    node.pass(KEPT_NS / 2);
    node.restart();
    assert_eq!(node.left_ns(), KEPT_NS);
    node.pass(KEPT_NS);
    node.poll();
    node.restart();
    assert!(node.reservations.is_idle());
}

#[test]
fn a_shorter_request_does_not_shorten_a_reservation() {
    let mut node = Node::voter();
    let short = ReservationNote::new(Request, Epoch(2), 6, 1);
    node.with(|r, cx| r.on_request(cx, B, node_on(B), short));
    assert!(node.left_ns() >= KEPT_NS);
    node.restart();
    assert!(node.left_ns() >= KEPT_NS);
}

#[test]
fn only_the_holders_current_release_counts_and_leaves_one_lease() {
    let mut node = Node::voter();
    node.release_by_b(2, 4);
    node.release_by_b(1, u64::MAX);
    node.with(|r, cx| r.on_release(cx, node_on(C), note(Release, 9, 9)));
    assert_eq!(node.left_ns(), KEPT_NS);
    node.release_by_b(2, 5);
    assert_eq!(node.left_ns(), LEASE_NS);
    node.restart();
    assert!(node.left_ns() >= LEASE_NS, "a restart must not skip that");
}

#[test]
fn a_new_process_repeats_its_release_to_a_voter_that_missed_it() {
    let mut node = Node::new();
    node.request(KEPT_NS).unwrap();
    node.poll();
    node.restart();
    let remind = |node: &mut Node| node.with(|r, cx| r.on_stored(cx, C, note(Stored, 0, 0)));
    remind(&mut node);
    assert_eq!(node.poll(), []);
    node.with(|r, cx| r.release(cx));
    let release = note(Release, 1, u64::MAX);
    assert_eq!(node.poll(), [(B, release), (C, release)]);
    remind(&mut node);
    assert_eq!(node.poll(), [(C, release)]);
}

#[test]
fn a_fence_of_the_holder_overrides_its_reservation_and_its_next_request() {
    let mut node = Node::voter();
    let disk = &mut node.bench.rig.disk;
    disk.learn_fence(node_on(B), disk.fences().of(node_on(B)).fenced_anew());
    node.with(|r, cx| r.poll(cx));
    node.with(|r, cx| r.on_request(cx, B, node_on(B), note(Request, 2, 6)));
    assert_eq!(node.left_ns(), LEASE_NS);
}

#[test]
fn only_another_primary_makes_a_voter_forget_the_reservation() {
    let mut node = Node::voter();
    node.with(|r, cx| r.on_primary(cx.env, cx.disk, node_on(B)));
    assert_eq!(node.left_ns(), KEPT_NS);
    node.with(|r, cx| r.on_primary(cx.env, cx.disk, node_on(C)));
    assert_eq!(node.left_ns(), 0);
}

#[test]
fn members_may_change_under_a_reservation_but_voters_may_not() {
    let (node, current) = (Node::voter(), first_config().config);
    let allows = |change: fn(&mut Standing)| {
        let mut next = current.clone();
        change(&mut next.nodes[1]);
        node.reservations.allows_change(&current, &next)
    };
    assert!(allows(|b| b.member = false));
    assert!(!allows(|b| b.voter = false));
    assert!(!allows(|b| b.incarnation = Incarnation(9)));
}
