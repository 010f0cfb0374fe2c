use super::*;

const US: u64 = 1000;
const COMMIT_NS: u64 = 4000 * US;

struct Rig {
    gathering: Gathering,
    now: Time,
    commit_ns: u64,
}

impl Rig {
    fn new(commit_ns: u64) -> Self {
        Self {
            gathering: Gathering::default(),
            now: Time(1 << 40),
            commit_ns,
        }
    }

    /// Returns a rig whose four writers have earned the highest score, and wait for their answers.
    fn trained() -> Self {
        let mut rig = Self::new(COMMIT_NS);
        (0..20).for_each(|_| drop(rig.commit(4)));
        rig
    }

    fn end_turn(&mut self) -> bool {
        let holds = self.gathering.waits(self.now);
        if !holds {
            self.gathering.on_released();
        }
        holds
    }

    /// Sends one write after a pause. Returns whether it is held.
    fn write(&mut self, pause_ns: u64) -> bool {
        self.now = self.now.after(pause_ns);
        self.gathering.on_arrival(self.commit_ns, self.now);
        self.gathering.on_admitted();
        self.end_turn()
    }

    fn answer(&mut self, count: u64) {
        (0..count).for_each(|_| self.gathering.on_answered(self.commit_ns, self.now));
    }

    /// Answers all writes, and sends `count` new ones. Returns which of them are held.
    fn commit(&mut self, count: usize) -> Vec<bool> {
        self.now = self.now.after(self.commit_ns);
        assert!(!self.end_turn());
        self.answer(self.gathering.admitted - self.gathering.answered);
        Vec::from_iter((0..count).map(|_| self.write(30 * US)))
    }
}

#[test]
fn the_batch_leaves_with_the_last_writer_that_returns() {
    let mut rig = Rig::trained();
    assert_eq!(rig.commit(4), [true, true, true, false]);
    assert_eq!(rig.gathering.deadline(), None);
}

#[test]
fn many_writers_form_two_batches() {
    let mut rig = Rig::trained();
    rig.commit(32);
    let released = rig.commit(32).into_iter().enumerate();
    let released = Vec::from_iter(released.filter(|(_, is_held)| !is_held));
    assert_eq!(released, [(15, false), (31, false)]);
}

#[test]
fn many_writers_stay_together_if_their_second_half_would_find_no_slot() {
    let mut rig = Rig::trained();
    rig.commit(32);
    assert!(!rig.write(COMMIT_NS / 2));
    rig.answer(32);
    assert!((0..31).all(|_| rig.write(30 * US)));
    assert!(!rig.write(30 * US));
}

#[test]
fn one_writer_never_waits_whatever_it_sends_for_a_commit() {
    for pattern in [
        &[1][..],
        &[3, 1, 1],
        &[1, 1, 1, 1, 1, 1, 9],
        &[3, 2],
        &[2, 2, 1],
    ] {
        let mut rig = Rig::new(COMMIT_NS);
        for count in pattern.iter().cycle().take(100) {
            assert!(!rig.commit(*count).contains(&true), "{pattern:?}");
        }
    }
}

#[test]
fn on_a_fast_disk_only_a_third_batch_waits_and_only_for_the_oldest() {
    let mut rig = Rig::new(COMMIT_NS_MIN / 8);
    assert_eq!(rig.commit(4), [false, false, true, true]);
    rig.answer(1);
    assert!(!rig.end_turn());
    assert!(rig.write(30 * US));
    rig.now = rig.gathering.deadline().unwrap();
    assert!(!rig.end_turn(), "the wait ends without an answer too");
}

#[test]
fn a_writer_that_stays_away_costs_one_pause_and_soon_ends_the_holds() {
    let mut rig = Rig::trained();
    assert_eq!(rig.commit(3), [true; 3]);
    let end = rig.now.after(COMMIT_NS / PAUSE_DIVISOR);
    assert_eq!(rig.gathering.deadline(), Some(end));
    rig.now = end;
    assert!(!rig.end_turn());
    assert_eq!(rig.commit(2), [true; 2]);
    assert_eq!(rig.commit(1), [false]);
}

#[test]
fn a_write_that_follows_no_answer_is_not_held() {
    let mut rig = Rig::trained();
    assert!((0..5).all(|_| !rig.write(COMMIT_NS / 10)));
}

/// Returns a rig with three batches of one writer each, of which the first writer has returned.
fn with_third_batch() -> Rig {
    let mut rig = Rig::trained();
    rig.answer(4);
    assert!((0..3).all(|_| !rig.write(COMMIT_NS / 3)));
    rig.answer(1);
    assert!(rig.write(30 * US));
    rig
}

#[test]
fn a_third_batch_waits_for_the_writers_of_the_oldest() {
    let mut rig = with_third_batch();
    rig.now = rig.now.after(COMMIT_NS / 3);
    rig.answer(1);
    assert!(rig.end_turn());
    assert!(!rig.write(30 * US));
}

#[test]
fn a_hold_ends_although_no_answer_comes() {
    let mut rig = with_third_batch();
    let end = rig.gathering.deadline().unwrap();
    assert!(end <= rig.now.after(COMMIT_NS / WAIT_DIVISOR));
    rig.now = end;
    assert!(!rig.end_turn());
}
