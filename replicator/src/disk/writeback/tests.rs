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
        for _ in 0..SAMPLE_MIN {
            writeback.note_started(now);
            now = now.after(operation_ns);
        }
        writeback.end_writes(now);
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
fn an_apply_without_writes_leaves_the_speed_estimate_unchanged() {
    let mut writeback = on_disk(10 * MS);
    let before = writeback.operation_ns;
    writeback.end_writes(at(100_000));
    assert_eq!(writeback.operation_ns, before);
}
