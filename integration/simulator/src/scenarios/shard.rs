//! Splits slow sweeps into six shards, of which each test run executes one. `SWEEP` selects the
//! shard: 1 to 6, or "all".

/// The number of shards. `integration/test.sh` uses the same number.
const SHARDS: usize = 6;

/// Returns the cases that belong to the selected shard.
pub(crate) fn in_shard<T>(cases: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let chosen = std::env::var("SWEEP").unwrap_or_else(|_| "1".into());
    let (first, step) = match chosen.parse() {
        Ok(run @ 1..=SHARDS) => (run - 1, SHARDS),
        _ if chosen == "all" => (0, 1),
        _ => panic!("SWEEP is 1 to {SHARDS} or all, and not {chosen:?}"),
    };
    cases.skip(first).step_by(step)
}
