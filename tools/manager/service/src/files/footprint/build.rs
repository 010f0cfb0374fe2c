//! Builds the footprint on the host that runs the service.

mod certificates;
mod needs;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use repl_base::system::mounts;
use repl_base::system::paths::{paths_in, settings_text};
use repl_cluster::host::mount_table::Mount;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::admin::inventory::Kind;
use repl_cluster::manager::node::protection::name_of;
use repl_cluster::manager::node::software::usual_paths;

use super::disks::Disks;
use super::look::{Look, effective_lines};
use super::named::{self, Mention};
use super::processes::{Members, native_units};
use super::{
    Examiner, FILES_MAX, Footprint, Item, PATH_BYTES_MAX, Package, Reason, Sighting, Sightings,
    Use, directories, libraries,
};
use crate::files::carry::Ledger;
use crate::files::class::{self, Class, Site, is_below};
use crate::files::packages;
use crate::files::state::Place;
use crate::systems::{bound_directories, roots};
use crate::view::{self, ServiceUnits};

const MONTH_SECONDS: u64 = 30 * 24 * 3600;
/// A file that was not used for this long leaves the footprint. Some jobs run once a year.
const UNUSED_MONTHS_MAX: u64 = 14;
/// The most unchanged files of one package that are remembered. One shows that it is needed.
const PACKAGE_USES_MAX: usize = 8;
/// The most entries that are searched in a directory of the service, or in one that is named.
const ENTRIES_MAX: usize = 1000;

/// Returns the footprint as a command can see it: without the files that are open only briefly,
/// unless `auto-failover` has seen those.
pub fn at_present(site: Site<'_>) -> Footprint {
    let last = Footprint::load(site.node).unwrap_or_default();
    Examiner::default().survey(site, &last, Sightings::new(), &PathWatch::default())
}

/// Whether a server reads every file in the directory of `path`, so that a removal matters too.
pub(super) fn is_in_open_list(path: &Path) -> bool {
    let dir = path.parent().unwrap_or(path).to_string_lossy();
    dir.ends_with(".d") || dir.ends_with("-enabled")
}

fn this_month() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / MONTH_SECONDS
}

fn has_plain_name(path: &Path) -> bool {
    path.to_str()
        .is_some_and(|name| name.len() <= PATH_BYTES_MAX && !name.contains(char::is_control))
}

struct Builder<'a> {
    site: Site<'a>,
    examiner: &'a mut Examiner,
    watch: &'a PathWatch,
    /// Only the mounts on the way to shares, which makes each test of a path quick.
    table: Vec<Mount>,
    result: Footprint,
    found: BTreeMap<PathBuf, Reason>,
    disks: Disks,
    /// The host's own files below the carried paths.
    own_files: BTreeSet<PathBuf>,
    /// Each setting with a path that it names.
    mentions: Vec<(PathBuf, PathBuf, Mention)>,
    /// The directories to which the service is known to write.
    outputs: BTreeMap<PathBuf, Reason>,
    /// The directories that a start of the service creates.
    made_at_start: Vec<PathBuf>,
}

impl Examiner {
    /// Like [`Self::footprint`], but first reads the service's units and their open files.
    pub fn survey(
        &mut self,
        site: Site<'_>,
        last: &Footprint,
        brief: Sightings,
        watch: &PathWatch,
    ) -> Footprint {
        let listed = &site.service.units;
        if self.units.listed() != listed {
            self.units = ServiceUnits::without_members(listed);
        }
        let found = view::units::find(listed).map(|units| self.units = units);
        let open = Members::of(&self.units, last).open_files();
        let unknown = found.err().or(open.as_ref().err().map(ToString::to_string));
        let footprint = self.footprint(
            site,
            last,
            [open.unwrap_or_default(), brief].concat(),
            watch,
        );
        if let Some(why) = unknown {
            self.unread = Some(format!("cannot list the service's processes: {why}"));
            self.is_incomplete = true;
        }
        footprint
    }

    /// Continues the `last` footprint. `watch` reports when the result may have changed.
    pub(super) fn footprint(
        &mut self,
        site: Site<'_>,
        last: &Footprint,
        sightings: Sightings,
        watch: &PathWatch,
    ) -> Footprint {
        self.refresh(watch);
        let result = Footprint {
            host: site.node.name.clone(),
            system: packages::system(),
            uses: last.uses.clone(),
            members: self.units.members().iter().cloned().collect(),
            ..Footprint::default()
        };
        let table = mounts::around_shares();
        let mut builder = Builder {
            site,
            examiner: self,
            watch,
            made_at_start: roots(site.service)
                .map(|dir| mounts::point_for(&table, dir))
                .collect(),
            table,
            result,
            found: BTreeMap::new(),
            disks: Disks::read(site.service),
            own_files: Ledger::peek(&site.node.data_dir, watch).own,
            mentions: Vec::new(),
            outputs: BTreeMap::new(),
        };
        builder.add_units();
        builder.add_jobs();
        let plugins = builder.add_renewals();
        builder.note_writes(&sightings);
        builder.remember([sightings, plugins].concat());
        builder.add_uses();
        builder.add_enabling_links();
        builder.add_listed();
        let settings = builder.replicated_settings();
        builder.add_named(&settings);
        builder.add_directories(last);
        builder.add_references(last);
        builder.add_certificate_ends();
        builder.add_copied_lineages(&settings);
        builder.add_usual();
        builder.describe(last)
    }

    pub(super) fn refresh(&mut self, watch: &PathWatch) {
        for file in packages::CHANGED_FILES
            .into_iter()
            .chain(["/etc/passwd", "/etc/group"])
        {
            watch.add_file(file.as_ref());
        }
        self.packages.refresh();
        (self.unread, self.is_incomplete) = (None, false);
    }
}

impl Builder<'_> {
    fn may_list(&self, path: &Path) -> bool {
        has_plain_name(path)
            && match self.site.class_of(path) {
                Class::Replicated => false,
                Class::Local(_) => {
                    !class::is_scratch(path)
                        && !class::is_generated(path)
                        && !class::is_in_local_directory(self.site.service, path)
                }
                _ => true,
            }
            && !mounts::may_hang(&self.table, path)
    }

    fn add(&mut self, path: PathBuf, reason: &Reason) {
        if self.found.len() >= FILES_MAX {
            self.result.is_cut = true;
        } else if self.own_files.contains(&path) && self.site.class_of(&path) == Class::Carried {
            let is_used = !matches!(reason, Reason::Listed | Reason::Known);
            self.result.used_own_files.extend(is_used.then_some(path));
        } else if !self.found.contains_key(&path) && self.may_list(&path) {
            self.found.insert(path, reason.clone());
        }
    }

    /// Adds a path if it exists, with the links that lead to it.
    fn add_way(&mut self, path: &Path, reason: &Reason) {
        for path in named::way_to(&self.table, path).into_iter().flatten() {
            self.add(path, reason);
        }
    }

    fn add_account(&mut self, name: &str, owns_directory: bool) {
        if let Some(account) = self
            .examiner
            .account(name)
            .filter(|account| account.id != 0)
        {
            self.result
                .accounts
                .entry(name.to_owned())
                .or_insert(account)
                .owns_directory |= owns_directory;
        }
    }

    fn add_units(&mut self) {
        let (service, units) = (self.site.service, self.examiner.units.clone());
        for unit in native_units(units.all()) {
            for (file, dir) in named::unit_places(unit) {
                self.watch.add_file(&file);
                self.watch.add_entries(&dir);
                for file in paths_in(dir)
                    .filter(|file| named::is_drop_in(file))
                    .chain([file])
                {
                    self.add_way(&file, &Reason::Unit(unit.clone()));
                    let text = settings_text(file);
                    self.made_at_start.extend(directories::made_by_unit(&text));
                    for name in text.lines().filter_map(|line| line.strip_prefix("User=")) {
                        self.add_account(name.trim(), false);
                    }
                }
            }
        }
        // The ids in a container's directory have nothing to do with this host's accounts.
        let dirs = match native_units(units.all()).count() == units.all().len() {
            true => Vec::from_iter(bound_directories(service).cloned()),
            false => crate::systems::native_directories(units.all()),
        };
        for dir in dirs {
            let facts = named::way_to(&self.table, &dir).and_then(|_| dir.metadata().ok());
            if let Some(name) = facts.and_then(|dir| name_of(Kind::User, dir.uid())) {
                self.add_account(&name, true);
            }
        }
    }

    fn add_jobs(&mut self) {
        self.watch.add_entries(class::CRON_DIR.as_ref());
        for (name, _) in self
            .result
            .accounts
            .clone()
            .into_iter()
            .filter(|(_, account)| account.is_system)
        {
            let (crontab, reason) = (class::crontab_of(&name), Reason::JobsOf(name.clone()));
            self.watch.add_file(&crontab);
            let is_own = |line: &str| {
                line.split_whitespace()
                    .nth(if line.starts_with('@') { 1 } else { 5 })
                    == Some(&name)
            };
            let shared = paths_in(class::CRON_DIR).filter(|file| {
                !class::is_leftover(file) && effective_lines(&settings_text(file)).any(is_own)
            });
            for file in shared.chain(Some(crontab).filter(|file| file.exists())) {
                for path in [
                    &file,
                    Path::new("/usr/sbin/cron"),
                    Path::new("/usr/sbin/crond"),
                ] {
                    self.add_way(path, &reason);
                }
            }
        }
    }

    /// Returns the file for which a cache stands. An account can give its own cache any name.
    fn source_of(&self, cache: &Path) -> Option<PathBuf> {
        let source = named::way_to(&self.table, &libraries::source_of(cache)?)?.pop()?;
        (self.is_readable(&source) || named::is_fixed(cache)).then_some(source)
    }

    fn remember(&mut self, sightings: Sightings) {
        let (me, month) = (&self.site.node.name, this_month());
        // A file that was removed on another host is needed again only if it is used again.
        self.result.uses.retain(|_, used| {
            month.saturating_sub(used.month) <= UNUSED_MONTHS_MAX
                && (!used.is_removed || used.host == *me)
        });
        // A path with a link in it comes from another mount namespace.
        let is_file =
            |path: &Path| matches!(Place::open(path), Ok(Some(place)) if place.facts.is_file());
        for (path, sighting) in sightings {
            let (path, sighting) = match self.source_of(&path) {
                Some(source) => (source, Sighting::read_by(&sighting.program)),
                None => (path, sighting),
            };
            if self.result.uses.contains_key(&path) || self.may_list(&path) && is_file(&path) {
                let used = self.result.uses.entry(path).or_insert_with(|| Use {
                    sighting: sighting.clone(),
                    ..Use::default()
                });
                used.sighting.add(&sighting);
                used.month = month;
            }
        }
    }

    /// Whether the file's package stands for it.
    fn is_packaged(&self, path: &Path) -> bool {
        !path.starts_with("/etc")
            && self.examiner.packages.owner(path).is_some()
            && !self.examiner.packages.is_changed(path)
            && !is_below(path, &self.site.service.compare)
    }

    /// An account must not be able to draw a file that it cannot read into the advice or the plan.
    fn is_readable(&self, path: &Path) -> bool {
        self.result.uses.contains_key(path)
            || self
                .result
                .accounts
                .iter()
                .any(|(name, account)| account.can_read(name, path))
    }

    fn add_uses(&mut self) {
        let (mut uses, me) = (std::mem::take(&mut self.result.uses), &self.site.node.name);
        uses.retain(|path, _| {
            !mounts::may_hang(&self.table, path)
                && !class::is_in_local_directory(self.site.service, path)
        });
        self.examiner.packages.look_up(uses.keys());
        let (mut counts, is_full) = (BTreeMap::<_, usize>::new(), uses.len() > FILES_MAX);
        for (path, mut used) in uses {
            let (exists, program) = (
                path.symlink_metadata().is_ok(),
                used.sighting.program.clone(),
            );
            let reason = match used.sighting.is_written && !used.sighting.is_read {
                true => Reason::WrittenBy(program),
                false if path.ends_with(&program) => Reason::Program,
                false => Reason::ReadBy(program),
            };
            if exists {
                used.host.clone_from(me);
                used.package = self
                    .examiner
                    .packages
                    .owner(&path)
                    .map(|owner| owner.name.clone());
            }
            used.is_removed = !exists && used.host == *me;
            let count = counts.entry(used.package.clone()).or_default();
            let is_packaged = self.is_packaged(&path);
            *count += usize::from(is_packaged);
            match &used.package {
                _ if used.is_removed && is_full || is_packaged && *count > PACKAGE_USES_MAX => {
                    continue;
                }
                _ if used.is_removed => self.watch.add_file(&path),
                // Another version of a package may have other files.
                Some(name) if !exists => self.add_package(name, &reason),
                _ => self.add(path.clone(), &reason),
            }
            if self.result.uses.len() < FILES_MAX {
                self.result.uses.insert(path, used);
            }
        }
    }

    fn add_package(&mut self, name: &str, reason: &Reason) {
        let version = self.examiner.packages.versions.get(name).cloned();
        self.result
            .packages
            .entry(name.to_owned())
            .or_insert(Package {
                version,
                reason: reason.clone(),
            });
    }

    /// The kernel reports only the target of a link, such as the one that `a2enmod` makes.
    fn add_enabling_links(&mut self) {
        let read = self.found.iter().filter(|(path, reason)| {
            matches!(reason, Reason::ReadBy(_)) && path.starts_with("/etc")
        });
        let tops = BTreeSet::from_iter(
            read.filter(|(path, _)| path.iter().count() > 4)
                .map(|(path, _)| PathBuf::from_iter(path.iter().take(3))),
        );
        for top in tops {
            for (link, file) in named::walk(&self.table, &top, ENTRIES_MAX, |_| true) {
                if file.is_symlink()
                    && is_in_open_list(&link)
                    && let Some(target) =
                        named::way_to(&self.table, &link).and_then(|mut way| way.pop())
                    && self.found.contains_key(&target)
                {
                    self.add(link, &Reason::LinkTo(target));
                }
            }
        }
    }

    /// Adds the files of a directory.
    fn add_entries(&mut self, top: &Path, reason: &Reason) {
        let enters = |dir: &Path| {
            let is_wanted = matches!(self.site.class_of(dir), Class::Compared | Class::Carried);
            is_wanted.then(|| self.watch.add_listing(dir)).is_some()
        };
        let entries = named::walk(&self.table, top, ENTRIES_MAX, enters);
        self.result.is_cut |= entries.len() == ENTRIES_MAX;
        for (path, _) in entries
            .into_iter()
            .filter(|(path, file)| !file.is_dir() && !class::is_leftover(path))
        {
            let way = named::way_to(&self.table, &path).unwrap_or_default();
            let is_of_root =
                *reason == Reason::Listed && (way.len() == 1 || named::is_fixed(&path));
            if is_of_root || way.last().is_some_and(|target| self.is_readable(target)) {
                way.into_iter().for_each(|path| self.add(path, reason));
            }
        }
    }

    fn add_listed(&mut self) {
        for path in self
            .site
            .service
            .compare
            .iter()
            .chain(&self.site.service.carry)
        {
            self.add(path.clone(), &Reason::Listed);
            self.add_way(path, &Reason::Listed);
            self.add_entries(path, &Reason::Listed);
        }
    }

    fn add_usual(&mut self) {
        // The kernel reports only the packaged file to which this link leads.
        self.add_way("/etc/localtime".as_ref(), &Reason::Known);
        for path in usual_paths(&self.site.service.units) {
            if named::way_to(&self.table, &path).is_some() {
                self.add(path, &Reason::Known);
            }
        }
        for root in &self.site.service.carry {
            let is_there = matches!(Place::open(root), Ok(Some(_)));
            self.watch.add_file(root);
            self.result
                .carried_roots
                .insert(root.clone(), is_there && !self.own_files.contains(root));
            for dir in root
                .ancestors()
                .skip(1)
                .filter(|dir| is_there && dir.iter().count() > 2)
            {
                self.add(dir.to_owned(), &Reason::Above(root.clone()));
            }
        }
    }

    /// Whether the reason for a path would hold if this host had that path.
    fn still_holds(&self, reason: &Reason, path: &Path, last: &Footprint) -> bool {
        let (service, leads_there) = (self.site.service, |named: &Path| {
            let target = mounts::real(&self.table, named);
            named == path
                || target.iter().count() > 2
                    && (path.starts_with(&target) || path.with_extension("") == target)
        });
        match reason {
            Reason::NamedIn(file) => {
                leads_there(file)
                    || named::way_to(&self.table, file).is_some()
                        && named::paths(&settings_text(file))
                            .into_iter()
                            .any(leads_there)
            }
            Reason::Listed => service
                .carry
                .iter()
                .chain(&service.compare)
                .any(|listed| leads_there(listed)),
            // A unit is no member on a host that lacks its file.
            Reason::Unit(unit) => self.examiner.units.has(unit) || last.members.contains(unit),
            Reason::JobsOf(_) | Reason::LinkTo(_) => true,
            _ => false,
        }
    }

    fn describe(mut self, last: &Footprint) -> Footprint {
        // A removed drop-in stays in force on the standby. And this host may lack what the last one had.
        for (path, item) in last
            .files
            .iter()
            .filter(|(_, item)| item.look.is_some() && item.package.is_none())
        {
            let is_needed = last.host != self.result.host || item.look == Some(Look::Missing);

            if named::way_to(&self.table, path).is_none()
                && (is_in_open_list(path)
                    || is_needed && self.still_holds(&item.reason, path, last))
            {
                if let Reason::Unit(unit) = &item.reason {
                    self.result.members.extend(last.members.get(unit).cloned());
                }
                self.add(path.clone(), &item.reason);
            }
        }
        self.examiner.packages.look_up(self.found.keys());
        // `repld` compares the usual files, also with a host that has an older version.
        let usual = usual_paths(&self.site.service.units);
        for (path, reason) in std::mem::take(&mut self.found) {
            let is_compared = self.site.class_of(&path) == Class::Compared
                && !matches!(reason, Reason::WrittenBy(_));
            // Many packages share a directory.
            let owner = self
                .examiner
                .packages
                .owner(&path)
                .filter(|_| !path.is_dir());
            let package = owner.map(|owner| owner.name.clone());
            if let Some(name) = package.as_ref().filter(|_| is_compared) {
                self.add_package(name, &reason);
            }
            if self.is_packaged(&path)
                && !matches!(reason, Reason::Above(_))
                && !usual.contains(&path)
            {
                continue;
            }
            let look = (is_compared && !is_below(&path, &usual)).then(|| {
                self.watch.add_file(&path);
                self.examiner.look_at(&path)
            });
            if self.site.class_of(&path) == Class::Carried || matches!(reason, Reason::Above(_)) {
                let places = path.ancestors().take(2).flat_map(Place::open).flatten();
                self.result
                    .owners
                    .extend(places.flat_map(|place| place.access().accounts()));
            }
            let (is_edited, is_fixed) = (
                path.starts_with("/etc") && self.examiner.packages.is_changed(&path),
                look.is_some() && named::is_fixed(&path),
            );
            self.result.files.insert(
                path,
                Item {
                    reason,
                    package,
                    look: look.flatten(),
                    is_edited,
                    is_fixed,
                },
            );
        }
        self.result
    }
}
