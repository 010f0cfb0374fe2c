//! Decides which local settings the backup replaces.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::procedure::{Plan, Step};

use super::{checks, texts};
use crate::protect::restore::facts::{Backup, Settings};
use crate::protect::restore::progress::Progress;

/// The step of `--only-settings` for one file.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::protect::restore) struct Install(pub(in crate::protect::restore) PathBuf);

impl Step for Install {
    fn line(&self) -> Option<String> {
        Some(format!("restore {}", self.0.display()))
    }
}

/// Returns the settings that a whole restore replaces.
pub(super) fn replaced<'a>(start: &Progress, backup: &'a Backup) -> &'a [PathBuf] {
    match start.installs && !start.request.no_settings {
        true => &backup.settings.differing,
        false => &[],
    }
}

/// Plans `--only-settings`.
pub(in crate::protect::restore) fn plan(
    settings: &Settings,
    aside: &Path,
) -> Result<Plan<Install>, Failure> {
    if !settings.exist {
        return Ok(Plan::new(Vec::new(), "This backup has no local settings."));
    } else if settings.differing.is_empty() {
        let text = "This host has the backup's local settings already.";
        return Ok(Plan::new(Vec::new(), text));
    }
    checks::none_of(&settings.obstacles)?;
    let (paths, aside) = (texts::list(&settings.differing), aside.display());
    let steps = settings.differing.iter().cloned().map(Install).collect();
    Ok(Plan {
        risks: vec![format!(
            "the backup replaces {paths}; the originals go to {aside}"
        )],
        ..Plan::new(
            steps,
            format!("Restored {paths}. The originals are in {aside}."),
        )
    })
}
