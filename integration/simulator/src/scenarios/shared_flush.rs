//! Writers on a slow disk share their flushes.

use super::*;
use crate::model::device::Device;

/// The time that a client needs from an answer to its next write. The clients share one processor.
const TURN_NS: u64 = 30 * US;

/// A disk whose write and flush take 2 ms each.
fn slow_disk() -> Device {
    Device {
        latency_ns: 2 * MS,
        flush_ns: 2 * MS,
        ..Device::default()
    }
}

fn site(options: Options, devices: &[Device]) -> Cluster {
    let options = Options {
        requests_max: 64,
        disk_ns: 4 * US,
        ..options
    };
    let mut c = serving(1, options);
    for (node, device) in c.nodes.iter_mut().zip(devices) {
        node.io.device = *device;
    }
    c
}

/// Lets writers commit without a pause, and returns the mean time of a commit in microseconds.
fn mean_commit_us(c: &mut Cluster, writers: u64) -> u64 {
    let start = |c: &mut Cluster, block| {
        c.run_for(700 * US);
        (block, c.write(A, 0, block, 1), c.now)
    };
    let mut open = Vec::from_iter((0..writers).map(|block| start(c, block)));
    let (from, mut times) = (c.now + 200 * MS, Vec::new());
    while c.now < from + 200 * MS {
        c.run_for(TURN_NS);
        let is_done = |(_, id, _): &(u64, u64, u64)| c.clients.outcomes.contains_key(id);
        if let Some(at) = open.iter().position(is_done) {
            let (block, id, asked) = open.remove(at);
            assert_eq!(c.clients.outcomes[&id], Outcome::Done);
            times.extend((asked >= from).then_some(c.now - asked));
            open.push((block, c.write(A, 0, block, 1), c.now));
        }
    }
    c.run_for(100 * MS);
    times.iter().sum::<u64>() / times.len() as u64 / US
}

#[test]
fn several_writers_commit_nearly_as_fast_as_one() {
    let near = Options {
        net_ns: 50 * US,
        ..pair()
    };
    let layouts = [[slow_disk(); 2], [Device::default(), slow_disk()]];
    for (layout, devices) in layouts.iter().enumerate() {
        let one_us = mean_commit_us(&mut site(near.clone(), devices), 1);
        assert!(one_us <= 4300, "layout {layout}: {one_us} µs");
        for writers in [2, 3, 4, 16, 32] {
            let mut c = site(near.clone(), devices);
            let us = mean_commit_us(&mut c, writers);
            println!("layout {layout}, {writers} writers: {us} µs, and one {one_us} µs");
            assert!(
                us <= one_us + 200 + writers * 2 / 3 * TURN_NS / US,
                "{writers}: {us} µs"
            );
            c.conclude();
        }
    }
}

/// P7: the Primary holds no batch for the sake of a disk that the commits do not need.
#[test]
fn one_slow_disk_of_three_delays_no_writer() {
    // With this link, a commit takes long enough for holds.
    let far = Options {
        net_ns: 600 * US,
        ..Options::default()
    };
    for slow in [A, B] {
        let [one_us, four_us] = [1, 4].map(|writers| {
            let mut c = site(far.clone(), &[]);
            c.nodes[slow].io.device = slow_disk();
            mean_commit_us(&mut c, writers)
        });
        let is_fast = one_us <= 2200 && four_us <= one_us * 3 / 2;
        assert!(is_fast, "node {slow}: {four_us} µs, and one {one_us} µs");
    }
}
