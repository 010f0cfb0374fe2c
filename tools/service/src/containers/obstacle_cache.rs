//! Asks the engines for missing containers and images only after a change. Each question starts a
//! large program.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use repl_base::system::paths::paths_in;
use repl_base::system::systemd::bus::Stamp;

use super::Engine;
use super::fitness::find_obstacles;

/// The shortest pause between two questions.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// The longest pause, for a change that the engine's default directory does not show.
const PAUSE_MAX: Duration = Duration::from_secs(120);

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
    obstacle: Option<String>,
}

impl ObstacleCache {
    pub fn first_obstacle(&mut self, units: &[String]) -> Option<String> {
        let age = self.asked_at.map_or(PAUSE_MAX, |at| at.elapsed());
        if age >= PAUSE_MIN {
            let (stamp, times) = (Stamp::now(), modified());
            let is_same = self.signs.as_ref().is_some_and(|(asked, known)| {
                asked.is_current(PAUSE_MAX) && !times.is_empty() && *known == times
            });
            if !is_same || self.obstacle.is_some() {
                (self.asked_at, self.signs) = (Some(Instant::now()), None);
                // After a failure the last result stays, and the question is repeated.
                if let Ok(found) = find_obstacles(units) {
                    (self.obstacle, self.signs) = (found.into_iter().next(), Some((stamp, times)));
                }
            }
        }
        self.obstacle.clone()
    }
}
