//! Commits stay short while a copy, a table's rewrite, a verification or a resync keeps the disks busy.

use replicator::undo::driver::UndoTimes;
use replicator::view::Membership;

use super::verify::VERIFY;
use super::*;
use crate::model::device::Device;
use crate::model::disk_queue::STORE;
use crate::model::undo::UndoConfig;

const DATABASE: usize = 0;
const RECORDINGS: usize = 1;
const MIB_BLOCKS: u64 = 256;
const JOURNAL_MIB: u64 = 64;
const COPY_MIB: u64 = 3 * JOURNAL_MIB;
const PAGE_BLOCKS: u64 = 2;

/// The kernel's device has this many requests of this size in flight.
const DEPTH: usize = 32;
const REQUEST_BLOCKS: u64 = 32;

const COMMIT_NS_MAX: u64 = 80 * MS;

/// The bound beside small writes, unless the standby's disk is the slower one.
const REWRITE_COMMIT_NS_MAX: u64 = 40 * MS;

/// Two or three hosts in a cloud, with undo and the default memory.
fn site<const HOSTS: usize>(mb_per_second: [u64; HOSTS]) -> Cluster {
    let undo = UndoConfig {
        bytes: (2 * COPY_MIB) << 20,
        times: UndoTimes::keeping(86_400_000),
    };
    let options = Options {
        requests_max: 64,
        shares: [80, 64, 80, 32].map(|mib| mib * MIB_BLOCKS as u32),
        volumes: vec![64, COPY_MIB * MIB_BLOCKS],
        journal_bytes: JOURNAL_MIB << 20,
        disk_ns: 600 * US,
        net_ns: 500 * US,
        undo: vec![Some(undo); HOSTS],
        ..if HOSTS == 2 {
            pair()
        } else {
            Options::default()
        }
    };
    let mut c = serving(1, options);
    for (node, rate) in c.nodes.iter_mut().zip(mb_per_second) {
        node.io.device.mb_per_second = Some(rate);
    }
    c
}

/// A client that commits, and then pauses for 10 ms.
struct Database {
    volume: usize,
    limit_ns: u64,
    request: Option<u64>,
    since: u64,
    longest_ns: u64,
    waits_ns: Vec<u64>,
}

impl Database {
    fn new(volume: usize, limit_ns: u64) -> Self {
        Self {
            volume,
            limit_ns,
            request: None,
            since: 0,
            longest_ns: 0,
            waits_ns: Vec::new(),
        }
    }

    /// Runs the cluster for a moment.
    fn step(&mut self, c: &mut Cluster) {
        if let Some(request) = self.request {
            self.longest_ns = self.longest_ns.max(c.now - self.since);
            if is_done(c, request) {
                self.waits_ns.push(c.now - self.since);
                (self.request, self.since) = (None, c.now);
            }
        } else if c.now >= self.since + 10 * MS {
            (self.request, self.since) = (Some(c.write(A, self.volume, 0, 1)), c.now);
        }
        c.run_for(250 * US);
        assert!(
            self.longest_ns <= self.limit_ns,
            "a commit waits at {} ms",
            c.now / MS
        );
    }
}

fn is_done(c: &Cluster, request: u64) -> bool {
    let outcome = c.clients.outcomes.get(&request);
    assert!(outcome.is_none_or(|outcome| *outcome == Outcome::Done));
    outcome.is_some()
}

/// A client that writes all recordings. It waits for its oldest request, so one that is passed again
/// and again shows in the rate.
#[derive(Default)]
struct Copier {
    requests: std::collections::VecDeque<u64>,
    next_block: u64,
}

impl Copier {
    /// Returns whether the copy goes on.
    fn step(&mut self, c: &mut Cluster) -> bool {
        while self.requests.pop_front_if(|id| is_done(c, *id)).is_some() {}
        while self.requests.len() < DEPTH && self.next_block < COPY_MIB * MIB_BLOCKS {
            let request = c.write(A, RECORDINGS, self.next_block, REQUEST_BLOCKS);
            self.requests.push_back(request);
            self.next_block += REQUEST_BLOCKS;
        }
        !self.requests.is_empty()
    }
}

/// Copies beside a database, and returns the rate in MiB/s.
fn copy(c: &mut Cluster) -> u64 {
    c.must_write(A, DATABASE, 0, 1);
    let (began, mut database, mut copier) = (
        c.now,
        Database::new(DATABASE, COMMIT_NS_MAX),
        Copier::default(),
    );
    let standby = c.peer_view(A, B).membership;
    while copier.step(c) {
        database.step(c);
        assert_eq!(c.peer_view(A, B).membership, standby);
        assert!(c.now < began + 100 * SECOND, "the copy stands still");
    }
    let rate = COPY_MIB * SECOND / (c.now - began);
    println!(
        "{rate} MiB/s, and commits of up to {} ms",
        database.longest_ns / MS
    );
    c.run_for(2 * WRITE_BACK);
    rate
}

#[test]
fn a_copy_beside_commits_gets_nearly_half_of_the_bandwidth_or_a_fifth_over_old_data() {
    let mut c = site([125; 2]);
    assert!(copy(&mut c) >= 52);
    assert!(copy(&mut c) >= 24);
}

#[test]
fn the_slowest_disk_sets_the_rate_of_a_copy_and_its_node_stays() {
    for rates in in_shard([[500, 40], [40, 500], [40, 40]].into_iter()) {
        let mut c = site(rates);
        assert!(copy(&mut c) >= 16, "{rates:?}");
        assert!(copy(&mut c) >= 8, "{rates:?}");
    }
}

#[test]
fn a_read_waits_for_little_of_a_write_back() {
    let mut c = site([125; 2]);
    copy(&mut c);
    c.must_write(A, DATABASE, 0, 8);
    c.run_for(2 * WRITE_BACK);
    let (first, mut copier, mut waits_ns) = (c.now, Copier::default(), Vec::new());
    while copier.step(&mut c) {
        let (began, read) = (c.now, c.read(A, DATABASE, 0, 4));
        while !is_done(&c, read) {
            c.run_for(250 * US);
            copier.step(&mut c);
        }
        waits_ns.push(c.now - began);
    }
    let mean_us = waits_ns.iter().sum::<u64>() / waits_ns.len() as u64 / US;
    let rate = COPY_MIB * SECOND / (c.now - first);
    println!("{rate} MiB/s, and reads of {mean_us} µs");
    assert!(mean_us <= 2000 && rate >= 21, "{mean_us} µs, {rate} MiB/s");
}

/// The standby reads its missed records from the Primary's journal, one piece at a time.
#[test]
fn a_catch_up_beside_commits_reads_large_pieces() {
    const MISSED_MIB: u64 = JOURNAL_MIB / 2;
    let mut c = site([1000; 2]);
    c.crash(B, KILL);
    for block in (0..MISSED_MIB * MIB_BLOCKS).step_by(8) {
        c.must_write(A, RECORDINGS, block, 8);
    }
    let mut database = Database::new(DATABASE, COMMIT_NS_MAX);
    let (end, missed) = (c.now + 2 * WRITE_BACK, c.nodes[A].view.committed);
    // The commits make the queue short.
    while c.now < end {
        database.step(&mut c);
    }
    c.restart(B);
    let first = c.nodes[B].view.durable;
    while c.nodes[B].view.durable.0 <= first.0 + 100 {
        database.step(&mut c);
        assert!(c.now < end + 20 * SECOND, "the catch-up does not begin");
    }
    let began = c.now;
    while c.nodes[B].view.durable < missed {
        database.step(&mut c);
        assert!(c.now < end + 20 * SECOND, "the catch-up does not end");
    }
    let rate = MISSED_MIB * SECOND / (c.now - began);
    // Pieces of 64 KiB would allow at most 104 MiB/s, at this disk's latency.
    assert!(rate >= 120, "{rate} MiB/s");
}

/// Returns a site whose recordings have old data. Each disk has that many operations a second.
fn used_site<const HOSTS: usize>(operations_per_second: [u64; HOSTS]) -> Cluster {
    let mut c = site([125; HOSTS]);
    copy(&mut c);
    for (node, operations) in c.nodes.iter_mut().zip(operations_per_second) {
        node.io.device.transfer_ns_min = SECOND / operations;
    }
    c
}

/// Sends `count` requests to scattered pages of 8 KiB, beside a database's log in the same volume.
/// Returns the requests per second, and the median commit in ms.
fn scatter(
    c: &mut Cluster,
    count: u64,
    commit_ns_max: u64,
    mut send: impl FnMut(&mut Cluster, u64) -> u64,
) -> [u64; 2] {
    const PAGES: u64 = COPY_MIB * MIB_BLOCKS / PAGE_BLOCKS;
    let mut database = Database::new(RECORDINGS, commit_ns_max);
    let mut rng = crate::rng::Rng::stream(1, "pages");
    let (began, mut requests, mut left) = (c.now, Vec::new(), count);
    while left > 0 || !requests.is_empty() {
        requests.retain(|id| !is_done(c, *id));
        while requests.len() < DEPTH && left > 0 {
            requests.push(send(c, (1 + rng.below(PAGES - 1)) * PAGE_BLOCKS));
            left -= 1;
        }
        database.step(c);
        assert_eq!(c.peer_view(A, B).membership, Membership::Full);
        assert!(c.now < began + 200 * SECOND, "the work stands still");
    }
    database.waits_ns.sort_unstable();
    let median_ns = database.waits_ns[database.waits_ns.len() / 2];
    let rate = count * SECOND / (c.now - began);
    println!(
        "{rate} a second, and commits of {} µs, up to {} ms",
        median_ns / US,
        database.longest_ns / MS
    );
    [rate, median_ns / MS]
}

/// Writes pages until the journal has been full twice.
fn rewrite(c: &mut Cluster, commit_ns_max: u64) -> [u64; 2] {
    let pages = 2 * JOURNAL_MIB * MIB_BLOCKS / PAGE_BLOCKS;
    scatter(c, pages, commit_ns_max, |c, block| {
        c.write(A, RECORDINGS, block, PAGE_BLOCKS)
    })
}

#[test]
fn a_commit_passes_the_pages_of_a_rewrite_that_fills_the_journal() {
    let found @ [rate, median_ms] = rewrite(&mut used_site([3000; 2]), REWRITE_COMMIT_NS_MAX);
    assert!(rate >= 1100 && median_ms <= 4, "{found:?}");
}

#[test]
fn the_slowest_disk_sets_the_rate_of_a_rewrite_and_its_node_stays() {
    // A commit cannot pass the pages that wait for a slower standby.
    let cases = [
        ([10_000, 3000], 200 * MS),
        ([3000, 10_000], REWRITE_COMMIT_NS_MAX),
    ];
    for (operations, commit_ns_max) in in_shard(cases.into_iter()) {
        let [rate, _] = rewrite(&mut used_site(operations), commit_ns_max);
        assert!(rate >= 1100, "{operations:?}: {rate}");
    }
}

/// P7.
#[test]
fn one_slow_disk_of_three_does_not_set_the_rate_of_a_rewrite() {
    let mut c = used_site([3000, 3000, 500]);
    let found @ [rate, median_ms] = rewrite(&mut c, REWRITE_COMMIT_NS_MAX);
    // The slow disk alone would allow 250 pages a second.
    assert!(rate >= 1100 && median_ms <= 4, "{found:?}");
    let end = c.nodes[A].view.committed;
    assert!(c.run_until(100 * SECOND, |c| c.nodes[C].view.applied >= end));
}

/// A trim takes no blocks of the journal, but one of its records.
#[test]
fn a_commit_passes_a_flood_of_small_trims() {
    let (mut c, mut backlog_max) = (used_site([3000; 2]), 0);
    let records = JOURNAL_MIB * MIB_BLOCKS;
    let [_, median_ms] = scatter(&mut c, 2 * records, REWRITE_COMMIT_NS_MAX, |c, block| {
        let view = &c.nodes[A].view;
        backlog_max = backlog_max.max(view.admitted.0 - view.applied.0);
        c.zero(A, RECORDINGS, block, 1)
    });
    assert!(backlog_max > records / 2, "no trim was slowed");
    assert!(median_ms <= 6, "{median_ms} ms");
}

/// Returns a site with fast journals, whose stores answer after 20 ms and take 200 MB/s.
fn site_with_distant_stores() -> Cluster {
    let mut c = site([1000; 2]);
    for node in &mut c.nodes {
        node.io.store_device = Some(Device {
            latency_ns: 20 * MS,
            mb_per_second: Some(200),
            ..Device::default()
        });
    }
    c
}

#[test]
fn distant_stores_are_judged_by_their_own_speed() {
    let mut c = site_with_distant_stores();
    let (fresh, over_old_data) = (copy(&mut c), copy(&mut c));
    let began = c.now;
    assert_eq!(c.command(A, VERIFY), Ok(()));
    assert!(c.run_until(60 * SECOND, |c| c.nodes[A].view.verify.last.is_some()));
    let verified = COPY_MIB * SECOND / (c.now - began);
    let rates = [fresh, over_old_data, verified];
    assert!(
        fresh >= 85 && over_old_data >= 20 && verified >= 32,
        "{rates:?} MiB/s"
    );
}

#[test]
fn a_resync_and_a_verification_keep_the_queues_of_the_disks_short() {
    let mut c = site([40; 2]);
    c.crash(B, KILL);
    c.must_write(A, DATABASE, 0, 1);
    copy(&mut c);
    let run_until = |c: &mut Cluster, has_ended: fn(&Cluster) -> bool| {
        let (began, mut database) = (c.now, Database::new(DATABASE, COMMIT_NS_MAX));
        while !has_ended(c) {
            database.step(c);
            for node in &c.nodes {
                let queue_ms = node.io.device.busy_until.saturating_sub(c.now) / MS;
                assert!(queue_ms <= 60, "node {}: {queue_ms} ms", node.index);
            }
            assert!(c.now < began + 200 * SECOND, "the work does not end");
        }
    };
    c.restart(B);
    run_until(&mut c, |c| c.nodes[B].resync.active);
    run_until(&mut c, |c| {
        !c.nodes[B].resync.active && c.peer_view(A, B).membership == Membership::Full
    });
    assert_eq!(c.command(A, VERIFY), Ok(()));
    run_until(&mut c, |c| c.nodes[A].view.verify.last.is_some());
}

#[test]
fn a_copy_leaves_room_in_the_journal_for_commits_while_a_store_hangs() {
    let mut c = site([125; 2]);
    c.must_write(A, DATABASE, 0, 1);
    let (end, mut copier) = (c.now + 60 * SECOND, Copier::default());
    c.nodes[A].io.hung_until[STORE] = end;
    while c.now + SECOND < end {
        assert!(copier.step(&mut c));
        let commit = c.write(A, DATABASE, 0, 1);
        assert_eq!(c.outcome(commit, COMMIT_NS_MAX), Some(Outcome::Done));
        c.run_for(200 * MS);
    }
    assert!(copier.next_block >= JOURNAL_MIB * MIB_BLOCKS * 3 / 4);
    let last = *copier.requests.back().expect("the copy waits");
    assert_eq!(c.outcome(last, 10 * SECOND), Some(Outcome::Done));
}
