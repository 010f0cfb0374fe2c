//! Checks the files of the running databases for [holes](crate::holes).

use std::path::PathBuf;

use repl_base::Failure;
use repl_cluster::config::size;

use super::{Problem, Scene, Stance, finding, unaudited};
use crate::holes::{self, Holes};

/// The databases that may have holes. Only a copy makes them, so one search serves a whole run.
#[derive(Default)]
pub(super) struct Suspects(Option<Vec<PathBuf>>);

impl Suspects {
    pub(super) fn findings(&mut self, scene: &Scene) -> Result<Vec<Problem>, String> {
        if scene.subject.stance != Stance::Active {
            return Ok(Vec::new());
        }
        let (with_holes, findings) = self.examine(scene).map_err(unaudited)?.into_iter().unzip();
        self.0 = Some(with_holes);
        Ok(findings)
    }

    fn examine(&self, scene: &Scene) -> Result<Vec<(PathBuf, Problem)>, Failure> {
        let mut databases = self.0.clone().unwrap_or_default();
        if self.0.is_none() {
            for mount in &scene.subject.declared.mounts {
                databases.extend(holes::find_databases(mount, &|| scene.pace.rest_if_due())?);
            }
        }
        let mut found = Vec::new();
        for database in databases {
            let holes = Holes::of(&database)?;
            if holes.bytes() == 0 {
                continue;
            }
            let text = format!(
                "the files in {} have holes, so an error of the file system can tear the database",
                database.display()
            );
            let restart = "run replctl move --when-idle, because a start of the service fills them";
            let remedy = match holes.fit(&database)? {
                true => restart.to_owned(),
                false => format!(
                    "make {} free on the volume, or enlarge it with replctl resize --grow; then \
                     {restart}",
                    size::text((2 * holes.bytes()).next_multiple_of(16 << 20))
                ),
            };
            found.push((database, finding(text, remedy)));
        }
        Ok(found)
    }
}
