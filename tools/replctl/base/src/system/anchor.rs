//! The way for root to reach a path among the files of other accounts.
//!
//! An account can replace any entry of its directory with a link, also between a check and a use.
//! So a path is opened one name at a time, and then used through its descriptor. A link is followed
//! only if nobody but root, or the account of this process, could have put it there.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::libc;
use nix::unistd::{getegid, geteuid};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, getxattr, openat2};

/// The most links in one path, as in Linux.
pub(super) const LINKS_MAX: u8 = 40;

/// Opens a path that has no links, only as a place. A link at its end is opened itself.
pub fn open_plain(dir: impl AsFd, path: &Path, more: ResolveFlags) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve = ResolveFlags::NO_SYMLINKS | more;
    Ok(openat2(dir, path, flags, Mode::empty(), resolve)?.into())
}

/// Returns a path that leads to an open file, also for this process's children.
pub fn path_of(file: &File) -> PathBuf {
    // This process has another number in a /proc of another PID namespace.
    let process = fs::read_link("/proc/self").unwrap_or_else(|_| "self".into());
    format!("/proc/{}/fd/{}", process.display(), file.as_raw_fd()).into()
}

fn is_trusted(file: &Metadata) -> bool {
    file.uid() == 0 || file.uid() == geteuid().as_raw()
}

/// A link that another account may have made.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is a link that another account can change: remove it, or name its target")]
pub struct ForeignLink(pub(crate) PathBuf);

impl ForeignLink {
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// An open file or directory. It keeps its file system busy.
#[derive(Debug)]
pub struct Anchor {
    file: File,
    facts: Metadata,
    real: PathBuf,
    is_fixed: bool,
}

impl Anchor {
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::resolve(path, None)
    }

    /// Opens a directory. Creates it and its parents durably, if they are missing.
    pub fn create(dir: &Path, mode: u32) -> io::Result<Self> {
        let found = Self::resolve(dir, Some(mode))?;
        match found.facts.is_dir() {
            true => Ok(found),
            false => Err(ErrorKind::NotADirectory.into()),
        }
    }

    /// Like [`Self::create`], but first renames a link or a file that another account may have put
    /// in the way, and reports that to `say`.
    pub fn claim(dir: &Path, mode: u32, say: &dyn Fn(&str)) -> io::Result<Self> {
        if let Some(path) = obstacle(dir) {
            let aside = unused_name(&path, ".set-aside");
            fs::rename(Entry::of(&path)?, Entry::of(&aside)?)?;
            say(&format!(
                "warning: {path:?} was not a directory, and is kept as {aside:?}"
            ));
        }
        Self::create(dir, mode)
    }

    fn root() -> io::Result<Self> {
        let file = open_plain(CWD, "/".as_ref(), ResolveFlags::empty())?;
        Ok(Self {
            facts: file.metadata()?,
            file,
            real: "/".into(),
            is_fixed: true,
        })
    }

    fn resolve(path: &Path, new_mode: Option<u32>) -> io::Result<Self> {
        let names_of = |path: &Path| Vec::from_iter(path.iter().rev().map(OsString::from));
        let mut names = names_of(&std::path::absolute(path)?);
        let (mut way, mut links_left) = (vec![Self::root()?], LINKS_MAX);
        while let Some(name) = names.pop() {
            match name.to_str() {
                Some("/") => way.truncate(1),
                Some("..") => way.truncate(1.max(way.len() - 1)),
                Some(".") => {}
                _ => match way[way.len() - 1].child(&name, new_mode)? {
                    next if !next.facts.is_symlink() => way.push(next),
                    link if !link.is_fixed || !is_trusted(&link.facts) => {
                        return Err(io::Error::other(ForeignLink(link.real)));
                    }
                    _ if links_left == 0 => return Err(rustix::io::Errno::LOOP.into()),
                    link => {
                        links_left -= 1;
                        names.extend(names_of(&link.real.read_link()?));
                    }
                },
            }
        }
        Ok(way.pop().expect("the root stays"))
    }

    fn child(&self, name: &OsStr, new_mode: Option<u32>) -> io::Result<Self> {
        let open = || open_plain(&self.file, name.as_ref(), ResolveFlags::empty());
        let file = match (open(), new_mode) {
            (Err(error), Some(mode)) if error.kind() == ErrorKind::NotFound => {
                match DirBuilder::new().mode(mode).create(self.path().join(name)) {
                    Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                    _ => self.sync().and_then(|()| open())?,
                }
            }
            (opened, _) => opened?,
        };
        let facts = file.metadata()?;
        Ok(Self {
            is_fixed: self.is_fixed && (self.is_closed() || self.is_sticky() && is_trusted(&facts)),
            real: self.real.join(name),
            file,
            facts,
        })
    }

    /// Whether no other account can make [`Self::real`] lead to another file.
    pub fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    /// Whether no other account can write to this file, or change the entries of this directory.
    pub fn is_closed(&self) -> bool {
        let allows = |bit| self.facts.mode() & bit != 0;
        // With an ACL, the group's bits stand for all users and groups that it names.
        let is_own_group = || {
            [0, getegid().as_raw()].contains(&self.facts.gid())
                && getxattr(self.path(), c"system.posix_acl_access", &mut [0_u8; 0]).is_err()
        };
        is_trusted(&self.facts)
            && !allows(libc::S_IWOTH)
            && (!allows(libc::S_IWGRP) || is_own_group())
    }

    /// Whether only the owner of an entry can rename it, as in `/tmp`.
    pub fn is_sticky(&self) -> bool {
        is_trusted(&self.facts) && self.facts.mode() & libc::S_ISVTX != 0
    }

    pub fn facts(&self) -> &Metadata {
        &self.facts
    }

    /// Returns the path without links, as it was at the time of the opening.
    pub fn real(&self) -> &Path {
        &self.real
    }

    /// Returns a path that leads to this file while this value lives. A program that gets the path
    /// must not resolve it itself.
    pub fn path(&self) -> PathBuf {
        match (self.is_fixed, self.facts.is_dir()) {
            (true, _) => self.real.clone(),
            // Some system calls do not follow a link at the end of a path.
            (false, true) => path_of(&self.file).join("."),
            (false, false) => path_of(&self.file),
        }
    }

    /// Opens a regular file or a directory for reading. Never waits for another account's lease.
    pub fn reader(&self) -> io::Result<File> {
        if !self.facts.is_file() && !self.facts.is_dir() {
            return Err(io::Error::other("not a regular file or a directory"));
        }
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(rustix::fs::open(self.path(), flags, Mode::empty())?.into())
    }

    /// Makes the entries of this directory durable.
    pub fn sync(&self) -> io::Result<()> {
        self.reader()?.sync_all()
    }
}

/// A name in an open directory. As a path, it is safe for the calls that follow no link at its end:
/// to rename, to remove, to create exclusively, and `symlink_metadata`.
pub struct Entry {
    pub dir: Anchor,
    path: PathBuf,
}

impl Entry {
    pub fn of(path: &Path) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        let parts = path.parent().zip(path.file_name());
        let (dir, name) = parts.unwrap_or((&path, ".".as_ref()));
        let dir = Anchor::open(dir)?;
        let path = dir.path().join(name);
        Ok(Self { dir, path })
    }
}

impl AsRef<Path> for Entry {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

/// Returns the link or file that another account may have put where `dir` needs a directory.
pub fn obstacle(dir: &Path) -> Option<PathBuf> {
    match Anchor::open(dir) {
        Ok(found) => (!found.facts.is_dir() && !found.is_fixed).then_some(found.real),
        Err(error) if error.kind() == ErrorKind::NotADirectory => obstacle(dir.parent()?),
        Err(error) => Some(ForeignLink::of(&error)?.0.clone()),
    }
}

/// Returns `path` with a suffix, and with a number if that name is taken.
pub fn unused_name(path: &Path, suffix: &str) -> PathBuf {
    let mut names = (1..).map(|number| {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        if number > 1 {
            name.push(format!("-{number}"));
        }
        PathBuf::from(name)
    });
    names
        .find(|name| fs::symlink_metadata(name).is_err())
        .expect("the numbers do not end")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, lchown, symlink};

    use super::*;

    /// Returns a directory with `target`, and with `home/link` and `home/own/link` to it.
    fn site(home_mode: u32) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        for name in ["target", "home/own"] {
            Anchor::create(&root.join(name), 0o755).unwrap();
        }
        symlink("../target", root.join("home/link")).unwrap();
        symlink(root.join("target"), root.join("home/own/link")).unwrap();
        fs::set_permissions(root.join("home"), PermissionsExt::from_mode(home_mode)).unwrap();
        (dir, root)
    }

    #[test]
    fn a_link_is_followed_only_if_no_other_account_could_have_put_it_there() {
        for (mode, is_followed) in [(0o755, true), (0o1777, true), (0o777, false)] {
            let (_dir, root) = site(mode);
            for link in ["home/link", "home/own/link"] {
                let made = Anchor::create(&root.join(link).join("new"), 0o700);
                let expected = is_followed.then(|| root.join("target/new"));
                assert_eq!(made.ok().map(|dir| dir.real), expected, "{mode:o} {link}");
            }
            assert_eq!(root.join("target/new").exists(), is_followed);
        }
    }

    #[test]
    fn another_owner_or_group_makes_a_link_foreign() {
        for (mode, name, user, group) in [
            (0o755, "home", Some(54321), None),
            (0o775, "home", None, Some(54321)),
            (0o755, "home/link", Some(54321), None),
            (0o1777, "home/link", Some(54321), None),
        ] {
            let (_dir, root) = site(mode);
            // Only root can give a file away.
            let is_foreign = lchown(root.join(name), user, group).is_ok();
            let found = obstacle(&root.join("home/link/below"));
            assert_eq!(found, is_foreign.then(|| root.join("home/link")), "{name}");
        }
    }

    #[test]
    fn an_anchor_stays_with_a_directory_that_is_replaced() {
        let (_dir, root) = site(0o777);
        let entry = Entry::of(&root.join("home/own/new")).unwrap();
        fs::rename(root.join("home/own"), root.join("home/moved")).unwrap();
        fs::rename(root.join("home/link"), root.join("home/own")).unwrap();
        File::create_new(&entry).unwrap();
        assert!(root.join("home/moved/new").exists() && !root.join("target/new").exists());
    }

    #[test]
    fn a_claim_keeps_the_link_or_file_that_was_in_its_way() {
        let (_dir, root) = site(0o777);
        for name in ["home/file", "of-root"] {
            fs::write(root.join(name), "").unwrap();
        }
        for name in ["home/link", "home/file"] {
            let dir = root.join(name).join("below");
            assert_eq!(Anchor::claim(&dir, 0o755, &|_| ()).unwrap().real, dir);
            assert!(root.join(name).with_extension("set-aside").exists());
        }
        assert!(Anchor::claim(&root.join("of-root"), 0o755, &|_| ()).is_err());
    }

    #[test]
    fn a_circle_of_links_ends() {
        let (_dir, root) = site(0o755);
        symlink("circle", root.join("circle")).unwrap();
        let error = Anchor::open(&root.join("circle")).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ELOOP));
    }
}
