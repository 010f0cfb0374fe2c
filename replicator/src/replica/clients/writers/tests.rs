//! Write leases on one node, whose commits the test decides.

use super::*;
use crate::io::{Output, WriteData};
use crate::meta::write_leases::LeaseState::{self, Active, Ended, Provisional};
use crate::replica::common::resync_throttle::ResyncThrottle;
use crate::replica::common::role::RoleView;
use crate::replica::testing::*;

const OPERATOR: (AdminId, Time) = (AdminId(1), Time(u64::MAX));
const SECOND_NS: u64 = 1_000_000_000;

/// An unapplied record, as far as these tests tell them apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Record {
    Lease(u32, LeaseState),
    Write(u64),
}

struct Node {
    bench: Bench,
    clients: Clients<Bytes>,
    throttle: ResyncThrottle,
    service: Service,
    is_held: bool,
}

impl Node {
    fn new() -> Self {
        let bench = Bench::new();
        Self {
            service: Service::Primary(bench.rig.env.now()),
            bench,
            clients: Clients::new(16),
            throttle: ResyncThrottle::new(),
            is_held: false,
        }
    }

    /// A Primary with a committed lease of its own.
    fn attached() -> (Self, Claim) {
        let mut node = Self::new();
        let claim = node.take(false).unwrap();
        node.commit();
        (node, claim)
    }

    /// A Primary with a committed lease of the node "b".
    fn attached_elsewhere() -> (Self, Claim) {
        let mut node = Self::new();
        let (env, disk) = (&mut node.bench.rig.env, &mut node.bench.rig.disk);
        let mut table = disk.log().write_leases().leases;
        let (history, mark) = (disk.superblock().history, disk.fences().of(node_on(B)));
        let claim = table.grant(VOLUME, history, ("b", mark), 7).unwrap();
        append_control(env, disk, Epoch(1), Control::WriteLeases(&table)).unwrap();
        node.commit();
        (node, claim)
    }

    fn with<T>(
        &mut self,
        call: impl FnOnce(&mut Clients<Bytes>, &mut Context<'_, Heap>) -> T,
    ) -> T {
        let mut cx = Context {
            env: &mut self.bench.rig.env,
            disk: &mut self.bench.rig.disk,
            reads: &mut self.bench.reads,
            repairs: &mut self.bench.repairs,
            peers: &mut self.bench.peers,
            throttle: &mut self.throttle,
            role: self.bench.role,
            has_lease: true,
            is_held: self.is_held,
        };
        call(&mut self.clients, &mut cx)
    }

    fn turn(&mut self) {
        self.with(|clients, cx| {
            clients.finish_writes(cx, cx.disk.committed());
            clients.poll_leases(cx);
            clients.admit_parked(cx);
            clients.end_batch(cx.disk, cx.env.now());
        });
    }

    fn commit(&mut self) {
        self.turn();
        let tail = self.bench.rig.disk.log().tail().id.seq;
        self.bench.rig.commit(tail);
        self.turn();
    }

    fn pass(&mut self, ns: u64) {
        let env = &mut self.bench.rig.env;
        env.advance_time(env.now().after(ns));
    }

    fn take(&mut self, take_over: bool) -> Result<Claim, TakeRefusal> {
        let service = self.service;
        let taking = if take_over {
            Taking::Over
        } else {
            Taking::IfFree
        };
        self.with(|clients, cx| clients.take_lease(cx, service, OPERATOR, VOLUME, taking))
    }

    fn check(&self, claim: Claim) -> Result<(), ClaimRefusal> {
        let disk = &self.bench.rig.disk;
        self.clients.leases.check(disk, self.service, VOLUME, claim)
    }

    fn open(&mut self, claim: Claim) -> WriterId {
        self.check(claim).unwrap();
        self.clients.open_writer(self.bench.rig.env.now(), VOLUME)
    }

    /// Writes one block, in a request whose id is the block's number.
    fn write(&mut self, writer: Option<WriterId>, block: u64) -> bool {
        let op = ClientOp::Write {
            volume: VOLUME,
            offset: block * BLOCK_BYTES_U64,
            length: 4096,
            data: WriteData::Borrowed(&[1; BLOCK_BYTES]),
        };
        let is_accepted = writer.is_none_or(|writer| self.clients.accepts(writer, &op));
        self.with(|clients, cx| match writer {
            Some(writer) => clients.submit_as(cx, writer, ReqId(block), op),
            None => clients.submit(cx, Origin::Plain, ReqId(block), op),
        });
        is_accepted
    }

    fn events(&mut self) -> Vec<WriterEvent> {
        std::iter::from_fn(|| self.clients.next_writer_event()).collect()
    }

    fn successes(&mut self) -> usize {
        let outputs = std::iter::from_fn(|| self.bench.rig.env.take());
        let is_success = |o: &_| matches!(o, Output::AdminReply { result: Ok(()), .. });
        outputs.filter(is_success).count()
    }

    fn records(&self) -> Vec<Record> {
        let log = self.bench.rig.disk.log();
        let records = log.unapplied_records(log.next_number());
        let describe = |(_, seq, record): (_, _, &crate::journal::batch::Descriptor)| {
            let lease = log.write_leases_at(seq).unwrap().get(VOLUME);
            if record.is_write_leases() {
                Record::Lease(lease.number.0, lease.state)
            } else {
                Record::Write(record.block)
            }
        };
        records.map(describe).collect()
    }

    fn begin_term(&mut self, role: RoleView) {
        let epoch_record = self.bench.rig.disk.log().tail().id;
        self.clients.on_term_began(epoch_record, false);
        (self.bench.role, self.service) = (role, Service::Primary(self.bench.rig.env.now()));
    }
}

#[test]
fn a_lease_is_reported_and_served_only_once_it_is_committed() {
    let mut node = Node::new();
    let claim = node.take(false).unwrap();
    node.turn();
    assert_eq!(node.check(claim), Err(ClaimRefusal::Undecided));
    assert_eq!(node.successes(), 0);
    node.commit();
    assert_eq!((node.check(claim), node.successes()), (Ok(()), 1));
}

#[test]
fn a_lease_that_ends_before_its_grant_is_committed_is_not_yet_refused_for_good() {
    let mut node = Node::new();
    let claim = node.take(false).unwrap();
    node.turn();
    node.write(None, 1);
    assert_eq!(node.check(claim), Err(ClaimRefusal::Undecided));
    node.commit();
    assert_eq!(node.check(claim), Err(ClaimRefusal::Ended));
}

#[test]
fn a_number_that_was_cut_and_granted_again_does_not_serve_its_first_claim() {
    let mut node = Node::new();
    let first = node.take(false).unwrap();
    node.turn();
    node.bench.rig.cut(Seq(0));
    let second = node.take(false).unwrap();
    node.commit();
    assert_eq!(first.number, second.number);
    assert_eq!(node.check(first), Err(ClaimRefusal::Ended));
    assert_eq!(node.check(second), Ok(()));
}

#[test]
fn a_secondary_refuses_for_good_only_a_lease_that_it_knows_to_be_over() {
    let (mut node, old) = Node::attached();
    let current = node.take(false).unwrap();
    node.commit();
    let newer = Claim {
        number: LeaseNumber(3),
        ..current
    };
    let foreign = Claim {
        history: HistoryId(9),
        ..current
    };
    let are_final = |node: &Node| {
        [old, current, newer, foreign].map(|claim| node.check(claim).is_err_and(|r| r.is_final()))
    };
    assert_eq!(are_final(&node), [true, false, true, true]);
    node.service = Service::Elsewhere;
    assert_eq!(are_final(&node), [true, false, false, true]);
    node.service = Service::None;
    assert_eq!(are_final(&node), [true, false, false, false]);
}

#[test]
fn another_hosts_lease_is_free_three_leases_after_its_last_connection() {
    let (mut node, claim) = Node::attached_elsewhere();
    let is_held = |node: &mut Node| matches!(node.take(false), Err(TakeRefusal::Owned { .. }));
    assert!(is_held(&mut node), "the term has just begun");
    let writer = node.open(claim);
    node.pass(10 * SECOND_NS);
    assert!(is_held(&mut node), "the owner is connected");
    node.clients.close_writer(node.bench.rig.env.now(), writer);
    node.pass(3 * SECOND_NS - 1);
    assert!(is_held(&mut node));
    node.pass(1);
    assert!(node.take(false).is_ok());
}

#[test]
fn a_take_over_closes_the_former_owner_and_drops_its_parked_writes() {
    let (mut node, claim) = Node::attached_elsewhere();
    let writer = node.open(claim);
    node.write(Some(writer), 1);
    node.is_held = true;
    node.write(Some(writer), 2);
    node.take(true).unwrap();
    let dropped = WriterEvent::Dropped(ReqId(2));
    assert_eq!(node.events(), [WriterEvent::Close(writer), dropped]);
    assert!(!node.write(Some(writer), 3));
    assert_eq!(node.check(claim), Err(ClaimRefusal::Undecided));
    node.is_held = false;
    node.commit();
    assert_eq!(node.check(claim), Err(ClaimRefusal::Ended));
    assert_eq!(
        node.records()[1..],
        [Record::Write(1), Record::Lease(2, Active)]
    );
}

#[test]
fn a_rewind_drops_the_parked_writes_of_plain_clients() {
    let mut node = Node::new();
    node.is_held = true;
    node.write(None, 1);
    let service = node.service;
    node.with(|clients, cx| clients.take_lease(cx, service, OPERATOR, VOLUME, Taking::ForRewind))
        .unwrap();
    assert_eq!(node.events(), [WriterEvent::Dropped(ReqId(1))]);
    node.is_held = false;
    node.commit();
    assert!(!node.records().contains(&Record::Write(1)));
    assert_eq!(node.take(true), Err(TakeRefusal::Rewinding));
}

#[test]
fn the_parked_writes_of_an_ended_plain_writer_neither_land_nor_end_the_new_lease() {
    let mut node = Node::new();
    node.is_held = true;
    node.write(None, 1);
    let claim = node.take(true).unwrap();
    node.commit();
    let writer = node.open(claim);
    node.write(Some(writer), 2);
    node.clients.drop_plain_writes(VolumeId(VOLUME.0 + 1));
    assert_eq!(node.events(), []);
    node.clients.drop_plain_writes(VOLUME);
    assert_eq!(node.events(), [WriterEvent::Dropped(ReqId(1))]);
    node.is_held = false;
    node.commit();
    assert_eq!(node.records()[1..], [Record::Write(2)]);
}

#[test]
fn an_owner_is_expected_for_three_seconds_after_the_grant_its_connection_and_a_new_term() {
    const WAIT_NS: u64 = 3_000_000_000;
    let is_expected = |node: &Node, began_at| {
        let (rig, leases) = (&node.bench.rig, &node.clients.leases);
        leases.expects_owner(&rig.disk, (rig.env.now(), began_at), VOLUME)
    };
    let runs_out = |node: &mut Node, began_at| {
        node.pass(WAIT_NS - 1);
        assert!(is_expected(node, began_at));
        node.pass(1);
        assert!(!is_expected(node, began_at));
    };
    assert!(!is_expected(&Node::new(), Time(0)));
    let (mut node, claim) = Node::attached();
    runs_out(&mut node, Time(0));
    let writer = node.open(claim);
    node.pass(100 * WAIT_NS);
    assert!(is_expected(&node, Time(0)), "silence ends nothing");
    node.clients.close_writer(node.bench.rig.env.now(), writer);
    runs_out(&mut node, Time(0));
    let now = node.bench.rig.env.now();
    runs_out(&mut node, now);
}

#[test]
fn a_parked_write_of_an_earlier_connection_never_lands() {
    let (mut node, claim) = Node::attached();
    let old = node.open(claim);
    node.is_held = true;
    node.write(Some(old), 1);
    node.write(None, 2);
    let new = node.open(claim);
    node.write(Some(new), 3);
    node.is_held = false;
    node.commit();
    assert_eq!(node.records()[1..], [Record::Write(2), Record::Write(3)]);
    assert_eq!(node.clients.in_progress(), 0);
}

#[test]
fn a_plain_write_follows_the_end_of_a_disconnected_owners_lease() {
    for is_parked in [false, true] {
        let (mut node, claim) = Node::attached();
        let writer = node.open(claim);
        let close = |node: &mut Node| node.clients.close_writer(Time(0), writer);
        node.is_held = is_parked;
        if is_parked {
            node.write(None, 1);
            close(&mut node);
        } else {
            close(&mut node);
            node.write(None, 1);
        }
        node.is_held = false;
        node.turn();
        assert_eq!(node.check(claim), Err(ClaimRefusal::Undecided));
        assert_eq!(
            node.records()[1..],
            [Record::Lease(1, Ended), Record::Write(1)]
        );
    }
}

#[test]
fn a_plain_write_ends_the_lease_of_another_host_even_if_that_seems_connected() {
    let (mut node, claim) = Node::attached_elsewhere();
    let writer = node.open(claim);
    node.write(None, 1);
    assert_eq!(node.events(), [WriterEvent::Close(writer)]);
    node.turn();
    assert_eq!(
        node.records()[1..],
        [Record::Lease(1, Ended), Record::Write(1)]
    );
}

#[test]
fn a_new_primary_opens_only_after_it_has_ended_a_fenced_owners_lease() {
    let (mut node, claim) = Node::attached_elsewhere();
    let disk = &mut node.bench.rig.disk;
    let unfenced_again = disk.fences().of(node_on(B)).fenced_anew().unfenced();
    disk.learn_fence(node_on(B), unfenced_again);
    node.begin_term(node.bench.role);
    node.turn();
    node.turn();
    assert!(!node.clients.leases.has_opened());
    node.commit();
    assert!(node.clients.leases.has_opened());
    assert_eq!(node.check(claim), Err(ClaimRefusal::Ended));
}

#[test]
fn shrinking_ends_a_lease_and_growing_does_not() {
    for (bytes, state) in [(2 << 30, Active), (4096, Ended)] {
        let (mut node, _) = Node::attached();
        let next = node.bench.rig.disk.volumes().resized("db", bytes).unwrap();
        assert!(node.with(|clients, cx| clients.end_leases_for(cx, &next)));
        assert_eq!(node.records().last(), Some(&Record::Lease(1, state)));
    }
}

#[test]
fn a_stored_provisional_lease_is_void() {
    let (mut node, claim) = Node::attached();
    node.with(|clients, cx| {
        let mut table = cx.disk.log().write_leases().leases;
        table.set_state(VOLUME, Provisional);
        assert!(
            clients
                .append_like_write(cx, Control::WriteLeases(&table))
                .is_some()
        );
    });
    node.commit();
    node.clients = Clients::new(16);
    assert_eq!(node.check(claim), Err(ClaimRefusal::Undecided));
    node.commit();
    assert_eq!(node.check(claim), Err(ClaimRefusal::Ended));
}

#[test]
fn an_applied_lease_is_in_the_superblock() {
    let (mut node, claim) = Node::attached();
    node.bench.rig.disk.apply_now();
    node.bench.rig.settle();
    assert_eq!(node.records(), []);
    let stored = node.bench.rig.disk.superblock().write_leases;
    assert_eq!(stored.volume_of(claim), Some(VOLUME));
    assert_eq!(node.check(claim), Ok(()));
}

impl Node {
    fn adopt(&mut self, adopted: Option<WriterId>) -> Result<(Claim, WriterId), TakeRefusal> {
        let service = self.service;
        self.with(|clients, cx| clients.adopt_writer(cx, service, OPERATOR, VOLUME, adopted))
    }

    /// A Primary that has adopted a connection, whose plain write of block 1 waits.
    fn adopted() -> (Self, Claim, WriterId) {
        let mut node = Self::new();
        node.is_held = true;
        node.write(None, 1);
        let (claim, writer) = node.adopt(None).unwrap();
        (node, claim, writer)
    }
}

#[test]
fn an_adopted_connection_keeps_its_writes_behind_the_lease_even_if_it_is_adopted_again() {
    let (mut node, claim, writer) = Node::adopted();
    assert_eq!(node.adopt(Some(writer)), Ok((claim, writer)));
    assert!(node.write(Some(writer), 2));
    node.is_held = false;
    node.turn();
    let expected = [Record::Lease(1, Active), Record::Write(1), Record::Write(2)];
    assert_eq!((node.records(), node.successes()), (expected.into(), 0));
    node.commit();
    assert_eq!((node.check(claim), node.successes()), (Ok(()), 2));
    assert_eq!(node.events(), []);
}

#[test]
fn the_waiting_plain_writes_of_an_adopted_connection_end_with_it() {
    let (mut node, claim, writer) = Node::adopted();
    node.commit();
    node.open(claim);
    let expected = [WriterEvent::Close(writer), WriterEvent::Dropped(ReqId(1))];
    assert_eq!(node.events(), expected);
    assert_eq!(node.adopt(Some(writer)), Err(TakeRefusal::NoClient));
}

#[test]
fn an_adoption_ends_no_lease() {
    for (mut node, claim) in [Node::attached(), Node::attached_elsewhere()] {
        node.pass(1000 * SECOND_NS);
        assert_eq!(node.adopt(None), Err(TakeRefusal::Written));
        assert_eq!(node.check(claim), Ok(()));
    }
}

#[test]
fn only_the_present_writer_ends_the_lease_by_leaving() {
    let (mut node, claim) = Node::attached();
    let writers = [node.open(claim), node.open(claim)];
    for (writer, expected) in writers.into_iter().zip([Ok(()), Err(ClaimRefusal::Ended)]) {
        node.with(|clients, cx| clients.release_by_writer(cx, writer));
        node.commit();
        assert_eq!(node.check(claim), expected);
    }
}
