//! Empty space costs a trim and a resync no checksum writes, and few requests.

use std::cell::RefCell;
use std::collections::BTreeSet;

use replicator::store::sums::{PAGE_BLOCKS, PAGE_GROUPS};
use replicator::wire::frame::Frame;

use super::resync::fill_the_journal;
use super::*;
use crate::model::disk_queue::SUMS;

/// The checksum pages of volume 0. A list of changes covers eight.
const PAGES: u64 = 40;

fn with_large_volume(seed: u64) -> Cluster {
    let options = Options {
        volumes: vec![PAGES * PAGE_BLOCKS - 100, 64],
        sums_pages: [2, usize::MAX][usize::from(seed.is_multiple_of(2))],
        ..Options::default()
    };
    serving(seed, options)
}

fn trim(c: &mut Cluster, pages: std::ops::Range<u64>) {
    for page in pages {
        let id = c.zero(A, 0, page * PAGE_BLOCKS, PAGE_BLOCKS);
        assert_eq!(c.outcome(id, 5 * SECOND), Some(Outcome::Done));
    }
}

/// Returns a cluster in which C is down, and has missed changes of the pages 0, 21 and 30.
fn with_three_missed_pages(seed: u64) -> Cluster {
    let mut c = with_large_volume(seed);
    for page in [12, 30] {
        c.must_write(A, 0, page * PAGE_BLOCKS, 20);
    }
    c.until_caught_up(A);
    c.run_for(WRITE_BACK);
    c.crash(C, POWER);
    trim(&mut c, 13..PAGES - 1);
    c.must_write(A, 0, 21 * PAGE_BLOCKS + 5, 3);
    fill_the_journal(&mut c, A);
    c
}

#[test]
fn a_trim_of_empty_space_writes_no_checksums() {
    let mut c = with_large_volume(0);
    trim(&mut c, 0..PAGES - 1);
    c.run_for(WRITE_BACK);
    assert_eq!(c.nodes[A].view.applied, c.nodes[A].view.admitted);
    assert_eq!(c.nodes[A].disks.sums.written().count(), 0);
    c.conclude();
}

#[test]
fn a_peer_that_stopped_between_a_write_and_its_trim_gets_the_trim() {
    let mut c = with_large_volume(0);
    c.must_write(A, 0, 20 * PAGE_BLOCKS, 5);
    c.until_caught_up(A);
    // C applies the write when it stops. A applies it together with the trim.
    let stop = c.shut_down(C);
    assert_eq!(c.answer(stop, 5 * SECOND), Some(Ok(())));
    assert!(c.nodes[A].view.applied < c.nodes[C].view.applied);
    c.crash(C, KILL);
    trim(&mut c, 20..21);
    fill_the_journal(&mut c, A);
    c.restart_and_catch_up(A, C);
    assert_eq!(c.resyncs, 1);
    c.assert_same_data(A, C);
    c.conclude();
}

#[test]
fn a_resync_writes_only_the_checksum_pages_of_its_changes() {
    let mut c = with_three_missed_pages(1);
    c.restart(C);
    let writes = RefCell::new(BTreeSet::new());
    let is_done = |c: &Cluster| {
        let flights = c.nodes[C].io.flights.iter();
        let pages = flights.filter(|(_, flight)| flight.writes_to(SUMS));
        writes.borrow_mut().extend(pages.map(|(id, _)| *id));
        c.resyncs == 1 && c.is_fed(A, C)
    };
    assert!(c.run_until(20 * SECOND, is_done));
    // Both tables get the three pages, and the page of the other volume.
    assert!((8..=16).contains(&writes.borrow().len()), "{writes:?}");
    c.assert_same_data(A, C);
    c.conclude();
}

#[test]
fn a_resync_asks_for_no_list_of_unchanged_pages() {
    let mut c = with_three_missed_pages(1);
    thread_local!(static LISTED: RefCell<Vec<(u16, u64)>> = RefCell::default());
    c.hold(C, A, |frame| {
        if let Frame::ChangedAsk { volume, group, .. } = frame {
            LISTED.with_borrow_mut(|listed| listed.push((volume.0, group / PAGE_GROUPS as u64)));
        }
        false
    });
    c.restart_and_catch_up(A, C);
    assert_eq!(LISTED.take(), [(0, 0), (0, 21), (0, 30), (1, 0)]);
    c.assert_same_data(A, C);
}

#[test]
fn an_interrupted_resync_misses_no_write_to_a_page_that_it_has_passed() {
    for step in in_shard(0..90) {
        let mut c = with_three_missed_pages(step);
        c.restart(C);
        assert!(c.run_until(5 * SECOND, |c| c.nodes[C].resync.active));
        c.run_for(step / 3 * 700 * US);
        c.must_write(A, 0, (step % PAGES) * PAGE_BLOCKS + 3, 2);
        match step % 3 {
            0 => c.crash(C, POWER),
            1 => c.crash(C, KILL),
            _ => c.reset(A, C),
        }
        c.must_write(A, 0, (step * 7 % PAGES) * PAGE_BLOCKS + 40, 2);
        if !c.up(C) {
            if step.is_multiple_of(4) {
                fill_the_journal(&mut c, A);
            }
            c.restart(C);
        }
        c.until_follows(A, C);
        c.assert_same_data(A, C);
        c.conclude();
    }
}
