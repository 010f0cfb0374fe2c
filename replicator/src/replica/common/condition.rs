//! The conditions that a node can be in, and the table of actions that each one forbids.
//!
//! A node can be in several conditions at once: it may stop while its journal is damaged. An action
//! is allowed only if none of them forbids it. A node in no condition is running and has usable
//! data. `Replica::conditions` computes the set, and `docs/internals/protocol.md` names the rule
//! behind each entry of the table.

/// A state that restricts a node. If several forbid an action, the refusal names the first one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    /// A durable write failed, or the data broke an invariant. Only a restart ends this condition.
    Failed,
    /// The node votes and keeps no data.
    Witness,
    /// The node is a witness, and a node of its history was promoted by force.
    Withholding,
    /// The node is about to stop, and waits for the Primary to drop it.
    Departing,
    /// The node is draining its journal before the process exits.
    Stopping,
    /// The node is discarding its data to become a new incarnation.
    Invalidating,
    /// The node is writing a new history or incarnation to its superblock.
    Forking,
    /// The node has no config and no record.
    Blank,
    /// A store is not the one that this node wrote. Implies `Inconsistent`.
    ForeignStores,
    /// The stores match no point in the log: a resync writes directly to them, or they are a seed.
    Inconsistent,
    /// A complete resync is being copied from the stage to the stores.
    Merging,
    /// The log lacks records that this node acknowledged.
    Damaged,
    /// A resync of any kind is unfinished.
    Resyncing,
    /// The Primary's journal no longer has the records that this node lacks.
    Outdated,
}

/// Something that a node does only in some conditions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Accept a connection to a peer.
    Connect,
    /// Promise an epoch to a peer.
    Vote,
    /// Follow a Primary: support its lease, and store its configs and reservations.
    Follow,
    /// Start a promotion.
    Campaign,
    /// Win a promotion.
    Lead,
    /// Be promoted by force.
    Force,
    /// Start a fence, an unfence or a failover.
    Fence,
    /// Process the batches that a Primary has sent.
    TakeRecords,
    /// Start a resync.
    Resync,
    /// Send the contents of blocks to a peer.
    ServeBlocks,
    /// Start a verification, or take part in one.
    Verify,
    /// As Primary, change the membership or the volumes, or hold writes.
    Administer,
    /// Discard this node's data.
    Invalidate,
    /// Save a summary of the checksums for the next start.
    Summarize,
}

impl Condition {
    const ALL: [Self; 14] = [
        Self::Failed,
        Self::Witness,
        Self::Withholding,
        Self::Departing,
        Self::Stopping,
        Self::Invalidating,
        Self::Forking,
        Self::Blank,
        Self::ForeignStores,
        Self::Inconsistent,
        Self::Merging,
        Self::Damaged,
        Self::Resyncing,
        Self::Outdated,
    ];

    /// The table: the actions that this condition forbids.
    #[rustfmt::skip]
    const fn forbids(self) -> &'static [Action] {
        use Action::*;
        match self {
            Self::Failed => &[
                Connect, Vote, Follow, Campaign, Lead, Force, Fence, TakeRecords, Resync,
                ServeBlocks, Verify, Administer, Invalidate, Summarize,
            ],
            Self::Witness => &[
                Campaign, Lead, Force, TakeRecords, Resync, ServeBlocks, Verify,
                Invalidate, Summarize,
            ],
            Self::Departing => &[
                Vote, Campaign, Lead, Force, Fence, Verify, Invalidate,
            ],
            Self::Stopping => &[
                Vote, Campaign, Lead, Force, Fence, TakeRecords, Verify, Administer,
                Invalidate,
            ],
            Self::Withholding   => &[Vote, Follow, Fence],
            Self::Invalidating  => &[Connect, Vote, Campaign, Force, Fence],
            Self::Forking       => &[Connect, Vote, Fence, Verify],
            Self::Blank         => &[Force, Fence, ServeBlocks, Verify],
            Self::ForeignStores => &[Resync],
            Self::Inconsistent  => &[Lead, Force, ServeBlocks],
            Self::Merging       => &[Vote, Lead, Force, ServeBlocks],
            Self::Damaged       => &[Lead, ServeBlocks, Verify],
            Self::Resyncing     => &[Verify, Summarize],
            Self::Outdated      => &[],
        }
    }

    /// The reason to give an operator, unless the command has more specific advice.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Failed => "this node has failed",
            Self::Witness => "this node is a witness and has no data",
            Self::Withholding => "this witness withholds its vote after a forced promotion",
            Self::Departing | Self::Stopping => "this node is stopping",
            Self::Invalidating => "this node is discarding its data",
            Self::Forking => "a forced promotion is in progress on this node",
            Self::Blank => "this node has no data yet",
            Self::ForeignStores
            | Self::Inconsistent
            | Self::Merging
            | Self::Damaged
            | Self::Resyncing
            | Self::Outdated => "this node is behind: wait until it has caught up",
        }
    }

    const fn bit(self) -> u16 {
        1 << self as u16
    }
}

/// For each action, the bits of the conditions that forbid it. Computed from the table at compile
/// time, because the data path asks in every turn.
const FORBIDDEN_BY: [u16; Action::Summarize as usize + 1] = {
    let mut masks = [0; _];
    let mut row = 0;
    while row < Condition::ALL.len() {
        let condition = Condition::ALL[row];
        let mut cell = 0;
        while cell < condition.forbids().len() {
            masks[condition.forbids()[cell] as usize] |= condition.bit();
            cell += 1;
        }
        row += 1;
    }
    masks
};

/// The conditions that a node is in. The default is the empty set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Conditions(u16);

impl Conditions {
    /// Collects the conditions for which `applies` returns true.
    #[inline(always)]
    pub(crate) fn from_fn(applies: impl Fn(Condition) -> bool) -> Self {
        // The data path asks in every turn, and a loop would cost several times as much.
        macro_rules! bits {
            ($($row:literal)+) => {{
                const { assert!([$($row),+].len() == Condition::ALL.len()) };
                0 $(| if applies(Condition::ALL[$row]) { Condition::ALL[$row].bit() } else { 0 })+
            }};
        }
        Self(bits!(0 1 2 3 4 5 6 7 8 9 10 11 12 13))
    }

    pub(crate) fn has(self, condition: Condition) -> bool {
        self.0 & condition.bit() != 0
    }

    #[inline]
    pub(crate) fn allow(self, action: Action) -> bool {
        self.0 & FORBIDDEN_BY[action as usize] == 0
    }

    /// Whether the node is in no condition, apart from being a witness.
    pub(crate) fn are_normal(self) -> bool {
        self.0 & !Self::from_fn(|c| c == Condition::Witness).0 == 0
    }

    /// Returns the first condition that forbids `action`, or `None` if the action is allowed.
    pub(crate) fn obstacle_to(self, action: Action) -> Option<Condition> {
        let obstacles = Self(self.0 & FORBIDDEN_BY[action as usize]);
        Condition::ALL.into_iter().find(|c| obstacles.has(*c))
    }

    /// Whether the stores are inconsistent and the resync that will repair them is incomplete. The
    /// log takes no records until the resync is complete (C3).
    pub(crate) fn await_in_place_resync(self) -> bool {
        self.has(Condition::Inconsistent) && !self.has(Condition::Merging)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_one_condition_is_enough_to_forbid_an_action() {
        let stopping = Conditions::from_fn(|c| c == Condition::Stopping);
        assert!(stopping.allow(Action::ServeBlocks));

        let both = Conditions::from_fn(|c| matches!(c, Condition::Stopping | Condition::Damaged));
        assert!(!both.allow(Action::ServeBlocks));
        assert_eq!(
            both.obstacle_to(Action::ServeBlocks),
            Some(Condition::Damaged)
        );
        assert_eq!(both.obstacle_to(Action::Verify), Some(Condition::Stopping));
        assert_eq!(both.obstacle_to(Action::Connect), None);
    }

    #[test]
    fn the_protocol_page_has_the_same_table() {
        let page = include_str!("../../../../docs/internals/protocol.md");
        for condition in Condition::ALL {
            let start = format!("| `{condition:?}` |");
            let row = page.lines().find(|line| line.starts_with(&start));
            let cell = row.expect(&start).rsplit('|').nth(1).unwrap();
            let mut documented: Vec<_> = cell.split('`').skip(1).step_by(2).collect();
            let mut forbidden: Vec<_> = condition
                .forbids()
                .iter()
                .map(|a| format!("{a:?}"))
                .collect();
            documented.sort_unstable();
            forbidden.sort_unstable();
            assert_eq!(documented, forbidden, "{condition:?}");
        }
    }
}
