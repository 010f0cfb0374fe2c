//! Random runs. A seed determines the cluster, its workload and its faults.

use replicator::io::AdminCommand;
use replicator::undo::chunk::SHARING_LEVEL;
use replicator::undo::driver::UndoTimes;
use replicator::{AckPolicy, OnNoQuorum, WithoutRoom};

use crate::faults::{choose_victims, garble_frames, inject, leave_primary_alone};
use crate::model::device::Device;
use crate::model::undo::UndoConfig;
use crate::rng::Rng;
use crate::world::{Cluster, MS, Options, SECOND, Tally, US};

fn options(rng: &mut Rng) -> Options {
    let tight = rng.chance(30);
    Options {
        nodes: match rng.below(100) {
            0..=69 => 3,
            70..=79 => 5,
            80..=87 => 4,
            88..=95 => 2,
            _ => 1,
        },
        witnesses: if rng.chance(25) { 1 + rng.index(3) } else { 0 },
        lease_ms: u32::try_from(rng.between(200, 1000)).expect("small"),
        ack: if rng.chance(20) {
            AckPolicy::All
        } else {
            AckPolicy::Majority
        },
        on_no_quorum: if rng.chance(25) {
            OnNoQuorum::IoError
        } else {
            OnNoQuorum::SuspendIo
        },
        requests_max: u32::try_from(rng.between(4, 48)).expect("small"),
        drop_after_ms: if rng.chance(80) {
            u32::try_from(rng.between(300, 3000)).expect("small")
        } else {
            0
        },
        shares: if tight {
            [700, 800, 1100, 400]
        } else {
            [2048, 2048, 2048, 1024]
        },
        // A checksum page covers 896 blocks, so the larger volume needs several.
        volumes: vec![if rng.chance(15) { 2000 } else { 600 }, 64],
        disk_ns: rng.between(50, 2000) * US,
        net_ns: rng.between(20, 3000) * US,
        without_room: WithoutRoom::Wait,
        loses_primary: false,
        continues_alone: false,
        hands_over_vote: false,
        drift_ppm: 4000,
        loose_clocks: rng.chance(6),
        journal_bytes: Options::default().journal_bytes,
        larger_journals: 0,
        sums_pages: usize::MAX,
        shuffled_numbers: false,
        owners: false,
        undo: Vec::new(),
    }
}

/// Chooses the undo files. Small rings wrap and overflow, and short times let points expire.
fn undo_files(seed: u64, nodes: usize) -> Vec<Option<UndoConfig>> {
    let mut rng = Rng::stream(seed, "undo");
    if !rng.chance(70) {
        return Vec::new();
    }
    let times = UndoTimes {
        keep_ms: rng.pick(&[700, 2000, 6000, 600_000]),
        hour_ms: rng.pick(&[400, 1500, 5000]),
        hang_ms: rng.pick(&[300, 1500]),
    };
    let file = |_| {
        let bytes = rng.pick(&[1, 1, 2, 4, 16]) << 20;
        rng.chance(75).then_some(UndoConfig { bytes, times })
    };
    (0..nodes).map(file).collect()
}

/// Gives some runs a database on disks with a slow flush, so that the Primary holds batches, and
/// some runs stores on network storage.
fn vary_devices(c: &mut Cluster, seed: u64) {
    let mut rng = Rng::stream(seed, "devices");
    if rng.chance(12) {
        let flush_ns = rng.between(1, 4) * MS;
        for node in &mut c.nodes {
            node.io.device.flush_ns = flush_ns;
        }
        c.start_database(3 + rng.index(4));
    }
    if rng.chance(8) {
        for node in &mut c.nodes {
            node.io.store_device = Some(Device {
                latency_ns: rng.between(2, 10) * MS,
                ..Device::default()
            });
        }
    }
}

/// Runs one seed and returns its statistics.
///
/// # Panics
/// If the core breaks a promise.
pub(crate) fn run(seed: u64, trace: bool) -> Tally {
    run_with(seed, trace, VARIATIONS)
}

/// The number of variations that were added to the runs over time. `run_with` has them in order.
const VARIATIONS: usize = 12;

/// Returns whether the run of a seed has owners of write leases.
pub(crate) fn has_owners(seed: u64) -> bool {
    Rng::stream(seed, "with owners").chance(50)
}

/// Returns whether the run of a seed has two hosts with `continue_alone`.
pub(crate) fn has_last_host(seed: u64) -> bool {
    Rng::stream(seed, "last host").chance(10)
}

/// Returns whether a node in the run of a seed has an undo file.
pub(crate) fn has_undo(seed: u64) -> bool {
    let nodes = options(&mut Rng::stream(seed, "life")).nodes;
    !has_last_host(seed) && undo_files(seed, nodes).iter().any(Option::is_some)
}

/// Runs a seed with only the first `variations` variations, so that a seed from `regressions.txt`
/// repeats the run that failed.
fn run_with(seed: u64, trace: bool, variations: usize) -> Tally {
    let mut rng = Rng::stream(seed, "life");
    let mut options = options(&mut rng);
    if variations >= 9 && has_last_host(seed) {
        options.continues_alone = true;
        (options.nodes, options.witnesses) = (2, 1);
        options.drop_after_ms = options.drop_after_ms.max(300);
    }
    if Rng::stream(seed, "without room").chance(60) {
        options.without_room = WithoutRoom::InPlace;
    }
    // With different sizes, a node may be past one peer's journal and still within another's.
    let mut journals = Rng::stream(seed, "journals");
    if variations >= 1 && journals.chance(40) {
        options.larger_journals = journals.next();
    }
    options.loses_primary = variations >= 2 && Rng::stream(seed, "early").chance(20);
    let mut sums = Rng::stream(seed, "sums");
    if variations >= 3 && sums.chance(40) {
        options.sums_pages = sums.index(3);
    }
    options.shuffled_numbers = variations >= 4 && Rng::stream(seed, "shuffle").chance(70);
    options.owners = variations >= 5 && has_owners(seed);
    let mut owners = Rng::stream(seed, "life of owners");
    options.loses_primary |= options.owners && owners.chance(15);
    if variations >= 8 && !options.continues_alone {
        options.undo = undo_files(seed, options.nodes);
    }
    options.hands_over_vote = variations >= 11 && Rng::stream(seed, "hand-over").chance(70);
    let mut c = Cluster::new(seed, options);
    // The fault "upgrade" installs this version later.
    if variations < 5 || !c.options.owners && owners.chance(20) {
        c.run_old_version(0);
    } else if variations >= 10 && c.options.has_undo() && Rng::stream(seed, "upgrade").chance(25) {
        c.run_old_version(SHARING_LEVEL - 1);
    }
    c.tracing = trace;
    c.trace(|| format!("{:?}", c.options));
    c.clients.big_percent = match rng.below(100) {
        // A restore of a backup fills the journal, so absent nodes need a resync. Such a run costs
        // as much as ten others.
        0..=3 => rng.between(30, 70),
        4..=22 => rng.below(16),
        _ => rng.below(2),
    };
    let mut clients = 1 + rng.index(3);
    let mut depth = 1 + rng.index(6);
    let mut pause = rng.between(2, 12) * MS;
    if c.clients.big_percent >= 30 {
        (clients, depth, pause) = (3, depth + 2, rng.between(2, 8) * MS);
    }
    choose_victims(&mut c, &mut rng);
    if c.options.owners {
        // Plain clients that write all the time end each lease as soon as its owner is away.
        if owners.chance(85) {
            c.clients.plain_writes_until = 0;
        }
        c.start_owners(depth, pause);
        clients = clients.min(2);
    }
    c.start_clients(clients, depth, pause);
    if variations >= 12 {
        vary_devices(&mut c, seed);
    }
    c.run_for(200 * MS);
    let first = rng.index(c.nodes.len() - usize::from(c.options.continues_alone));
    let deadline = c.deadline(first, 5 * SECOND);
    c.admin(first, AdminCommand::Promote { deadline });
    if rng.chance(80) {
        c.run_for(SECOND);
        // Among other faults, a Primary rarely outlasts its votes.
        leave_primary_alone(&mut c, &mut rng);
    }
    // Many short runs find more than a few long ones, but some bugs need time.
    let long = rng.chance(30);
    let length = if long {
        rng.between(3000, 8000)
    } else {
        rng.between(500, 3000)
    };
    let end = c.now + length * MS;
    let faults = inject(&mut c, seed, variations, rng.between(10, 250) * MS, end);
    c.conclude();
    let unrecoverable = u64::from(c.is_unrecoverable());
    let mut rng = Rng::stream(seed, "after life");
    if rng.chance(8) {
        garble_frames(&mut c, &mut rng);
    }
    Tally {
        faults,
        unrecoverable,
        ..c.tally()
    }
}

#[cfg(test)]
mod tests {
    use crate::scenarios::shard::in_shard;

    use super::*;

    /// One line per seed: the seed, the commit on which it failed, and the fault. A line that
    /// starts with `BEGINS` enables the next variation for the seeds after it.
    const REGRESSIONS: &str = include_str!("../regressions.txt");

    const BEGINS: &str = "# From here on ";

    #[test]
    fn seeds_that_once_failed_pass() {
        let mut variations = 0;
        let mut seeds = Vec::new();
        for line in REGRESSIONS.lines() {
            if line.starts_with(BEGINS) {
                variations += 1;
            } else if !line.is_empty() && !line.starts_with('#') {
                seeds.push((line, variations));
            }
        }
        assert_eq!(variations, VARIATIONS, "each has its line");
        for (line, variations) in in_shard(seeds.into_iter()) {
            let seed = line.split_whitespace().next();
            let seed = seed.and_then(|s| s.parse().ok());
            // If the test fails, the last line of its output names the seed.
            println!("{line}");
            let seed = seed.expect("a line begins with a seed");
            run_with(seed, false, variations);
        }
    }

    #[test]
    fn a_seed_always_gives_the_same_run() {
        for seed in 1000..1010 {
            assert_eq!(run(seed, false), run(seed, false));
        }
    }
}
