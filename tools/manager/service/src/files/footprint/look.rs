//! Describes a file without its comments and other details that have no effect on the service.

use std::collections::HashMap;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{FILES_MAX, Reason};
use crate::files::state::{Kind, Place, Sum};

/// Of a larger file, only the size and this many bytes count.
const READ_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Look {
    Missing,
    Link(String),
    Directory {
        owner: String,
        mode: u32,
    },
    File {
        sum: String,
        /// The checksum without the host's own name.
        nameless_sum: String,
        is_program: bool,
        owner: String,
        mode: u32,
    },
}

impl Look {
    /// Returns the owner and the mode, as far as they decide who can use the file.
    fn rights(&self) -> Option<(Option<&str>, u32)> {
        match self {
            Self::Directory { mode, .. } if mode & 0o001 != 0 => None,
            Self::File { mode, .. } if mode & 0o004 != 0 => Some((None, mode & 0o101)),
            Self::Directory { owner, mode } | Self::File { owner, mode, .. } => {
                Some((Some(owner), mode & 0o550))
            }
            _ => None,
        }
    }

    pub(super) fn is_program(&self) -> bool {
        matches!(
            self,
            Self::File {
                is_program: true,
                ..
            }
        )
    }

    /// Whether the standby's file, `own`, serves as well as this one.
    pub(super) fn agrees_with(&self, own: &Self, reason: &Reason) -> bool {
        let has_same_contents = match (self, own) {
            // A start creates that directory.
            (Self::Missing, _) | (_, Self::Missing) if matches!(reason, Reason::Above(_)) => {
                return true;
            }
            (
                Self::File {
                    sum, nameless_sum, ..
                },
                Self::File {
                    sum: own,
                    nameless_sum: own_nameless,
                    ..
                },
            ) => sum == own || nameless_sum == own_nameless,
            (Self::Directory { .. }, Self::Directory { .. }) => true,
            (Self::Link(target), Self::Link(own)) => zone(target) == zone(own),
            _ => self == own,
        };
        has_same_contents && self.rights() == own.rights()
    }
}

/// Each tool spells the link to a time zone in its own way. Other targets stay as they are.
fn zone(target: &str) -> &str {
    target
        .split_once("/zoneinfo/")
        .map_or(target, |(_, name)| name.trim_start_matches("Etc/"))
}

/// Returns the lines that can have an effect. `#include` and `#!` have one.
pub(super) fn effective_lines(text: &str) -> impl Iterator<Item = &str> {
    let is_comment = |line: &str| match line.strip_prefix('#') {
        Some(rest) => !["!", "include", "tryinclude", "exec"]
            .iter()
            .any(|word| rest.starts_with(word)),
        None => line.is_empty() || line.starts_with(';'),
    };
    text.trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim_end)
        .filter(move |line| !is_comment(line.trim_start()))
}

fn read(place: &Place) -> io::Result<Look> {
    let access = place.access();
    let (owner, mode) = (format!("{}:{}", access.user, access.group), access.mode);
    let mut bytes = Vec::new();
    match place.kind() {
        None => return Ok(Look::Missing),
        Some(Kind::Directory) => return Ok(Look::Directory { owner, mode }),
        Some(Kind::Link) => {
            return Ok(Look::Link(place.target()?.to_string_lossy().into_owned()));
        }
        Some(Kind::File) => place
            .reader()?
            .take(place.facts.len().min(READ_BYTES_MAX))
            .read_to_end(&mut bytes)?,
    };
    let is_program = bytes.starts_with(b"\x7fELF");
    let rest_bytes = place.facts.len().saturating_sub(READ_BYTES_MAX);
    let short = |bytes: &[u8]| format!("{:.16}+{rest_bytes}", Sum::of(bytes).0);
    let (sum, nameless_sum) = match str::from_utf8(&bytes) {
        Ok(text) => {
            let text = Vec::from_iter(effective_lines(text)).join("\n");
            let host = nix::unistd::gethostname()?.to_string_lossy().into_owned();
            let name = host.split('.').next().unwrap_or_default();
            let pieces = text.split_inclusive(|c: char| !c.is_alphanumeric() && c != '-');
            let nameless = pieces.map(|piece| {
                piece
                    .strip_prefix(name)
                    .filter(|end| !end.starts_with(|c: char| c.is_alphanumeric() || c == '-'))
                    .map_or(["", piece], |end| ["\0", end])
            });
            (
                short(text.as_bytes()),
                short(String::from_iter(nameless.flatten()).as_bytes()),
            )
        }
        Err(_) => {
            let sum = short(&bytes);
            (sum.clone(), sum)
        }
    };
    Ok(Look::File {
        sum,
        nameless_sum,
        is_program,
        owner,
        mode,
    })
}

/// A file's inode, its size, and the time of its last change.
pub(super) type Stamp = (u64, u64, i64, i64);

pub(super) fn stamp(place: &Place) -> Stamp {
    (
        place.facts.ino(),
        place.facts.len(),
        place.facts.ctime(),
        place.facts.ctime_nsec(),
    )
}

/// Reads a file only if it has changed.
#[derive(Default)]
pub(super) struct Looks(HashMap<PathBuf, (Stamp, Look)>);

impl Looks {
    pub(super) fn at(&mut self, path: &Path) -> io::Result<Look> {
        let Some(place) = Place::open(path)? else {
            return Ok(Look::Missing);
        };
        if let Some((_, look)) = self
            .0
            .get(path)
            .filter(|(known, _)| *known == stamp(&place))
        {
            return Ok(look.clone());
        }
        if self.0.len() > 2 * FILES_MAX {
            self.0.clear();
        }
        let remember = |look: &Look| {
            drop(
                self.0
                    .insert(path.to_owned(), (stamp(&place), look.clone())),
            )
        };
        read(&place).inspect(remember)
    }
}
