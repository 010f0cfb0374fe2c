//! This node's part in a planned move: the Primary stops the service, the target requests promotion
//! at once, and all other nodes wait for the target.

use std::time::Duration;

use nbd_server::admin::service::{Move, ServiceView};
use nbd_server::admin::{Connection, Status};

use super::Moment;
use super::judge::Standing;

/// How long the other nodes wait for a target that is connected but does not become Primary.
const TARGET_WAIT: Duration = Duration::from_secs(10);

/// The effect of the planned move on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Duty {
    /// The usual rules apply.
    None,
    /// Stop the service and demote the node, for this target.
    Release(String),
    /// Act on this standing, which puts the node first, even if the service failed here recently.
    TakeOver(Standing),
    /// Do not ask for promotion, and do not start early.
    Wait,
}

#[derive(Default)]
pub(super) struct Handover {
    /// The move that was last received.
    accepted: Option<Move>,
    /// The newest epoch in which a Primary was seen.
    primary_epoch: u64,
    /// Since when this node has left the promotion to the target.
    waiting_since: Option<Moment>,
}

impl Handover {
    pub(super) fn accepted(&self) -> Option<Move> {
        self.accepted.clone()
    }

    pub(super) fn duty(
        &mut self,
        view: ServiceView,
        status: &Status,
        standing: Standing,
        now: Moment,
    ) -> Duty {
        if status.primary.is_some() {
            self.primary_epoch = status.epoch;
        }
        let waiting_since = self.waiting_since.take();
        let waiting_since = waiting_since.filter(|_| self.accepted == view.planned);
        self.accepted = view.planned;
        let active = self.accepted.as_ref();
        let Some(Move { to, .. }) = active.filter(|m| self.primary_epoch <= m.epoch) else {
            return Duty::None;
        };
        if *to == status.node {
            // A target that lacks the last few records fetches them during its promotion.
            let vacant = status.lease_left_ms == Some(0) && status.quorum == Some(true);
            return match standing {
                Standing::Early { .. } => Duty::TakeOver(Standing::Early { place: 0 }),
                Standing::Fit { .. } | Standing::Secondary if vacant => {
                    Duty::TakeOver(Standing::Fit { place: 0 })
                }
                _ => Duty::None,
            };
        }
        let mut peers = status.peers.iter();
        let alive = peers.any(|peer| peer.name == *to && peer.connection == Connection::Connected);
        match standing {
            Standing::Primary { .. } if view.begun => Duty::Release(to.clone()),
            Standing::Early { .. } if alive => Duty::Wait,
            Standing::Fit { .. } if alive => {
                let since = *self.waiting_since.insert(waiting_since.unwrap_or(now));
                if now < since.after(TARGET_WAIT) {
                    Duty::Wait
                } else {
                    Duty::None
                }
            }
            _ => Duty::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_waits_for_the_target_only_while_the_target_can_still_take_over() {
        let mut status = crate::status::example();
        status.primary = None;
        status.peers[0].connection = Connection::Connected;
        let mut view = ServiceView::default();
        view.planned = Some(Move::new(&status.peers[0].name, status.epoch));
        let (start, fit) = (Moment(Duration::ZERO), Standing::Fit { place: 0 });
        let duty = |handover: &mut Handover, status: &Status, now| {
            handover.duty(view.clone(), status, fit, now)
        };

        let mut handover = Handover::default();
        assert_eq!(duty(&mut handover, &status, start), Duty::Wait);
        let late = start.after(TARGET_WAIT);
        assert_eq!(duty(&mut handover, &status, late), Duty::None);

        let mut lost = status.clone();
        lost.peers[0].connection = Connection::Connecting;
        assert_eq!(duty(&mut Handover::default(), &lost, start), Duty::None);

        // The target was Primary, and its service failed.
        let mut handover = Handover::default();
        status.epoch += 1;
        status.primary = Some(status.peers[0].name.clone());
        duty(&mut handover, &status, start);
        status.primary = None;
        assert_eq!(duty(&mut handover, &status, start), Duty::None);
    }
}
