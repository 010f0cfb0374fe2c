//! An operator confirms that a node is off, and of two nodes alone the other one goes on by that (protocol F0, F2, F3); and whom a new
//! Primary's epoch record leaves out (P6).

use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, ConfigAt, Standing};
use crate::quorum::{Said, left_out, newest_config, other_of_two, without_stopped};
use crate::replica::Replica;
use crate::replica::membership::Change;
use crate::replica::peers::state::Peer;
use crate::types::*;

impl<M: Memory> Replica<M> {
    /// An operator says that a node is off.
    pub(in crate::replica) fn confirm_stopped(&mut self, node: NodeId) -> AdminResult {
        let name = self.name_of(node);
        let entry = self.entry_of(node).copied();
        let text = match (self.peer(node), entry.filter(Standing::counts)) {
            (None, _) => "that node is not a peer".into(),
            (Some(peer), _) if peer.any_conn().is_some() => {
                format!("{name} is connected, so it is not off")
            }
            (_, None) => format!(
                "{name} does not count towards the quorum: no confirmation is \
                 needed"
            ),
            (_, Some(entry)) => {
                self.members.confirmed = Some((node, entry.incarnation));
                self.env.warn(format!(
                    "an operator confirmed that {name} is off: not waiting for it until it \
                     reconnects"
                ));
                self.ballots.hurry(self.env.now());
                return Ok(());
            }
        };
        Err(AdminError::Failed(text))
    }

    /// A node that is heard of, or spoken to, is not off.
    pub(in crate::replica) fn void_confirmation(&mut self, node: NodeId) {
        if self.is_confirmed(node) {
            self.members.confirmed = None;
            let name = self.env.name(node);
            self.env.warn(format!(
                "{name} is reachable again: the confirmation that it is off is cancelled"
            ));
        }
    }

    /// Whether an operator confirmed that a node is off, and nothing was heard of it since.
    pub(in crate::replica) fn is_confirmed(&self, node: NodeId) -> bool {
        self.members.confirmed.is_some_and(|c| c.0 == node)
    }

    /// Whether the newest config has a confirmed stop of this node: what it says itself does not count (protocol F0).
    pub(in crate::replica) fn is_taken_for_stopped(&self, incarnation: Incarnation) -> bool {
        self.standing(incarnation).is_some_and(|s| s.stopped)
    }

    /// The Primary says which config is its latest, or that a change of it is pending.
    pub(in crate::replica) fn note_settled(
        &mut self,
        conn: ConnId,
        epoch: Epoch,
        settled: RecordId,
    ) {
        let following = self.role.following();
        let speaks = following.filter(|f| (f.conn, f.epoch) == (conn, epoch));
        if let Some(primary) = speaks {
            self.members.settled_told = Some((primary.node, settled));
        }
    }

    /// The other one of two data nodes that are all there is.
    fn other_of_two<'a>(&self, config: &'a ClusterConfig) -> Option<&'a Standing> {
        other_of_two(config, self.disk.superblock().incarnation)
    }

    /// The same, if it is confirmed to be off.
    fn stopped_other<'a>(&self, config: &'a ClusterConfig) -> Option<&'a Standing> {
        let (_, stopped) = self.members.confirmed?;
        let other = self.other_of_two(config);
        other.filter(|other| other.incarnation == stopped)
    }

    /// Drops it (protocol F2).
    pub(super) fn drop_as_confirmed(&self) -> Option<Change> {
        let config = &self.settled_config()?.config;
        let other = self.stopped_other(config)?;
        let why = format!(
            "{} is confirmed to be off: this node continues alone",
            other.name
        );
        Some((without_stopped(config, other)?, why))
    }

    /// Whether its confirmed stop stands for its vote in this node's promotion (protocol F3).
    pub(in crate::replica) fn has_confirmed_vote(&self, config: &ClusterConfig) -> bool {
        let Some(ConfigAt { at, config: latest }) = self.disk.log().config() else {
            return false;
        };
        let confirmed = self.members.confirmed.map(|(node, _)| (node, *at));
        self.stopped_other(config).is_some()
            && latest == config
            && at.seq <= self.disk.committed()
            && self.members.settled_told == confirmed
    }

    /// What to say of confirmations to an operator who promotes one of two nodes alone in vain.
    pub(in crate::replica) fn confirmation_hint(&self, config: &ClusterConfig) -> String {
        let Some(name) = self.other_of_two(config).map(|other| other.name) else {
            return String::new();
        };
        if self.stopped_other(config).is_some() {
            format!(
                "; {name} is confirmed to be off, but may have newer data: start it, or accept \
                 the loss of those writes and run replctl promote --force"
            )
        } else {
            format!(
                "; if you are certain that {name} is off, run `replctl confirm-stopped {name}` \
                 on this node"
            )
        }
    }

    /// Whether this node is one of two that are alone.
    pub(in crate::replica) fn is_one_of_two(&self) -> bool {
        let config = self.disk.log().config();
        config.is_some_and(|c| self.other_of_two(&c.config).is_some())
    }

    /// The config that this node's epoch record is to carry: the adopted one, or without one member that did not grant and
    /// could not be done without otherwise (protocol P4, P6, F3).
    pub(in crate::replica) fn config_to_carry(
        &self,
        config: ClusterConfig,
        grants: &[Said],
    ) -> ClusterConfig {
        let next = if self.has_confirmed_vote(&config) {
            let other = self.stopped_other(&config);
            other.and_then(|other| without_stopped(&config, other))
        } else {
            let (out, member) = (self.left_out(&config, grants), false);
            out.and_then(|n| config.with(Standing { member, ..*n }))
        };
        next.unwrap_or(config)
    }

    fn left_out<'a>(&self, config: &'a ClusterConfig, grants: &[Said]) -> Option<&'a Standing> {
        let may_drop = self.env.config().drop_after_ns().is_some();
        left_out(config, self.rules().first(), may_drop, grants)
    }

    /// Whether members that are there may yet grant, so that none has to be left out.
    pub(in crate::replica) fn hopes_for_members(&self, grants: &[Said]) -> bool {
        let Some(config) = newest_config(grants).map(|c| &c.config) else {
            return false;
        };
        let has_granted = |life| grants.iter().any(|(_, r)| r.incarnation == life);
        let mut here = self.peers.iter().filter_map(Peer::incarnation);
        self.left_out(config, grants).is_some()
            && here.any(|life| config.is_member(life) && !has_granted(life))
    }
}
