//! Adds the paths that the service's settings, scripts, units and crontabs name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use repl_base::system::mounts;

use super::super::processes::native_units;
use super::super::{FILES_MAX, Reason, named};
use super::{Builder, ENTRIES_MAX};
use crate::files::class::{self, Class};
use crate::files::state::Place;
use crate::systems::bound_directories;

/// A settings file may name a script, which names its own settings.
const NAMING_DEPTH: usize = 3;
const TEXT_BYTES_MAX: u64 = 1 << 20;

impl Builder<'_> {
    /// Returns the settings and links in the service's directories.
    pub(super) fn replicated_settings(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for top in bound_directories(self.site.service).filter(|dir| !dir.starts_with("/var/log")) {
            let top = mounts::point_for(&self.table, top);
            let has_only_settings = top.starts_with("/etc");
            let enters = |dir: &Path| match has_only_settings {
                true => {
                    self.watch.add_entries(dir);
                    true
                }
                false => dir == top || dir.parent() == Some(&top),
            };
            let entries = named::walk(&self.table, &top, ENTRIES_MAX, enters).into_iter();
            let settings = entries.filter(|(path, file)| {
                named::is_setting(path, file) || has_only_settings && file.is_symlink()
            });
            found.extend(settings.map(|(path, _)| path));
        }
        found
    }

    pub(super) fn add_named(&mut self, settings: &[PathBuf]) {
        // A path in a container's settings refers to the container's own files.
        if native_units(&self.site.service.units).next().is_none() {
            return;
        }
        let (mut sources, mut done) = (settings.to_vec(), BTreeSet::new());
        for _ in 0..NAMING_DEPTH {
            self.examiner.packages.look_up(self.found.keys());
            let has_settings = |(path, reason): &(&PathBuf, &Reason)| match reason {
                Reason::Unit(_) => true,
                Reason::WrittenBy(_) => false,
                _ => {
                    !self.is_packaged(path)
                        && !class::is_mail_setting(path)
                        && !matches!(self.site.class_of(path), Class::Local(_))
                }
            };
            sources.extend(
                self.found
                    .iter()
                    .filter(|(path, _)| done.insert((*path).clone()))
                    .filter(has_settings)
                    .map(|(path, _)| path.clone()),
            );
            let mut ways = Vec::new();
            for file in sources.drain(..) {
                let named = self.named_in(&file).into_iter();
                ways.extend(named.map(|way| (file.clone(), way)));
            }
            self.examiner
                .packages
                .look_up(ways.iter().flat_map(|(_, way)| way));
            for (file, way) in ways {
                let (target, reason) = (way[way.len() - 1].clone(), Reason::NamedIn(file.clone()));
                if target.is_dir() && self.site.class_of(&target) != Class::Replicated {
                    // A script names the directories to which it writes, and packages those of the host.
                    let is_of_host = self.examiner.packages.owner(&target).is_some()
                        || target.iter().count() <= 2
                        || target.starts_with("/usr/local") && target.iter().count() <= 4;
                    if is_of_host || self.site.class_of(&file) != Class::Replicated {
                        continue;
                    }
                    self.add_entries(&target, &reason);
                }
                for path in way {
                    if self.found.get(&path) == Some(&Reason::Listed) {
                        self.found.remove(&path);
                    }
                    match path == file {
                        true => self.add(path, &Reason::LinkTo(target.clone())),
                        false => self.add(path, &reason),
                    }
                }
            }
        }
    }

    /// Returns the way to each existing path that a file names, or to which it is a link.
    fn named_in(&mut self, file: &Path) -> Vec<Vec<PathBuf>> {
        self.watch.add_file(file);
        let Some(place) = Place::open(file)
            .ok()
            .flatten()
            .filter(|place| place.facts.len() <= TEXT_BYTES_MAX)
        else {
            return Vec::new();
        };
        let bytes = place
            .contents()
            .ok()
            .filter(|bytes| !bytes.contains(&0) && !bytes.starts_with(b"-----BEGIN"));
        let text = String::from_utf8_lossy(bytes.as_deref().unwrap_or_default());
        let (mentions, packages) = (named::mentions(&text), &self.examiner.packages);
        // A package's own text names many optional paths.
        if self.site.class_of(file) != Class::Compared
            || packages.owner(file).is_none()
            || packages.is_changed(file)
        {
            let room = (4 * FILES_MAX).saturating_sub(self.mentions.len());
            let own = mentions
                .iter()
                .map(|(path, mention)| (file.to_owned(), path.to_path_buf(), *mention));
            self.mentions.extend(own.take(room));
        }
        let inputs = mentions.into_iter().filter(|(_, mention)| mention.is_input);
        let mut ways = Vec::new();
        for path in if place.facts.is_symlink() {
            vec![file]
        } else {
            inputs.map(|(path, _)| path).collect()
        } {
            let dir = path
                .parent()
                .and_then(|dir| named::way_to(&self.table, dir));
            match named::way_to(&self.table, path) {
                Some(way) => ways.push(way),
                None if dir.is_some() && self.site.class_of(path) == Class::Compared => {
                    self.watch.add_file(path);
                    ways.extend(
                        named::with_extensions(path)
                            .filter_map(|path| named::way_to(&self.table, &path)),
                    );
                }
                None => {}
            }
        }
        let is_of_root = || !place.facts.is_symlink() && named::is_of_root(file);
        ways.retain(|way| {
            way.iter().any(|path| self.may_list(path))
                && (self.is_readable(&way[way.len() - 1]) || is_of_root())
        });
        ways
    }
}
