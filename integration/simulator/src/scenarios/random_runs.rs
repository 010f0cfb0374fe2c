//! Random runs as in `cargo sim`, and the planted bugs that those runs must find.

use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Mutex;

use super::shard::in_shard;
use crate::runs::run;
use crate::world::Tally;

/// The seeds are fixed, so that a failure can be reproduced.
const SEEDS: std::ops::RangeInclusive<u64> = 1..=1050;

/// One run in this many is repeated, to check that it is deterministic.
const REPEAT_EVERY: u64 = 16;

fn attempt(seed: u64, trace: bool) -> Result<Tally, String> {
    catch_unwind(AssertUnwindSafe(|| run(seed, trace))).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        text.unwrap_or("the run panicked without a message")
            .to_owned()
    })
}

/// Runs `work` without printing panics. The caller reports all failures at the end.
fn quietly<T>(work: impl FnOnce() -> T) -> T {
    let hook = take_hook();
    set_hook(Box::new(|_| {}));
    let result = work();
    set_hook(hook);
    result
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[test]
fn random_runs_pass() {
    let seeds = Mutex::new(in_shard(SEEDS).enumerate());
    let next = || seeds.lock().expect("no panic while it is held").next();
    let failures = Mutex::new(Vec::new());
    let run_seeds = || {
        while let Some((nth, seed)) = next() {
            let first = attempt(seed, false);
            let again = (nth as u64).is_multiple_of(REPEAT_EVERY) && first.is_ok();
            let why = match first {
                Err(why) => why,
                Ok(first) if again && attempt(seed, false).as_ref() != Ok(&first) => {
                    "a second run with the same seed differs".to_owned()
                }
                Ok(_) => continue,
            };
            let text = format!("seed {seed}: {why}\n  again: cargo sim -- --seed {seed} --trace");
            failures
                .lock()
                .expect("no panic while it is held")
                .push(text);
        }
    };
    quietly(|| {
        std::thread::scope(|scope| {
            for _ in 0..threads() {
                scope.spawn(run_seeds);
            }
        });
    });
    let failures = failures.into_inner().expect("no panic while it was held");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[cfg(feature = "planted")]
#[test]
fn planted_bugs_are_found() {
    use crate::planted::{Which, in_sample, prove};
    let sample = replicator::Bug::ALL.iter().filter(|bug| in_sample(**bug));
    let names: Vec<String> = in_shard(sample).map(|bug| bug.name().to_owned()).collect();
    let proof = quietly(|| prove(Which::Named(&names), None, None, threads(), attempt));
    assert!(proof.failures.is_empty(), "{}", proof.failures.join("\n"));
}
