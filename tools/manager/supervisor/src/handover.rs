//! This node's part in a planned move: the Primary stops the service, the target requests promotion
//! at once, and all other nodes wait for the target.

use std::time::Duration;

use crate::time::Streak;
use crate::{Moment, Move, NodeView};

/// How long the other nodes wait for a target that is connected but does not become Primary.
const TARGET_WAIT: Duration = Duration::from_secs(10);

/// The effect of the planned move on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Duty {
    /// The usual rules apply.
    None,
    /// Stop the service and demote the node, for this target.
    Release(String),
    /// Go first, even if the service failed here recently.
    TakeOver,
    /// Do not request promotion.
    Wait,
}

#[derive(Clone, Default)]
pub(crate) struct Handover {
    /// The move that was last observed.
    known: Option<Move>,
    /// The newest epoch in which a Primary was seen.
    primary_epoch: u64,
    /// The time for which the target could have been promoted.
    vacancy: Streak,
}

impl Handover {
    pub(crate) fn timer(&self) -> Option<Moment> {
        self.vacancy.timer()
    }

    pub(crate) fn duty(
        &mut self,
        planned: Option<&Move>,
        me: &str,
        node: &NodeView,
        now: Moment,
    ) -> Duty {
        if node.primary.is_some() {
            self.primary_epoch = node.epoch;
        }
        if self.known.as_ref() != planned {
            (self.known, self.vacancy) = (planned.cloned(), Streak::default());
        }
        let Some(planned) = planned.filter(|planned| self.primary_epoch <= planned.epoch) else {
            return Duty::None;
        };
        let is_late = self.vacancy.lasts(node.is_vacant(), TARGET_WAIT, now);
        let is_alive = node
            .peers
            .iter()
            .any(|peer| peer.name == planned.to && peer.is_connected);
        match (planned.to == me, node.is_primary) {
            (true, false) => Duty::TakeOver,
            (false, true) if planned.has_begun => Duty::Release(planned.to.clone()),
            (false, false) if is_alive && !is_late => Duty::Wait,
            _ => Duty::None,
        }
    }
}
