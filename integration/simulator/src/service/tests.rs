//! Runs with fixed seeds.

use super::run;
use crate::scenarios::shard::in_shard;

/// One line per seed: the seed, and the fault that it has found.
const REGRESSIONS: &str = include_str!("../../service-regressions.txt");

#[test]
fn random_runs_keep_the_rules() {
    for seed in in_shard(0..900) {
        // If the test fails, the last line of its output names the seed.
        println!("cargo sim -- --service --seed {seed} --trace");
        run(seed, false);
    }
}

#[test]
fn seeds_that_once_failed_pass() {
    for line in REGRESSIONS.lines().filter(|line| !line.starts_with('#')) {
        println!("{line}");
        let seed = line.split(' ').next().and_then(|seed| seed.parse().ok());
        run(seed.expect("a line begins with a seed"), false);
    }
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in 0..4 {
        assert_eq!(run(seed, false), run(seed, false));
    }
}
