//! Keeps a service on this host through a restart of the node (L3) and a stall of its disks (D7).

use super::Replica;
use crate::event::Stall;
use crate::memory::Memory;
use crate::meta::config::{ConfigAt, Standing};
use crate::replica::common::configs::{Configs, most_voters};
use crate::replica::common::peer::Peer;
use crate::replica::consensus::relief::Relief;

impl<M: Memory> Replica<M> {
    /// Ends a demotion that has no record. A node that stops renews the lease until it is drained,
    /// so that its next process has a whole lease in which to return.
    pub(super) fn end_term_with_lease(&mut self) {
        if self.lifecycle.stop_request.is_some() && !self.disk.all_applied() {
            return self.disk.apply_now();
        }
        self.step_down();
        let text =
            "the service is still set up on this host, so the other nodes wait for the lease";
        self.env.info(text);
    }

    /// After a start, finds out whether the only lease that this node may have supported is its
    /// own. Its promise to itself does not show that, because a rival may have won the same epoch.
    pub(super) fn recognize_own_lease(&mut self) {
        if !self.lifecycle.is_service_set_up || self.tracker.primary().is_some() {
            return;
        }
        let (me, superblock) = (self.env.me(), self.disk.superblock());
        let configs = Configs::of(&self.disk);
        let has_promised = |n: &Standing| {
            let report = self
                .peers
                .with_incarnation(n.incarnation)
                .and_then(Peer::report);
            let promise = report.map(|r| (r.promised, r.promised_to));
            n.incarnation == configs.own() || promise == Some((superblock.promised, Some(me)))
        };
        let is_won = |c: &ConfigAt| most_voters(&c.config, has_promised);
        if superblock.promised_to == self.env.name(me)
            && configs.newest().is_some()
            && configs.in_force().iter().all(is_won)
        {
            self.tracker.on_own_lease(me);
            self.ballots.retry_now(self.env.now());
        }
    }

    /// Whether an operation of this node's disks is late.
    pub(super) fn are_disks_late(&self) -> bool {
        self.lifecycle.disks_hang || self.lifecycle.stall != Stall::None
    }

    /// Demotes a Primary whose disks block its clients, once a peer could serve them.
    pub(super) fn advance_relief(&mut self) {
        let is_needed = self.lifecycle.stall == Stall::BlocksClients
            && self.is_serving()
            && self.has_lease()
            && !self.hold.holds_writes();
        if !is_needed {
            self.relief = None;
            return;
        }
        let (env, disk) = (&mut self.env, &self.disk);
        let relief = self.relief.get_or_insert_with(|| Relief::new(env, disk));
        if let Some(successor) = relief.poll(env, disk, &mut self.peers) {
            let name = env.name(successor);
            env.error(message!(
                [Promote(name)],
                "clients have waited too long for this node's disks, and those of {name} answer: \
                 demoting so that an UpToDate peer can serve. Without automatic failover"
            ));
            self.demote_on_request(None);
        }
    }
}
