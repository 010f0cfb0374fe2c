//! A follower of "b", whose batches the test builds.

use super::*;
use crate::disk::tests::rig::Rig;
use crate::journal::batch::Kind;
use crate::journal::testing::{Chain, TestBatch};
use crate::replica::testing::{B, Bench, Bytes, VOLUME, node_on};

struct Node {
    bench: Bench,
    follower: Follower<Bytes>,
    gate: AppendGate,
    /// Continues the Primary's log.
    chain: Chain,
}

fn follower_in(epoch: Epoch) -> Follower<Bytes> {
    Follower::new(Upstream {
        conn: B,
        node: node_on(B),
        epoch,
    })
}

impl Node {
    /// A follower in epoch 1 with an empty log.
    fn new() -> Self {
        Self {
            bench: Bench::new(),
            follower: follower_in(Epoch(1)),
            gate: AppendGate::default(),
            chain: Chain::new(),
        }
    }

    /// A node that has three uncommitted records of epoch 1, and now follows a Primary of epoch 2
    /// that has only the first. Also returns that record.
    fn diverged() -> (Self, TestBatch) {
        let mut node = Self::new();
        let common = node.receive();
        let primary = node.chain.clone();
        node.receive();
        node.receive();
        node.bench
            .rig
            .disk
            .update_superblock(|sb| sb.promised = Epoch(2));
        node.bench.persist();
        (node.follower, node.chain) = (follower_in(Epoch(2)), primary);
        (node, common)
    }

    fn offer(&mut self, batch: &TestBatch) -> Result<Offered, Fault> {
        let Rig { env, disk, .. } = &mut self.bench.rig;
        let buffer = Bytes::new(batch.bytes.clone());
        self.follower.offer(env, disk, &mut self.gate, &buffer)
    }

    fn accept(&mut self, batch: &TestBatch) {
        let offered = self.offer(batch);
        assert!(matches!(offered, Ok(Offered::Accepted)), "{offered:?}");
    }

    /// Accepts the Primary's next write.
    fn receive(&mut self) -> TestBatch {
        let batch = self.chain.write(1);
        self.accept(&batch);
        batch
    }

    /// Returns the record that the follower acknowledges now.
    fn acknowledge(&mut self) -> Option<u64> {
        let Bench { rig, peers, .. } = &mut self.bench;
        self.follower
            .acknowledge(&mut rig.env, &mut rig.disk, peers);
        match self.bench.frames()[..] {
            [] => None,
            [(B, Frame::Ack { epoch, seq })] if epoch == self.follower.upstream().epoch => {
                Some(seq.0)
            }
            ref other => panic!("{other:?}"),
        }
    }

    fn tail(&self) -> RecordId {
        self.bench.rig.disk.log().tail().id
    }
}

#[test]
fn a_record_is_acknowledged_once_and_only_when_it_is_durable() {
    let mut node = Node::new();
    node.receive();
    assert_eq!(node.acknowledge(), None);
    node.bench.persist();
    node.receive();
    assert_eq!(node.acknowledge(), Some(1));
    assert_eq!(node.acknowledge(), None);
}

#[test]
fn a_record_is_acknowledged_only_while_its_primary_has_the_durable_promise() {
    let mut node = Node::new();
    node.follower = follower_in(Epoch(2));
    node.receive();
    node.bench.persist();
    node.bench
        .rig
        .disk
        .update_superblock(|sb| sb.promised = Epoch(2));
    assert_eq!(node.acknowledge(), None);
    node.bench.persist();
    assert_eq!(node.acknowledge(), Some(1));

    node.receive();
    node.bench
        .rig
        .disk
        .update_superblock(|sb| sb.promised = Epoch(3));
    node.bench.persist();
    assert_eq!(node.acknowledge(), None);
}

#[test]
fn only_records_that_are_verified_in_this_epoch_are_committed_and_acknowledged() {
    let (mut node, common) = Node::diverged();
    node.follower.on_commit(Seq(3));
    assert_eq!(node.acknowledge(), None);
    assert_eq!(node.bench.rig.disk.committed(), Seq(0));
    node.accept(&common);
    assert_eq!(node.tail().seq, Seq(3), "a known batch cuts nothing");
    assert_eq!(node.acknowledge(), Some(1));
    assert_eq!(node.bench.rig.disk.committed(), Seq(1));
}

#[test]
fn the_committed_floor_does_not_pass_the_primarys() {
    let mut node = Node::new();
    node.receive();
    node.receive();
    node.bench.persist();
    node.follower.on_heartbeat(Seq(1), Seq(2));
    assert_eq!(node.acknowledge(), Some(2));
    assert_eq!(node.bench.rig.disk.committed(), Seq(1));
}

#[test]
fn a_record_of_a_newer_epoch_replaces_the_records_from_its_number_on() {
    let (mut node, common) = Node::diverged();
    let newer = node.chain.epoch(2);
    assert!(matches!(node.offer(&newer), Ok(Offered::Wait)));
    assert_eq!(node.tail(), common.header.last_id());
    assert!(!node.gate.is_open(&node.bench.rig.disk));
    node.bench.persist();
    assert!(node.gate.is_open(&node.bench.rig.disk));
    node.accept(&newer);
    assert_eq!(node.tail(), newer.header.last_id());
}

#[test]
fn a_committed_record_is_never_cut() {
    let (mut node, _) = Node::diverged();
    node.bench.rig.commit(Seq(2));
    let newer = node.chain.epoch(2);
    assert!(matches!(node.offer(&newer), Err(Fault::Conflict(_))));
    assert_eq!(node.tail().seq, Seq(3));
}

#[test]
fn a_batch_whose_predecessor_is_missing_changes_nothing() {
    let (mut node, _) = Node::diverged();
    let tail = node.tail();
    node.chain.epoch(2);
    // The predecessor has the number of an older record, of the tail, and of no record.
    for _ in 0..3 {
        let batch = node.chain.write(1);
        assert!(matches!(node.offer(&batch), Ok(Offered::Disconnected)));
        assert_eq!(node.tail(), tail);
    }
}

#[test]
fn a_predecessor_with_the_same_id_and_other_contents_stops_the_node() {
    let mut node = Node::new();
    node.receive();
    let mut other = Chain::new();
    other.write(2);
    assert!(matches!(
        node.offer(&other.write(1)),
        Err(Fault::Conflict(_))
    ));
}

#[test]
fn a_batch_that_no_correct_primary_sends_ends_the_connection() {
    let mut node = Node::new();
    let end = node.bench.rig.disk.volumes().blocks(VOLUME);
    let mut damaged = Chain::new().write(1);
    damaged.bytes[BLOCK_BYTES + 7] ^= 1;
    let zero = Kind::Zero {
        may_deallocate: true,
    };
    let batches = [
        ("damaged", damaged),
        (
            "write past the end",
            Chain::new().make(&[(Kind::Write, 0, end - 1, 2)]),
        ),
        (
            "zeroes past the end",
            Chain::new().make(&[(zero, 0, end, 1)]),
        ),
        (
            "unknown volume",
            Chain::new().make(&[(Kind::Write, 1, 0, 1)]),
        ),
        ("later epoch", Chain::new().epoch(2)),
    ];
    for (case, batch) in batches {
        let offered = node.offer(&batch);
        assert!(
            matches!(offered, Err(Fault::Disconnect(B, DropReason::Protocol(_)))),
            "{case}: {offered:?}"
        );
    }
    assert_eq!(node.tail(), RecordId::NONE);
    node.accept(&Chain::new().make(&[(Kind::Write, 0, end - 1, 1)]));
}

#[test]
fn only_a_blank_node_adopts_another_identity_and_only_from_a_config_that_lists_it() {
    let strangers = [
        Chain {
            uuid: ResourceUuid(9),
            ..Chain::new()
        },
        Chain {
            history: HistoryId(9),
            ..Chain::new()
        },
    ];
    let is_unrelated =
        |offered| matches!(offered, Err(Fault::Disconnect(B, DropReason::Unrelated(_))));
    for chain in strangers {
        let (first_config, write) = (chain.clone().epoch(1), chain.clone().write(1));
        let mut node = Node::new();
        assert!(is_unrelated(node.offer(&first_config)));

        node.bench.rig.disk.forget_log();
        assert!(is_unrelated(node.offer(&write)));
        let Ok(Offered::NeedsIdentity(uuid, history)) = node.offer(&first_config) else {
            panic!("a blank node rejects its first config");
        };
        assert_eq!((uuid, history), (chain.uuid, chain.history));

        node.bench
            .rig
            .disk
            .update_superblock(|sb| sb.incarnation = Incarnation(9));
        assert!(is_unrelated(node.offer(&first_config)));
    }
}

#[test]
fn a_follower_is_caught_up_once_it_has_acknowledged_the_tail_of_the_first_heartbeat() {
    let mut node = Node::new();
    assert!(!node.follower.view(false).is_caught_up);
    node.follower.on_heartbeat(Seq(0), Seq(1));
    node.follower.on_heartbeat(Seq(0), Seq(5));
    node.receive();
    assert!(!node.follower.view(false).is_caught_up);
    node.bench.persist();
    node.acknowledge();
    let view = node.follower.view(false);
    assert_eq!((view.is_caught_up, view.primary_tail), (true, Seq(5)));
}

#[test]
fn the_queue_is_bounded_and_a_requeued_batch_keeps_its_place() {
    let mut follower = follower_in(Epoch(1));
    let item = |blocks| StreamItem::Batch(Bytes::new(vec![0; blocks * BLOCK_BYTES]));
    assert!(follower.enqueue(item(1)));
    assert!((1..INCOMING_MAX).all(|_| follower.enqueue(item(0))));
    assert!(!follower.enqueue(item(0)));
    assert_eq!(follower.queued(), INCOMING_MAX);
    let first = follower.dequeue().unwrap();
    follower.requeue(first);
    assert!(matches!(follower.dequeue(), Some(StreamItem::Batch(b)) if b.blocks() == 1));
}

#[test]
fn the_payload_of_a_batch_is_not_summed_while_it_waits_for_room() {
    let mut node = Node::new();
    let write = [(Kind::Write, 0, 0, 8)];
    while node.bench.rig.disk.log().has_room(9, 1, 0) {
        let batch = node.chain.make(&write);
        node.accept(&batch);
    }
    let (tail, mut damaged) = (node.tail(), node.chain.make(&write));
    damaged.bytes[BLOCK_BYTES] ^= 1;
    assert!(matches!(node.offer(&damaged), Ok(Offered::Wait)));
    assert_eq!(node.tail(), tail);
}
