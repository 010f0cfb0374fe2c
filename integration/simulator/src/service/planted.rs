//! Checks that random runs find each planted bug of the supervisor.

use supervisor::{Bug, plant};

use crate::world::Tally;

/// The number of seeds within which each bug must be found.
const SEEDS_MAX: u64 = 2000;

/// Returns the seed that last found the bug. The search begins there, so it is usually short.
fn first_seed(bug: Bug) -> u64 {
    match bug {
        Bug::StartDuringPromotion => 0,
        Bug::CommandIgnoresLease => 141,
        Bug::UnsilencedSurvives => 35,
        Bug::SilencerIsLate => 66,
        Bug::ClaimsUnchecked => 6,
        Bug::KillBeforeDevices => 1,
        Bug::OtherTermIgnored => 32,
        Bug::ExitReportedEarly => 6,
        Bug::NoReturn => 6,
        Bug::NoWaitAfterOutage => 121,
        Bug::EveryUnitEssential => 18,
        Bug::SilenceIsDeath => 37,
        Bug::RestartWithoutAddress => 426,
        Bug::MoveToEqualHost => 115,
        Bug::MoveNotReported => 0,
        Bug::TakeWithoutLease => 3,
        Bug::TakenOnlyOnce => 13,
        Bug::UnknownStopsService => 3,
        Bug::ElsewhereNotReported => 3,
        Bug::AccessTestedOnce => 3,
        Bug::MoveWithoutTest => 253,
        Bug::MoveForSharedLoss => 77,
        Bug::MoveTradesNetworks => 197,
        Bug::NetworkEndsCalls => 17,
    }
}

/// Searches for the named bugs, or for all. Returns a line for each one that no seed finds.
pub(crate) fn prove(
    names: &[String],
    mut attempt: impl FnMut(u64) -> Result<Tally, String>,
) -> Vec<String> {
    let all = Vec::from_iter(Bug::ALL.iter().map(|(bug, _)| format!("{bug:?}")));
    let search = |name: &String| {
        let Some(index) = all.iter().position(|known| known == name) else {
            return Some(format!(
                "there is no bug {name}; choose from {}",
                all.join(", ")
            ));
        };
        let (bug, rule) = Bug::ALL[index];
        for seed in first_seed(bug)..first_seed(bug) + SEEDS_MAX {
            plant(Some(bug));
            let result = attempt(seed);
            plant(None);
            // Only the bug may have caused the failure.
            if let Err(why) = result
                && attempt(seed).is_ok()
            {
                println!("{rule} {name}: found by seed {seed}: {why}");
                return None;
            }
        }
        Some(format!("{rule} {name}: not found in {SEEDS_MAX} seeds"))
    };
    let wanted = if names.is_empty() { &all[..] } else { names };
    wanted.iter().filter_map(search).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::run;

    #[test]
    fn every_rule_has_a_planted_bug() {
        for rule in (1..=17).chain([20]).map(|number| format!("A{number}")) {
            assert!(Bug::ALL.iter().any(|(_, broken)| *broken == rule), "{rule}");
        }
    }

    #[test]
    fn every_planted_bug_is_found() {
        let attempt = |seed| {
            std::panic::catch_unwind(|| run(seed, false))
                .map_err(|_| "a check has failed".to_owned())
        };
        let missed = prove(&[], attempt);
        assert!(missed.is_empty(), "{missed:#?}");
    }
}
