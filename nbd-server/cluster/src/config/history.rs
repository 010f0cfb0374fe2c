//! The configs that `replctl adjust --all` has given to a host, as checksums. They distinguish a host
//! that has only missed a change from a host with edits of its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Config, compare};

/// A host that misses more changes than this counts as edited.
const ENTRIES_MAX: usize = 64;

/// A checksum of a config's settings. Comments and the order of keys do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(u32);

impl Digest {
    /// Returns the checksum of a config's text.
    #[must_use]
    pub fn of(text: &str) -> Self {
        Self::of_sections(&compare::checksums(text))
    }

    /// Returns the same from the checksums of the top-level keys, which released hosts report too.
    #[must_use]
    pub fn of_sections(sections: &BTreeMap<String, u32>) -> Self {
        Self(crc32fast::hash(
            &serde_json::to_vec(sections).unwrap_or_default(),
        ))
    }
}

/// Checksums, the oldest first. Each has a serial number, because a change can be taken back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History(Vec<(u64, Digest)>);

impl History {
    /// Returns the history's file, which is beside the config because a new host has no `data_dir`.
    #[must_use]
    pub fn path(config_file: &Path) -> PathBuf {
        config_file.with_extension("history")
    }

    pub(crate) fn load(config_file: &Path) -> Self {
        Self::parse(&Config::read(&Self::path(config_file)).unwrap_or_default())
    }

    /// Returns an empty history for a damaged file.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_default()
    }

    /// Returns the checksum of the newest config.
    #[must_use]
    pub fn newest(&self) -> Option<Digest> {
        self.0.last().map(|(_, digest)| *digest)
    }

    /// Adds a config, unless it is the newest one already.
    pub fn push(&mut self, digest: Digest) {
        if self.newest() != Some(digest) {
            let number = self.0.last().map_or(1, |(last, _)| last.wrapping_add(1));
            self.0.push((number, digest));
            self.0.drain(..self.0.len().saturating_sub(ENTRIES_MAX));
        }
    }

    /// Whether a host with the history `other` and this `file` has no change that this history lacks.
    #[must_use]
    pub fn covers(&self, other: &Self, file: Digest) -> bool {
        let is_earlier = |entry: &&(u64, Digest)| other.0.last().is_some_and(|last| last != *entry);
        self.0
            .iter()
            .skip_while(is_earlier)
            .any(|(_, digest)| *digest == file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_without_changes_of_its_own_is_covered() {
        let history = |digests: &[u32]| {
            let mut history = History::default();
            digests.iter().for_each(|n| history.push(Digest(*n)));
            history
        };
        let covers =
            |other: &[u32], file| history(&[1, 2, 3]).covers(&history(other), Digest(file));
        assert!(covers(&[], 1) && covers(&[1, 2], 2) && covers(&[1], 2));
        assert!(!covers(&[1, 2], 9), "an edit");
        assert!(!covers(&[1, 2], 1), "an edit that takes a change back");
        assert!(!covers(&[1, 2, 3, 2], 2), "a newer config");
        assert!(!covers(&[1, 9], 9), "each host was off during a change");
    }
}
