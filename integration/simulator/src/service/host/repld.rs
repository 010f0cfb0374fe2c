//! The parts of `repld` outside the core: its restarts, and the state that it relays.

use replicator::event::Stall;
use replicator::io::AdminCommand;
use replicator::types::Epoch;
use replicator::view::Role;
use supervisor::{Move, Orders, PeerReport, Reservation};

use super::{Context, moment};
use crate::model::disk_queue::JOURNAL;
use crate::world::{Cluster, NodeEvent, SECOND};

/// The length of the reservation for a restart in place.
const RESERVATION_MS: u32 = 15_000;
/// How long `repld` relays a report.
const REPORT_LIFETIME_NS: u64 = 3 * SECOND;
const DISK_TIMEOUT_NS: u64 = 30 * SECOND;
/// How long a clean stop may take.
const DRAIN_TIMEOUT_NS: u64 = 10 * SECOND;

/// A supervisor's report, as its `repld` keeps it.
#[derive(Clone, Debug)]
pub(crate) struct Published {
    pub(super) at: u64,
    pub(super) report: PeerReport,
    pub(crate) ready_in_epoch: Option<u64>,
    pub(crate) accepted_move: Option<Move>,
}

/// The step of a restart. Each id is that of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Running,
    Reserving(u64),
    Draining {
        id: u64,
        until: u64,
    },
    Down {
        until: u64,
    },
    Promoting(u64),
}

#[derive(Default, Debug)]
pub(crate) struct Repld {
    step: Step,
    /// The time from the end of the current drain to the next process.
    pause_ns: u64,
    /// The last state of the host that this process has passed to its core.
    told: (bool, Stall),
    /// The last epoch in which this process was Primary.
    term: Option<Epoch>,
    /// The contents of `RUN_DIR/restart`.
    pub(crate) reservation: Option<Reservation>,
    /// The stored orders.
    pub(crate) orders: Orders,
    /// The planned move, and the time at which it expires.
    pub(crate) planned: Option<(Move, u64)>,
    pub(crate) published: Option<Published>,
}

impl Repld {
    pub(crate) fn is_steady(&self) -> bool {
        self.step == Step::Running
    }

    /// Ends the process. The next one starts after `pause_ns`.
    pub(crate) fn crash(&mut self, c: &mut Cluster, me: usize, power: bool, pause_ns: u64) {
        if c.up(me) {
            c.crash(me, power);
        }
        // The exit also counts for a term that has ended without a demote record (L2, L3).
        c.ended_terms
            .extend(self.term.take().map(|epoch| (me, epoch)));
        (self.planned, self.published, self.told) = Default::default();
        self.reservation.take_if(|_| power);
        self.step = Step::Down {
            until: c.now + pause_ns,
        };
    }

    /// Stops the process as SIGTERM does. The next one starts `pause_ns` after its exit.
    pub(crate) fn stop(&mut self, c: &mut Cluster, me: usize, pause_ns: u64) {
        self.step = Step::Draining {
            id: c.shut_down(me),
            until: c.now + DRAIN_TIMEOUT_NS,
        };
        self.pause_ns = pause_ns;
    }

    pub(crate) fn restart_in_place(&mut self, c: &mut Cluster, me: usize, pause_ns: u64) {
        (self.step, self.pause_ns) = (
            Step::Reserving(c.begin_reserve(me, RESERVATION_MS)),
            pause_ns,
        );
    }

    pub(crate) fn merge_orders(&mut self, other: Orders) {
        let own = &mut self.orders;
        for (own, other) in [
            (&mut own.maintenance, other.maintenance),
            (&mut own.stopped, other.stopped),
        ] {
            if other.version > own.version {
                *own = other;
            }
        }
    }

    pub(super) fn advance(&mut self, c: &mut Cluster, cx: &Context) {
        let (me, now) = (cx.me, c.now);
        if c.up(me) && c.nodes[me].view.role == Role::Primary {
            self.term = Some(c.nodes[me].view.epoch);
        }
        self.reservation.take_if(|file| cx.moment(c) >= file.until);
        if now < c.nodes[me].frozen_until {
            return;
        }
        self.planned.take_if(|(_, expiry)| now >= *expiry);
        self.published
            .take_if(|published| now >= published.at + REPORT_LIFETIME_NS);
        let kept = c.nodes[me]
            .replica
            .as_ref()
            .and_then(|replica| replica.reservation());
        self.reservation
            .take_if(|_| c.up(me) && kept.is_none_or(|kept| kept.is_ending));
        let has_ended = |id| c.admin_results.contains_key(&id);
        match self.step {
            Step::Reserving(id) if has_ended(id) => {
                self.step = Step::Running;
                if let Some(until) = kept
                    .filter(|kept| !kept.is_ending)
                    .and_then(|kept| kept.granted_until)
                {
                    self.reservation = Some(Reservation {
                        epoch: c.nodes[me].view.epoch.0,
                        until: moment(until),
                    });
                    c.nodes[me].drained = true;
                    self.step = Step::Draining {
                        id: c.admin(me, AdminCommand::Drain),
                        until: now + DRAIN_TIMEOUT_NS,
                    };
                }
            }
            Step::Draining { id, until } if has_ended(id) || now >= until => {
                self.crash(c, me, false, self.pause_ns)
            }
            Step::Down { until } if now >= until => {
                c.restart(me);
                if let Some(file) = self.reservation {
                    let deadline = c.local(me, cx.global(c, file.until));
                    self.step = Step::Promoting(c.admin(me, AdminCommand::Promote { deadline }));
                } else {
                    self.release(c, me);
                }
            }
            Step::Promoting(id) if has_ended(id) => self.release(c, me),
            _ => {}
        }
    }

    /// Tells the core whether a `[service]` is set up (L3), and whether its disks answer (D7).
    pub(super) fn inform_core(&mut self, c: &mut Cluster, me: usize, is_set_up: bool) {
        let stall = match c.nodes[me]
            .io
            .oldest_start(JOURNAL)
            .map_or(0, |began| c.now - began)
        {
            DISK_TIMEOUT_NS.. => Stall::BlocksClients,
            SECOND.. => Stall::Slow,
            _ => Stall::None,
        };
        if c.up(me) && self.told != (is_set_up, stall) {
            self.told = (is_set_up, stall);
            c.post(me, NodeEvent::ServiceSetUp(is_set_up));
            c.post(me, NodeEvent::DiskStall(stall));
        }
    }

    fn release(&mut self, c: &mut Cluster, me: usize) {
        (self.step, self.reservation) = (Step::Running, None);
        c.release_reservation(me);
    }
}
