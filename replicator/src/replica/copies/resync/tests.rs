use super::*;
use crate::disk::Ended;
use crate::env::For;
use crate::replica::common::role::StreamItem;
use crate::replica::testing::{B, Bench, Bytes, C, Heap, block_of, first_config, sum_of};
use crate::store::block_set::BlockSet;
use crate::store::sums::BlockSum;
use crate::wire::frame::{ASKED_GROUPS_MAX, Changed, Compare, Compared, ResyncFrom};

/// The end of the Primary's log.
const END: RecordId = RecordId {
    epoch: Epoch(1),
    seq: Seq(50),
};
/// The byte with which the Primary has overwritten block 1.
const NEW: u8 = 0xfe;

/// A follower that has applied writes of the blocks 0 and 1, and was told to resync.
struct Fixture {
    bench: Bench,
    resync: Resync,
    old: [u8; 2],
    is_candidate: bool,
    events: Vec<Event>,
    /// The number of requests for blocks.
    compares: usize,
    /// Whether the disk has started to make the stage the image.
    has_switched: bool,
}

impl Fixture {
    fn new() -> Self {
        let mut bench = Bench::new();
        let old = [bench.write(0), bench.write(1)];
        bench.rig.has_resync = true;
        bench.follow(END.seq);
        let resync = Resync::default();
        let mut f = Self {
            bench,
            resync,
            old,
            is_candidate: false,
            events: Vec::new(),
            compares: 0,
            has_switched: false,
        };
        f.call(|resync, cx| resync.start(cx, B));
        f
    }

    fn call<T>(&mut self, call: impl FnOnce(&mut Resync, &mut Context<'_, Heap>) -> T) -> T {
        let Bench {
            rig,
            role,
            conditions,
            ..
        } = &mut self.bench;
        let mut cx = Context {
            env: &mut rig.env,
            disk: &mut rig.disk,
            role: *role,
            conditions: *conditions,
            is_candidate: self.is_candidate,
            events: Vec::new(),
        };
        let result = call(&mut self.resync, &mut cx);
        self.events.extend(cx.events);
        result
    }

    /// Runs one turn, in which the disk borrows the stage's table.
    fn turn(&mut self) {
        while self.call(|resync, cx| resync.poll(cx)) {}
        let spare = || SumTable::new(crate::store::sums::Table::Staged, [].into_iter());
        self.bench.rig.staged = self
            .resync
            .stage_table()
            .map(|(serial, table)| (serial, std::mem::replace(table, spare())));
        self.bench.tick();
        if let Some(((_, table), (_, lent))) =
            self.resync.stage_table().zip(self.bench.rig.staged.take())
        {
            *table = lent;
        }
        for (purpose, result) in std::mem::take(&mut self.bench.rig.completions) {
            let For::Stage { serial } = purpose else {
                panic!("{purpose:?}")
            };
            self.call(|resync, cx| resync.on_written(cx, serial, result));
        }
        for ended in std::mem::take(&mut self.bench.rig.ended) {
            self.call(|resync, cx| match ended {
                Ended::Job(Job::Clear { serial, .. }, result) => {
                    resync.on_stage_cleared(cx, serial, result)
                }
                Ended::Job(Job::Save { serial, .. }, result) => {
                    resync.on_saved(cx, serial, result);
                }
                _ => {}
            });
        }
        self.has_switched |= self.resync.is_merging();
    }

    fn offer(&mut self, item: &StreamItem<Bytes>) {
        for _ in 0..100 {
            if self.call(|resync, cx| resync.offer(cx, B, item)) {
                return;
            }
            self.turn();
        }
        panic!("the item is never accepted");
    }

    /// Plays the Primary for up to 300 turns, or until the switch. Block 1 arrives filled with
    /// `sent`.
    fn serve(&mut self, sent: u8) {
        for _ in 0..300 {
            if self.has_switched {
                return;
            }
            self.turn();
            let requests = self
                .events
                .extract_if(.., |e| matches!(e, Event::Send(..)))
                .collect::<Vec<_>>();
            for request in requests {
                match request {
                    Event::Send(B, Frame::ResyncAsk { token, .. }) => self.start_stream(token),
                    Event::Send(B, Frame::ChangedAsk { token, group, .. }) => {
                        let changed = |n| if group + n == 0 { END.seq } else { Seq(0) };
                        let groups = (0..ASKED_GROUPS_MAX as u64).map(changed).collect();
                        self.offer(&StreamItem::Changed(Box::new(Changed {
                            token,
                            groups,
                            unchanged_after: 0,
                        })));
                    }
                    Event::Send(B, Frame::Compare(compare)) => self.send_blocks(&compare, sent),
                    _ => {}
                }
            }
        }
    }

    fn start_stream(&mut self, token: u64) {
        let from = ResyncFrom {
            write_leases: None,
            token,
            at: END,
            blocks: 2,
            checksum: 0,
            common: Seq(0),
            config: first_config(),
            epochs: self.bench.rig.disk.log().epochs_until(Seq(2)),
            volumes: applied_table(&self.bench.rig.disk),
        };
        self.call(|resync, cx| resync.on_stream_start(cx, B, from));
    }

    fn send_blocks(&mut self, compare: &Compare, sent: u8) {
        self.compares += 1;
        assert_eq!(
            compare.sums[..3],
            [
                sum_of(0, self.old[0]),
                sum_of(1, self.old[1]),
                BlockSum::ZERO
            ]
        );
        let (mut sums, mut given) = (compare.sums.clone(), BlockSet::default());
        sums[1] = sum_of(1, NEW);
        given.add(1, 1);
        let (token, lost) = (compare.token, BlockSet::default());
        let answer = Compared {
            token,
            changed: END.seq,
            through: END.seq,
            sums,
            given,
            lost,
        };
        self.offer(&StreamItem::Compared(
            Box::new(answer),
            Some(block_of(sent)),
        ));
    }
}

#[test]
fn only_changed_groups_are_fetched_and_the_stores_stay_untouched_until_the_switch() {
    let mut f = Fixture::new();
    f.serve(NEW);
    assert!(f.has_switched);
    assert_eq!(f.compares, 1);
    assert_eq!(f.bench.rig.stored(1), f.old[1]);
    assert_eq!(f.resync.view(&f.bench.rig.disk).unwrap().left_bytes, 0);
}

#[test]
fn a_complete_stage_waits_for_its_commit() {
    let mut f = Fixture::new();
    f.bench.follow(Seq(END.seq.0 - 1));
    f.serve(NEW);
    assert!(!f.has_switched);
    f.bench.follow(END.seq);
    f.serve(NEW);
    assert!(f.has_switched);
}

#[test]
fn a_candidate_does_not_switch_its_image() {
    let mut f = Fixture::new();
    f.is_candidate = true;
    f.serve(NEW);
    assert!(f.compares == 1 && !f.has_switched);
}

#[test]
fn a_block_that_does_not_match_its_checksum_ends_the_connection() {
    let mut f = Fixture::new();
    f.serve(NEW ^ 1);
    assert!(!f.has_switched);
    assert!(
        f.events
            .iter()
            .any(|e| matches!(e, Event::Fault(Fault::Disconnect(B, _))))
    );
}

#[test]
fn a_merge_cannot_be_abandoned_but_a_stage_can() {
    let mut f = Fixture::new();
    f.call(|resync, cx| resync.abandon(cx));
    assert!(!f.resync.is_active());

    let mut f = Fixture::new();
    f.serve(NEW);
    f.call(|resync, cx| resync.abandon(cx));
    assert!(f.resync.is_merging());
}

#[test]
fn only_the_loss_of_its_source_pauses_a_resync() {
    let mut f = Fixture::new();
    f.resync.on_disconnected(C);
    assert!(f.resync.receives_from(B));
    f.resync.on_disconnected(B);
    f.serve(NEW);
    assert!(f.resync.is_active() && f.compares == 0);
}
