use super::*;
use crate::disk::Ended;
use crate::replica::testing::{B, Bench, C};

const DEADLINE: Time = Time(u64::MAX);

fn start(bench: &mut Bench, invalidation: &mut Invalidation, insists: bool) -> Next {
    let mut cx = Context {
        env: &mut bench.rig.env,
        disk: &mut bench.rig.disk,
        peers: &mut bench.peers,
        role: bench.role,
        conditions: bench.conditions,
        is_candidate: false,
        is_fencing: false,
    };
    invalidation.start(&mut cx, AdminId(1), DEADLINE, insists)
}

/// A follower that has asked its Primary for leave. Also returns the request's token and the next
/// incarnation.
fn asking() -> (Bench, Invalidation, u64, Incarnation) {
    let (mut bench, mut invalidation) = (Bench::new(), Invalidation::default());
    bench.write(0);
    bench.follow(Seq(1));
    assert_eq!(start(&mut bench, &mut invalidation, false), Next::Nothing);
    bench.tick();
    let [(B, Frame::Renew { token, incarnation }, None)] = bench.sent()[..] else {
        panic!()
    };
    (bench, invalidation, token, incarnation)
}

fn answer(
    bench: &mut Bench,
    invalidation: &mut Invalidation,
    conn: ConnId,
    token: u64,
    code: u32,
) -> Result<Next, Fault> {
    invalidation.on_answer(&mut bench.rig.env, &mut bench.rig.disk, conn, token, code)
}

#[test]
fn the_data_is_discarded_only_after_the_primary_has_granted_it() {
    let (mut bench, mut invalidation, token, next) = asking();
    assert!(invalidation.discard(&mut bench.rig.disk).is_none());
    for (conn, token) in [(C, token), (B, token + 1)] {
        assert_eq!(
            answer(&mut bench, &mut invalidation, conn, token, leave::GRANTED).unwrap(),
            Next::Nothing
        );
    }
    assert!(!invalidation.is_discarding());

    assert_eq!(
        answer(&mut bench, &mut invalidation, B, token, leave::GRANTED).unwrap(),
        Next::Disconnect
    );
    bench.rig.settle();
    assert!(
        bench
            .rig
            .ended
            .iter()
            .any(|e| matches!(e, Ended::Job(Job::Doubt, _)))
    );
    invalidation.discard(&mut bench.rig.disk).unwrap();
    invalidation.poll(&mut bench.rig.env, &bench.rig.disk, &bench.peers);
    assert!(
        invalidation.is_discarding(),
        "the superblock is not durable yet"
    );

    bench.rig.settle();
    invalidation.poll(&mut bench.rig.env, &bench.rig.disk, &bench.peers);
    bench.tick();
    assert_eq!(bench.answers(), [Ok(())]);
    assert!(has_not_joined(&bench.rig.disk));
    assert_eq!(bench.rig.disk.superblock().incarnation, next);
}

#[test]
fn a_node_that_the_majority_needs_keeps_its_data() {
    let (mut bench, mut invalidation, token, _) = asking();
    answer(&mut bench, &mut invalidation, B, token, leave::NO_QUORUM).unwrap();
    bench.tick();
    assert!(matches!(
        bench.answers()[..],
        [Err(AdminError::NoQuorum(_))]
    ));
    assert!(!is_blank(&bench.rig.disk));
}

#[test]
fn a_grant_after_the_timeout_closes_the_connection() {
    let (mut bench, mut invalidation, token, _) = asking();
    bench.rig.env.advance_time(DEADLINE);
    invalidation.poll(&mut bench.rig.env, &bench.rig.disk, &bench.peers);
    let late = answer(&mut bench, &mut invalidation, B, token, leave::GRANTED);
    assert!(matches!(late, Err(Fault::Disconnect(B, DropReason::Stays))));
}

#[test]
fn without_a_primary_the_operator_must_insist_and_a_primary_always_refuses() {
    let (mut bench, mut invalidation) = (Bench::new(), Invalidation::default());
    bench.write(0);
    assert!(matches!(
        start(&mut bench, &mut invalidation, true),
        Next::Answer(Err(AdminError::Failed(_)))
    ));
    bench.role = RoleView::Idle;
    assert!(matches!(
        start(&mut bench, &mut invalidation, false),
        Next::Answer(Err(AdminError::NoData(_)))
    ));
    assert_eq!(start(&mut bench, &mut invalidation, true), Next::Disconnect);
}
