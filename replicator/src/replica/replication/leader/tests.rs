//! One term of a Primary, whose peers' answers the test decides.

use super::*;
use crate::io::DropReason;
use crate::replica::common::peer::Feed;
use crate::replica::testing::{B, Bench, C, with_members};
use crate::wire::frame::Disks;

const EPOCH: Epoch = Epoch(1);
const ALL: &[&str] = &["a", "b", "c"];

struct Term {
    bench: Bench,
    leader: Leader,
}

impl Term {
    /// A term whose epoch record is not appended yet.
    fn new(epoch: Epoch, members: &[&str]) -> Self {
        let bench = Bench::with_config(with_members(members));
        let leader = Leader::new(epoch, false, bench.rig.env.now());
        Self { bench, leader }
    }

    /// A term whose epoch record, record 1, is committed. Both peers are caught up.
    fn established(members: &[&str]) -> Self {
        let mut t = Self::new(EPOCH, members);
        t.bench
            .append_control(EPOCH, Control::Epoch(&with_members(members)));
        t.bench.persist();
        for conn in [B, C] {
            t.bench.peer(conn).restart_feed(Feed::Sending(1), 0, Seq(1));
            t.ack(conn, 1);
        }
        assert_eq!(t.answerable(), Some(1));
        t.bench.persist();
        t
    }

    /// Durably appends a write, a membership record and another write: the records 2 to 4.
    fn change_members_between_writes(&mut self, members: &[&str]) {
        self.bench.append(0);
        self.bench
            .append_control(EPOCH, Control::Membership(&with_members(members)));
        self.bench.append(1);
        self.bench.persist();
    }

    fn try_ack(&mut self, conn: ConnId, epoch: Epoch, seq: u64) -> Result<(), Fault> {
        let Bench { rig, peers, .. } = &mut self.bench;
        self.leader
            .on_ack(rig.env.now(), &rig.disk, peers, conn, epoch, Seq(seq))
    }

    fn ack(&mut self, conn: ConnId, seq: u64) {
        self.try_ack(conn, self.leader.view().epoch, seq).unwrap();
    }

    /// Advances the commit, and returns the last record whose client may be answered.
    fn answerable(&mut self) -> Option<u64> {
        let Bench { rig, peers, .. } = &mut self.bench;
        let seq = self
            .leader
            .advance_commit(&mut rig.env, &mut rig.disk, peers);
        seq.map(|seq| seq.0)
    }

    fn wait_for_all(&mut self) {
        let env = &mut self.bench.rig.env;
        let mut config = env.config().clone();
        config.ack = AckPolicy::All;
        env.set_config(config, Vec::new());
    }

    /// Runs the timers. Returns the number, floor and settled config of each heartbeat to "b".
    fn tick(&mut self) -> Vec<(u64, u64, u64)> {
        let Bench { rig, peers, .. } = &mut self.bench;
        self.leader.tick(&mut rig.env, &rig.disk, peers, true);
        let frames = self.bench.frames().into_iter();
        let heartbeats = frames.filter_map(|sent| match sent {
            (
                B,
                Frame::Heartbeat {
                    number,
                    committed,
                    settled,
                    ..
                },
            ) => Some((number, committed.0, settled.seq.0)),
            _ => None,
        });
        heartbeats.collect()
    }

    fn demote(&mut self, operator: u64) -> bool {
        self.leader
            .demote(&self.bench.rig.env, Some(AdminId(operator)))
    }

    fn poll_demotion(&mut self) -> Option<TermEnd> {
        self.answerable();
        let Bench { rig, peers, .. } = &mut self.bench;
        self.leader
            .poll_demotion(&mut rig.env, &mut rig.disk, peers, false)
    }

    fn refuse(&mut self, conn: ConnId, promised: Epoch, is_to_this_node: bool) {
        let now = self.bench.rig.env.now();
        self.bench
            .peer(conn)
            .on_refusal(promised, is_to_this_node, now);
    }

    fn check_refusals(&mut self) -> Option<TermEnd> {
        let Bench { rig, peers, .. } = &mut self.bench;
        self.leader
            .check_refusals(&mut rig.env, Configs::of(&rig.disk), peers)
    }

    fn tail(&self) -> u64 {
        self.bench.rig.disk.log().tail().id.seq.0
    }

    fn heartbeat_ns(&self) -> u64 {
        self.bench.rig.env.config().heartbeat_ns()
    }
}

#[test]
fn a_record_commits_only_when_a_majority_has_it_durably() {
    let mut t = Term::established(ALL);
    t.bench.append(0);
    t.ack(B, 2);
    assert_eq!(t.answerable(), Some(1), "the own copy is not durable");
    t.bench.append(1);
    t.bench.persist();
    assert_eq!(t.answerable(), Some(2), "no peer has record 3");
    t.ack(C, 3);
    assert_eq!(t.answerable(), Some(3));
}

#[test]
fn a_voter_that_is_no_member_does_not_count_as_a_copy() {
    let mut t = Term::established(&["a", "b"]);
    t.bench.append(0);
    t.bench.persist();
    t.ack(C, 2);
    assert_eq!(t.answerable(), Some(1));
    t.ack(B, 2);
    assert_eq!(t.answerable(), Some(2));
}

#[test]
fn records_of_an_earlier_epoch_commit_only_with_the_epoch_record() {
    let mut t = Term::new(Epoch(2), ALL);
    t.bench.append(0);
    t.bench
        .append_control(Epoch(2), Control::Epoch(&with_members(ALL)));
    t.bench.persist();
    t.ack(B, 1);
    t.ack(C, 1);
    assert_eq!(t.answerable(), None);
    assert_eq!(t.bench.rig.disk.committed(), Seq(0));
    assert!(!t.leader.view().is_established);
    t.ack(B, 2);
    assert_eq!(t.answerable(), Some(2));
    assert!(t.leader.view().is_established);
}

#[test]
fn an_ack_counts_only_in_this_epoch_and_inside_the_log() {
    let mut t = Term::established(ALL);
    t.bench.append(0);
    t.bench.persist();
    t.try_ack(B, Epoch(0), 2).unwrap();
    t.try_ack(B, Epoch(2), 2).unwrap();
    assert!(matches!(
        t.try_ack(B, EPOCH, 3),
        Err(Fault::Disconnect(B, DropReason::Protocol(_)))
    ));
    assert_eq!(t.answerable(), Some(1));
}

#[test]
fn the_rule_of_a_pending_config_holds_at_once() {
    let mut t = Term::established(ALL);
    t.change_members_between_writes(&["a", "b"]);
    t.ack(C, 4);
    assert_eq!(t.answerable(), Some(1));
    t.ack(B, 4);
    assert_eq!(t.answerable(), Some(4));
}

#[test]
fn the_old_rule_holds_until_a_restart_would_know_that_the_new_config_is_committed() {
    let mut t = Term::established(&["a", "b"]);
    t.change_members_between_writes(&["a"]);
    assert_eq!(t.answerable(), Some(1));
    t.ack(C, 3);
    assert_eq!(t.answerable(), Some(3));
    assert_eq!(t.answerable(), Some(3), "the floor is not durable");
    t.bench.persist();
    assert_eq!(t.answerable(), Some(4));
}

#[test]
fn commits_stop_before_a_config_that_too_few_voters_have() {
    let mut t = Term::established(&["a"]);
    t.change_members_between_writes(&["a"]);
    assert_eq!(t.answerable(), Some(2));
    t.ack(B, 3);
    assert_eq!(t.answerable(), Some(4));
}

#[test]
fn ack_all_waits_for_a_member_only_while_it_keeps_up() {
    let stumbles: [fn(&mut Bench); 5] = [
        |b| b.peer(C).on_disk_status(Seq(0), Disks::Hang),
        |b| b.peer(C).on_disk_status(Seq(0), Disks::Full),
        |b| b.peer(C).fall_behind(Seq(2)),
        |b| b.peer(C).require_resync(),
        |b| b.disconnect(C),
    ];
    for (case, stumble) in stumbles.into_iter().enumerate() {
        let mut t = Term::established(ALL);
        t.wait_for_all();
        t.bench.append(0);
        t.bench.persist();
        t.ack(B, 2);
        assert_eq!(t.answerable(), Some(1));
        assert_eq!(t.bench.rig.disk.committed(), Seq(2));
        stumble(&mut t.bench);
        assert_eq!(t.answerable(), Some(2), "case {case}");
    }
}

#[test]
fn ack_all_does_not_wait_for_a_node_that_is_no_member() {
    let mut t = Term::established(&["a", "b"]);
    t.wait_for_all();
    t.bench.append(0);
    t.ack(B, 2);
    assert_eq!(t.answerable(), Some(1), "a majority is still needed");
    t.bench.persist();
    assert_eq!(t.answerable(), Some(2));
}

#[test]
fn an_ack_of_a_forgotten_heartbeat_does_not_extend_the_lease() {
    let Bench { rig, peers, .. } = &mut Bench::new();
    let mut leader = Leader::new(EPOCH, false, rig.env.now());
    // The last heartbeat takes the first one's place in the ring.
    for _ in 0..=HEARTBEATS {
        leader.send_heartbeat(&mut rig.env, &rig.disk, peers);
    }
    let peer = peers.on_mut(B).unwrap();
    leader.on_heartbeat_ack(&rig.env, peer, 1);
    assert_eq!(peer.support(), None);
    leader.on_heartbeat_ack(&rig.env, peer, 2);
    assert!(peer.support().is_some());
}

#[test]
fn the_lease_counts_from_the_first_sending_of_a_heartbeat_less_the_drift() {
    let mut t = Term::new(EPOCH, ALL);
    let sent_at = t.bench.rig.env.now();
    t.tick();
    t.bench.pass(100_000_000);
    let Bench { rig, peers, .. } = &mut t.bench;
    t.leader.repeat_heartbeat(&mut rig.env, &rig.disk, peers);
    let peer = peers.on_mut(B).unwrap();
    t.leader.on_heartbeat_ack(&rig.env, peer, 1);
    assert_eq!(peer.support().unwrap().until, sent_at.after(990_000_000));
}

#[test]
fn a_demotion_that_keeps_the_lease_announces_the_last_commit_once() {
    let mut t = Term::established(ALL);
    t.bench.append(0);
    t.bench.persist();
    t.tick();
    t.ack(B, 2);
    t.answerable();
    t.demote(1);
    for _ in 0..2 {
        let Bench { rig, peers, .. } = &mut t.bench;
        let end = t
            .leader
            .poll_demotion(&mut rig.env, &mut rig.disk, peers, true);
        assert_eq!(end, Some(TermEnd::LeaseKept));
    }
    assert_eq!(t.tick(), [(1, 2, 1)]);
}

#[test]
fn a_committed_write_waits_for_the_next_heartbeat_and_any_other_record_does_not() {
    let mut t = Term::established(ALL);
    t.bench.append(0);
    t.bench.persist();
    assert_eq!(t.tick(), [(1, 1, 1)]);

    t.ack(B, 2);
    t.answerable();
    t.bench.pass(t.heartbeat_ns() - 1);
    assert_eq!(t.tick(), []);
    t.bench.pass(1);
    assert_eq!(t.tick(), [(2, 2, 1)]);

    t.bench.append_control(EPOCH, Control::Demote);
    t.bench.append(1);
    t.bench.persist();
    t.ack(B, 4);
    t.answerable();
    assert_eq!(t.tick(), [(2, 4, 1)]);
}

#[test]
fn peers_learn_at_once_that_the_config_is_no_longer_settled() {
    let mut t = Term::established(ALL);
    assert_eq!(t.tick(), [(1, 1, 1)]);
    t.bench
        .append_control(EPOCH, Control::Membership(&with_members(&["a", "b"])));
    assert_eq!(t.tick(), [(1, 1, 0)]);
    assert_eq!(t.tick(), []);
}

#[test]
fn a_demotion_commits_the_pending_records_and_its_own_before_it_tells_the_peers() {
    let mut t = Term::established(ALL);
    t.bench.append(0);
    t.bench.persist();
    assert!(t.demote(1));
    assert_eq!((t.poll_demotion(), t.tail()), (None, 2));
    t.ack(B, 2);
    assert_eq!((t.poll_demotion(), t.tail()), (None, 3));
    t.bench.persist();
    assert_eq!((t.poll_demotion(), t.tail()), (None, 3));
    assert_eq!(t.bench.frames(), []);
    t.ack(B, 3);
    assert_eq!(t.poll_demotion(), Some(TermEnd::Demoted));
    let demoted = Frame::Demoted {
        epoch: EPOCH,
        committed: Seq(3),
    };
    assert_eq!(t.bench.frames(), [(B, demoted.clone()), (C, demoted)]);
}

#[test]
fn a_demotion_without_a_majority_ends_silently_one_lease_after_the_first_request() {
    let mut t = Term::established(ALL);
    assert!(t.demote(1));
    t.bench.pass(t.bench.rig.env.config().lease_ns() - 1);
    assert!(!t.demote(2));
    assert_eq!(t.poll_demotion(), None);
    t.tick();
    assert_eq!(
        t.leader.deadline(Time(u64::MAX)),
        t.bench.rig.env.now().after(1)
    );
    t.bench.pass(1);
    assert_eq!(t.poll_demotion(), Some(TermEnd::Lost));
    assert_eq!(t.bench.frames(), []);
    assert_eq!(t.leader.into_operators(), [AdminId(1), AdminId(2)]);
}

#[test]
fn the_term_is_lost_only_if_a_majority_has_promised_a_newer_epoch_to_another_node() {
    let cases = [
        (Epoch(2), false, Some(TermEnd::Lost)),
        (Epoch(2), true, None),
        (EPOCH, false, None),
    ];
    for (promised, is_to_this_node, end) in cases {
        let mut t = Term::established(ALL);
        t.refuse(B, Epoch(2), false);
        assert_eq!(t.check_refusals(), None);
        t.refuse(C, promised, is_to_this_node);
        assert_eq!(t.check_refusals(), end, "{promised} {is_to_this_node}");
    }
}

#[test]
fn a_lasting_refusal_by_a_minority_needs_a_higher_epoch_except_in_a_demotion() {
    let mut t = Term::established(ALL);
    t.refuse(B, Epoch(2), false);
    t.bench.pass(2 * t.heartbeat_ns() - 1);
    assert_eq!(t.check_refusals(), None);
    t.bench.pass(1);
    assert_eq!(t.check_refusals(), Some(TermEnd::NeedsHigherEpoch));
    t.demote(1);
    assert_eq!(t.check_refusals(), None);
}

#[test]
fn a_refusal_by_a_node_outside_the_config_is_ignored() {
    let mut t = Term::established(ALL);
    t.bench.peer(B).report_mut().unwrap().incarnation = Incarnation(9);
    t.refuse(B, Epoch(2), false);
    t.bench.pass(10 * t.heartbeat_ns());
    assert_eq!(t.check_refusals(), None);
}
