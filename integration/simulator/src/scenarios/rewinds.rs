//! The lease of an unfinished rewind keeps all other writers out (U10).

use replicator::write_lease::{Claim, TakeRefusal};

use super::forced_promotion::force_and_wait;
use super::write_leases::TAKE_OVER;
use super::*;
use crate::model::writers::Taking;

fn begin_rewind(c: &mut Cluster, node: usize) -> Claim {
    let id = c.begin_take_as(node, 0, Taking::ForRewind);
    let claim = c.claim_of(id).expect("the lease is granted");
    assert_eq!(c.answer(id, SECOND), Some(Ok(())));
    c.reconnect_and_write(node, claim);
    claim
}

fn assert_closed(c: &mut Cluster, node: usize) {
    // The other volume stays open.
    c.must_write(node, 1, 0, 1);
    assert!(c.is_rewinding(node, 0));
    assert_eq!(c.take(node, TAKE_OVER), Err(TakeRefusal::Rewinding));
}

#[test]
pub(super) fn a_rewind_outlasts_a_failover_a_fence_and_a_forced_promotion() {
    let mut c = serving(1, Options::default());
    let claim = begin_rewind(&mut c, A);
    assert_closed(&mut c, A);
    c.crash(A, POWER);
    c.must_promote(B);
    assert_closed(&mut c, B);
    assert_eq!(c.fence(B, A, 5 * SECOND), Ok(()));
    assert_closed(&mut c, B);
    c.reconnect_and_write(B, claim);

    c.crash(B, POWER);
    c.run_for(4 * SECOND);
    assert_eq!(force_and_wait(&mut c, C), Ok(()));
    assert_closed(&mut c, C);
    let claim = begin_rewind(&mut c, C);
    let id = c.begin_release(C, claim);
    assert_eq!(c.answer(id, SECOND), Some(Ok(())));
    c.must_write(C, 0, 0, 1);
    c.conclude();
}

#[test]
fn no_rewind_begins_while_its_volume_shrinks() {
    let mut c = serving(2, Options::default());
    c.freeze(C, 500 * MS);
    let shrink = c.resize(A, 0, 100, 5 * SECOND);
    let take = c.begin_take_as(A, 0, Taking::ForRewind);
    assert_eq!(c.claim_of(take), Err(TakeRefusal::NotServing));
    assert_eq!(c.answer(shrink, 5 * SECOND), Some(Ok(())));
    c.conclude();
}
