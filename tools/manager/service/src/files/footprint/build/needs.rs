//! Records the directories and the named files that must exist.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use repl_base::system::mounts;

use super::super::directories::{self, Directory};
use super::super::named::{self, Mention};
use super::super::references::{Reference, way_to_file};
use super::super::{FILES_MAX, Footprint, Reason, Sightings};
use super::{Builder, UNUSED_MONTHS_MAX, has_plain_name, this_month};
use crate::files::class::{self, Class, is_below};
use crate::files::state::Place;

const DIRECTORIES_MAX: usize = 200;

/// Returns the directory that a text names as a whole, or before a variable, or for an output.
fn directory_in(path: &Path, mention: Mention) -> Option<&Path> {
    let mut parts = path.ancestors().skip(usize::from(mention.is_output));
    parts.find(|part| !part.to_string_lossy().contains(['$', '%', '*', '{']))
}

impl Builder<'_> {
    fn may_need(&self, dir: &Path) -> bool {
        has_plain_name(dir)
            && directories::is_tracked(self.site, dir)
            && !is_below(dir, &self.made_at_start)
            && !mounts::may_hang(&self.table, dir)
            && !self.disks.may_vanish(dir)
    }

    fn writers_of(&self, dir: &Path) -> BTreeSet<String> {
        let accounts = self.result.accounts.iter();
        let writers = accounts.filter(|(name, account)| account.can_write(name, dir));
        writers.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn note_writes(&mut self, sightings: &Sightings) {
        for (path, sighting) in sightings.iter().filter(|(_, sighting)| sighting.is_written) {
            if let Some(dir) = path.parent()
                && self.site.class_of(path) != Class::Carried
                && self.may_need(dir)
            {
                let dir = directories::lasting_part(dir).to_owned();
                self.outputs
                    .insert(dir, Reason::WrittenBy(sighting.program.clone()));
            }
        }
    }

    /// A monthly job may not have written to its directory yet.
    fn named_outputs(&self, last: &Footprint) -> BTreeMap<PathBuf, Reason> {
        let mut found = BTreeMap::new();
        for (setting, path, mention) in self
            .mentions
            .iter()
            .filter(|(.., mention)| !mention.may_be_made)
        {
            let dir = directory_in(path, *mention).map(|dir| mounts::real(&self.table, dir));
            if let Some(dir) = dir.filter(|dir| self.may_need(dir) && !self.found.contains_key(dir))
                && (mention.is_output
                    || last.directories.contains_key(&dir)
                    || dir.is_dir() && !self.writers_of(&dir).is_empty())
            {
                found.insert(dir, Reason::NamedIn(setting.clone()));
            }
        }
        found
    }

    pub(super) fn add_directories(&mut self, last: &Footprint) {
        let (me, now) = (&self.site.node.name, this_month());
        let current = self
            .named_outputs(last)
            .into_iter()
            .chain(self.outputs.clone());
        let mut wanted = BTreeMap::from_iter(current.map(|(path, reason)| (path, (reason, now))));
        for (path, old) in &last.directories {
            let month = if self.outputs.contains_key(path) {
                now
            } else {
                old.month
            };
            if matches!(old.reason, Reason::WrittenBy(_))
                && now.saturating_sub(month) <= UNUSED_MONTHS_MAX
            {
                wanted.insert(path.clone(), (old.reason.clone(), month));
            }
        }
        wanted.retain(|path, _| self.may_need(path));
        self.result.is_cut |= wanted.len() > DIRECTORIES_MAX;
        for (path, (reason, month)) in wanted.into_iter().take(DIRECTORIES_MAX) {
            self.watch.add_file(&path);
            let dir = match (last.directories.get(&path), Place::directory(&path)) {
                // A host that lacks the directory after a failover must not become the model.
                (Some(old), _) if old.host != *me && old.fault(&path).is_some() => old.clone(),
                (_, Ok(place)) => Directory {
                    reason,
                    month,
                    host: me.clone(),
                    access: place.access(),
                    writers: self.writers_of(&path),
                    is_fixed: named::is_fixed(&path),
                },
                _ => continue,
            };
            self.result.directories.insert(path, dir);
        }
    }

    /// Whether only a person would delete this file. Writes to a volume are not observed.
    fn is_permanent(&self, target: &Path) -> bool {
        let Some(file) = target
            .symlink_metadata()
            .ok()
            .filter(|file| file.is_file() && file.len() > 0)
        else {
            return false;
        };
        match self.site.class_of(target) {
            Class::Local(_) => false,
            Class::Replicated if target.starts_with("/var/spool") || class::is_scratch(target) => {
                false
            }
            Class::Replicated => {
                named::is_setting(target, &file)
                    || named::is_sound(target)
                    || named::is_for_tls(target)
                    || file.mode() & 0o100 != 0
            }
            Class::Carried | Class::Compared => {
                self.found.contains_key(target)
                    && (named::is_for_tls(target) || !self.result.is_written(target))
                    && !self.disks.may_vanish(target)
            }
        }
    }

    fn reference(&self, setting: &Path, path: &Path, old: Option<&Reference>) -> Option<Reference> {
        let (me, setting) = (&self.site.node.name, setting.to_owned());
        if let Some(mut way) = way_to_file(&self.table, path) {
            way.last().filter(|target| self.is_permanent(target))?;
            way.iter().for_each(|step| self.watch.add_file(step));
            return Some(Reference {
                setting,
                target: way.pop()?,
                host: me.clone(),
                is_lost: false,
            });
        }
        let (old, real) = (old?.clone(), mounts::real(&self.table, path));
        if [&real, &old.target]
            .iter()
            .any(|path| mounts::may_hang(&self.table, path))
        {
            return None;
        }
        for step in [path, &real, &old.target] {
            self.watch.add_file(step);
        }
        let is_gone = real.symlink_metadata().is_err_and(|error| {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        });
        // The standby reports a compared file that this host has never had.
        let is_due =
            old.is_lost || old.host == *me || self.site.class_of(&old.target) != Class::Compared;
        Some(Reference {
            setting,
            is_lost: is_gone && is_due,
            ..old
        })
    }

    pub(super) fn add_references(&mut self, last: &Footprint) {
        let may_lack = |mention: &Mention| mention.is_output || mention.is_optional;
        // One script may read a file that another one removes. A hook only replaces a certificate.
        let passing = self
            .mentions
            .iter()
            .filter(|(_, path, mention)| may_lack(mention) && !named::is_for_tls(path));
        let passing = BTreeSet::from_iter(passing.map(|(_, path, _)| path));
        let mut found = BTreeMap::new();
        for (setting, path, mention) in &self.mentions {
            if !may_lack(mention)
                && !passing.contains(path)
                && !found.contains_key(path)
                && found.len() < FILES_MAX
                && has_plain_name(path)
                && !is_below(path, &self.site.service.local)
                && let Some(file) = self.reference(setting, path, last.references.get(path))
            {
                found.insert(path.clone(), file);
            }
        }
        self.result.references = found;
    }
}
