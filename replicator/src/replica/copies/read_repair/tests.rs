use super::*;
use crate::disk::{Ended, Job};
use crate::replica::common::repairs::repair_io;
use crate::replica::testing::{B, Bench, Bytes, C, Heap, VOLUME, block_of, node_on, sum_of};

const BLOCK: u64 = 5;

/// A node whose block [`BLOCK`] is bad.
struct Fixture {
    bench: Bench,
    repair: ReadRepair<Bytes>,
    good: u8,
}

impl Fixture {
    fn new() -> Self {
        let mut bench = Bench::new();
        let good = bench.write(BLOCK);
        bench.rig.damage(BLOCK);
        Self {
            bench,
            repair: ReadRepair::new(),
            good,
        }
    }

    fn lend(&mut self) -> (&mut ReadRepair<Bytes>, Context<'_, Heap>) {
        let Bench {
            rig, peers, role, ..
        } = &mut self.bench;
        (
            &mut self.repair,
            Context {
                env: &mut rig.env,
                disk: &mut rig.disk,
                peers,
                role: *role,
            },
        )
    }

    fn start(&mut self, block: u64) -> bool {
        let (repair, cx) = self.lend();
        repair.start(repair_io!(cx), VOLUME, block)
    }

    /// Runs one turn. Returns the requests that were sent, as connection and token.
    fn turn(&mut self) -> Vec<(ConnId, u64)> {
        let (repair, mut cx) = self.lend();
        repair.poll(&mut cx);
        self.bench.tick();
        let rig = &mut self.bench.rig;
        for ended in rig.ended.drain(..) {
            if let Ended::Job(Job::Repair(writes), _) = ended {
                self.repair.on_written(&mut rig.env, &rig.disk, &writes);
            }
        }
        let requests = self
            .bench
            .sent()
            .into_iter()
            .map(|(conn, frame, _)| match frame {
                Frame::BlocksAsk { token, .. } => (conn, token),
                other => panic!("{other:?}"),
            });
        requests.collect()
    }

    /// Answers with a block of `byte`, or with the news that the peer's block is bad.
    fn answer(&mut self, (conn, token): (ConnId, u64), byte: Option<u8>) {
        let sums = byte.map(|byte| sum_of(BLOCK, byte)).into_iter().collect();
        let answer = Blocks {
            token,
            changed: Seq(1),
            through: Seq(1),
            sums,
        };
        let (repair, mut cx) = self.lend();
        repair.on_answer(&mut cx, conn, &answer, byte.map(block_of).as_ref());
    }

    fn state(&self) -> Option<RepairState> {
        Repairs::<Heap>::state(&self.repair, VOLUME, BLOCK)
    }

    /// Runs turns until the repair has ended, and answers every request with `byte`.
    fn finish(&mut self, byte: Option<u8>) -> Option<RepairState> {
        for _ in 0..1000 {
            if self.state() != Some(RepairState::InProgress) {
                return self.state();
            }
            for request in self.turn() {
                self.answer(request, byte);
            }
        }
        panic!("the repair does not end");
    }
}

#[test]
fn all_peers_are_asked_and_the_first_good_copy_is_stored() {
    let mut f = Fixture::new();
    assert!(f.start(BLOCK));
    let requests = f.turn();
    assert_eq!(requests.iter().map(|r| r.0).collect::<Vec<_>>(), [B, C]);
    f.answer(requests[1], Some(f.good));
    assert_eq!(f.finish(None), Some(RepairState::Repaired));
    assert_eq!(f.bench.rig.stored(BLOCK), f.good);
    assert_eq!(
        (f.repair.counts().found, f.repair.counts().repaired),
        (1, 1)
    );
}

#[test]
fn an_intact_copy_of_another_version_is_rejected() {
    let mut f = Fixture::new();
    f.start(BLOCK);
    let other = f.good ^ 1;
    assert_eq!(f.finish(Some(other)), Some(RepairState::Failed));
    assert_ne!(f.bench.rig.stored(BLOCK), other);
}

#[test]
fn a_peer_has_the_same_version_only_as_of_a_committed_record() {
    let mut f = Fixture::new();
    f.bench.append(100);
    f.bench.follow(Seq(1));
    let bench = &f.bench;
    let is_same = |changed, through| {
        let answer = Blocks {
            token: 0,
            changed: Seq(changed),
            through: Seq(through),
            sums: Default::default(),
        };
        let peer = bench.peers.on(B).unwrap();
        has_same_version(&bench.rig.disk, bench.role, peer, Seq(1), &answer)
    };
    assert!(is_same(1, 2));
    // The peer's record 2 may be that of a newer Primary.
    assert!(!is_same(2, 2));
}

#[test]
fn a_block_that_is_bad_on_all_nodes_is_lost_without_a_timeout() {
    let mut f = Fixture::new();
    let began = f.bench.rig.env.now();
    f.start(BLOCK);
    assert_eq!(f.finish(None), Some(RepairState::Failed));
    assert!(f.bench.rig.env.now().since(began) < PATIENCE_NS);
    assert_eq!(f.repair.counts().lost, 1);
}

#[test]
fn a_copy_is_dropped_if_a_newer_record_has_overwritten_the_block() {
    let mut f = Fixture::new();
    f.start(BLOCK);
    let requests = f.turn();
    f.bench.append(BLOCK);
    f.bench.rig.disk.rebuild_overlay();
    f.answer(requests[0], Some(f.good));
    assert_eq!(f.state(), None);
}

#[test]
fn a_block_that_keeps_going_bad_is_no_longer_rewritten() {
    let mut f = Fixture::new();
    for round in 0..=WORN_AFTER_REPAIRS {
        f.bench.rig.damage(BLOCK);
        f.start(BLOCK);
        let is_worn = round == WORN_AFTER_REPAIRS;
        assert_eq!(
            f.finish(Some(f.good)) == Some(RepairState::Repaired),
            !is_worn
        );
        assert_eq!(f.repair.has_worn_blocks(f.bench.rig.env.now()), is_worn);
        f.repair.retire_finished();
    }
}

#[test]
fn a_peer_that_reconnects_is_asked_again() {
    let mut f = Fixture::new();
    f.start(BLOCK);
    assert_eq!(f.turn().len(), 2);
    f.repair.on_disconnected(node_on(C));
    let later: Vec<_> = (0..5).flat_map(|_| f.turn()).map(|r| r.0).collect();
    assert_eq!(later, [C]);
}

#[test]
fn requests_on_a_lost_connection_do_not_keep_a_peer_busy() {
    let mut f = Fixture::new();
    assert!((0..REPAIRS_MAX as u64).all(|block| f.start(block)));
    let requests_to_c = |f: &mut Fixture| {
        let requests = (0..5).flat_map(|_| f.turn());
        requests.filter(|(conn, _)| *conn == C).count()
    };
    assert_eq!(requests_to_c(&mut f), REPAIRS_MAX);
    f.repair.on_disconnected(node_on(C));
    assert_eq!(requests_to_c(&mut f), REPAIRS_MAX);
}

#[test]
fn the_number_of_repairs_is_bounded() {
    let mut f = Fixture::new();
    assert!((0..REPAIRS_MAX as u64).all(|block| f.start(block)));
    assert!(!f.start(99));
    assert!(f.start(0), "a running repair needs no second slot");
}
