//! A commit does not wait behind a copy, unless it writes the same blocks (N7).

use super::*;

/// Sends `count` writes of 128 KiB to volume 1 at once.
fn start_copy(c: &mut Cluster, count: u64) -> Vec<u64> {
    (0..count)
        .map(|n| c.write(A, 1, 32 * (n % 4), 32))
        .collect()
}

fn roomy() -> Options {
    Options {
        requests_max: 64,
        shares: [4096, 2048, 2048, 2048],
        volumes: vec![64, 600],
        ..Options::default()
    }
}

#[test]
fn a_commit_overtakes_the_parked_writes_of_a_copy_to_any_volume() {
    for (volume, block) in [(0, 0), (1, 200)] {
        let mut c = serving(1, roomy());
        c.must_write(A, volume, block, 2);
        let copy = start_copy(&mut c, 40);
        c.must_write(A, volume, block, 2);
        let done = copy.iter().filter(|id| c.clients.outcomes.contains_key(id));
        let done = done.count();
        assert!(done <= 4, "volume {volume}: waited for {done} writes");
        for write in copy {
            assert_eq!(c.outcome(write, 5 * SECOND), Some(Outcome::Done));
        }
        c.conclude();
    }
}

#[test]
fn a_small_write_does_not_overtake_the_capped_writes_of_its_own_blocks() {
    let mut c = serving(1, roomy());
    c.must_write(A, 0, 0, 2);
    let copy = start_copy(&mut c, 40);
    // The copy's last write covers this block.
    c.must_write(A, 1, 100, 2);
    assert!(copy.iter().all(|id| c.clients.outcomes.contains_key(id)));
    c.read_all(A);
    c.conclude();
}
