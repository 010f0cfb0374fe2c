//! Tests the checkers by planting bugs in the core, one at a time. Random runs must find each bug
//! within a stated number of seeds, and the failing seed must pass without the bug.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replicator::{Bug, plant};

use crate::world::Tally;

/// The default first seed.
const FROM: u64 = 1;

/// Returns the number of seeds within which a bug must be found. It is about five times the
/// measured average over several first seeds.
fn seeds(bug: Bug) -> u64 {
    match bug {
        Bug::CountOwnBeforeDurable
        | Bug::AckOnReceipt
        | Bug::CommitByCounting
        | Bug::CommitWithOneLess
        | Bug::ApplyUncommitted
        | Bug::FloorBeforeFlush
        | Bug::ZeroesFirst
        | Bug::GrantBeforeDurable
        | Bug::UncommittedRead
        | Bug::CommitWaitsForAll
        | Bug::ReadsWaitForAll
        | Bug::MapForgetsUnapplied
        | Bug::UnboundedApply
        | Bug::FloorNotKept
        | Bug::VerifyTrustsTable
        | Bug::TrimIsAHint => 20,
        Bug::OverlayBackwards
        | Bug::StaleEpochHeard
        | Bug::NoLeaseWait
        | Bug::SkipFetch
        | Bug::ConfigAckOnReceipt
        | Bug::WitnessToldEarly
        | Bug::AnswerPastLease
        | Bug::ScanTrustsPayload
        | Bug::BodyUnchecked
        | Bug::DrainBeforeApplied
        | Bug::FeedsInStep
        | Bug::SumsUnchecked
        | Bug::SumsAfterFloor
        | Bug::DrainWithoutFlush => SAMPLE_SEEDS_MAX,
        Bug::TwoGrants
        | Bug::HoldForgetsParked
        | Bug::LargeWriteOvertakes
        | Bug::SmallWriteOvertakes
        | Bug::SameNumberSameRecord
        | Bug::UnverifiedFloor
        | Bug::LeakedRead
        | Bug::WindowIgnored
        | Bug::LaterEpochTaken
        | Bug::NumbersUnchecked
        | Bug::DroppedToldEarly
        | Bug::LeaseOfNewAlone
        | Bug::ForkServesEarly
        | Bug::TableForgotten
        | Bug::RoomAsItIs
        | Bug::InconsistentFed
        | Bug::MarksNotRenumbered
        | Bug::OneFlushForStageAndTable
        | Bug::SameIncarnation => 200,
        // These bugs need a rare fault, or two faults at once.
        Bug::ForkKeepsHistory
        | Bug::HoldBeforeApplied
        | Bug::CutAcknowledged
        | Bug::AppliedBeforeKnown
        | Bug::RecycledTooEarly
        | Bug::LeaseFromReceipt
        | Bug::RestartForgetsLease
        | Bug::LoneSuperblock
        | Bug::OldWordEndsTerm
        | Bug::PeerBatchTrusted
        | Bug::LoadTrusted
        | Bug::CapacityForgetsMemory
        | Bug::AckUnchecked
        | Bug::WindowFromJournal
        | Bug::RepairTrusted
        | Bug::GroupMissed
        | Bug::VerifyUnaligned
        | Bug::SumsNotAwaited
        | Bug::SummaryOutdated
        | Bug::MissedNotRenumbered
        | Bug::RegrowthUnchanged
        | Bug::ForceSkipsLease
        | Bug::RestartTakenForCopy
        | Bug::FencedIsPromised => 400,
        Bug::MergeNotRestarted | Bug::ResyncUncommitted => 700,
        Bug::RecordsUnchecked
        | Bug::ForgottenPromise
        | Bug::BlankGrantCounts
        | Bug::OldVotersForgotten
        | Bug::WithheldVoteGiven
        | Bug::NewRuleTooEarly => 1200,
        // Half of all runs have owners of write leases, and a third have reservations.
        Bug::LowerLeaseServed
        | Bug::PlainWriteKeepsLease
        | Bug::LeaseBeforeCommit
        | Bug::LeasesForgotten => SAMPLE_SEEDS_MAX,
        Bug::OtherHistoryServed
        | Bug::FenceKeepsLease
        | Bug::OldWriterStays
        | Bug::ParkedWriteSurvives
        | Bug::HeldLeaseTaken
        | Bug::LeasesNotResynced
        | Bug::ReservationIgnored
        | Bug::ReservationNotDurable
        | Bug::ReservationEndsWithTerm
        | Bug::ReservationByMinority
        | Bug::ReleaseWithoutWait
        | Bug::ReservationOutlastsFence
        | Bug::VotersChangeWhileReserved => 400,
        Bug::ShrinkKeepsLease => 1200,
        Bug::LateReleaseAccepted => 3000,
        // About two thirds of all runs have undo.
        Bug::TrimNotSaved
        | Bug::SavedOnceForAllPoints
        | Bug::LastCopyWins
        | Bug::ExpiredNotErased => SAMPLE_SEEDS_MAX,
        Bug::PointBeforeWriteBack
        | Bug::StoredBlockUnchecked
        | Bug::BadBlockSaved
        | Bug::UndoOfOtherStores => 200,
        Bug::StoreBeforeUndoFlush
        | Bug::HeaderBeforeChunks
        | Bug::RingReusedTooEarly
        | Bug::SharedRoomFreed
        | Bug::SharedBelowLevel
        | Bug::UnsharedPointDisplaced
        | Bug::MergeNotSaved
        | Bug::LastChangedSkipsSave
        | Bug::UnfinishedPointKept
        | Bug::PointDuringReplay
        | Bug::HeaderBeforeStore
        | Bug::SavedBlockUnchecked
        | Bug::BrokenRingRead
        | Bug::StoreBeforeWithdrawal
        | Bug::InPlaceKeepsPoints
        | Bug::ShrinkKeepsPoints
        | Bug::UnlistedChunksKept
        | Bug::ClockJumpErases
        | Bug::FenceEndsRewind => BY_SCENARIO,
        // A hand-over needs two nodes, and a clean stop at the right moment.
        Bug::HandedVoteKept | Bug::HandedVoteEndsLease => BY_SCENARIO,
        // Only a tenth of all runs have `continue_alone`.
        Bug::ExemptBeforeCommit
        | Bug::ExemptDuringAddition
        | Bug::AdditionWithinOwnLease
        | Bug::ExemptAfterRestart
        | Bug::ExemptDespiteFork
        | Bug::ExemptDespiteWithheld
        | Bug::ExemptDespiteFence
        | Bug::ExemptDespitePromise
        | Bug::ExemptAgainWithoutVotes => BY_SCENARIO,
    }
}

/// The number of seeds for a bug that random runs rarely find. A scenario finds it.
const BY_SCENARIO: u64 = 10_000;

/// Returns whether a bug is left out of the search, unless it is named.
pub(crate) fn needs_scenario(bug: Bug) -> bool {
    seeds(bug) == BY_SCENARIO
}

/// The largest number of seeds that a bug in the sample may need.
const SAMPLE_SEEDS_MAX: u64 = 60;

/// Returns whether a bug is found quickly enough to be in the sample. The sample covers every
/// promise.
pub(crate) fn in_sample(bug: Bug) -> bool {
    seeds(bug) <= SAMPLE_SEEDS_MAX
}

/// A selection of bugs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Which<'a> {
    All,
    Sample,
    Named(&'a [String]),
}

/// The result of the search for one bug.
struct Found {
    bug: Bug,
    /// The seed that found the bug, and the checker's message.
    by: Option<(u64, String)>,
    took: Duration,
}

/// The result of the search for all selected bugs.
pub(crate) struct Proof {
    pub(crate) seeds: u64,
    pub(crate) sum: Tally,
    /// Messages about seeds that fail without a bug, and about bugs that were not found.
    pub(crate) failures: Vec<String>,
}

/// Plants each selected bug and searches for it. `attempt` runs one seed.
pub(crate) fn prove(
    which: Which<'_>,
    from: Option<u64>,
    limit: Option<u64>,
    threads: usize,
    attempt: fn(u64, bool) -> Result<Tally, String>,
) -> Proof {
    let from = from.unwrap_or(FROM);
    let bugs: Vec<Bug> = Bug::ALL
        .iter()
        .copied()
        .filter(|&bug| match which {
            Which::All => !needs_scenario(bug),
            Which::Sample => in_sample(bug),
            Which::Named(names) => names.iter().any(|n| n == bug.name()),
        })
        .collect();
    let mut proof = Proof {
        seeds: 0,
        sum: Tally::default(),
        failures: Vec::new(),
    };
    let known = |name: &String| Bug::ALL.iter().any(|b| b.name() == name);
    if let Which::Named(names) = which
        && let Some(name) = names.iter().find(|n| !known(n))
    {
        let all: Vec<_> = Bug::ALL.iter().map(|b| b.name()).collect();
        let text = format!("there is no bug {name}; there are {}", all.join(", "));
        proof.failures.push(text);
        return proof;
    }
    println!(
        "{:<24} {:>7} {:>6} {:>6} {:>6}  message of the checker",
        "bug", "promise", "seeds", "bound", "s"
    );
    let clean = Mutex::new(BTreeMap::new());
    let is_clean = |seed| {
        let known = lock(&clean).get(&seed).map(Result::is_ok);
        known.unwrap_or_else(|| {
            let result = attempt(seed, false);
            let passes = result.is_ok();
            lock(&clean).insert(seed, result);
            passes
        })
    };
    let found = in_parallel(threads, &bugs, |&bug| {
        let begun = Instant::now();
        let bound = limit.unwrap_or_else(|| seeds(bug));
        let by = (from..from + bound).find_map(|seed| {
            plant(Some(bug));
            let result = attempt(seed, false);
            plant(None);
            // A failure counts only if the seed passes without the bug.
            Some((seed, result.err().filter(|_| is_clean(seed))?))
        });
        let found = Found {
            bug,
            by,
            took: begun.elapsed(),
        };
        print_result(&found, from, bound);
        found
    });
    for found in &found {
        let bound = limit.unwrap_or_else(|| seeds(found.bug));
        match &found.by {
            Some((seed, _)) => proof.seeds += seed - from + 1,
            None => {
                proof.seeds += bound;
                let name = found.bug.name();
                let text = format!("{name} was not found by the {bound} seeds from {from} on");
                proof.failures.push(text);
            }
        }
    }
    let clean = clean.into_inner().unwrap_or_else(PoisonError::into_inner);
    let runs = clean.len();
    for (seed, result) in clean {
        proof.seeds += 1;
        match result {
            Ok(tally) => proof.sum += tally,
            Err(why) => {
                let text = format!("seed {seed} fails without a bug: {why}");
                proof.failures.push(text);
            }
        }
    }
    println!(
        "{} of {} bugs found; the {runs} seeds that fail with one were run without it too",
        found.iter().filter(|f| f.by.is_some()).count(),
        found.len(),
    );
    proof
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn print_result(found: &Found, from: u64, bound: u64) {
    let (after, message) = match &found.by {
        Some((seed, why)) => ((seed - from + 1).to_string(), why.as_str()),
        None => ("-".into(), "NOT FOUND"),
    };
    let message: String = message
        .lines()
        .next()
        .unwrap_or("")
        .chars()
        .take(110)
        .collect();
    println!(
        "{:<24} {:>7} {after:>6} {bound:>6} {:>6.1}  {message}",
        found.bug.name(),
        format!("P{}", found.bug.promise()),
        found.took.as_secs_f64(),
    );
}

/// Applies `work` to each item on `threads` threads. The results are in no particular order.
fn in_parallel<T: Sync, R: Send>(
    threads: usize,
    items: &[T],
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let result = work(item);
                    lock(&results).push(result);
                }
            });
        }
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_promise_has_two_bugs_and_one_in_the_sample() {
        for promise in (1..=10).chain([12]) {
            let of = || Bug::ALL.iter().filter(move |b| b.promise() == promise);
            assert!(of().count() >= 2, "P{promise}");
            assert!(of().any(|&b| in_sample(b)), "P{promise}");
        }
    }
}
