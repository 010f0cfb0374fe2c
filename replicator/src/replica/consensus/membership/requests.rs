//! Turns commands into goals, and goals into the next membership change.

use super::planner::Planner;
use super::{Change, Goal, Request};
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, Standing};
use crate::replica::common::peer::{Exclusion, Peer};
use crate::types::*;
use crate::wire::hello::FEATURE_LEVEL;

/// The entry for a node that does not count. A config keeps it, so that `return` can find the node.
fn dropped(standing: Standing) -> Standing {
    Standing {
        voter: false,
        member: false,
        joining: false,
        stopped: false,
        ..standing
    }
}

impl<M: Memory> Planner<'_, M> {
    /// Whether a node counts or is joining in the newest config.
    pub(super) fn is_listed(&self, node: NodeId) -> bool {
        self.configs
            .entry(self.env, node)
            .is_some_and(Standing::is_fed)
    }

    pub(super) fn goal_of_drop(&self, node: NodeId) -> Result<Goal, AdminError> {
        self.check_subject(node)?;
        self.check_removal(self.configs.entry(self.env, node))?;
        Ok(Goal::Out)
    }

    pub(super) fn goal_of_return(&self, node: NodeId) -> Result<Goal, AdminError> {
        self.check_subject(node)?;
        let name = self.env.name(node);
        let connected = self.peers.get(node).and_then(Peer::incarnation);
        let text = match self.configs.entry(self.env, node) {
            None => message!([Replace(name)], "{name} is not part of the resource"),
            Some(entry) if connected.is_some_and(|i| i != entry.incarnation) => {
                message!([Replace(name)], "{name} has new disks")
            }
            Some(entry) => return Ok(Goal::In(entry.incarnation)),
        };
        Err(AdminError::Failed(text))
    }

    pub(super) fn goal_of_replace(&self, node: NodeId) -> Result<Goal, AdminError> {
        self.check_subject(node)?;
        let (name, entry) = (self.env.name(node), self.configs.entry(self.env, node));
        let is_witness = self.env.config().is_witness(node);
        let has_other_history = self.peers.get(node).is_some_and(Peer::has_other_history);
        let peer = self.peers.get(node);
        let text = match self.peers.report_of(node) {
            _ if peer.is_some_and(Peer::has_copy) => message!(
                "the data nodes still reach two copies of {name}: stop one copy, give all configs \
                 the address of the other one, and try again"
            ),
            None if let Some(why @ (Exclusion::Withheld | Exclusion::Distrusted(_))) =
                peer.and_then(Peer::exclusion) =>
            {
                let (why, step) = why.reason();
                message!([step], "{name} cannot be admitted now: {why}")
            }
            None if is_witness && has_other_history => {
                message!([ResetWitness], "{name} has another history")
            }
            None if is_witness => message!([SeeAllNodes], "{name} is not connected"),
            None if has_other_history => {
                message!([DiscardPeersHistory], "{name} has another history")
            }
            None => message!([StartPeer], "{name} is not connected"),
            Some(report) => match entry.filter(|e| e.incarnation == report.incarnation) {
                Some(same) if !same.joining && !same.counts() => message!(
                    [Return(name)],
                    "{name} still has the disks that it was dropped with"
                ),
                // A witness has no data to lose, and the next config replaces its own.
                None if !report.fresh && !is_witness => {
                    message!([RecreatePeer], "{name} is not freshly created")
                }
                same => {
                    self.check_removal(entry.filter(|_| same.is_none()))?;
                    return Ok(Goal::In(report.incarnation));
                }
            },
        };
        Err(AdminError::Failed(text))
    }

    pub(super) fn goal_of_upgrade(&self) -> Result<Goal, AdminError> {
        self.role
            .require_primary(self.env, self.conditions, "run upgrade")?;
        self.check_levels(FEATURE_LEVEL)?;
        Ok(Goal::Level(FEATURE_LEVEL))
    }

    /// Checks that every listed node is connected and supports `level`.
    fn check_levels(&self, level: u16) -> AdminResult {
        let supports = |incarnation| {
            incarnation == self.configs.own()
                || self
                    .peers
                    .with_incarnation(incarnation)
                    .is_some_and(|p| p.level() >= level)
        };
        let nodes = self
            .configs
            .newest()
            .into_iter()
            .flat_map(|c| &c.config.nodes);
        let old = nodes.filter(|n| n.is_fed() && !supports(n.incarnation));
        let names: Vec<&str> = old.map(|n| n.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(AdminError::Failed(message!(
            "{} cannot be reached or runs an older version: upgrade and start it first, or drop it",
            names.join(", ")
        )))
    }

    /// Checks that this node is Primary and that `node` is one of its peers.
    fn check_subject(&self, node: NodeId) -> AdminResult {
        self.role
            .require_primary(self.env, self.conditions, "change the membership")?;
        let text = if node == self.env.me() {
            message!([StepDown, RepeatOnPrimary], "this node is Primary")
        } else if self.peers.get(node).is_none() {
            "that node is not a peer".into()
        } else {
            return Ok(());
        };
        Err(AdminError::Failed(text))
    }

    /// Checks that there is a majority now, and that there would be one without `entry`.
    fn check_removal(&self, entry: Option<&Standing>) -> AdminResult {
        let newest = self.configs.newest().map(|c| &c.config);
        let counting = newest.zip(entry.filter(|e| e.counts()));
        let next = counting.and_then(|(config, e)| Some((config, config.with(dropped(*e))?)));
        let Some((config, next)) = next else {
            return Ok(());
        };
        let (members, voters) = (next.members(), next.voters());
        if members == 0 || voters == 0 {
            return Err(AdminError::NoQuorum("no data node would be left".into()));
        }
        if self.configs.reaches_voters(self.peers, config) && self.can_commit_under(&next) {
            return Ok(());
        }
        Err(AdminError::NoQuorum(message!(
            "without that node there would be no majority: {members} data nodes and {voters} \
             voters would be left, and too few of them are connected and up to date"
        )))
    }

    /// The entries of `config` that the config file no longer has, and that are not connected under
    /// another name.
    fn unconfigured<'c>(&self, config: &'c ClusterConfig) -> impl Iterator<Item = &'c Standing> {
        let is_gone =
            |n: &&Standing| !self.is_reachable(n) && self.env.node_named(&n.name).is_none();
        config.nodes.iter().filter(is_gone)
    }

    /// Drops a node that left the config file, when another one is admitted in its place. No
    /// operator could name it in a command, and it cannot reconnect.
    fn drop_unconfigured(&self) -> Option<Change> {
        let config = &self.configs.settled()?.config;
        let gone = self.unconfigured(config).find(|e| e.is_fed())?;
        self.check_removal(Some(gone)).ok()?;
        Some(Change {
            config: config.with(dropped(*gone))?,
            reason: format!(
                "{} is no longer in the config file, and does not count",
                gone.name
            ),
        })
    }

    /// The next change for a request, if one is needed and possible now. Fails if the request can
    /// never be fulfilled.
    pub(super) fn change_for(&self, request: &Request) -> Result<Option<Change>, AdminError> {
        let admits = matches!(request.goal, Goal::In(_)) && self.has_lease;
        match self.drop_unconfigured().filter(|_| admits) {
            Some(change) => Ok(Some(change)),
            None => self.change_towards(request.node, request.goal),
        }
    }

    /// The next change that brings `node` closer to `goal`.
    pub(super) fn change_towards(
        &self,
        node: NodeId,
        goal: Goal,
    ) -> Result<Option<Change>, AdminError> {
        let Some(config) = self
            .configs
            .settled()
            .filter(|_| self.has_lease)
            .map(|c| &c.config)
        else {
            return Ok(None);
        };
        let name = self.env.name(node);
        let entry = config.entry(&name);
        let (standing, reason) = match (goal, entry.filter(|e| e.is_fed())) {
            (Goal::Level(level), _) => {
                let is_ready = config.level < level && self.check_levels(level).is_ok();
                return Ok(is_ready.then(|| Change::to_level(config, level)));
            }
            (Goal::Out, None) => return Ok(None),
            (Goal::Out, Some(e)) => (
                dropped(*e),
                format!("{name} is dropped until an operator returns it"),
            ),
            (Goal::In(incarnation), Some(e)) if e.incarnation == incarnation => return Ok(None),
            (Goal::In(incarnation), _) => {
                let standing = Standing {
                    joining: true,
                    ..dropped(Standing::full(name, incarnation, false))
                };
                let why = if entry.is_some_and(Standing::counts) {
                    "has new disks: its old incarnation no longer counts, and it joins when it \
                     has caught up"
                } else {
                    "joins when it has caught up"
                };
                (standing, format!("{name} {why}"))
            }
        };
        // If the config is full, the entry of a dropped node that left the config file makes room.
        let next = config.with(standing).or_else(|| {
            let gone = self.unconfigured(config).find(|e| !e.is_fed())?;
            config.without(&gone.name).with(standing)
        });
        let Some(config) = next else {
            let text = "the resource already has the maximum number of nodes";
            return Err(AdminError::Failed(text.into()));
        };
        self.check_removal(entry)?;
        Ok(Some(Change { config, reason }))
    }

    /// The answer to a request, or `None` while it is still in progress.
    pub(super) fn outcome(&self, request: &Request) -> Option<AdminResult> {
        if self.is_fulfilled(request) {
            Some(Ok(()))
        } else if let Err(error) = self.change_for(request) {
            Some(Err(error))
        } else {
            (self.env.now() >= request.deadline).then(|| Err(self.timeout_error(request)))
        }
    }

    fn is_fulfilled(&self, request: &Request) -> bool {
        let Some(config) = self.configs.settled().map(|c| &c.config) else {
            return false;
        };
        let entry = config.entry(&self.env.name(request.node));
        match request.goal {
            Goal::Level(level) => config.level >= level,
            Goal::Out => !entry.is_some_and(Standing::is_fed),
            Goal::In(incarnation) => entry.is_some_and(|e| {
                let has_data = !self.env.config().is_witness(request.node);
                e.incarnation == incarnation && e.voter && e.member == has_data
            }),
        }
    }

    fn timeout_error(&self, request: &Request) -> AdminError {
        let name = self.env.name_or_number(request.node);
        let is_connected = self.peers.conn_to(request.node).is_some();
        match request.goal {
            Goal::Out if self.has_lease => AdminError::Failed(message!(
                [FollowProgress],
                "{name} is not dropped yet: the change is waiting for a majority"
            )),
            Goal::In(_) if self.has_lease && !is_connected => AdminError::Failed(message!(
                "{name} does not count yet, because it is not connected: start it. It \
                 joins automatically when it has caught up"
            )),
            Goal::In(_) if self.has_lease => AdminError::Failed(message!(
                [FollowProgress],
                "{name} does not count yet: it joins automatically when it has caught up"
            )),
            _ => {
                let absent = self.peers.iter().filter(|p| !p.is_connected());
                let absent =
                    absent.map(|p| format!("; {} is not connected", self.env.name(p.node())));
                AdminError::NoQuorum(message!(
                    "timed out waiting for a majority: the change is not committed, but may still \
                     be when the nodes return{}",
                    absent.collect::<String>()
                ))
            }
        }
    }
}
