//! The membership of a resource: who votes, and whose journals count. It is changed by committed records only
//! (protocol M1 to M6), so it has a raw form that goes into records, reports and the superblock alike.

use arrayvec::ArrayVec;

use crate::layout::{Field, Flag, List, Place};
use crate::types::*;

/// The most bytes of a node's name.
pub const NAME_BYTES_MAX: usize = 63;

/// The name of a node or of a volume: 1 to [`NAME_BYTES_MAX`] bytes.
pub type Name = arrayvec::ArrayString<NAME_BYTES_MAX>;

/// One node's standing. Two incarnations of a node are two nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standing {
    /// The node's name.
    pub name: Name,
    /// Which life of its disks.
    pub incarnation: Incarnation,
    /// Whether it votes.
    pub voter: bool,
    /// Whether its journal counts.
    pub member: bool,
    /// It does not count yet, and is admitted as soon as its log has reached the Primary's (protocol D4, M4).
    pub joining: bool,
    /// It does not count: a confirmed stop stood for its vote when it was dropped (protocol F0). It returns by itself.
    pub stopped: bool,
}

impl Standing {
    /// A node that votes, and whose journal counts if it is to be a member.
    #[must_use]
    pub fn full(name: Name, incarnation: Incarnation, member: bool) -> Self {
        Self {
            name,
            incarnation,
            voter: true,
            member,
            joining: false,
            stopped: false,
        }
    }

    /// Whether it counts for something.
    #[must_use]
    pub fn counts(&self) -> bool {
        self.voter || self.member
    }

    /// Whether it is known by its present life, and not dropped by an operator for good: such a node is given the log.
    #[must_use]
    pub fn is_fed(&self) -> bool {
        self.counts() || self.joining || self.stopped
    }
}

/// Who votes and whose journals count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterConfig {
    /// Rises by one with each change.
    pub version: u64,
    /// The feature level that the resource has: every node that counts knows it, and an operator has said that no older one will come.
    pub level: u16,
    /// The nodes.
    pub nodes: ArrayVec<Standing, NODES_MAX>,
}

/// A config and the record that brought it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigAt {
    /// The epoch or membership record.
    pub at: RecordId,
    /// The config.
    pub config: ClusterConfig,
}

/// `floor(n/2) + 1`.
#[must_use]
pub fn majority(n: usize) -> usize {
    n / 2 + 1
}

impl ClusterConfig {
    /// How many vote.
    #[must_use]
    pub fn voters(&self) -> usize {
        self.nodes.iter().filter(|n| n.voter).count()
    }

    /// How many journals count.
    #[must_use]
    pub fn members(&self) -> usize {
        self.nodes.iter().filter(|n| n.member).count()
    }

    /// The standing of an incarnation, if it has one.
    #[must_use]
    pub fn standing(&self, incarnation: Incarnation) -> Option<&Standing> {
        self.nodes.iter().find(|n| n.incarnation == incarnation)
    }

    /// The entry of a node, whichever life of it that is.
    #[must_use]
    pub fn entry(&self, name: &str) -> Option<&Standing> {
        self.nodes.iter().find(|n| n.name.as_str() == name)
    }

    /// The next version of it, in which a node stands as this says, in place of whatever was there under its name. `None` if
    /// there is no room for another node.
    #[must_use]
    pub fn with(&self, standing: Standing) -> Option<Self> {
        let mut next = self.clone();
        next.version += 1;
        match next.nodes.iter_mut().find(|n| n.name == standing.name) {
            Some(entry) => *entry = standing,
            None => {
                next.nodes.try_push(standing).ok()?;
                next.nodes.sort_by_key(|n| n.name);
            }
        }
        Some(next)
    }

    /// It without a node, of which nothing is known any more then.
    #[must_use]
    pub fn without(&self, name: &str) -> Self {
        let mut next = self.clone();
        next.nodes.retain(|n| n.name.as_str() != name);
        next
    }

    /// The next version of it, with another feature level.
    #[must_use]
    pub fn at_level(&self, level: u16) -> Self {
        Self {
            version: self.version + 1,
            level,
            ..self.clone()
        }
    }

    /// Whether this incarnation's journal counts.
    #[must_use]
    pub fn is_member(&self, incarnation: Incarnation) -> bool {
        self.standing(incarnation).is_some_and(|n| n.member)
    }

    /// Whether this incarnation votes.
    #[must_use]
    pub fn is_voter(&self, incarnation: Incarnation) -> bool {
        self.standing(incarnation).is_some_and(|n| n.voter)
    }
}

layout!(Standing: 88 {
    name: NameAt { length: 0, text: 9 },
    incarnation: 72,
    voter: Flag(1, 1),
    member: Flag(1, 2),
    joining: Flag(1, 4),
    stopped: Flag(1, 8),
});

layout!(ClusterConfig: 720 {
    version: 0,
    level: 10,
    nodes: List { length_at: 8, items_at: 16 },
} if is_valid);

layout!(ConfigAt: 736 { at: 0, config: 16 });

impl ClusterConfig {
    /// Whether a record can carry it.
    fn is_valid(&self) -> bool {
        let is_sound = |(index, node): (usize, &Standing)| {
            let listed = |n: &Standing| n.name == node.name || n.incarnation == node.incarnation;
            // What counts already neither joins nor is stopped, and no node is both.
            let states = [node.counts(), node.joining, node.stopped];
            !node.name.is_empty()
                && node.incarnation != Incarnation(0)
                && !self.nodes[..index].iter().any(listed)
                && states.iter().filter(|state| **state).count() <= 1
        };
        (1..=NUMBER_MAX).contains(&self.version)
            && self.nodes.iter().enumerate().all(is_sound)
            && self.voters() > 0
            && self.members() > 0
    }
}

/// A name whose length and text are at these places.
pub(crate) struct NameAt {
    pub(crate) length: usize,
    pub(crate) text: usize,
}

impl Place<Name> for NameAt {
    fn put(&self, name: &Name, out: &mut [u8]) {
        out[self.length] = u8::try_from(name.len()).expect("a name has at most 63 bytes");
        out[self.text..][..name.len()].copy_from_slice(name.as_bytes());
    }

    /// People read names, and files have them: one that no config can have is refused.
    fn get(&self, bytes: &[u8]) -> Option<Name> {
        let length = usize::from(*bytes.get(self.length)?);
        let text = std::str::from_utf8(bytes.get(self.text..)?.get(..length)?).ok()?;
        let is_known = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
        Name::from(text).ok().filter(|_| text.bytes().all(is_known))
    }
}

impl Field for Name {
    const BYTES: usize = 1 + NAME_BYTES_MAX;

    fn write(&self, out: &mut [u8]) {
        NameAt { length: 0, text: 1 }.put(self, out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        NameAt { length: 0, text: 1 }.get(bytes)
    }
}

/// A config apart from the name of its record.
pub(crate) struct ConfigParts {
    pub(crate) at: usize,
    pub(crate) config: usize,
}

impl Place<ConfigAt> for ConfigParts {
    fn put(&self, config: &ConfigAt, out: &mut [u8]) {
        self.at.put(&config.at, out);
        self.config.put(&config.config, out);
    }

    fn get(&self, bytes: &[u8]) -> Option<ConfigAt> {
        Some(ConfigAt {
            at: self.at.get(bytes)?,
            config: self.config.get(bytes)?,
        })
    }
}

#[cfg(test)]
mod tests;
