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

    fn view(to: &str, begun: bool) -> ServiceView {
        let mut view = ServiceView::default();
        (view.planned, view.begun) = (Some(Move::new(to, 3)), begun);
        view
    }

    #[test]
    fn the_primary_gives_up_the_service_only_for_a_begun_move_of_its_own_term() {
        let (mut status, now) = (crate::status::example(), Moment(Duration::ZERO));
        let release = Duty::Release("pbx-b".into());
        for (epoch, begun, duty) in [
            (3, false, Duty::None),
            (3, true, release),
            (4, true, Duty::None),
        ] {
            status.epoch = epoch;
            let primary = Standing::Primary { lease_until: now };
            assert_eq!(
                Handover::default().duty(view("pbx-b", begun), &status, primary, now),
                duty
            );
        }
    }

    #[test]
    fn the_target_takes_over_only_with_a_majority_and_after_the_lease() {
        let (mut status, now) = (crate::status::example(), Moment(Duration::ZERO));
        for (lease_left_ms, quorum, takes_over) in [
            (Some(0), true, true),
            (Some(1), true, false),
            (None, true, false),
            (Some(0), false, false),
        ] {
            (status.lease_left_ms, status.quorum) = (lease_left_ms, Some(quorum));
            let duty =
                Handover::default().duty(view("pbx-a", false), &status, Standing::Secondary, now);
            assert_eq!(
                duty == Duty::TakeOver(Standing::Fit { place: 0 }),
                takes_over
            );
        }
    }

    #[test]
    fn the_wait_for_one_target_does_not_shorten_the_wait_for_the_next() {
        let mut status = crate::status::example();
        status.peers[1].connection = Connection::Connected;
        let (mut handover, fit) = (Handover::default(), Standing::Fit { place: 0 });
        for (to, now) in [("pbx-b", Duration::ZERO), ("pbx-c", TARGET_WAIT)] {
            assert_eq!(
                handover.duty(view(to, false), &status, fit, Moment(now)),
                Duty::Wait
            );
        }
    }

    #[test]
    fn only_the_target_starts_early_while_it_is_connected() {
        let (status, now) = (crate::status::example(), Moment(Duration::ZERO));
        let duties = ["pbx-a", "pbx-b", "pbx-c"].map(|to| {
            Handover::default().duty(view(to, false), &status, Standing::Early { place: 1 }, now)
        });
        assert_eq!(
            duties,
            [
                Duty::TakeOver(Standing::Early { place: 0 }),
                Duty::Wait,
                Duty::None
            ]
        );
    }
}
