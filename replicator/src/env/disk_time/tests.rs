use std::collections::VecDeque;

use super::*;

const MS: u64 = 1_000_000;
const STORE: DataFile = DataFile::Store(VolumeId(1));

/// A disk that transfers one block at a time, and answers `latency_ns` later.
struct Model {
    time: DiskTime,
    now: Time,
    latency_ns: u64,
    /// The size of each write, if that is not a whole piece.
    page_blocks: Option<u64>,
    /// What a client sends after each write. The model gives it no time.
    client: Option<Target>,
}

impl Model {
    /// The journal has its own latency, and the store that of the model.
    fn new(journal_ns: u64, latency_ns: u64) -> Self {
        let (mut time, mut now) = (DiskTime::default(), Time(0));
        for _ in 0..50 {
            let commit = time.start(None, Target::JournalWrite, Work::Transfer(2), now);
            now = now.after(journal_ns);
            time.end(commit, now);
        }
        Self {
            time,
            now,
            latency_ns,
            page_blocks: None,
            client: None,
        }
    }

    /// Runs a write-back for 10 s. Returns the disk's busy time in percent, and the longest
    /// queue after the first second, in milliseconds.
    fn write_back(&mut self, mb_per_second: u64) -> (u64, u64) {
        let (began, mut idle_at, mut queue) = (self.now, self.now, VecDeque::new());
        let (mut busy_ns, mut longest_ns) = (0, 0);
        loop {
            while self.time.has_room(Background::Job, STORE) && self.now.since(began) < 10_000 * MS
            {
                let blocks = self.page_blocks.unwrap_or(self.time.piece_blocks());
                let ns = blocks * BLOCK_BYTES_U64 * 1000 / mb_per_second;
                (idle_at, busy_ns) = (idle_at.max(self.now).after(ns), busy_ns + ns);
                let work = Work::Transfer(blocks);
                let started =
                    self.time
                        .start(Some(Background::Job), Target::Data(STORE), work, self.now);
                queue.push_back((started, idle_at.after(self.latency_ns)));
            }
            if self.now.since(began) > 1000 * MS {
                longest_ns = longest_ns.max(idle_at.since(self.now));
            }
            let Some((started, at)) = queue.pop_front() else {
                return (busy_ns * 100 / self.now.since(began), longest_ns / MS);
            };
            self.now = at;
            self.time.end(started, at);
            if let Some(target) = self.client {
                let request = self.time.start(None, target, Work::Transfer(0), at);
                self.time.end(request, at);
            }
        }
    }
}

#[test]
fn the_queue_stays_short_and_the_disk_busy_while_its_speed_changes() {
    let mut model = Model::new(MS, MS);
    for mb_per_second in [125, 2000, 40, 500] {
        let (busy_percent, longest_ms) = model.write_back(mb_per_second);
        assert!(busy_percent >= 95, "{mb_per_second}: {busy_percent} %");
        assert!(longest_ms <= 20, "{mb_per_second}: {longest_ms} ms");
    }
}

#[test]
fn the_queue_is_shorter_only_while_clients_read_or_commit() {
    for client in [Target::Data(STORE), Target::JournalWrite] {
        let mut model = Model::new(MS, MS);
        // This read shows that the store is as near as the journal.
        let read = (model.time).start(None, Target::Data(STORE), Work::Transfer(1), model.now);
        model.now = model.now.after(MS);
        model.time.end(read, model.now);
        model.client = Some(client);
        let found @ (busy_percent, longest_ms) = model.write_back(125);
        assert!(busy_percent >= 75 && longest_ms <= 1, "{found:?}");
        model.client = None;
        let found @ (busy_percent, longest_ms) = model.write_back(125);
        assert!(busy_percent >= 95 && longest_ms >= 3, "{found:?}");
    }
}

#[test]
fn pages_keep_a_disk_busy_with_the_queue_of_two_latencies() {
    // The first disk has about 3,000 operations a second, and the last is a distant store.
    for (mb_per_second, latency_ms) in [(25, 1), (125, 1), (25, 15)] {
        let mut model = Model::new(MS, latency_ms * MS);
        model.page_blocks = Some(2);
        let found @ (busy_percent, longest_ms) = model.write_back(mb_per_second);
        assert!(
            busy_percent >= 90 && longest_ms <= 2 * latency_ms,
            "{mb_per_second}, {latency_ms}: {found:?}"
        );
    }
}

#[test]
fn a_distant_disk_is_kept_busy() {
    let (busy_percent, _) = Model::new(15 * MS, 15 * MS).write_back(250);
    assert!(busy_percent >= 85, "{busy_percent} %");
}

#[test]
fn a_hung_kind_takes_no_room_from_the_others_and_zeroing_raises_no_limit() {
    let mut time = DiskTime::default();
    let erase = time.start(
        Some(Background::Undo),
        Target::Other,
        Work::Zeroing(1 << 20),
        Time(0),
    );
    assert!(!time.has_room(Background::Undo, STORE) && time.has_room(Background::Job, STORE));
    time.end(erase, Time(MS));
    assert!(time.has_room(Background::Undo, STORE));
    assert_eq!(time.limit_blocks(), LIMIT_BLOCKS_MIN);
}

#[test]
fn a_distant_store_beside_a_fast_journal_is_kept_busy() {
    let mut model = Model::new(MS / 20, 20 * MS);
    let (busy_percent, longest_ms) = model.write_back(200);
    assert!(busy_percent >= 90, "{busy_percent} %");
    assert!(longest_ms <= 50, "{longest_ms} ms");
    let other = DataFile::Store(VolumeId(0));
    assert_eq!(model.time.step_blocks(other), model.time.piece_blocks());
}

#[test]
fn neither_one_stall_nor_the_journals_queue_makes_a_store_distant() {
    let mut file = FileTime::default();
    file.note_probe(MS, MS / 10);
    file.note_probe(500 * MS, MS / 10);
    assert_eq!(file.latency_ns, MS);
    file.note_probe(MS, MS / 10);
    (0..5).for_each(|_| file.note_probe(30 * MS, 20 * MS));
    assert_eq!(file.latency_ns, MS);
}

#[test]
fn a_journal_write_that_has_waited_is_remembered_across_many_quick_ones() {
    let mut longest = Longest::default();
    longest.note(20 * MS, Time(0));
    for (until_ms, expected_ms) in [(300, 20), (500, 1)] {
        (until_ms - 200..until_ms).for_each(|ms| longest.note(MS, Time(ms * MS)));
        assert_eq!(longest.ns(), expected_ms * MS);
    }
}
