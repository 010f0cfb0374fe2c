//! The end of a term: a clean one commits what is pending and a demote record (protocol D1), any other leaves that to the next Primary.

use crate::journal::batch::Kind;
use crate::memory::Memory;
use crate::replica::Replica;
use crate::replica::leader::state::Demoting;
use crate::replica::peers::state::Peer;
use crate::replica::volumes::state::Payload;
use crate::types::*;
use crate::wire::frame::Frame;

impl<M: Memory> Replica<M> {
    /// Asks for a demotion. An operator who wants it is answered when this node is Primary no more.
    pub(in crate::replica) fn demote(&mut self, id: Option<AdminId>) {
        let deadline = self.env.now().after(self.env.config().lease_ns());
        let Some(leader) = self.role.term_mut() else {
            if let Some(id) = id {
                self.env.answer(id, Ok(()));
            }
            return;
        };
        if let Some(demoting) = &mut leader.demoting {
            demoting.ids.extend(id);
            return;
        }
        leader.demoting = Some(Demoting {
            ids: id.into_iter().collect(),
            record: None,
            deadline,
        });
        self.close_batch();
        self.drop_clients();
        if !self.serving() {
            self.step_down();
        }
    }

    /// Commits what is pending, then the demote record, then ends the term; without a majority it ends unrecorded.
    pub(super) fn pump_demoting(&mut self) {
        let Some((leader, demoting)) = self
            .role
            .term()
            .and_then(|l| Some((l, l.demoting.as_ref()?)))
        else {
            return;
        };
        let (epoch, record) = (leader.epoch, demoting.record);
        let (committed, tail) = (self.disk.committed(), self.disk.log().tail().id.seq);
        if self.env.now() >= demoting.deadline {
            self.step_down();
        } else if record.is_some_and(|seq| seq <= committed) {
            self.send_all(&Frame::Demoted { epoch, committed });
            self.step_down();
            self.seen.see_demoted(self.env.me(), epoch);
            self.env.info(format!("demoted: epoch {epoch} has ended"));
        } else if record.is_none()
            && committed == tail
            && self.append_control(Kind::Demote, Payload::None)
            && let Some(demoting) = self.role.term_mut().and_then(|l| l.demoting.as_mut())
        {
            demoting.record = Some(tail.next());
        }
    }

    /// Ends the term: clients are dropped unanswered, uncommitted records stay in the log until a newer Primary's cut.
    pub(in crate::replica) fn step_down(&mut self) {
        let Some(leader) = self.role.end_term() else {
            return;
        };
        self.env.info(format!(
            "this node is Secondary: it is no longer Primary of epoch {}",
            leader.epoch
        ));
        self.discard_open();
        self.drop_clients();
        self.hold_lost();
        self.membership_requests_lost();
        self.change_lost();
        self.disk.clear_overlay();
        self.seen.hear_heartbeat(leader.ran_at);
        self.peers.iter_mut().for_each(Peer::new_term);
        for id in leader.demoting.into_iter().flat_map(|d| d.ids) {
            self.env.answer(id, Ok(()));
        }
    }
}
