//! The membership of a resource: which nodes vote, and whose journals count for commits.
//!
//! Only committed records change the membership (protocol M1 to M6). Records, reports and the
//! superblock all use the same encoding.

use arrayvec::ArrayVec;

use crate::layout::{Field, Flag, List, Place};
use crate::types::*;

/// The most bytes of a node's name.
pub const NAME_BYTES_MAX: usize = 63;

/// The name of a node or of a volume: 1 to [`NAME_BYTES_MAX`] bytes.
pub type Name = arrayvec::ArrayString<NAME_BYTES_MAX>;

/// One node's entry in the membership. Two incarnations of a node count as two nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standing {
    /// The node's name.
    pub name: Name,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// Whether the node votes.
    pub voter: bool,
    /// Whether the node's journal counts for commits.
    pub member: bool,
    /// Whether the node waits to be admitted, which happens once its log has caught up with the
    /// Primary's (protocol D4, M4).
    pub joining: bool,
    /// Whether the node was dropped with a confirmed stop in place of its vote (protocol F0). Such
    /// a node returns automatically.
    pub stopped: bool,
}

impl Standing {
    /// Returns the standing of a voter, which is also a member if `member` is set.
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

    /// Returns whether the node is a voter or a member.
    #[must_use]
    pub fn counts(&self) -> bool {
        self.voter || self.member
    }

    /// Returns whether the Primary sends the log to this incarnation. It does unless an operator
    /// has dropped the node.
    #[must_use]
    pub fn is_fed(&self) -> bool {
        self.counts() || self.joining || self.stopped
    }
}

/// The membership: which nodes vote, and whose journals count for commits.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterConfig {
    /// Rises by one with each change.
    pub version: u64,
    /// The resource's feature level. Every voter and member supports it, and an operator has
    /// confirmed that no older version will join.
    pub level: u16,
    /// The nodes.
    pub nodes: ArrayVec<Standing, NODES_MAX>,
}

/// A config, and the record that introduced it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigAt {
    /// The epoch or membership record.
    pub at: RecordId,
    /// The config.
    pub config: ClusterConfig,
}

/// Returns the size of a majority of `n` nodes: `floor(n/2) + 1`.
#[must_use]
pub fn majority(n: usize) -> usize {
    n / 2 + 1
}

impl ClusterConfig {
    /// Returns the number of voters.
    #[must_use]
    pub fn voters(&self) -> usize {
        self.nodes.iter().filter(|n| n.voter).count()
    }

    /// Returns the number of members.
    #[must_use]
    pub fn members(&self) -> usize {
        self.nodes.iter().filter(|n| n.member).count()
    }

    /// The standing of an incarnation, if it has one.
    #[must_use]
    #[inline]
    pub fn standing(&self, incarnation: Incarnation) -> Option<&Standing> {
        self.nodes.iter().find(|n| n.incarnation == incarnation)
    }

    /// Returns the entry with this name, whatever its incarnation.
    #[must_use]
    pub fn entry(&self, name: &str) -> Option<&Standing> {
        self.nodes.iter().find(|n| n.name.as_str() == name)
    }

    /// Returns the next version of the config, with `standing` replacing any entry of the same
    /// name. Returns `None` if there is no room for another node.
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

    /// Returns a copy without any entry for `name`. The version is unchanged.
    #[must_use]
    pub fn without(&self, name: &str) -> Self {
        let mut next = self.clone();
        next.nodes.retain(|n| n.name.as_str() != name);
        next
    }

    /// Returns the next version of the config, with the feature level `level`.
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
    /// Returns whether a decoded config is well-formed.
    fn is_valid(&self) -> bool {
        let is_sound = |(index, node): (usize, &Standing)| {
            let listed = |n: &Standing| n.name == node.name || n.incarnation == node.incarnation;
            // Counting, joining and stopped are mutually exclusive.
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

/// The place of a name: the offsets of its length byte and its text.
pub(crate) struct NameAt {
    pub(crate) length: usize,
    pub(crate) text: usize,
}

impl Place<Name> for NameAt {
    fn put(&self, name: &Name, out: &mut [u8]) {
        out[self.length] = u8::try_from(name.len()).expect("a name has at most 63 bytes");
        out[self.text..][..name.len()].copy_from_slice(name.as_bytes());
    }

    /// Rejects names that a config file cannot contain, because names are shown to users and used
    /// in file names.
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

/// The place of a config whose record id is stored at a separate offset.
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
