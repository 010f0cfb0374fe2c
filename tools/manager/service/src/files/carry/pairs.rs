//! Keeps each certificate beside its key. People and tools replace the two one after the other.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::files::body::Body;
use crate::files::class::is_leftover;
use crate::files::pem::{Certificate, PublicKey};
use crate::files::state::{Contents, Kind, Tree};

const LINKS_MAX: usize = 8;

#[derive(PartialEq, Eq)]
struct Half {
    is_key: bool,
    /// certbot's links form one pair, and the files of each renewal form another.
    kind: Kind,
    public_key: PublicKey,
}

impl Half {
    /// Returns `None` for a file with both halves, which changes in one step.
    fn of(kind: Kind, pem: &[u8]) -> Option<Self> {
        let (is_key, public_key) = match (
            PrivateKeyDer::from_pem_slice(pem),
            CertificateDer::from_pem_slice(pem),
        ) {
            (Ok(_), Err(_)) => (true, PublicKey::of_private(pem)?),
            (Err(_), Ok(_)) => (false, Certificate::first_in(pem)?.key),
            _ => return None,
        };
        Some(Self {
            is_key,
            kind,
            public_key,
        })
    }

    fn fits(&self, other: &Self) -> bool {
        self.is_key != other.is_key && self.public_key == other.public_key
    }
}

/// Whether one text is a certificate, and the other its key.
pub(super) fn belong_together(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|pem| Half::of(Kind::File, pem.as_bytes()));
    one.zip(other).is_some_and(|(one, other)| one.fits(&other))
}

/// Returns the contents to which a path leads within the tree.
fn follow(path: &Path, files: &Tree, contents: &Contents) -> Option<Vec<u8>> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let target = match files.get(&path)?.body_in(contents)? {
            Body::File(bytes) => return Some(bytes),
            Body::Link(target) => target,
            Body::Directory => return None,
        };
        path.pop();
        for name in Path::new(&target) {
            match name == ".." {
                true => drop(path.pop()),
                false => path.push(name),
            }
        }
    }
    None
}

fn halves<'a>(files: &'a Tree, contents: &Contents) -> BTreeMap<&'a PathBuf, Half> {
    let half = |path: &'a PathBuf| {
        Some((
            path,
            Half::of(files[path].kind, &follow(path, files, contents)?)?,
        ))
    };
    files
        .keys()
        .filter(|path| !is_leftover(path))
        .filter_map(half)
        .collect()
}

/// Returns the paths whose change from `old` to `new` would leave half of a pair alone.
pub(super) fn split_by(old: &Tree, new: &Tree, contents: &Contents) -> Vec<PathBuf> {
    if old == new {
        return Vec::new();
    }
    let (before, after) = (halves(old, contents), halves(new, contents));
    let partners = |path: &PathBuf| {
        let own = &before[path];
        before
            .iter()
            .filter(move |(_, other)| own.kind == other.kind && own.fits(other))
            .map(|(path, _)| *path)
    };
    let is_alone = |path: &PathBuf| {
        !partners(path).any(|other| {
            after
                .get(path)
                .zip(after.get(other))
                .is_some_and(|(one, other)| one.fits(other))
        })
    };
    // The two halves may have become something that cannot be judged, such as links out of the tree.
    let splits = |path: &&PathBuf| {
        before.get(path) != after.get(path)
            && is_alone(path)
            && partners(path).any(|other| {
                new.contains_key(other)
                    && (new.contains_key(*path) || is_alone(other))
                    && (after.contains_key(other) || after.contains_key(path))
            })
    };
    before.keys().copied().filter(splits).cloned().collect()
}
