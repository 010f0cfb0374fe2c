//! Reservations (R1 to R7): a majority of the voters promises no epoch to another node for a
//! bounded time, so that the Primary can replace its process while its service keeps running.
//!
//! Every voter keeps at most one reservation, and the holder keeps its own like any other voter.

use crate::disk::{Disk, Version};
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, Standing};
use crate::meta::reservation::StoredReservation;
use crate::replica::common::condition::Conditions;
use crate::replica::common::configs::{Configs, most_voters};
use crate::replica::common::lease;
use crate::replica::common::local::is_fenced;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::replica::consensus::voter;
use crate::reservation::{RESERVATION_MS_MAX, ReservationView};
use crate::types::*;
use crate::wire::frame::{ReservationNote, ReservationStep};

/// The parts of the node that reservations use.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) role: RoleView,
    pub(crate) conditions: Conditions,
}

impl<M: Memory> Context<'_, M> {
    fn send(&mut self, conn: ConnId, step: ReservationStep, id: Id, duration_ms: u32) {
        let note = ReservationNote::new(step, id.epoch, id.serial, duration_ms);
        let frame = voter::reservation_frame(self.disk, note);
        self.peers.send(self.env, conn, frame);
    }

    fn conns(&self) -> Vec<ConnId> {
        self.peers.iter().filter_map(Peer::conn).collect()
    }
}

/// Orders the reservations of one holder (R5).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Id {
    epoch: Epoch,
    serial: u64,
}

impl Id {
    fn of(note: ReservationNote) -> Self {
        Self {
            epoch: note.epoch,
            serial: note.serial,
        }
    }
}

/// The reservation that this node observes as a voter.
#[derive(Debug)]
struct Kept {
    stored: StoredReservation,
    /// Zero after a start. No frame from before the start can arrive, so it need not be durable.
    id: Id,
    until: Time,
    is_ending: bool,
    /// The superblock version that has the reservation.
    version: Version,
    /// The connection that is told once `version` is durable.
    reply_on: Option<ConnId>,
}

/// This Primary's request, until a majority has answered.
#[derive(Debug)]
struct Request {
    operator: AdminId,
    deadline: Time,
    duration_ms: u32,
    /// The end of the reservation, counted from before the first frame was sent.
    until: Time,
    asked: Vec<ConnId>,
    stored_by: Vec<Incarnation>,
    /// Whether the host may still rely on an earlier reservation, which a failure must not release.
    is_renewal: bool,
}

#[derive(Debug)]
pub(crate) struct Reservations {
    kept: Option<Kept>,
    /// The id of this node's last request, or an id above all requests of its earlier processes.
    own: Id,
    request: Option<Request>,
    granted_until: Option<Time>,
}

fn millis_ns(duration_ms: u32) -> u64 {
    u64::from(duration_ms) * 1_000_000
}

impl Reservations {
    /// Restores the stored reservation, which counts anew from this start (R2).
    pub(crate) fn recover<M: Memory>(env: &Env<M>, disk: &Disk<M>) -> Self {
        let superblock = disk.superblock();
        let stored = superblock
            .reservation
            .filter(|_| !planted!(ReservationNotDurable));
        Self {
            kept: stored.map(|stored| Kept {
                stored,
                id: Id::default(),
                until: env
                    .now()
                    .after(lease::lengthened_ns(millis_ns(stored.duration_ms))),
                is_ending: false,
                version: Version::default(),
                reply_on: None,
            }),
            // This process can lead only in a higher epoch.
            own: Id {
                epoch: superblock.promised,
                serial: u64::MAX,
            },
            request: None,
            granted_until: None,
        }
    }

    /// The node whose reservation this node keeps, if the config file has it.
    pub(crate) fn holder<M: Memory>(&self, env: &Env<M>) -> Option<NodeId> {
        let stored = self.kept.as_ref()?.stored;
        env.nodes().find(|node| stored.is_of(&env.name(*node)))
    }

    /// The reservation of `node`, unless it is ending.
    fn kept_for<M: Memory>(&mut self, env: &Env<M>, node: NodeId) -> Option<&mut Kept> {
        let is_valid = |kept: &&mut Kept| !kept.is_ending && kept.stored.is_of(&env.name(node));
        self.kept.as_mut().filter(is_valid)
    }

    /// How long this node must still refuse an epoch to a node other than the holder (R3).
    pub(crate) fn left_ns(&self, now: Time) -> u64 {
        let kept = self.kept.as_ref().filter(|_| !planted!(ReservationIgnored));
        kept.map_or(0, |kept| kept.until.since(now))
    }

    /// Whether the membership may change from `current` to `next`. The majority that keeps a
    /// reservation must remain a majority (R6).
    pub(crate) fn allows_change(&self, current: &ClusterConfig, next: &ClusterConfig) -> bool {
        let keeps_vote = |node: &Standing| !node.voter || next.is_voter(node.incarnation);
        self.kept.is_none()
            || current.voters() == next.voters() && current.nodes.iter().all(keeps_vote)
            || planted!(VotersChangeWhileReserved)
    }

    /// Starts to ask the voters for a reservation (R1). The operator is answered later, unless this
    /// fails.
    pub(crate) fn request<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        operator: AdminId,
        duration_ms: u32,
        deadline: Time,
    ) -> AdminResult {
        cx.role
            .require_primary(cx.env, cx.conditions, "reserve it")?;
        let text = if !(1..=RESERVATION_MS_MAX).contains(&duration_ms) {
            &format!("a reservation lasts from 1 to {RESERVATION_MS_MAX} ms")
        } else if self.request.is_some() {
            "another restart is in progress: wait until it ends"
        } else {
            let (me, now) = (cx.env.me(), cx.env.now());
            let epoch = cx.role.term().expect("this node is Primary").epoch;
            let is_renewal = self.kept_for(cx.env, me).is_some();
            let until = now.after(lease::shortened_ns(millis_ns(duration_ms)));
            self.own = Id {
                epoch,
                serial: self.own.serial.wrapping_add(1),
            };
            self.keep(cx, me, self.own, duration_ms, None);
            self.request = Some(Request {
                operator,
                deadline: deadline.min(until),
                duration_ms,
                until,
                asked: Vec::new(),
                stored_by: Vec::new(),
                is_renewal,
            });
            return Ok(());
        };
        Err(AdminError::Failed(text.into()))
    }

    /// Stores a reservation. It never shortens one that the same holder may still rely on.
    fn keep<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        holder: NodeId,
        id: Id,
        duration_ms: u32,
        reply_on: Option<ConnId>,
    ) {
        let (name, now) = (cx.env.name(holder), cx.env.now());
        let earlier = self.kept.as_ref().filter(|kept| kept.stored.is_of(&name));
        let left_ms = earlier.map_or(0, |kept| kept.until.since(now).div_ceil(1_000_000));
        let left_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
        let longest_ms = left_ms.min(RESERVATION_MS_MAX).max(duration_ms);
        let stored = StoredReservation::new(&name, longest_ms);
        self.kept = Some(Kept {
            stored,
            id,
            until: now.after(lease::lengthened_ns(millis_ns(longest_ms))),
            is_ending: false,
            version: cx
                .disk
                .update_superblock(|sb| sb.reservation = Some(stored)),
            reply_on,
        });
        cx.env.info(format!(
            "{name} is about to restart repld: no other node is promoted for up to {duration_ms} ms"
        ));
    }

    /// Handles the request of the Primary that this node follows in the request's epoch.
    pub(crate) fn on_request<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        node: NodeId,
        note: ReservationNote,
    ) {
        let (id, name) = (Id::of(note), cx.env.name(node));
        match self.kept.as_mut().filter(|kept| kept.stored.is_of(&name)) {
            _ if is_fenced(cx.disk, node) => {}
            Some(kept) if kept.id == id => kept.reply_on = Some(conn),
            Some(kept) if kept.id > id => {}
            _ => self.keep(cx, node, id, note.duration_ms, Some(conn)),
        }
    }

    /// Handles a voter's statement that it keeps a reservation of this node.
    pub(crate) fn on_stored<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        note: ReservationNote,
    ) {
        if self.kept_for(cx.env, cx.env.me()).is_none() {
            // The voter has missed the release.
            cx.send(conn, ReservationStep::Release, self.own, 0);
        } else if let Some(request) = self.request.as_mut().filter(|_| Id::of(note) == self.own)
            && let Some(voter) = cx.peers.on(conn).and_then(Peer::incarnation)
            && !request.stored_by.contains(&voter)
        {
            request.stored_by.push(voter);
        }
    }

    /// Handles the release by `node`. A late one does not end a newer reservation (R5).
    pub(crate) fn on_release<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        node: NodeId,
        note: ReservationNote,
    ) {
        let covers = |kept: &mut Kept| kept.id <= Id::of(note) || planted!(LateReleaseAccepted);
        if self.kept_for(cx.env, node).is_some_and(covers) {
            self.wind_down(cx, "it was released");
        }
    }

    /// Reminds a holder of its reservation on a new connection, so that it repeats a lost release.
    pub(crate) fn on_connected<M: Memory>(&mut self, env: &Env<M>, conn: ConnId, peer: &Peer) {
        if let Some(kept) = self.kept_for(env, peer.node()) {
            kept.reply_on = Some(conn);
        }
    }

    /// Releases this node's own reservation, if it has one (R5).
    pub(crate) fn release<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        if self.kept_for(cx.env, cx.env.me()).is_some() {
            self.wind_down(cx, "it was released");
            for conn in cx.conns() {
                cx.send(conn, ReservationStep::Release, self.own, 0);
            }
        }
    }

    /// Lets the reservation last one more lease at most. The holder's host may have just seen that
    /// it holds, and relies on that for one lease (R7). The superblock keeps it until then.
    fn wind_down<M: Memory>(&mut self, cx: &mut Context<'_, M>, reason: &str) {
        let Some(kept) = self.kept.as_mut().filter(|kept| !kept.is_ending) else {
            return;
        };
        let wait_ns = if planted!(ReleaseWithoutWait) {
            0
        } else {
            lease::voter_wait_ns(cx.disk)
        };
        kept.until = kept.until.min(cx.env.now().after(wait_ns));
        (kept.is_ending, self.granted_until) = (true, None);
        cx.env
            .info(format!("the reservation for a restart ends: {reason}"));
    }

    /// Forgets the reservation of any node but `primary`. A majority has promised that node an
    /// epoch, so the reservation is over.
    pub(crate) fn on_primary<M: Memory>(&mut self, env: &Env<M>, disk: &mut Disk<M>, node: NodeId) {
        let is_of_other = |kept: &Kept| !kept.stored.is_of(&env.name(node));
        if self.kept.as_ref().is_some_and(is_of_other) {
            self.forget(disk);
        }
    }

    /// Forgets the reservation at once.
    pub(crate) fn forget<M: Memory>(&mut self, disk: &mut Disk<M>) {
        self.granted_until = None;
        if self.kept.take().is_some() {
            disk.update_superblock(|sb| sb.reservation = None);
        }
    }

    /// Fails this node's request, if it has one.
    pub(crate) fn cancel<M: Memory>(&mut self, env: &mut Env<M>, reason: &str) {
        if let Some(request) = self.request.take() {
            env.answer(request.operator, Err(AdminError::Failed(reason.into())));
        }
    }

    /// Whether [`Self::poll`] has nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        self.kept.is_none() && self.request.is_none()
    }

    /// Ends a reservation that is overridden or has run out, sends the answer that has become
    /// durable, and advances this node's request.
    pub(crate) fn poll<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        let holder = self.holder(cx.env);
        if holder.is_some_and(|node| is_fenced(cx.disk, node))
            && !planted!(ReservationOutlastsFence)
        {
            self.wind_down(cx, "its holder is fenced");
        }
        if let Some(kept) = &mut self.kept {
            if cx.env.now() >= kept.until {
                if !kept.is_ending {
                    cx.env.warn("the reservation for a restart has run out");
                }
                self.forget(cx.disk);
            } else if cx.disk.is_version_durable(kept.version)
                && let Some(conn) = kept.reply_on.take().filter(|_| !kept.is_ending)
            {
                cx.send(conn, ReservationStep::Stored, kept.id, 0);
            }
        }
        if let Some(result) = self.advance_request(cx)
            && let Some(request) = self.request.take()
        {
            if result.is_ok() {
                self.granted_until = self.granted_until.max(Some(request.until));
            } else if !request.is_renewal {
                self.release(cx);
            }
            cx.env.answer(request.operator, result);
        }
    }

    /// Asks the peers that were not asked yet. Returns the request's result once it has one.
    fn advance_request<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> Option<AdminResult> {
        self.request.as_ref()?;
        let own_version = self.kept_for(cx.env, cx.env.me()).map(|kept| kept.version);
        let request = self.request.as_mut()?;
        if cx.env.now() >= request.deadline {
            return Some(Err(AdminError::NoQuorum(message!(
                [CheckPeers],
                "a majority of the nodes did not grant the reservation in time{}",
                cx.peers.disconnected_suffix(cx.env)
            ))));
        }
        let Some(version) = own_version.filter(|_| cx.role.can_administer(cx.conditions)) else {
            let text = "the reservation was released, or this node stopped being Primary, before a \
                        majority granted it";
            return Some(Err(AdminError::Failed(text.into())));
        };
        let conns = cx.conns();
        for &conn in conns.iter().filter(|conn| !request.asked.contains(conn)) {
            cx.send(
                conn,
                ReservationStep::Request,
                self.own,
                request.duration_ms,
            );
        }
        request.asked = conns;
        let configs = Configs::of(cx.disk);
        let keeps_it = |node: &Standing| {
            node.incarnation == configs.own()
                || request.stored_by.contains(&node.incarnation)
                || planted!(ReservationByMinority)
        };
        // The next process learns from the superblock that it must release the reservation.
        let is_granted = cx.disk.is_version_durable(version)
            && configs
                .settled()
                .is_some_and(|c| most_voters(&c.config, keeps_it));
        is_granted.then_some(Ok(()))
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Time> {
        let request = self.request.as_ref().map(|request| request.deadline);
        let kept = self.kept.as_ref().map(|kept| kept.until);
        earliest([request, kept])
    }

    pub(crate) fn view<M: Memory>(&self, env: &Env<M>) -> Option<ReservationView> {
        self.kept.as_ref().map(|kept| ReservationView {
            holder: self.holder(env),
            until: kept.until,
            granted_until: self.granted_until,
            is_ending: kept.is_ending,
        })
    }
}

#[cfg(test)]
mod tests;
