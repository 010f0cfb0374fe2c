use super::*;

const MS: u64 = 1_000_000;

fn at(ms: u64) -> Time {
    Time(ms * MS)
}

fn writes(count: u64) -> Backlog {
    Backlog {
        records: count,
        blocks: 2 * count,
    }
}

/// Returns a policy that has measured `operation_ns` per store operation over several applies.
fn on_disk(operation_ns: u64) -> Writeback {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    let mut now = at(1000);
    for _ in 0..30 {
        writeback.begin_apply(writes(0), now);
        writeback.budget(writes(0), 1000, 0, true, now);
        for _ in 0..SAMPLE_MIN {
            writeback.note_started(now);
            now = now.after(operation_ns);
            writeback.note_in_flight(0, now);
        }
        writeback.end_apply();
    }
    writeback
}

#[test]
fn a_busy_journal_delays_an_apply_up_to_the_age_limit() {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    for ms in (0..5000).step_by(100) {
        writeback.note_committed(ms + 1, writes(1), at(ms));
        assert!(!writeback.is_due(writes(10), at(ms)), "{ms} ms");
    }
    assert!(writeback.is_due(writes(10), at(5000)));
}

#[test]
fn a_large_backlog_is_due_when_the_journal_goes_idle() {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    writeback.note_committed(1, writes(512), at(0));
    writeback.note_committed(1, writes(512), at(199));
    assert_eq!(writeback.deadline(), Some(at(200)));
    assert!(!writeback.is_due(writes(512), at(199)));
    assert!(writeback.is_due(writes(512), at(200)));
}

#[test]
fn a_write_each_second_shares_an_apply_with_the_next_ones() {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    for count in 1..=5 {
        writeback.note_committed(count, writes(count), at(1000 * (count - 1)));
        assert_eq!(writeback.deadline(), Some(at(5000)));
    }
}

#[test]
fn the_backlog_is_limited_to_one_second_of_disk_time() {
    // A spinning disk with 100 operations per second, and a fast disk with 20,000.
    for (operation_ns, most) in [(10 * MS, 100), (MS / 20, BLOCKS_MAX / 2)] {
        let mut writeback = on_disk(operation_ns);
        writeback.note_committed(1, writes(1), at(100_000));
        assert!(!writeback.is_due(writes(most * 9 / 10), at(100_000)));
        assert!(writeback.is_due(writes(most * 11 / 10), at(100_000)));
    }
}

#[test]
fn small_records_do_not_count_against_the_memory_limit() {
    let mut writeback = Writeback::new(1000, 20_000);
    writeback.note_committed(1, writes(1), at(0));
    let of = |records, blocks| Backlog { records, blocks };
    assert!(!writeback.is_due(of(4000, 8000), at(0)));
    // Each record has 32 blocks and a header.
    assert!(!writeback.is_due(of(30, 30 * 33), at(0)));
    assert!(writeback.is_due(of(40, 40 * 33), at(0)));
    // The backlog reaches the journal's limit.
    assert!(writeback.is_due(of(1, 20_000), at(0)));
}

#[test]
fn an_apply_keeps_pace_with_the_backlog_behind_it() {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    let most = RECORDS_MAX / 4;
    writeback.note_committed(1, writes(1), at(0));
    writeback.begin_apply(writes(0), at(0));
    writeback.note_committed(2, writes(1), at(0));
    let (due, _) = writeback.budget(writes(0), 1000, 0, false, at(0)).unwrap();
    assert_eq!(due, 0);
    let (due, in_flight) = writeback
        .budget(writes(most * 4 / 10), 1000, 0, false, at(5))
        .unwrap();
    assert!((490..=510).contains(&due), "{due}");
    assert!(in_flight < WRITES_MAX);
    let awaited = writeback.budget(writes(0), 1000, 0, true, at(5)).unwrap();
    assert_eq!(awaited, (1000, WRITES_MAX));
    // The apply ends before the next one is due. If the backlog fills up first, it runs
    // unthrottled.
    let (due, _) = writeback
        .budget(writes(most * 9 / 10), 1000, 0, false, at(10))
        .unwrap();
    assert_eq!(due, 1000);
    let all = writeback
        .budget(writes(most), 1000, 0, false, at(10))
        .unwrap();
    assert_eq!(all, (1000, WRITES_MAX));
}

#[test]
fn saves_keep_pace_with_the_backlog_and_leave_room_for_the_writes() {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    let most = RECORDS_MAX / 4;
    writeback.note_committed(1, writes(1), at(0));
    writeback.begin_window(writes(0), at(0));
    let due = |percent: u64, is_awaited, ms| {
        let pace = writeback.save_pace(writes(most * percent / 100), 1000, is_awaited, at(ms));
        pace.map(|pace| pace.due_blocks)
    };
    assert_eq!(due(0, false, 0), Some(0));
    assert!(due(33, false, 5).is_some_and(|blocks| (490..=520).contains(&blocks)));
    assert_eq!(
        due(70, false, 5),
        None,
        "the rest of the room is for the writes"
    );
    assert_eq!(due(0, true, 5), None, "an operator waits");
    assert_eq!(due(0, false, 200), None, "the clients have stopped");
}

#[test]
fn saves_are_not_paced_for_a_while_after_the_backlog_has_filled_up() {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    writeback.budget(writes(RECORDS_MAX), 1000, 0, false, at(0));
    for (ms, is_paced) in [(9_000, false), (11_000, true)] {
        writeback.note_committed(ms, writes(1), at(ms));
        writeback.begin_window(writes(0), at(ms));
        let pace = writeback.save_pace(writes(0), 1000, false, at(ms));
        assert_eq!(pace.is_some(), is_paced, "{ms} ms");
    }
}

#[test]
fn a_throttled_apply_writes_in_bursts() {
    let mut writeback = on_disk(MS / 5);
    writeback.note_committed(2, writes(1), at(100_000));
    writeback.begin_apply(writes(0), at(100_000));
    let mut allows = |in_flight, ms: u64| {
        let now = at(100_000 + ms);
        let allowed = writeback.budget(writes(100), 1000, in_flight, false, now);
        if allowed.is_some() {
            writeback.pause(now);
        }
        allowed.map(|(_, most)| most)
    };
    // The disk completes about 10 operations in 2 ms.
    let some = |most: Option<u32>| most.is_some_and(|most| (9..=11).contains(&most));
    assert!(some(allows(0, 0)));
    assert_eq!(allows(0, 4), None);
    assert_eq!(allows(1, 6), None);
    assert!(some(allows(0, 6)));
}

#[test]
fn an_apply_progresses_even_if_the_backlog_barely_grows() {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    writeback.begin_apply(writes(0), at(0));
    writeback.note_committed(2, writes(1), at(100));
    let (due, _) = writeback
        .budget(writes(1), 1000, 0, false, at(250))
        .unwrap();
    assert!((250..=260).contains(&due), "{due}");
    // The journal is idle now.
    let all = writeback
        .budget(writes(1), 1000, 0, false, at(300))
        .unwrap();
    assert_eq!(all, (1000, WRITES_MAX));
}

#[test]
fn the_disk_speed_is_measured_even_while_the_journal_is_busy() {
    let mut writeback = Writeback::new(BLOCKS_MAX, BLOCKS_MAX);
    let mut now = at(1000);
    for window in 0..30 {
        writeback.note_committed(2 * window + 1, writes(1), now);
        writeback.begin_window(writes(0), now);
        writeback.begin_apply(writes(0), now);
        for n in 0..SAMPLE_MIN {
            // Clients keep writing, so each operation takes three times as long as on an idle disk.
            writeback.note_committed(1000 * (window + 1) + n, writes(1), now);
            writeback.budget(writes(0), 1000, 0, false, now);
            writeback.note_started(now);
            now = now.after(30 * MS);
            writeback.note_in_flight(0, now);
        }
        writeback.end_apply();
    }
    assert!(!writeback.is_due(writes(90), now));
    assert!(writeback.is_due(writes(110), now));
}

#[test]
fn an_apply_without_writes_leaves_the_speed_estimate_unchanged() {
    let mut writeback = on_disk(10 * MS);
    writeback.begin_apply(writes(0), at(100_000));
    for _ in 0..SAMPLE_MIN {
        writeback.note_started(at(100_000));
        writeback.note_in_flight(0, at(100_000));
    }
    writeback.end_apply();
    let before = writeback.operation_ns;
    writeback.end_apply();
    assert_eq!(writeback.operation_ns, before);
}
