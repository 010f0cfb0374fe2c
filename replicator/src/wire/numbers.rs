//! Translates node numbers between peers.
//!
//! Frames identify a node by its index in the config, sorted by name. While a node is being added,
//! two hosts' configs differ, and so do their numbers. Each hello therefore lists the sender's
//! nodes by number, and the receiver translates the numbers in that sender's frames.

use crate::layout::Field;
use crate::types::*;

/// The nodes of a config by number, as a hello encodes them: a 24-bit checksum of each name, and a
/// bit for each witness. The list is all zeroes if the sender omits it. The two configs must then
/// be equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeList {
    sums: [u32; NODES_MAX],
    witnesses: u8,
}

impl NodeList {
    /// Builds the list from pairs of name and witness flag. An empty name stands for a removed node
    /// that still occupies its number.
    #[must_use]
    pub fn new<'a>(nodes: impl IntoIterator<Item = (&'a str, bool)>) -> Self {
        let mut list = Self::default();
        for (number, (name, is_witness)) in nodes.into_iter().take(NODES_MAX).enumerate() {
            if name.is_empty() {
                continue;
            }
            list.sums[number] = (crc32fast::hash(name.as_bytes()) & 0xff_ffff).max(1);
            list.witnesses |= u8::from(is_witness) << number;
        }
        list
    }

    /// Returns the translation from the numbers of `theirs` to those of this list. Returns `None`
    /// if a node has different roles in the two lists, if two names have the same checksum, or if
    /// either list is empty.
    #[must_use]
    pub fn translate(&self, theirs: &Self) -> Option<Numbers> {
        let known = |list: &Self| list.sums.iter().filter(|s| **s != 0).count();
        let mut numbers = Numbers([None; NODES_MAX]);
        for (at, sum) in theirs.sums.iter().enumerate().filter(|(_, s)| **s != 0) {
            let mut own = (0..NODES_MAX).filter(|n| self.sums[*n] == *sum);
            let (own, other) = (own.next(), own.next());
            let twice = theirs.sums.iter().filter(|s| *s == sum).count() > 1;
            let Some(own) = own else { continue };
            if other.is_some() || twice || self.witnesses >> own & 1 != theirs.witnesses >> at & 1 {
                return None;
            }
            numbers.0[at] = Some(NodeId(own as u8));
        }
        (known(self) > 0 && known(theirs) > 0).then_some(numbers)
    }
}

/// Three bytes for each name's checksum, then one byte of witness bits.
impl Field for NodeList {
    const BYTES: usize = 3 * NODES_MAX + 1;

    fn write(&self, out: &mut [u8]) {
        for (out, sum) in out.chunks_exact_mut(3).zip(self.sums) {
            out.copy_from_slice(&sum.to_le_bytes()[..3]);
        }
        out[Self::BYTES - 1] = self.witnesses;
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut list = Self {
            witnesses: *bytes.get(Self::BYTES - 1)?,
            ..Self::default()
        };
        for (sum, bytes) in list.sums.iter_mut().zip(bytes.chunks_exact(3)) {
            *sum = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
        }
        Some(list)
    }
}

/// The translation from a peer's node numbers to this node's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Numbers([Option<NodeId>; NODES_MAX]);

impl Default for Numbers {
    /// Returns the identity translation.
    fn default() -> Self {
        Self(std::array::from_fn(|n| Some(NodeId(n as u8))))
    }
}

impl Numbers {
    /// Merges this translation with a `later` one, which the peer sent after its config changed. A
    /// process never renumbers its nodes, so a conflict means that the peer has restarted, and
    /// yields `None`.
    #[must_use]
    pub fn and_later(&self, later: &Self) -> Option<Self> {
        let mut all = *self;
        for (known, new) in all.0.iter_mut().zip(later.0) {
            match (*known, new) {
                (Some(a), Some(b)) if a != b => return None,
                (None, new) => *known = new,
                _ => {}
            }
        }
        Some(all)
    }

    /// Translates one of the peer's node numbers. Returns `None` if that node is not in this node's
    /// config.
    #[must_use]
    pub fn of(&self, theirs: NodeId) -> Option<NodeId> {
        self.0.get(usize::from(theirs.0)).copied().flatten()
    }

    /// Translates a bit mask of the peer's node numbers.
    #[must_use]
    pub fn of_bits(&self, theirs: u8) -> u8 {
        let named = (0..NODES_MAX as u8).filter(|n| theirs >> n & 1 == 1);
        let own = named.filter_map(|n| self.of(NodeId(n)));
        own.fold(0, |bits, node| bits | 1 << node.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(names: &[&str]) -> NodeList {
        NodeList::new(
            names
                .iter()
                .map(|n| (n.trim_end_matches('*'), n.ends_with('*'))),
        )
    }

    #[test]
    fn an_inserted_node_shifts_the_later_numbers() {
        let (old, new) = (list(&["a", "c", "w*"]), list(&["a", "b", "c", "w*"]));
        let numbers = old.translate(&new).unwrap();
        let all = [0, 1, 2, 3, 4].map(|n| numbers.of(NodeId(n)).map(|n| n.0));
        assert_eq!(all, [Some(0), None, Some(1), Some(2), None]);
        assert_eq!(numbers.of_bits(0b1110), 0b110);
        let back = new.translate(&old).unwrap();
        assert_eq!(back.of(NodeId(2)), Some(NodeId(3)));
        assert_eq!(
            new.translate(&new),
            Some(Numbers(std::array::from_fn(|n| {
                (n < 4).then_some(NodeId(n as u8))
            })))
        );
        let mut bytes = [0; NodeList::BYTES];
        new.write(&mut bytes);
        assert_eq!(NodeList::read(&bytes), Some(new));
    }

    #[test]
    fn a_peer_may_add_numbers_but_not_change_them() {
        let own = list(&["a", "b", "c", "d"]);
        let at_first = own.translate(&list(&["a", "c"])).unwrap();
        let of = |n: Option<Numbers>, theirs| n.and_then(|n| n.of(NodeId(theirs))).map(|n| n.0);
        let added = at_first.and_later(&own.translate(&list(&["a", "c", "b"])).unwrap());
        assert_eq!((of(added, 1), of(added, 2)), (Some(2), Some(1)));
        // A node that the peer has removed keeps its number.
        let gone = added
            .unwrap()
            .and_later(&own.translate(&list(&["a", "", "b"])).unwrap());
        assert_eq!(gone, added);
        let restarted = own.translate(&list(&["a", "b", "c"])).unwrap();
        assert_eq!(at_first.and_later(&restarted), None);
    }

    #[test]
    fn translation_fails_for_conflicting_or_empty_lists() {
        assert_eq!(list(&["a", "b"]).translate(&list(&["a", "b*"])), None);
        assert_eq!(list(&["a", "b"]).translate(&NodeList::default()), None);
        assert_eq!(NodeList::default().translate(&list(&["a"])), None);
        assert_eq!(list(&["a"]).translate(&list(&["a", "a"])), None);
    }
}
