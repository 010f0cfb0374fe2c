//! The set of a node's foreign stores.

/// A node's foreign stores, as bit masks over the slots of the volume table. These stores are
/// neither read nor written until an operator accepts them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Strange {
    /// The stores that hold data that this node did not write.
    pub other: u16,
    /// The stores that do not exist.
    pub missing: u16,
}

impl Strange {
    /// Returns whether any store is foreign or missing.
    #[must_use]
    pub fn any(self) -> bool {
        self != Self::default()
    }
}
