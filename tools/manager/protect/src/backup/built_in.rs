//! The backup that needs no script: stores the volumes with restic, reads the repository back, and
//! only then removes the expired backups.

use std::path::Path;

use repl_base::Failure;
use repl_base::system::tree::{self, cannot};
use repl_base::system::watched::Stop;
use repl_cluster::admin::backup::Run;
use repl_cluster::config::backup::Retention;
use repl_cluster::config::{Config, Node};
use repl_service::backups::damage::Share;
use repl_service::backups::description::Volume;
use repl_service::backups::restic::Repository;
use repl_service::backups::snapshot::{Origin, Snapshot};
use replicator::types::RecordId;

use super::baseline::Baseline;
use super::describe::describe;
use super::new_data::OldFiles;
use super::processes::say;
use super::repair::{self, Repair};
use super::unchanged::{self, Parent};
use super::workspace::Served;
use super::{adopt, retention, room};

/// One run of the built-in backup.
pub(super) struct BuiltIn<'a> {
    pub(super) config: &'a Config,
    pub(super) node: &'a Node,
    pub(super) repository: &'a Repository,
    pub(super) origin: Origin,
    pub(super) retention: Retention,
    /// Returns the share that follows so many others.
    pub(super) share: &'a dyn Fn(u64) -> Share,
    pub(super) repair: Option<Repair>,
    /// The id of the last good backup.
    pub(super) good: Option<&'a str>,
    /// The data that a good backup has read before. Without it, only the share is read.
    pub(super) old_files: Option<OldFiles>,
    /// Takes the facts that the status shows.
    pub(super) record: &'a mut Run,
    pub(super) stop: Stop<'a>,
}

impl BuiltIn<'_> {
    /// Backs up the `volumes`, which `served` has below its directory of files.
    pub(super) fn run(
        &mut self,
        served: &Served<'_>,
        volumes: Vec<Volume>,
        mark: &str,
        mark_record: RecordId,
    ) -> Result<(), Failure> {
        let (repository, stop, root) = (self.repository, self.stop, served.files());
        let description = describe(self.config, &root, volumes)?;
        description
            .write(&root)
            .map_err(cannot("write to", &root))?;
        self.warn_of_links(&root, &description.volumes)?;
        served.check()?;
        repository.unlock(stop);
        room::reserve(repository);
        let earlier = repository.snapshots(stop)?;
        let tags = self.origin.tags(mark, &earlier);
        let prepared = unchanged::prepare(served, &description.volumes, self.parent(&earlier))?;
        if let Err(why) = self.store(served, &tags, prepared.parent.as_deref()) {
            self.remove_cause(why, &earlier)?;
            // The parent may have been among the expired backups.
            self.store(served, &tags, None)
                .map_err(|why| self.explain_full(why))?;
        }
        let mut all = repository.snapshots(stop)?;
        let new = all.iter().rfind(|s| s.has_tags(&tags)).cloned();
        self.record.snapshot = new.as_ref().map(|new| new.id.clone());
        if let Some((repair, new)) = self.repair.zip(new.as_ref()) {
            repair::remove_incomplete(repository, &self.origin, (&mut all, new), repair, stop)?;
        }
        let share = self.read_back(self.due_share())?;
        let new = new.ok_or_else(|| {
            failed!("the repository does not list the new backup: check the storage")
        })?;
        self.record.damaged = false;
        self.record.shares_read = self.record.shares_read.wrapping_add(1);
        say(&match share {
            Share::Nothing => "checked the repository's structure, but read no data".to_owned(),
            Share::Part { number, of } => format!(
                "checked the repository, and read back the new data and part {number} of {of}"
            ),
            Share::All => "checked the repository, and read back all data".to_owned(),
        });
        let baseline = Baseline {
            snapshot: new.id.clone(),
            record: mark_record.to_string(),
            digests: prepared.digests,
        };
        if let Err(why) = baseline.save(self.node) {
            say(&format!("warning: the next backup reads all files: {why}"));
        }
        adopt::name_others(self.config, Some(&self.origin), &all);
        self.expire(&all, &new, share)
    }

    /// Only a backup that reads all files can send the lost data of a repository again.
    fn parent(&self, earlier: &[Snapshot]) -> Result<Parent, String> {
        match self.repair.is_some() || self.record.damaged {
            true => Err("the repository may lack some of their data".to_owned()),
            false => Parent::find(self.config, self.node, earlier),
        }
    }

    fn warn_of_links(&self, root: &Path, volumes: &[Volume]) -> Result<(), Failure> {
        if self.repository.version(self.stop)? >= (0, 16) {
            return Ok(());
        }
        let check = |path: &Path, file: &std::fs::Metadata| {
            if file.is_symlink() && path.read_link()?.to_str().is_none() {
                say(&format!(
                    "warning: the link {:?} gets a wrong target in the backup, because its target \
                     is not UTF-8; install restic 0.16 or later",
                    path.strip_prefix(root).unwrap_or(path)
                ));
            }
            Ok(())
        };
        // A walk of `root` would not enter the mounts.
        let mut mounted = volumes.iter().filter(|volume| volume.file_system.is_some());
        mounted.try_for_each(|volume| tree::walk(&root.join(&volume.name), check))
    }

    fn store(
        &self,
        served: &Served<'_>,
        tags: &[String],
        parent: Option<&str>,
    ) -> Result<(), Failure> {
        let (repository, stop) = (self.repository, self.stop);
        let stored = repository.store(&self.config.resource, tags, parent, &served.files(), stop);
        let summary = served.check().and(stored).inspect_err(|_| {
            // If the snapshot stays, a restore finds that its files do not match the description.
            let all = repository.snapshots(stop).unwrap_or_default();
            let _ = repository.forget(
                &Vec::from_iter(all.iter().filter(|s| s.has_tags(tags))),
                stop,
            );
        })?;
        let is_shown = |line: &&str| {
            ["Files", "Added", "processed", "snapshot"]
                .iter()
                .any(|w| line.starts_with(w))
        };
        summary.lines().filter(is_shown).for_each(say);
        Ok(())
    }

    /// Makes room if `why` is full storage. Otherwise fails with the cause, which may be damage.
    fn remove_cause(&mut self, why: Failure, all: &[Snapshot]) -> Result<(), Failure> {
        if !room::is_full(&why) {
            let was_damaged = self.record.damaged;
            let checked = self.read_back(Share::Nothing);
            return Err(checked
                .err()
                .filter(|_| self.record.damaged && !was_damaged)
                .unwrap_or(why));
        }
        say("the storage is full, so the expired backups are removed first");
        // In a damaged repository, an expired backup may be the only sound one.
        self.read_back(self.due_share()).map_err(|why| {
            failed!("the storage is full, so enlarge it; no backup was removed, because {why}")
        })?;
        let own = self.own(all);
        let good = own
            .iter()
            .max_by_key(|s| (self.good.is_some_and(|id| s.has_id(id)), s.number()));
        let expired = good.map(|good| retention::expired(&own, good, self.retention));
        room::free(self.repository, &expired.unwrap_or_default(), self.stop).map_err(|why| {
            failed!(
                "the storage is full, and restic cannot prune it: allow deletions, free some MiB \
                 there or raise its quota, and run replctl backup; {why}"
            )
        })
    }

    fn explain_full(&self, why: Failure) -> Failure {
        if !room::is_full(&why) {
            return why;
        }
        // The data of the failed attempt would keep the storage full for its other users.
        let _ = room::clean_up(self.repository, self.stop);
        failed!(
            "the storage is full: enlarge it, or lower keep and keep_months under [backup] and \
             run replctl adjust. replctl backup then prunes this cluster's expired backups, but \
             never the last good one; those of 0.3.0 or a former cluster need --adopt first; {why}"
        )
    }

    fn own<'s>(&self, all: &'s [Snapshot]) -> Vec<&'s Snapshot> {
        all.iter().filter(|s| self.origin.owns(s)).collect()
    }

    /// After damage, a sound share proves nothing about the rest.
    fn due_share(&self) -> Share {
        match self.record.damaged {
            true => Share::All,
            false => (self.share)(self.record.shares_read),
        }
    }

    /// Reads the new data and at least `share`. Returns the share that it has read.
    fn read_back(&mut self, share: Share) -> Result<Share, Failure> {
        let (repository, stop) = (self.repository, self.stop);
        let checked = match &mut self.old_files {
            Some(old) => old.check_others(repository, share, stop),
            None => repository.check(share, stop).map(|damage| (share, damage)),
        };
        let unread = |why| failed!("the repository cannot be read back: {why}");
        let (share, damage) = checked.map_err(unread)?;
        let Some(damage) = damage else {
            return Ok(share);
        };
        self.record.damaged = true;
        let remedy = match self.repair {
            None => "run replctl backup --repair",
            Some(_) => {
                "name a new repository on sound storage in restic.env, and run replctl \
                        backup --enable on each data host"
            }
        };
        Err(failed!(
            "the repository is damaged ({}): {remedy}",
            damage.summary()
        ))
    }

    /// Removes the expired backups. The `new` one is good even if the storage refuses that.
    fn expire(&mut self, all: &[Snapshot], new: &Snapshot, share: Share) -> Result<(), Failure> {
        let expired = retention::expired(&self.own(all), new, self.retention);
        if expired.is_empty() {
            return Ok(());
        }
        if let Err(why) = room::free(self.repository, &expired, self.stop) {
            say(&format!("warning: expired backups were not removed: {why}"));
            self.record.expiry_failure = Some(why.line());
        }
        // restic has rewritten the index, and may have moved data of the new backup.
        self.read_back(if share == Share::All {
            share
        } else {
            Share::Nothing
        })
        .map(drop)
    }
}
