//! Replaces files on this host, and keeps the replaced ones.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use repl_base::system::anchor::Anchor;
use repl_base::system::paths::{below, entries_in};
use repl_cluster::host::durable;
use rustix::fs::{IFlags, ioctl_getflags};

use super::scan::Scan;
use super::{fault, pairs};
use crate::files::body::Body;
use crate::files::state::{Access, Kind, Place, State, Sum, Tree, adopt, differing};

/// cron and most servers ignore a name that begins with a dot.
pub(super) const DRAFT_PREFIX: &str = ".carried-draft-";
/// The most replaced versions of one path that are kept, beside the first.
const VERSIONS_MAX: usize = 20;

/// The directories above the originals.
type Parents = BTreeMap<PathBuf, Access>;

/// Keeps a version of a file as `replaced/PATH.~NUMBER~`, unless it is there already. The target
/// of a link goes to `PATH.~link-NUMBER~`.
pub(in super::super) fn keep(data_dir: &Path, path: &Path, body: Body) -> io::Result<()> {
    let (parent, name) = split(path)?;
    let dir = Anchor::create(&below(&data_dir.join("replaced"), parent), 0o700)?;
    let mark = if body.kind() == Kind::Link {
        "link-"
    } else {
        ""
    };
    let (prefix, packed) = (format!("{}.~{mark}", name.display()), body.pack());
    let version = |entry: fs::DirEntry| {
        let number = entry
            .file_name()
            .to_str()?
            .strip_prefix(&prefix)?
            .strip_suffix('~')?
            .parse::<u64>()
            .ok()?;
        Some((number, entry.path()))
    };
    let versions = BTreeMap::from_iter(entries_in(dir.path()).filter_map(version));
    if versions.values().any(|file| packed.is_saved_in(file)) {
        return Ok(());
    }
    let number = versions.keys().last().map_or(1, |last| last + 1);
    let file = dir.path().join(format!("{prefix}{number}~"));
    packed.save(|bytes| durable::write(&file, bytes, 0o600, false))?;
    versions
        .values()
        .skip(1)
        .rev()
        .skip(VERSIONS_MAX - 1)
        .try_for_each(fs::remove_file)
}

fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    path.parent()
        .zip(path.file_name())
        .ok_or(ErrorKind::InvalidInput.into())
}

fn is_locked(place: &Place) -> bool {
    let flags = place.reader().and_then(|file| Ok(ioctl_getflags(file)?));
    flags.is_ok_and(|flags| flags.intersects(IFlags::IMMUTABLE | IFlags::APPEND))
}

/// Fails if no new file can be renamed to `path`, whose directories must not be links.
pub fn require_replaceable(path: &Path) -> io::Result<()> {
    let (parent, name) = split(path)?;
    let dir = Place::directory(parent)?;
    if dir.entry(name)?.as_ref().is_some_and(is_locked) {
        return Err(io::Error::other("chattr has locked it"));
    } else if is_locked(&dir) {
        return Err(io::Error::other("chattr has locked its directory"));
    }
    Ok(rustix::fs::access(
        dir.path(),
        rustix::fs::Access::WRITE_OK,
    )?)
}

/// Keeps the present file, and checks that it can be replaced.
fn give_up(data_dir: &Path, path: &Path) -> io::Result<()> {
    let Some(old) = Place::open(path)?.filter(|old| !old.facts.is_dir()) else {
        return Ok(());
    };
    require_replaceable(path)?;
    old.body()?
        .map_or(Ok(()), |body| keep(data_dir, path, body))
}

fn remove(data_dir: &Path, path: &Path) -> io::Result<()> {
    give_up(data_dir, path)?;
    let (parent, name) = split(path)?;
    let dir = Place::directory(parent)?;
    match fs::remove_file(dir.path().join(name)) {
        Err(error) if error.kind() == ErrorKind::IsADirectory => {
            fs::remove_dir(dir.path().join(name))?
        }
        other => other?,
    }
    dir.sync()
}

fn make_directory(path: &Path, access: &Access) -> io::Result<()> {
    let (parent, name) = split(path)?;
    let dir = Place::directory(parent)?;
    let is_new = dir.entry(name)?.is_none();
    if is_new {
        DirBuilder::new()
            .mode(0o700)
            .create(dir.path().join(name))?;
    }
    let made = Place::directory(path)?;
    // The parent's owner could have given this name to a directory of another account.
    if made.access().user != access.user
        && !Anchor::open(path)?.is_fixed()
        && entries_in(made.path()).next().is_some()
    {
        return Err(io::Error::other(format!(
            "it must belong to {}",
            access.user
        )));
    }
    if let Err(error) = made.set_access(access) {
        let _ = is_new.then(|| fs::remove_dir(dir.path().join(name)));
        return Err(error);
    }
    made.sync().and_then(|()| dir.sync())
}

/// A complete file or link beside its place. It is removed unless it is published.
struct Draft<'a>(&'a Path);

impl<'a> Draft<'a> {
    /// Returns the directory, and the draft's name in it.
    fn place(&self) -> io::Result<(Place, String)> {
        let (parent, name) = split(self.0)?;
        Ok((
            Place::directory(parent)?,
            format!("{DRAFT_PREFIX}{:.16}", Sum::of(name.as_bytes()).0),
        ))
    }

    fn write(data_dir: &Path, path: &'a Path, access: &Access, body: &Body) -> io::Result<Self> {
        give_up(data_dir, path)?;
        // This removes the draft of an interrupted pass.
        drop(Self(path));
        let draft = Self(path);
        let (dir, name) = draft.place()?;
        let new = dir.path().join(&name);
        match body {
            Body::Link(target) => {
                std::os::unix::fs::symlink(target, new)?;
                let link = dir.entry(name)?.filter(|link| link.facts.is_symlink());
                link.ok_or(ErrorKind::NotFound)?.set_access(access)?;
            }
            Body::File(bytes) => {
                let mut file = File::options()
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(new)?;
                file.write_all(bytes)?;
                Place::of(file.try_clone()?)?.set_access(access)?;
                file.sync_all()?;
            }
            Body::Directory => return Err(ErrorKind::IsADirectory.into()),
        }
        Ok(draft)
    }

    fn publish(self) -> io::Result<()> {
        let (dir, name) = self.place()?;
        fs::rename(dir.path().join(name), dir.path().join(split(self.0)?.1))?;
        dir.sync()
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        let _ = self
            .place()
            .and_then(|(dir, name)| fs::remove_file(dir.path().join(name)));
    }
}

/// Replaces one file or link in one step.
pub(in super::super) fn replace(
    data_dir: &Path,
    path: &Path,
    access: &Access,
    body: &Body,
) -> io::Result<()> {
    Draft::write(data_dir, path, access, body)?.publish()
}

/// Makes this host's files equal to `wanted`, and records each result in `scan`. One path's failure
/// stops only the other half of its pair.
pub(super) fn run(data_dir: &Path, scan: &mut Scan, wanted: &Tree, parents: &Parents) {
    let Scan {
        files,
        contents,
        faults,
        ..
    } = scan;
    let mut fail = |path: &Path, error: io::Error| {
        faults.push(fault(format!("{path:?} cannot be replaced: {error}")))
    };
    let (before, paths) = (files.clone(), differing(files, wanted));
    let is_dir =
        |tree: &Tree, path: &Path| tree.get(path).map(|state| state.kind == Kind::Directory);
    for path in paths.iter().rev().filter(|path| before.contains_key(*path)) {
        if is_dir(&before, path) != is_dir(wanted, path) {
            match remove(data_dir, path) {
                Ok(()) => drop(files.remove(path)),
                Err(error) => fail(path, error),
            }
        }
    }
    let (mut drafts, mut reachable) = (BTreeMap::new(), files.clone());
    for (path, state) in paths.iter().filter_map(|path| wanted.get_key_value(path)) {
        let prepared = make_parents(path, parents).and_then(|()| {
            match (state.kind, state.body_in(contents)) {
                (Kind::Directory, _) => {
                    make_directory(path, &state.access).map(|()| adopt(files, wanted, path))
                }
                (_, None) => Err(io::Error::other("its stored copy is damaged")),
                (_, Some(body)) => {
                    refuse_exposure(path, state, wanted, parents)?;
                    drafts.insert(path, Draft::write(data_dir, path, &state.access, &body)?);
                    Ok(())
                }
            }
        });
        match prepared {
            Ok(()) => adopt(&mut reachable, wanted, path),
            Err(error) => fail(path, error),
        }
    }
    if reachable != *wanted {
        for path in pairs::split_by(&before, &reachable, contents) {
            drafts.remove(&path);
        }
    }
    for (path, draft) in drafts {
        match draft.publish() {
            Ok(()) => adopt(files, wanted, path),
            Err(error) => fail(path, error),
        }
    }
}

/// Creates the missing directories above a path of `carry`. Existing ones are the host's own.
fn make_parents(path: &Path, parents: &Parents) -> io::Result<()> {
    for (dir, access) in parents
        .iter()
        .filter(|(dir, _)| path.starts_with(dir) && path != *dir)
    {
        if Place::open(dir)?.is_none() {
            make_directory(dir, access)?;
        }
    }
    Ok(())
}

/// Refuses a file that a closed directory protects on the other host, but none on this one.
fn refuse_exposure(path: &Path, state: &State, wanted: &Tree, parents: &Parents) -> io::Result<()> {
    let is_closed = |access: &Access| access.mode & 0o001 == 0;
    let was_closed = |dir: &&Path| {
        wanted
            .get(*dir)
            .map(|dir| &dir.access)
            .or(parents.get(*dir))
            .is_some_and(is_closed)
    };
    let dirs = || path.ancestors().skip(1);
    match dirs().find(was_closed) {
        Some(dir)
            if state.kind == Kind::File
                && state.access.mode & 0o006 != 0
                && !dirs()
                    .flat_map(Place::directory)
                    .any(|dir| is_closed(&dir.access())) =>
        {
            Err(io::Error::other(format!(
                "every account could read it here; run chmod o-rx on {dir:?}"
            )))
        }
        _ => Ok(()),
    }
}
