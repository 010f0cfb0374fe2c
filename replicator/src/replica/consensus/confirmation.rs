//! The confirmation that a node is off (F0), or its own word that it stops (F4). In a cluster of two
//! data nodes, either stands in for that node's vote (F2, F3).

use crate::disk::Disk;
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, Standing};
use crate::quorum::other_of_two;
use crate::replica::common::configs::Configs;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::types::*;

/// The current confirmation. It is kept in memory only, so a restart cancels it.
#[derive(Debug, Default)]
pub(crate) struct Confirmation {
    stopped: Option<Stopped>,
    /// The config that the last Primary had settled, which may have been this node. It is `NONE` if
    /// a change was pending (F3).
    announced: Option<RecordId>,
}

#[derive(Clone, Copy, Debug)]
struct Stopped {
    node: NodeId,
    incarnation: Incarnation,
    /// False if the node has handed over its vote. Its process and its host may then still run.
    is_off: bool,
}

impl Confirmation {
    /// Handles `confirm-stopped`.
    pub(crate) fn confirm<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        configs: Configs<'_>,
        peers: &Peers,
        node: NodeId,
    ) -> AdminResult {
        let name = env.name_or_number(node);
        let text = match (
            peers.get(node),
            configs.entry(env, node).filter(|e| e.counts()),
        ) {
            (None, _) => "that node is not a peer".into(),
            (Some(peer), _) if peer.any_conn().is_some() => {
                format!("{name} is connected, so it is not off")
            }
            (_, None) => {
                format!("{name} does not count towards the quorum: no confirmation is needed")
            }
            (_, Some(entry)) => {
                self.stopped = Some(Stopped {
                    node,
                    incarnation: entry.incarnation,
                    is_off: true,
                });
                env.warn(format!(
                    "an operator or a power fence confirmed that {name} is off: not waiting for it \
                     until it reconnects"
                ));
                return Ok(());
            }
        };
        Err(AdminError::Failed(text.into()))
    }

    /// Takes the vote of a peer that has announced its stop, if it is the other of two nodes (F4).
    /// Returns whether it has.
    pub(crate) fn take_vote<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        configs: Configs<'_>,
        peer: &Peer,
    ) -> bool {
        let partner = configs.partner().map(|partner| partner.incarnation);
        let may_drop = env.config().drop_after_ns().is_some();
        let stops =
            |partner: &Incarnation| peer.incarnation() == Some(*partner) && peer.is_stopping();
        let Some(incarnation) = partner.filter(stops).filter(|_| may_drop) else {
            return false;
        };
        let (node, is_off) = (peer.node(), false);
        self.stopped = Some(Stopped {
            node,
            incarnation,
            is_off,
        });
        let name = env.name(node);
        env.info(format!("{name} stops, and has handed over its vote"));
        true
    }

    /// Cancels the confirmation that `node` is off, because a frame has come from it.
    pub(crate) fn on_frame<M: Memory>(&mut self, env: &mut Env<M>, node: NodeId) {
        if self.covers(node) {
            self.cancel(env, node);
        }
    }

    /// Gives `node` its vote back, because it has a new connection or has left the config.
    pub(crate) fn cancel<M: Memory>(&mut self, env: &mut Env<M>, node: NodeId) {
        let stopped = (self.stopped)
            .take_if(|it| it.node == node && (it.is_off || !planted!(HandedVoteKept)));
        if stopped.is_some_and(|stopped| stopped.is_off) {
            let name = env.name(node);
            env.warn(format!(
                "{name} is reachable again: the confirmation that it is off is cancelled"
            ));
        }
    }

    /// Cancels the confirmation once a membership record has used it. It is valid for one record
    /// only.
    pub(crate) fn expire_if_used(&mut self, configs: Configs<'_>) {
        self.stopped
            .take_if(|stopped| configs.lists_as_stopped(stopped.incarnation));
    }

    /// Whether `node` is confirmed to be off, so that it holds no lease.
    pub(crate) fn covers(&self, node: NodeId) -> bool {
        self.stopped
            .is_some_and(|stopped| stopped.node == node && stopped.is_off)
    }

    pub(crate) fn stopped_incarnation(&self) -> Option<Incarnation> {
        self.stopped.map(|stopped| stopped.incarnation)
    }

    /// Notes the settled config of a heartbeat, or of this node at the end of its own term.
    pub(crate) fn on_announcement(&mut self, settled: RecordId) {
        self.announced = Some(settled);
    }

    pub(crate) fn forget_announcement(&mut self) {
        self.announced = None;
    }

    /// The other node of a two-node `config`, if it is confirmed to be off.
    pub(crate) fn stopped_partner<'a>(
        &self,
        config: &'a ClusterConfig,
        own: Incarnation,
    ) -> Option<&'a Standing> {
        let stopped = self.stopped_incarnation()?;
        other_of_two(config, own).filter(|other| other.incarnation == stopped)
    }

    /// Whether a confirmed stop of the other node would meet F3.
    pub(crate) fn could_replace_vote<M: Memory>(&self, disk: &Disk<M>) -> bool {
        let both = disk.log().config().zip(self.announced);
        both.is_some_and(|(own, at)| own.at == at && at.seq <= disk.committed())
    }

    /// Whether the confirmation stands in for the other node's vote in this node's promotion under
    /// `config` (F3).
    pub(crate) fn replaces_vote<M: Memory>(&self, disk: &Disk<M>, config: &ClusterConfig) -> bool {
        self.stopped_partner(config, disk.superblock().incarnation)
            .is_some()
            && disk.log().config().is_some_and(|own| own.config == *config)
            && self.could_replace_vote(disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::tests::rig::Rig;
    use crate::replica::testing::first_config;

    #[test]
    fn a_confirmation_replaces_a_vote_only_under_the_announced_config() {
        let mut two = first_config();
        two.config.nodes.truncate(2);
        let mut disk = Rig::new(1).disk;
        disk.adopt_config(two.clone());
        let mut confirmation = Confirmation {
            stopped: Some(Stopped {
                node: NodeId(1),
                incarnation: Incarnation(2),
                is_off: true,
            }),
            announced: None,
        };
        assert!(!confirmation.replaces_vote(&disk, &two.config));
        // The partner announced a pending change, so it may have continued alone.
        confirmation.on_announcement(RecordId::NONE);
        assert!(!confirmation.replaces_vote(&disk, &two.config));
        confirmation.on_announcement(two.at);
        assert!(confirmation.replaces_vote(&disk, &two.config));
    }
}
