//! An operator's confirmation that a node is off (F0). In a cluster of two data nodes, it stands in
//! for that node's vote (F2, F3).

use crate::disk::Disk;
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, ConfigAt, Standing};
use crate::quorum::other_of_two;
use crate::replica::common::configs::Configs;
use crate::replica::common::peers::Peers;
use crate::types::*;

/// The current confirmation. It is kept in memory only, so a restart cancels it.
#[derive(Debug, Default)]
pub(crate) struct Confirmation {
    stopped: Option<(NodeId, Incarnation)>,
    /// The last Primary, and the config that it last announced as settled. The record id is `NONE`
    /// if a change was pending (F3).
    announced: Option<(NodeId, RecordId)>,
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
                self.stopped = Some((node, entry.incarnation));
                env.warn(format!(
                    "an operator confirmed that {name} is off: not waiting for it until it \
                     reconnects"
                ));
                return Ok(());
            }
        };
        Err(AdminError::Failed(text))
    }

    /// Cancels the confirmation for `node`, because there was contact with it.
    pub(crate) fn on_contact<M: Memory>(&mut self, env: &mut Env<M>, node: NodeId) {
        if self.covers(node) {
            self.stopped = None;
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
            .take_if(|(_, incarnation)| configs.lists_as_stopped(*incarnation));
    }

    pub(crate) fn covers(&self, node: NodeId) -> bool {
        self.stopped.is_some_and(|(stopped, _)| stopped == node)
    }

    pub(crate) fn stopped_incarnation(&self) -> Option<Incarnation> {
        self.stopped.map(|(_, incarnation)| incarnation)
    }

    /// Notes the settled config that a heartbeat of `primary` announces.
    pub(crate) fn on_announcement(&mut self, primary: NodeId, settled: RecordId) {
        self.announced = Some((primary, settled));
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

    /// Whether a confirmed stop of the last Primary would meet F3.
    pub(crate) fn could_replace_vote<M: Memory>(&self, disk: &Disk<M>) -> bool {
        let both = disk.log().config().zip(self.announced);
        both.is_some_and(|(own, (_, at))| own.at == at && at.seq <= disk.committed())
    }

    /// Whether the confirmation stands in for the other node's vote in this node's promotion under
    /// `config` (F3).
    pub(crate) fn replaces_vote<M: Memory>(&self, disk: &Disk<M>, config: &ClusterConfig) -> bool {
        let Some(ConfigAt { at, config: newest }) = disk.log().config() else {
            return false;
        };
        self.stopped_partner(config, disk.superblock().incarnation)
            .is_some()
            && newest == config
            && at.seq <= disk.committed()
            && self.announced == self.stopped.map(|(node, _)| (node, *at))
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
        let partner = NodeId(1);
        let mut confirmation = Confirmation {
            stopped: Some((partner, Incarnation(2))),
            announced: None,
        };
        assert!(!confirmation.replaces_vote(&disk, &two.config));
        // The partner announced a pending change, so it may have continued alone.
        confirmation.on_announcement(partner, RecordId::NONE);
        assert!(!confirmation.replaces_vote(&disk, &two.config));
        confirmation.on_announcement(partner, two.at);
        assert!(confirmation.replaces_vote(&disk, &two.config));
    }
}
