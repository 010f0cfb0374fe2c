//! The contents of a file and the target of a link, as two types.
//!
//! The service's account can give a link any text as its target, and every account can read a target.
//! So no code compares or merges a target with contents.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use repl_cluster::host::bounded;
use serde::{Deserialize, Serialize};

use super::state::{Kind, Place, Sum};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Body {
    File(Vec<u8>),
    Link(OsString),
    Directory,
}

/// A body without its kind, for a store or another host. Only [`Body::unpack`] makes it usable.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Packed(Vec<u8>);

impl Packed {
    /// Reads a file of a store.
    pub(super) fn load(file: &Place) -> io::Result<Self> {
        file.contents().map(Self)
    }

    pub(super) fn is_saved_in(&self, file: &Path) -> bool {
        bounded::read(file).is_ok_and(|saved| saved == self.0)
    }

    /// Passes the bytes to a function that writes a file of a store.
    pub(super) fn save(&self, write: impl FnOnce(&[u8]) -> io::Result<()>) -> io::Result<()> {
        write(&self.0)
    }

    pub(super) fn sum(&self) -> Sum {
        Sum::of(&self.0)
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

impl Body {
    pub(super) fn unpack(kind: Kind, Packed(bytes): Packed) -> Self {
        match kind {
            Kind::File => Self::File(bytes),
            Kind::Link => Self::Link(OsString::from_vec(bytes)),
            Kind::Directory => Self::Directory,
        }
    }

    pub(super) fn pack(self) -> Packed {
        Packed(match self {
            Self::File(bytes) => bytes,
            Self::Link(target) => target.into_vec(),
            Self::Directory => Vec::new(),
        })
    }

    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::File(_) => Kind::File,
            Self::Link(_) => Kind::Link,
            Self::Directory => Kind::Directory,
        }
    }

    /// Returns the name of this body in a store.
    pub(super) fn sum(&self) -> Sum {
        Sum::of(match self {
            Self::File(bytes) => &bytes[..],
            Self::Link(target) => target.as_bytes(),
            Self::Directory => &[],
        })
    }

    pub(super) fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(self.kind(), &self.sum())
    }
}

/// A checksum that is equal only for bodies of one kind. That of a file is its [`Sum`], which
/// released hosts send.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint(String);

impl Fingerprint {
    pub(super) fn of(kind: Kind, Sum(sum): &Sum) -> Self {
        Self(match kind {
            Kind::File => sum.clone(),
            _ => format!("{}:{sum}", kind.name()),
        })
    }
}
