//! A fixed-capacity slab whose keys include a generation, so that a stale key finds nothing.

/// A table with a fixed number of slots, which allocates only when it is created.
#[derive(Debug)]
pub struct Slab<T> {
    slots: Vec<Slot<T>>,
    /// The number of slots at the front that were ever occupied. A search ends there.
    used: usize,
    free: Vec<u32>,
    index_bits: u32,
}

#[derive(Debug)]
struct Slot<T> {
    generation: u32,
    value: Option<T>,
}

impl<T> Slab<T> {
    /// Creates an empty slab with `capacity` slots.
    pub fn new(capacity: usize) -> Self {
        let count = u32::try_from(capacity).expect("a slab has few slots");
        Self {
            slots: (0..capacity)
                .map(|_| Slot {
                    generation: 0,
                    value: None,
                })
                .collect(),
            used: 0,
            free: (0..count).rev().collect(),
            index_bits: count.next_power_of_two().ilog2().max(1),
        }
    }

    /// Returns whether all slots are occupied.
    pub fn is_full(&self) -> bool {
        self.free.is_empty()
    }

    /// Returns the number of free slots.
    pub fn free_places(&self) -> usize {
        self.free.len()
    }

    /// Returns the number of occupied slots.
    pub fn taken_places(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Returns whether all slots are free.
    pub fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    /// Inserts a value and returns its key. Returns `None` and drops the value if the slab is full.
    pub fn insert(&mut self, value: T) -> Option<u32> {
        let index = self.free.pop()?;
        self.used = self.used.max(index as usize + 1);
        let slot = &mut self.slots[index as usize];
        slot.value = Some(value);
        Some(slot.generation << self.index_bits | index)
    }

    /// Removes and returns the value for `key`.
    pub fn remove(&mut self, key: u32) -> Option<T> {
        let index = self.index(key)?;
        let slot = &mut self.slots[index];
        let value = slot.value.take()?;
        // Wrap the generation at the number of bits that fit into a key.
        slot.generation = (slot.generation + 1) & (u32::MAX >> self.index_bits);
        self.free.push(index as u32);
        Some(value)
    }

    /// Returns the value for `key`, or `None` if the key is stale.
    pub fn get(&self, key: u32) -> Option<&T> {
        self.slots[self.index(key)?].value.as_ref()
    }

    /// Returns the value for `key` mutably, or `None` if the key is stale.
    pub fn get_mut(&mut self, key: u32) -> Option<&mut T> {
        let index = self.index(key)?;
        self.slots[index].value.as_mut()
    }

    /// Iterates over all keys and values.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        (0_u32..)
            .zip(&self.slots[..self.used])
            .filter_map(|(index, slot)| {
                let value = slot.value.as_ref()?;
                Some((slot.generation << self.index_bits | index, value))
            })
    }

    /// Iterates over all keys and mutable values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut T)> {
        let bits = self.index_bits;
        (0_u32..)
            .zip(&mut self.slots[..self.used])
            .filter_map(move |(index, slot)| {
                let value = slot.value.as_mut()?;
                Some((slot.generation << bits | index, value))
            })
    }

    /// Returns the key of the first value that satisfies `predicate`.
    pub fn find(&self, predicate: impl Fn(&T) -> bool) -> Option<u32> {
        let mut found = self.iter().filter(|(_, value)| predicate(value));
        found.next().map(|(key, _)| key)
    }

    fn index(&self, key: u32) -> Option<usize> {
        let index = (key & !(u32::MAX << self.index_bits)) as usize;
        let slot = self.slots.get(index)?;
        (slot.generation == key >> self.index_bits).then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_key_finds_nothing() {
        let mut slab = Slab::new(3);
        let keys: Vec<u32> = (0..3).map(|n| slab.insert(n).unwrap()).collect();
        assert!(slab.insert(9).is_none() && slab.is_full());
        assert_eq!(slab.remove(keys[1]), Some(1));
        let new = slab.insert(7).unwrap();
        assert_ne!(new, keys[1]);
        assert_eq!(slab.get(keys[1]), None);
        assert_eq!(slab.remove(keys[1]), None);
        assert_eq!(slab.get(new), Some(&7));
        assert_eq!(slab.iter().count(), 3);
    }

    #[test]
    fn a_slab_with_one_slot_can_be_reused() {
        let mut slab = Slab::new(1);
        for n in 0..100 {
            let key = slab.insert(n).unwrap();
            assert_eq!(slab.remove(key), Some(n));
        }
        assert!(slab.is_empty());
    }
}
