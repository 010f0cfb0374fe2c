//! Finds what a standby's other servers lose, because its carried files change only at a start.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use repl_base::system::mounts;
use repl_cluster::admin::{Advice, Code, Problem};
use repl_cluster::host::mount_table::Mount;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::node::software::usual_paths;

use super::{Footprint, named};
use crate::files::certbot;
use crate::files::class::{self, Class, Site, is_below};
use crate::files::packages::Packages;
use crate::files::pem::Certificate;
use crate::files::words::{arguments, some_of, word};
use crate::systems::roots;

const ENTRIES_MAX: usize = 10_000;
/// A search reads all of `/etc`, so its result is used for this long.
const SEARCH_PERIOD: Duration = Duration::from_secs(600);
const OWN_FILES: &str = "give that server files of its own";

/// The settings of other servers, each with the carried paths that it names.
type Users = BTreeMap<PathBuf, Vec<PathBuf>>;

fn carried_in(site: Site<'_>, table: &[Mount], setting: &Path) -> Vec<PathBuf> {
    let mut paths = match setting.is_symlink() {
        true => named::way_to(table, setting).unwrap_or_default(),
        false => {
            let bytes = named::contents(table, setting).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes);
            named::paths(&text)
                .into_iter()
                .map(Path::to_owned)
                .collect()
        }
    };
    paths.retain(|path| site.carried_root(path).is_some() && named::way_to(table, path).is_some());
    paths
}

/// Returns the settings below `top` that name a carried path, except the service's and the packages'.
fn search(site: Site<'_>, top: &Path, packages: &mut Packages) -> Users {
    let (table, units) = (mounts::around_shares(), &site.service.units);
    let mut skipped = usual_paths(units);
    skipped.extend([certbot::DIR, "/etc/ssl/certs", "/etc/.git"].map(PathBuf::from));
    let places = units.iter().flat_map(|unit| named::unit_places(unit));
    skipped.extend(places.flat_map(|(file, dir)| [file, dir]));
    skipped.extend(
        servers::related_to(units)
            .flat_map(|profile| profile.shared_settings)
            .map(PathBuf::from),
    );
    // A directory such as `NAME.old` is a copy of the service's own.
    let is_foreign = |path: &Path| {
        site.class_of(path) == Class::Compared
            && !is_below(path, &skipped)
            && !is_below(&path.with_extension(""), roots(site.service))
    };
    let mut users = Users::new();
    for (path, file) in named::walk(&table, top, ENTRIES_MAX, is_foreign) {
        if (named::is_setting(&path, &file) || file.is_symlink()) && is_foreign(&path) {
            users.insert(path.clone(), carried_in(site, &table, &path));
        }
    }
    users.retain(|_, paths| !paths.is_empty());
    packages.look_up(users.keys());
    users.retain(|path, _| packages.owner(path).is_none() || packages.is_changed(path));
    users
}

fn describe(host: &str, users: &Users) -> Option<String> {
    let shown = users
        .iter()
        .map(|(setting, paths)| format!("{} (named in {})", word(&paths[0]), word(setting)));
    (!users.is_empty()).then(|| {
        format!("another server on {host} may use {}, which a start of the service replaces, and which gets no update or renewal on a standby", some_of(shown))
    })
}

/// Returns the sentences for the plan of a new standby.
pub fn notices(site: Site<'_>) -> Vec<String> {
    let (me, carry) = (&site.node.name, &site.service.carry);
    if carry.is_empty() {
        return Vec::new();
    }
    let mut packages = Packages::default();
    packages.refresh();
    let users = search(site, "/etc".as_ref(), &mut packages);
    let mut texts =
        Vec::from_iter(describe(me, &users).map(|text| format!("{text}; {OWN_FILES}.")));
    let jobs = carry
        .iter()
        .filter(|path| class::is_job(path) && path.is_file());
    let jobs = some_of(jobs.map(word));
    texts.extend((!jobs.is_empty()).then(|| {
        format!("the jobs of {me} in {jobs} stop, because only those of the active host run.")
    }));
    texts
}

/// The result of the last search.
pub(super) struct Neighbours {
    pub(super) top: PathBuf,
    searched_at: Option<Instant>,
    settings: Vec<PathBuf>,
    /// The certificates that neared their end at that time.
    ending: BTreeMap<PathBuf, Timestamp>,
}

impl Default for Neighbours {
    fn default() -> Self {
        Self {
            top: "/etc".into(),
            searched_at: None,
            settings: Vec::new(),
            ending: BTreeMap::new(),
        }
    }
}

/// Returns this host's certificates that near their end, and that the service has renewed.
fn ending(
    site: Site<'_>,
    table: &[Mount],
    model: &Footprint,
    watch: &PathWatch,
) -> BTreeMap<PathBuf, Timestamp> {
    let now_unix_s = Timestamp::now().as_second();
    let end = |(path, &newest_unix_s): (&PathBuf, &i64)| {
        site.carried_root(path)?;
        let bytes = named::contents(table, path)?;
        watch.add_file(path);
        let own = Certificate::first_in(&bytes)
            .filter(|own| own.end_unix_s < newest_unix_s && own.nears_end(now_unix_s))?;
        Some((path.clone(), Timestamp::from_second(own.end_unix_s).ok()?))
    };
    model.certificate_ends.iter().filter_map(end).collect()
}

impl Neighbours {
    pub(super) fn findings(
        &mut self,
        site: Site<'_>,
        model: &Footprint,
        packages: &mut Packages,
        watch: &PathWatch,
    ) -> Vec<Problem> {
        if site.service.carry.is_empty() {
            return Vec::new();
        }
        let (me, table) = (&site.node.name, mounts::around_shares());
        let ending = ending(site, &table, model, watch);
        if ending != self.ending
            || self
                .searched_at
                .is_none_or(|at| at.elapsed() > SEARCH_PERIOD)
        {
            self.settings = search(site, &self.top, packages).into_keys().collect();
            (self.searched_at, self.ending) = (Some(Instant::now()), ending);
        }
        let mut users = Users::new();
        for setting in &self.settings {
            watch.add_file(setting);
            // The service reads the settings of the mail server too.
            if class::is_mail_setting(setting) || !model.files.contains_key(setting) {
                users.insert(setting.clone(), carried_in(site, &table, setting));
            }
        }
        users.retain(|_, paths| !paths.is_empty());
        let ends = |_: &PathBuf, paths: &mut Vec<PathBuf>| {
            self.ending.keys().any(|path| is_below(path, &*paths))
        };
        let harmed = Users::from_iter(users.extract_if(.., ends));
        let remedy = format!("{OWN_FILES}, or accept that with replctl files local SETTING");
        let others =
            describe(me, &users).map(|text| Problem::notice(Code::OldCopy, text).fix(remedy));
        self.old_certificate(site, &model.host, &harmed)
            .into_iter()
            .chain(others)
            .collect()
    }

    fn old_certificate(&self, site: Site<'_>, active: &str, users: &Users) -> Option<Problem> {
        let used = || users.values().flatten();
        let ending = Vec::from_iter(
            self.ending
                .iter()
                .filter(|(path, _)| users.is_empty() || is_below(path, used())),
        );
        let (me, end) = (&site.node.name, ending.iter().map(|(_, end)| **end).min()?);
        let text = format!(
            "the copy of {} on {me} is valid only until {}, and the volume has a newer one",
            some_of(ending.iter().map(|(path, _)| word(path))),
            end.strftime("%F")
        );
        if users.is_empty() {
            let remedy = "a failover or replctl drill installs it";
            return Some(Problem::notice(Code::OldCopy, text).fix(remedy));
        }
        let text = format!(
            "another server uses an old certificate through {}: {text}",
            some_of(users.keys().map(word))
        );
        let table = mounts::around_shares();
        let ways = used()
            .filter_map(|path| named::way_to(&table, path))
            .flatten();
        let tops = BTreeSet::from_iter(ways.filter_map(|path| site.carried_root(&path)));
        let copy = arguments(&tops)
            .filter(|_| tops.iter().all(|top| named::is_fixed(top)))
            .map(|paths| {
                let command = format!("rsync -acRK {paths} {}:/", site.node.copy_target());
                Advice::run(
                    active,
                    "or copy the newer one this time, and reload that server",
                    command,
                )
            });
        let finding = Problem::warning(Code::OldCopy, text);
        Some(finding.with([Advice::manual(me, OWN_FILES)]).with(copy))
    }
}
