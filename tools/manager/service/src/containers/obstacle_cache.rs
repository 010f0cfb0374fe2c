//! Asks the engines for missing containers and images only after a change. Each question starts a
//! large program.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use repl_base::system::paths::paths_in;
use repl_base::system::systemd::bus::Stamp;
use repl_cluster::admin::Problem;

use super::Engine;
use super::fitness::{find_obstacles, unchecked};
use crate::say;

/// The shortest pause between two questions.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// The longest pause, for a change that the engine's default directory does not show.
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// The failures in a row that are logged. One or two may come from a restart of the engine.
const FAILURES_MIN: u32 = 3;

/// Returns the times of the engines' last changes. An engine with its own directory has none.
fn modified() -> Vec<SystemTime> {
    let engines = Engine::ALL
        .into_iter()
        .filter(|engine| engine.is_installed());
    engines
        .flat_map(lists)
        .flat_map(|list| list.metadata()?.modified())
        .collect()
}

/// Returns the directories that change when the engine adds or removes a container or an image.
pub(super) fn lists(engine: Engine) -> Vec<PathBuf> {
    match engine {
        Engine::Docker => paths_in("/var/lib/docker/image")
            .chain(["/var/lib/docker/containers".into()])
            .collect(),
        Engine::Podman => paths_in("/var/lib/containers/storage")
            .filter(|path| {
                ["-containers", "-images"]
                    .iter()
                    .any(|end| path.to_string_lossy().ends_with(end))
            })
            .collect(),
    }
}

#[derive(Default)]
pub struct ObstacleCache {
    asked_at: Option<Instant>,
    /// The state of systemd and of the engines at that time.
    signs: Option<(Stamp, Vec<SystemTime>)>,
    obstacle: Option<Problem>,
    /// The questions in a row that have failed.
    failures: u32,
}

impl ObstacleCache {
    pub fn first_obstacle(&mut self, units: &[String]) -> Option<Problem> {
        let age = self.asked_at.map_or(PAUSE_MAX, |at| at.elapsed());
        if age >= PAUSE_MIN {
            let (stamp, times) = (Stamp::now(), modified());
            let is_same = self.signs.as_ref().is_some_and(|(asked, known)| {
                asked.is_current(PAUSE_MAX) && !times.is_empty() && *known == times
            });
            if !is_same || self.obstacle.is_some() {
                self.asked_at = Some(Instant::now());
                let found = find_obstacles(units);
                self.signs = found.is_ok().then_some((stamp, times));
                self.note(found, say);
            }
        }
        self.obstacle.clone()
    }

    /// After a failure the last result stays. A lasting failure is logged once, and is no obstacle,
    /// because the host may well be able to run the service.
    fn note(&mut self, found: Result<Vec<Problem>, String>, log: impl FnOnce(&str)) {
        match found {
            Ok(found) => (self.obstacle, self.failures) = (found.into_iter().next(), 0),
            Err(why) => {
                self.failures = self.failures.saturating_add(1);
                if self.failures == FAILURES_MIN {
                    log(&format!("warning: {}", unchecked(&why)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_keeps_the_last_result_and_is_logged_once_if_it_lasts() {
        for last in [
            None,
            Some(repl_cluster::manager::admin::impairment::unfit("no image")),
        ] {
            let (mut cache, mut logged_at) = (ObstacleCache::default(), Vec::new());
            cache.note(Err("hung".to_owned()), |text| panic!("{text}"));
            cache.note(Ok(Vec::from_iter(last.clone())), |text| panic!("{text}"));
            for turn in 1..10 {
                cache.note(Err("hung".to_owned()), |_| logged_at.push(turn));
                assert_eq!(cache.obstacle, last);
            }
            assert_eq!(logged_at, [FAILURES_MIN]);
        }
    }
}
