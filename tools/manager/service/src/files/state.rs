//! Reads a file, a link or a directory in a form that means the same on every host.
//!
//! No link is followed, also not in the middle of a path: another account may have put it there.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::libc;
use repl_base::system::anchor::{open_plain, path_of};
use repl_cluster::manager::admin::inventory::Kind as IdKind;
use repl_cluster::manager::node::protection::{id_of, name_of};
use rustix::fs::{AtFlags, Gid, ResolveFlags, Uid, XattrFlags};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::body::{Body, Fingerprint, Packed};

/// The largest file that is carried, or taken over as an edit.
pub(super) const FILE_BYTES_MAX: u64 = 4 << 20;
const ACL: &str = "system.posix_acl_access";
const ACL_VERSION: [u8; 4] = 2_u32.to_le_bytes();

/// The SHA-256 of a file's contents or a link's target, in hexadecimal. It lacks the kind, so
/// two paths are compared by their [`Fingerprint`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Sum(pub(crate) String);

impl Sum {
    pub(crate) fn of(bytes: impl AsRef<[u8]>) -> Self {
        Self(hex::encode(Sha256::digest(bytes)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    File,
    Link,
    Directory,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Link => "link",
            Self::Directory => "directory",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) kind: Kind,
    pub(super) sum: Sum,
    pub(super) access: Access,
}

impl State {
    pub(super) fn of(body: &Body, access: Access) -> Self {
        Self {
            kind: body.kind(),
            sum: body.sum(),
            access,
        }
    }

    pub(super) fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(self.kind, &self.sum)
    }

    pub(super) fn body_in(&self, contents: &Contents) -> Option<Body> {
        Some(Body::unpack(self.kind, contents.get(&self.sum)?.clone()))
    }
}

/// A path without an entry does not exist. A directory sorts before its entries.
pub(super) type Tree = BTreeMap<PathBuf, State>;
pub(super) type Contents = BTreeMap<Sum, Packed>;

/// Returns the paths at which two trees differ.
pub(super) fn differing(one: &Tree, other: &Tree) -> BTreeSet<PathBuf> {
    let paths = one.keys().chain(other.keys());
    paths
        .filter(|path| one.get(*path) != other.get(*path))
        .cloned()
        .collect()
}

/// Makes `tree` equal to `source` at one path.
pub(super) fn adopt(tree: &mut Tree, source: &Tree, path: &Path) {
    match source.get(path) {
        Some(state) => tree.insert(path.to_owned(), state.clone()),
        None => tree.remove(path),
    };
}

/// Accounts have their names here, because a group such as `crontab` has another id on each host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access {
    pub(super) user: String,
    pub(super) group: String,
    pub(super) mode: u32,
    /// The tag, the permissions and the account of each entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) acl: Vec<(u16, u16, String)>,
}

impl Access {
    /// Fails if this host lacks one of the accounts.
    pub(super) fn require_accounts(&self) -> io::Result<()> {
        self.clone()
            .accounts()
            .try_for_each(|(kind, name)| id(kind, &name).map(drop))
    }

    /// Returns the users and groups that a host needs for this file.
    pub(super) fn accounts(self) -> impl Iterator<Item = (IdKind, String)> {
        let of_acl = self
            .acl
            .into_iter()
            .filter_map(|(tag, _, name)| Some((kind_of_tag(tag)?, name)));
        let all = of_acl.chain([(IdKind::User, self.user), (IdKind::Group, self.group)]);
        all.filter(|(_, name)| name.parse::<u32>().is_err())
    }
}

fn name(kind: IdKind, id: u32) -> String {
    name_of(kind, id).unwrap_or_else(|| id.to_string())
}

fn id(kind: IdKind, name: &str) -> io::Result<u32> {
    let found = id_of(kind, name).or(name.parse().ok());
    found.ok_or_else(|| io::Error::other(format!("this host has no user or group {name:?}")))
}

/// Returns the kind of account that an entry of an ACL names.
pub(crate) fn kind_of_tag(tag: u16) -> Option<IdKind> {
    match tag {
        2 => Some(IdKind::User),
        8 => Some(IdKind::Group),
        _ => None,
    }
}

/// Returns the tag, the permissions and the id of each entry of an ACL.
pub(crate) fn acl_entries(raw: &[u8]) -> impl Iterator<Item = (u16, u16, u32)> {
    let (entries, _) = raw.get(ACL_VERSION.len()..).unwrap_or_default().as_chunks();
    entries.iter().map(|&[t0, t1, p0, p1, id @ ..]: &[u8; 8]| {
        let [tag, permissions] = [[t0, t1], [p0, p1]].map(u16::from_le_bytes);
        (tag, permissions, u32::from_le_bytes(id))
    })
}

/// A file that is open only as a place.
pub(super) struct Place {
    file: File,
    pub(super) facts: Metadata,
}

impl Place {
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
        Self::open_in(rustix::fs::CWD, path)
    }

    /// Returns `None` if the path does not exist.
    pub(super) fn open_in(dir: impl AsFd, path: &Path) -> io::Result<Option<Self>> {
        match open_plain(dir, path, ResolveFlags::empty()) {
            Ok(file) => Self::of(file).map(Some),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => Err(io::Error::other(
                "one of its directories is a symbolic link",
            )),
            Err(error) => Err(error),
        }
    }

    pub(super) fn of(file: File) -> io::Result<Self> {
        Ok(Self {
            facts: file.metadata()?,
            file,
        })
    }

    pub(super) fn directory(path: &Path) -> io::Result<Self> {
        let found = Self::open(path)?.filter(|place| place.facts.is_dir());
        found.ok_or_else(|| io::Error::other(format!("{path:?} is not a directory")))
    }

    pub(super) fn entry(&self, name: impl AsRef<Path>) -> io::Result<Option<Self>> {
        Self::open_in(&self.file, name.as_ref())
    }

    /// Returns a path that leads to this file while this value lives.
    pub(super) fn path(&self) -> PathBuf {
        path_of(&self.file)
    }

    /// Returns `None` for a socket, a pipe or a device.
    pub(super) fn kind(&self) -> Option<Kind> {
        match self.facts.mode() & libc::S_IFMT {
            libc::S_IFREG => Some(Kind::File),
            libc::S_IFLNK => Some(Kind::Link),
            libc::S_IFDIR => Some(Kind::Directory),
            _ => None,
        }
    }

    /// Opens a regular file or a directory. Never waits for another account's lease.
    pub(super) fn reader(&self) -> io::Result<File> {
        if !matches!(self.kind(), Some(Kind::File | Kind::Directory)) {
            return Err(ErrorKind::InvalidInput.into());
        }
        File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(self.path())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.reader()?.sync_all()
    }

    /// Returns the contents of a regular file. Fails for any other kind.
    pub(super) fn contents(&self) -> io::Result<Vec<u8>> {
        if !self.facts.is_file() {
            return Err(ErrorKind::InvalidInput.into());
        } else if self.facts.len() > FILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "{:?} is larger than {} MiB",
                self.path().read_link()?,
                FILE_BYTES_MAX >> 20
            )));
        }
        let mut bytes = Vec::new();
        self.reader()?
            .take(self.facts.len())
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns the target of a link. Fails for any other kind.
    pub(super) fn target(&self) -> io::Result<OsString> {
        let target = rustix::fs::readlinkat(&self.file, "", [])?;
        Ok(OsString::from_vec(target.into_bytes()))
    }

    /// Returns `None` for a socket, a pipe or a device.
    pub(super) fn body(&self) -> io::Result<Option<Body>> {
        let read = |kind| match kind {
            Kind::File => self.contents().map(Body::File),
            Kind::Link => self.target().map(Body::Link),
            Kind::Directory => Ok(Body::Directory),
        };
        self.kind().map(read).transpose()
    }

    /// No file is carried with the setuid or setgid bit.
    fn mode_mask(&self) -> u32 {
        if self.facts.is_dir() { 0o3777 } else { 0o777 }
    }

    pub(super) fn access(&self) -> Access {
        let mut raw = [0; 4096];
        let length = rustix::fs::getxattr(self.path(), ACL, &mut raw).unwrap_or(0);
        let decode = |(tag, permissions, id)| {
            let account = kind_of_tag(tag).map(|kind| name(kind, id));
            (tag, permissions, account.unwrap_or_default())
        };
        let mut acl = Vec::from_iter(acl_entries(&raw[..length]).map(decode));
        acl.sort();
        Access {
            user: name(IdKind::User, self.facts.uid()),
            group: name(IdKind::Group, self.facts.gid()),
            mode: self.facts.mode() & self.mode_mask(),
            acl,
        }
    }

    pub(super) fn set_access(&self, access: &Access) -> io::Result<()> {
        let user = Uid::from_raw_unchecked(id(IdKind::User, &access.user)?);
        let group = Gid::from_raw_unchecked(id(IdKind::Group, &access.group)?);
        rustix::fs::chownat(&self.file, "", Some(user), Some(group), AtFlags::EMPTY_PATH)?;
        if self.facts.is_symlink() {
            return Ok(());
        }
        // A new file inherits an ACL from its directory. Most have none to remove.
        let _ = rustix::fs::removexattr(self.path(), ACL);
        let mut raw = ACL_VERSION.to_vec();
        for (tag, permissions, account) in &access.acl {
            let id = kind_of_tag(*tag).map_or(Ok(u32::MAX), |kind| id(kind, account))?;
            raw.extend(
                [
                    &tag.to_le_bytes()[..],
                    &permissions.to_le_bytes(),
                    &id.to_le_bytes(),
                ]
                .concat(),
            );
        }
        if !access.acl.is_empty() {
            rustix::fs::setxattr(self.path(), ACL, &raw, XattrFlags::empty())?;
        }
        std::fs::set_permissions(
            self.path(),
            Permissions::from_mode(access.mode & self.mode_mask()),
        )
    }
}
