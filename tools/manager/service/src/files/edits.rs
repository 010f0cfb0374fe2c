//! The changes on this host that the service does not use: to a carried file while the host stood
//! by, or to its own copy of a directory, which the volume hides.

pub mod hidden;
mod merge;
#[cfg(test)]
mod tests;
mod wire;

use std::io;
use std::path::{Path, PathBuf};

use repl_base::system::anchor::Entry;
use repl_cluster::admin::{Advice, Code, Problem};
use repl_cluster::config::Config;
use repl_cluster::host::path_watch::PathWatch;
use serde::{Deserialize, Serialize};

use super::body::{Body, Fingerprint};
use super::carry::{self, Ledger, install};
use super::class::{Class, Site, is_below};
use super::packages::Packages;
use super::state::{Access, FILE_BYTES_MAX, Place};
use super::store::{INDEX, Store};
use super::words::{arguments, some_of, word};
pub use merge::Outline;

/// The most edits of each kind that are read at a time. The others follow as these are settled.
const EDITS_MAX: usize = 20;

#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "wire::Edit", into = "wire::Edit")]
pub struct Edit {
    pub path: PathBuf,
    /// `None` if the state before the edit is unknown, or the path is new.
    before: Option<Body>,
    /// `None` for a file that is too large.
    after: Option<(Access, Body)>,
}

/// Names one edit. A further change of the file is another edit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditId {
    pub path: PathBuf,
    fingerprint: Option<Fingerprint>,
}

/// Computes the fingerprint of an edited file, which can mean reading it.
type Lazy<'a> = &'a dyn Fn() -> Option<Fingerprint>;
/// Selects edits by their path and their fingerprint.
type Choice<'a> = &'a mut dyn FnMut(&Path, Lazy<'_>) -> bool;

impl EditId {
    fn is(&self, path: &Path, fingerprint: Lazy<'_>) -> bool {
        self.path == path && self.fingerprint == fingerprint()
    }
}

fn of_carried(site: Site<'_>, is_chosen: Choice<'_>) -> io::Result<Vec<Edit>> {
    if !carry::is_in_use(site.node, &site.service.carry) {
        return Ok(Vec::new());
    }
    let store = Store::open(&Ledger::dir(&site.node.data_dir))?;
    let changes = store.load::<Ledger>()?.changes.into_iter();
    let chosen =
        changes.filter(|change| is_chosen(&change.path, &|| Some(change.after.fingerprint())));
    let stored = |(kind, sum)| Some(Body::unpack(kind, store.get(&sum).ok()?));
    let edits = chosen.take(EDITS_MAX).map(|change| Edit {
        before: change.before().and_then(stored),
        after: store
            .body(&change.after)
            .ok()
            .map(|body| (change.after.access, body)),
        path: change.path,
    });
    Ok(edits.collect())
}

/// Returns this host's edits, without the work of its package manager. `watch` reports further ones.
pub fn list(site: Site<'_>, watch: Option<&PathWatch>) -> io::Result<Vec<Edit>> {
    for dir in [Ledger::dir, hidden::dir].map(|dir| dir(&site.node.data_dir)) {
        watch.inspect(|watch| watch.add_file(&dir.join(INDEX)));
    }
    read(site, watch, &mut |_, _| true)
}

/// Names all edits below the paths, also those for which a [`list`] has no room.
pub fn below(site: Site<'_>, paths: &[PathBuf]) -> io::Result<Vec<EditId>> {
    let mut ids = Vec::new();
    read(site, None, &mut |path, fingerprint| {
        ids.extend(is_below(path, paths).then(|| EditId {
            path: path.to_owned(),
            fingerprint: fingerprint(),
        }));
        false
    })?;
    // The changes of one file keep their order.
    ids.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(ids)
}

/// Returns `None` if the edit is settled, or the file has changed again.
pub fn find(site: Site<'_>, id: &EditId) -> io::Result<Option<Edit>> {
    Ok(read(site, None, &mut |path, fingerprint| {
        id.is(path, fingerprint)
    })?
    .pop())
}

fn read(site: Site<'_>, watch: Option<&PathWatch>, is_chosen: Choice<'_>) -> io::Result<Vec<Edit>> {
    let mut packages = Packages::default();
    loop {
        let mut edits = of_carried(site, is_chosen)?;
        edits.extend(hidden::edits(site, watch, is_chosen)?);
        if edits.is_empty() {
            return Ok(edits);
        }
        packages.refresh();
        packages.look_up(edits.iter().map(|edit| &edit.path));
        let is_harmless = |edit: &&Edit| match edit.body() {
            Some(Body::File(bytes)) => {
                merge::is_empty_job(&edit.path, bytes) || packages.has_shipped(&edit.path, bytes)
            }
            _ => packages.owner(&edit.path).is_some(),
        };
        let harmless = Vec::from_iter(edits.iter().filter(is_harmless).map(Edit::outline));
        if settle_these(site, &harmless)? == 0 {
            return Ok(edits);
        }
    }
}

pub fn settle_these(site: Site<'_>, edits: &[Outline]) -> io::Result<usize> {
    settle(site, &Vec::from_iter(edits.iter().map(Outline::id)))
}

/// Stops reporting these edits, and returns their number. Their contents stay on this host.
pub fn settle(site: Site<'_>, ids: &[EditId]) -> io::Result<usize> {
    if ids.is_empty() {
        return Ok(0);
    }
    let is_chosen: Choice<'_> =
        &mut |path, fingerprint| ids.iter().any(|id| id.is(path, fingerprint));
    let (mut count, data_dir) = (hidden::settle(site, is_chosen)?, &site.node.data_dir);
    if carry::is_in_use(site.node, &site.service.carry) {
        let store = Store::open(&Ledger::dir(data_dir))?;
        let mut ledger = store.load::<Ledger>()?;
        for change in ledger.changes.extract_if(.., |change| {
            is_chosen(&change.path, &|| Some(change.after.fingerprint()))
        }) {
            if let Ok(body) = store.body(&change.after) {
                install::keep(data_dir, &change.path, body)?;
            }
            count += 1;
        }
        ledger.save(&store)?;
    }
    Ok(count)
}

/// Returns the service's own file at the path of an edit, and that path without links.
fn current(site: Site<'_>, path: &Path) -> io::Result<(PathBuf, Option<Place>)> {
    let is_plain = path.iter().all(|name| name != "..");
    let name = path
        .file_name()
        .filter(|_| is_plain && matches!(site.class_of(path), Class::Replicated | Class::Carried));
    let name = name.ok_or_else(|| io::Error::other("it is neither replicated nor carried"))?;
    let real = Entry::of(path)?.dir.real().join(name);
    Place::open(&real).map(|place| (real, place))
}

/// Whether the service, which runs on this host, has the same change.
pub fn is_used(site: Site<'_>, edit: &Outline, watch: &PathWatch) -> bool {
    watch.add_file(&edit.path);
    let place = current(site, &edit.path).ok().and_then(|(_, place)| place);
    place
        .and_then(|place| place.body().ok()?)
        .is_some_and(|present| edit.is_used_by(&present))
}

/// The service's file with an edit, checked and ready to be installed.
pub struct Replacement {
    path: PathBuf,
    access: Access,
    body: Body,
}

impl Replacement {
    pub fn install(&self, site: Site<'_>) -> io::Result<()> {
        install::replace(&site.node.data_dir, &self.path, &self.access, &self.body)
    }
}

impl Edit {
    fn body(&self) -> Option<&Body> {
        self.after.as_ref().map(|(_, body)| body)
    }

    /// Returns the contents before the edit. They are empty unless a known file was there.
    fn old_contents(&self) -> &[u8] {
        match &self.before {
            Some(Body::File(bytes)) => bytes,
            _ => &[],
        }
    }

    pub fn is_link(&self) -> bool {
        matches!(self.body(), Some(Body::Link(_)))
    }

    pub fn outline(&self) -> Outline {
        match self.body() {
            Some(Body::File(after)) => Outline::of(&self.path, self.old_contents(), after),
            other => Outline::of_whole(&self.path, other),
        }
    }

    /// Describes the edit. For a file, these are the changed lines as `diff` shows them.
    pub fn text(&self) -> io::Result<String> {
        match self.body() {
            Some(Body::File(after)) => merge::difference(self.old_contents(), after),
            Some(Body::Link(target)) => Ok(format!("This is now a link to {target:?}.\n")),
            Some(Body::Directory) => Ok("This is now a directory.\n".to_owned()),
            None => Ok("The file is too large to show.\n".to_owned()),
        }
    }

    /// Returns the result of this edit for the service's `present` file.
    fn onto(&self, present: Option<(Access, Body)>, is_whole: bool) -> io::Result<(Access, Body)> {
        let Some((own_access, after)) = self.after.clone() else {
            return Err(io::Error::other(format!(
                "it is larger than {} MiB: copy it yourself",
                FILE_BYTES_MAX >> 20
            )));
        };
        let Some((access, present)) = present else {
            return Ok((own_access, after));
        };
        let (old, new) = (present.kind(), after.kind());
        match (&present, &after) {
            (Body::Directory, _) => Err(io::Error::other(
                "the service has a directory there: move that away first",
            )),
            _ if is_whole => Ok((if old == new { access } else { own_access }, after)),
            (Body::File(present), Body::File(after)) => {
                let merged = merge::merged(&self.path, present, self.old_contents(), after)?;
                Ok((access, Body::File(merged)))
            }
            _ if old != new => Err(merge::conflict(&format!(
                "it is a {}, but the service has a {} there",
                new.name(),
                old.name()
            ))),
            _ if present == after || self.before.as_ref() == Some(&present) => Ok((access, after)),
            _ => Err(merge::conflict("the service's link has another target")),
        }
    }

    /// Prepares the same change for the service, which runs on this host. With `is_whole`, the
    /// edited file replaces the service's. Changes nothing.
    pub fn prepare(&self, site: Site<'_>, is_whole: bool) -> io::Result<Replacement> {
        let (path, place) = current(site, &self.path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                io::Error::other("the active host lacks its directory: create that there")
            }
            _ => error,
        })?;
        let present = match place {
            Some(place) => place.body()?.map(|body| (place.access(), body)),
            None => None,
        };
        let (access, body) = self.onto(present, is_whole)?;
        access.require_accounts()?;
        install::require_replaceable(&path)?;
        Ok(Replacement { path, access, body })
    }
}

pub fn finding(config: &Config, host: &str, edits: &[Outline]) -> Option<Problem> {
    let paths = || edits.iter().map(|edit| &edit.path);
    let (names, words) = (some_of(paths().map(word)), arguments(paths()));
    let text = format!("the service does not use the change of {names} that was made on {host}");
    let step = |text, verb| {
        Some(Advice::replctl(
            config,
            host,
            text,
            &format!("files {verb} {}", words.as_ref()?),
        ))
    };
    let advice = [
        Some(Advice::replctl(
            config,
            host,
            "show the changed lines",
            "files edits",
        )),
        step("give the change to the service", "take"),
        step("or do without it", "drop").map(|step| step.losing("that change")),
    ];
    let finding = Problem::warning(Code::UnusedEdit, text);
    (!edits.is_empty()).then(|| finding.with(advice.into_iter().flatten()))
}
