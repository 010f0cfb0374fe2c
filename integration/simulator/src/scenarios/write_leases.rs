//! Write leases (W1 to W7, W9): one host writes a volume, and may reconnect while nobody else has.

use replicator::write_lease::{Claim, ClaimRefusal, TakeRefusal};

use super::forced_promotion::force_and_wait;
use super::resync::fill_the_journal;
use super::*;
use crate::model::client::{Kind, Request};
use crate::model::content::UNITS_PER_BLOCK;
use crate::model::writers::State;

/// Argument of `take`: the lease is taken even if another node uses it.
pub(super) const TAKE_OVER: bool = true;
/// Argument of `take`: the lease is taken only if it is free.
pub(super) const IF_FREE: bool = false;

pub(super) const ENDED: State = State::Refused(ClaimRefusal::Ended);
pub(super) const NOT_SERVING: State = State::Refused(ClaimRefusal::NotServing);
pub(super) const UNDECIDED: State = State::Refused(ClaimRefusal::Undecided);

/// All of these act on volume 0, unless they take a volume.
impl Cluster {
    /// Takes the lease, and waits until it is committed.
    pub(super) fn take(&mut self, node: usize, take_over: bool) -> Result<Claim, TakeRefusal> {
        self.take_volume(node, 0, take_over)
    }

    fn take_volume(
        &mut self,
        node: usize,
        volume: usize,
        take_over: bool,
    ) -> Result<Claim, TakeRefusal> {
        let id = self.begin_take(node, volume, take_over);
        let claim = self.claim_of(id)?;
        assert_eq!(self.await_result(id), Ok(()));
        Ok(claim)
    }

    /// Waits for the immediate result of command `id`, which takes a lease.
    pub(super) fn claim_of(&mut self, id: u64) -> Result<Claim, TakeRefusal> {
        self.run_until(SECOND, |c| c.writers.takes.contains_key(&id));
        self.writers.takes[&id]
    }

    /// Takes the lease, connects and writes. Returns the claim and the connection.
    pub(super) fn attach(&mut self, node: usize, take_over: bool) -> (Claim, u64) {
        let claim = self.take(node, take_over).expect("the lease is granted");
        (claim, self.reconnect_and_write(node, claim))
    }

    /// Connects with a claim that must be accepted, and writes. Returns the connection.
    pub(super) fn reconnect_and_write(&mut self, node: usize, claim: Claim) -> u64 {
        let connection = self.open(node, 0, claim);
        assert_eq!(self.writers.state(connection), State::Open);
        let id = self.write_on(connection, 3, 0);
        assert_eq!(self.outcome(id, 20 * SECOND), Some(Outcome::Done));
        connection
    }

    /// Presents a claim on a new connection, and returns the answer.
    pub(super) fn present(&mut self, node: usize, claim: Claim) -> State {
        let connection = self.open(node, 0, claim);
        self.writers.state(connection)
    }

    /// Sends a write of one block that arrives after `delay`, and returns its id.
    pub(super) fn write_on(&mut self, connection: u64, block: u64, delay: u64) -> u64 {
        let to = self.writers.connections[&connection];
        let units = block * UNITS_PER_BLOCK..(block + 1) * UNITS_PER_BLOCK;
        let request = Request::new(to.node, Kind::Write { owned: false }, to.volume, units);
        self.send_on(connection, request, delay)
    }

    /// Closes a connection, and waits until the server has noticed.
    pub(super) fn hang_up_now(&mut self, connection: u64) {
        self.close_connection(connection);
        assert!(self.run_until(SECOND, |c| c.writers.state(connection) == State::Closed));
    }

    fn move_primary(&mut self, from: usize, to: usize) {
        self.must_demote(from);
        self.must_promote(to);
    }
}

/// Returns a cluster in which A is Primary and has attached volume 0, with the claim and the
/// connection.
pub(super) fn attached(seed: u64, options: Options) -> (Cluster, Claim, u64) {
    let mut c = serving(seed, options);
    let (claim, connection) = c.attach(A, IF_FREE);
    c.until_caught_up(A);
    (c, claim, connection)
}

#[test]
fn a_lease_outlasts_a_restart_a_failover_and_a_blackout() {
    let (mut c, claim, _) = attached(1, Options::default());
    c.crash(A, KILL);
    c.restart(A);
    assert_eq!(c.present(A, claim), NOT_SERVING);
    c.must_promote(A);
    c.reconnect_and_write(A, claim);

    c.crash(A, POWER);
    c.must_promote(B);
    assert_eq!(c.present(C, claim), NOT_SERVING);
    c.reconnect_and_write(B, claim);

    // The lease record is applied by now, so only the superblocks have the lease.
    c.run_for(10 * LEASE);
    c.crash(B, POWER);
    c.crash(C, POWER);
    [A, B, C].into_iter().for_each(|node| c.restart(node));
    c.must_promote(C);
    c.reconnect_and_write(C, claim);
    c.finish_on(C);
}

#[test]
fn a_resync_brings_the_leases_that_were_granted_and_ended_meanwhile() {
    let (mut c, old, _) = attached(2, Options::default());
    c.run_for(SECOND);
    c.crash(C, POWER);
    let (new, _) = c.attach(A, IF_FREE);
    fill_the_journal(&mut c, A);
    c.restart(C);
    c.until_resynced();
    c.until_follows(A, C);
    c.crash(C, POWER);
    c.restart_and_catch_up(A, C);
    c.move_primary(A, C);
    assert_eq!(c.present(C, old), ENDED);
    c.reconnect_and_write(C, new);
    c.finish_on(C);
}

#[test]
fn another_host_waits_three_leases_for_an_absent_owner() {
    let (mut c, old, _) = attached(3, Options::default());
    let held = |result, connected| matches!(result, Err(TakeRefusal::Owned { owner: Some(_), is_connected, .. }) if is_connected == connected);
    // The owner may have been connected to A until the term began.
    c.run_for(4 * LEASE);
    c.move_primary(A, B);
    assert!(held(c.take(B, IF_FREE), false));
    let connection = c.reconnect_and_write(B, old);
    c.run_for(4 * LEASE);
    assert!(held(c.take(B, IF_FREE), true));
    c.hang_up_now(connection);
    c.run_for(3 * LEASE - 50 * MS);
    assert!(held(c.take(B, IF_FREE), false));
    c.run_for(100 * MS);
    let (new, _) = c.attach(B, IF_FREE);
    assert!(new.number > old.number);
    assert_eq!(c.present(B, old), ENDED);
    c.finish_on(B);
}

#[test]
fn a_takeover_closes_the_former_owner_and_drops_its_late_write() {
    let (mut c, old, _) = attached(4, Options::default());
    c.move_primary(A, B);
    let connection = c.reconnect_and_write(B, old);
    let late = c.write_on(connection, 3, LEASE);
    c.attach(B, TAKE_OVER);
    assert_eq!(c.writers.state(connection), State::Closed);
    assert_eq!(c.outcome(late, 2 * LEASE), Some(Outcome::Dropped));
    // Every node refuses the claim for good, also after a failover.
    assert_eq!([A, B, C].map(|node| c.present(node, old)), [ENDED; 3]);
    c.crash(B, POWER);
    c.must_promote(A);
    assert_eq!(c.present(A, old), ENDED);
    c.finish_on(A);
}

#[test]
fn an_old_write_that_is_held_back_past_a_newer_one_never_lands() {
    let (mut c, claim, old) = attached(5, Options::default());
    let plain_read = c.read(A, 0, 3, 1);
    let late = c.write_on(old, 3, LEASE);
    c.reconnect_and_write(A, claim);
    assert_eq!(c.writers.state(old), State::Closed);
    assert_eq!(c.outcome(late, 2 * LEASE), Some(Outcome::Dropped));
    assert_eq!(c.outcome(plain_read, SECOND), Some(Outcome::Done));
    c.finish_on(A);
}

#[test]
fn a_parked_write_is_dropped_with_its_connection() {
    let (mut c, claim, old) = attached(6, Options::default());
    let deadline = c.deadline(A, 5 * SECOND);
    assert_eq!(c.command(A, AdminCommand::SuspendIo { deadline }), Ok(()));
    let parked = c.write_on(old, 3, 0);
    assert_eq!(c.outcome(parked, 100 * MS), None);
    let new = c.open(A, 0, claim);
    assert_eq!(c.outcome(parked, MS), Some(Outcome::Dropped));
    let newer = c.write_on(new, 4, 0);
    assert_eq!(c.command(A, AdminCommand::ResumeIo), Ok(()));
    assert_eq!(c.outcome(newer, SECOND), Some(Outcome::Done));
    c.finish_on(A);
}

#[test]
fn a_claim_is_served_only_once_it_is_committed() {
    let mut c = serving(7, Options::default());
    c.hold(A, B, APPEND);
    c.hold(A, C, APPEND);
    let id = c.begin_take(A, 0, IF_FREE);
    let claim = c.claim_of(id).expect("the lease is free");
    assert_eq!(c.answer(id, LEASE / 10), None);
    assert_eq!(c.present(A, claim), UNDECIDED);
    c.heal();
    assert_eq!(c.answer(id, SECOND), Some(Ok(())));
    c.reconnect_and_write(A, claim);
    c.finish_on(A);
}

#[test]
fn a_grant_that_was_cut_from_the_log_is_refused_although_its_number_returns() {
    let mut c = serving(8, Options::default());
    c.isolate(A);
    let id = c.begin_take(A, 0, IF_FREE);
    let cut = c.claim_of(id).expect("the lease is free");
    c.crash(A, POWER);
    c.must_promote(B);
    let (claim, _) = c.attach(B, IF_FREE);
    assert_eq!(claim.number, cut.number);
    assert_eq!(c.present(B, cut), ENDED);
    c.finish_on(B);
}

#[test]
fn a_deposed_primary_refuses_a_newer_claim_only_for_now() {
    let mut c = serving(9, Options::default());
    c.isolate(A);
    c.must_promote(B);
    let (claim, _) = c.attach(B, IF_FREE);
    assert_eq!(c.present(A, claim), NOT_SERVING);
    c.finish_on(B);
}

#[test]
fn a_plain_write_ends_a_local_lease_only_while_its_owner_is_away() {
    let (mut c, claim, connection) = attached(10, Options::default());
    c.must_write(A, 0, 8, 1);
    c.hang_up_now(connection);
    // Neither reads nor writes to other volumes concern the owner.
    c.read_all(A);
    c.must_write(A, 1, 0, 1);
    let connection = c.reconnect_and_write(A, claim);
    c.hang_up_now(connection);
    let trimmed = c.zero(A, 0, 8, 1);
    assert_eq!(c.outcome(trimmed, SECOND), Some(Outcome::Done));
    // The end of the lease is committed whenever the write is.
    c.crash(A, POWER);
    c.must_promote(B);
    assert_eq!(c.present(B, claim), ENDED);
    c.finish_on(B);
}

#[test]
fn a_plain_write_ends_the_lease_of_another_host_that_seems_connected() {
    let (mut c, claim, _) = attached(17, Options::default());
    c.move_primary(A, B);
    let connection = c.reconnect_and_write(B, claim);
    c.must_write(B, 0, 8, 1);
    assert_eq!(c.writers.state(connection), State::Closed);
    assert_eq!(c.present(B, claim), ENDED);
    c.finish_on(B);
}

#[test]
fn a_fence_ends_the_leases_before_the_next_primary_serves() {
    for unfence_first in [false, true] {
        let (mut c, claim, _) = attached(11, Options::default());
        c.isolate(A);
        assert_eq!(c.fence(B, A, 5 * SECOND), Ok(()));
        if unfence_first {
            assert_eq!(c.unfence(B, A), Ok(()));
        }
        c.must_promote(B);
        assert_eq!(c.present(B, claim), ENDED);
        c.attach(B, IF_FREE);
        c.finish_on(B);
    }
}

#[test]
fn a_fence_closes_an_owner_that_has_followed_the_primary() {
    let (mut c, claim, _) = attached(12, Options::default());
    c.move_primary(A, B);
    // The fence of another node leaves the lease alone.
    assert_eq!(c.fence(B, C, 5 * SECOND), Ok(()));
    let connection = c.reconnect_and_write(B, claim);
    assert_eq!(c.fence(B, A, 5 * SECOND), Ok(()));
    assert_eq!(c.writers.state(connection), State::Closed);
    c.run_for(LEASE / 10);
    assert_eq!(c.present(B, claim), ENDED);
    c.finish_on(B);
}

#[test]
fn no_claim_crosses_a_forced_promotion() {
    let (mut c, old, _) = attached(13, Options::default());
    c.crash(A, POWER);
    c.crash(C, POWER);
    c.run_for(4 * SECOND);
    assert_eq!(force_and_wait(&mut c, B), Ok(()));
    assert_eq!(
        c.present(B, old),
        State::Refused(ClaimRefusal::OtherHistory)
    );
    // The old lease does not keep the new history's first owner waiting.
    let (new, _) = c.attach(B, IF_FREE);
    assert_ne!(new.history, old.history);
    c.conclude();
}

#[test]
fn growth_keeps_a_lease_and_shrinking_ends_it() {
    let (mut c, claim, connection) = attached(14, Options::default());
    let other = c.take_volume(A, 1, IF_FREE).expect("the lease is free");
    assert_eq!(c.resize_and_wait(A, 700), Ok(()));
    let id = c.write_on(connection, 699, 0);
    assert_eq!(c.outcome(id, SECOND), Some(Outcome::Done));
    c.hang_up_now(connection);
    assert_eq!(c.resize_and_wait(A, 500), Ok(()));
    assert_eq!(c.present(A, claim), ENDED);
    // The other volume keeps its lease, and its claim is good for no other volume.
    let connection = c.open(A, 1, other);
    assert_eq!(c.writers.state(connection), State::Open);
    assert_eq!(c.present(A, other), ENDED);
    c.finish_on(A);
}

#[test]
fn a_released_lease_is_free_at_once_and_a_repeated_release_spares_the_next() {
    let (mut c, old, _) = attached(15, Options::default());
    let id = c.begin_release(A, old);
    assert_eq!(c.await_result(id), Ok(()));
    c.move_primary(A, B);
    assert_eq!(c.present(B, old), ENDED);
    let (new, _) = c.attach(B, IF_FREE);
    let id = c.begin_release(B, old);
    assert_eq!(c.await_result(id), Ok(()));
    c.reconnect_and_write(B, new);
    c.finish_on(B);
}

#[test]
fn only_the_primary_grants_leases() {
    let mut c = serving(16, Options::default());
    assert_eq!(c.take(B, TAKE_OVER), Err(TakeRefusal::NotServing));
    assert_eq!(c.take_volume(A, 2, TAKE_OVER), Err(TakeRefusal::NoVolume));
    c.attach(A, IF_FREE);
    c.finish_on(A);
}
