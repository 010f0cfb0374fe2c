//! What takes too long for every run: a sixth of it each time, in turn. `SWEEP` says which one, 1 to 6, or "all".

/// In so many runs it is all done once. `integration/test.sh` counts them, too.
const RUNS: usize = 6;

/// Those of many lives whose turn it is.
pub(crate) fn in_turn<T>(lives: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let chosen = std::env::var("SWEEP").unwrap_or_else(|_| "1".into());
    let (first, step) = match chosen.parse() {
        Ok(run @ 1..=RUNS) => (run - 1, RUNS),
        _ if chosen == "all" => (0, 1),
        _ => panic!("SWEEP is 1 to {RUNS} or all, and not {chosen:?}"),
    };
    lives.skip(first).step_by(step)
}
