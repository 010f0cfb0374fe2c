//! What the nodes know. A version says its feature level when it connects. New kinds of records are made once every node that counts knows
//! them, and an operator has said that no older one will come back: that is in the config, and committed with it.

use super::state::{Asker, Goal};
use crate::io::*;
use crate::memory::Memory;
use crate::replica::Replica;
use crate::replica::peers::state::Peer;
use crate::types::*;
use crate::wire::hello::FEATURE_LEVEL;

impl<M: Memory> Replica<M> {
    /// The feature level of the resource.
    pub(in crate::replica) fn level(&self) -> u16 {
        self.disk.log().config().map_or(0, |c| c.config.level)
    }

    /// An operator wants the resource to use what all its nodes know.
    pub(in crate::replica) fn raise_level(&mut self, id: AdminId, deadline: Time) {
        let refused = self.not_primary("run upgrade");
        let goal = refused.map_or_else(|| self.all_know_this_level(), Err);
        let me = self.env.me();
        self.take_request(
            Asker::Operator(id),
            me,
            deadline,
            goal.map(|()| Goal::Level),
        );
    }

    /// Whether the resource can have this version's level: all who count have said that they know it.
    pub(super) fn all_know_this_level(&self) -> Result<(), AdminError> {
        let own = self.disk.superblock().incarnation;
        let knows = |i| {
            self.peer_as(i)
                .is_some_and(|p: &Peer| p.level() >= FEATURE_LEVEL)
        };
        let config = self.disk.log().config().map(|c| &c.config);
        let fed = config.iter().flat_map(|c| &c.nodes).filter(|n| n.is_fed());
        let old = fed.filter(|n| n.incarnation != own && !knows(n.incarnation));
        let names: Vec<&str> = old.map(|n| n.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(AdminError::Failed(format!(
            "{} cannot be reached or runs an older version: upgrade and start it first, or drop it",
            names.join(", ")
        )))
    }

    /// Peers that do not know what the resource uses are not spoken to.
    pub(super) fn refuse_the_old(&mut self) {
        let level = self.level();
        for index in 0..self.peers.len() {
            if let Some(conn) = self.peers[index].conn()
                && self.peers[index].level() < level
            {
                self.give_up(conn, DropReason::TooOld);
            }
        }
    }
}
