//! Reads back the data files that the repository has got since the last good backup.
//!
//! A backup also uses the data that a failed attempt has stored. So `DATA_DIR/backup-old-files` lists
//! the files from before the first attempt. An older or damaged list only makes a backup read more.

use std::collections::BTreeSet;

use repl_base::Failure;
use repl_base::system::watched::Stop;
use repl_cluster::config::Node;
use repl_cluster::host::{durable, lossy};
use repl_service::backups::damage::{Damage, Share};
use repl_service::backups::restic::Repository;

/// The data files that need no reading tonight.
pub(super) struct OldFiles(BTreeSet<String>);

impl OldFiles {
    /// Call this before the backup stores anything. `follows_failure` is whether the last run of
    /// any host has failed.
    pub(super) fn find(
        node: &Node,
        repository: &Repository,
        follows_failure: bool,
        stop: Stop<'_>,
    ) -> Result<Self, Failure> {
        let path = node.data_dir.join("backup-old-files");
        if follows_failure {
            let list = lossy::read(&path).unwrap_or_default();
            return Ok(Self(list.lines().map(str::to_owned).collect()));
        }
        let all = repository.packs(stop)?;
        let list = String::from_iter(all.iter().map(|id| format!("{id}\n")));
        // A full `data_dir` is no reason to skip the backup.
        let _ = durable::write_under_lock(&path, list.as_bytes());
        Ok(Self(all))
    }

    /// Checks the repository, and reads `share` and all new files. Returns the share that it has
    /// read, and the damage.
    pub(super) fn check_others(
        &mut self,
        repository: &Repository,
        share: Share,
        stop: Stop<'_>,
    ) -> Result<(Share, Option<Damage>), Failure> {
        let all = repository.packs(stop)?;
        let new = Vec::from_iter(all.difference(&self.0).map(String::as_str));
        new.iter().for_each(|id| repository.uncache_pack(id));
        // restic reads a whole repository in one run, but needs a run for each single file.
        let share = match 2 * new.len() > all.len() {
            true => Share::All,
            false => share,
        };
        let mut damage = repository.check(share, stop)?;
        if damage.is_none() && share != Share::All {
            damage = repository.check_packs(&new, stop)?;
        }
        self.0 = all;
        Ok((share, damage))
    }
}
