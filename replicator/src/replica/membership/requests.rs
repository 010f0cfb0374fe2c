//! What operators want of the membership. A request is a goal and not a list of steps: each turn compares it with the newest config and
//! makes the one change that comes next.

use super::Change;
use super::state::{Asker, Goal, REQUESTS_MAX, Request};
use crate::io::*;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, Standing};
use crate::replica::Replica;
use crate::replica::peers::state::Peer;
use crate::types::*;
use crate::wire::hello::FEATURE_LEVEL;

/// How a node stands that does not count.
fn out(standing: Standing) -> Standing {
    Standing {
        voter: false,
        member: false,
        joining: false,
        stopped: false,
        ..standing
    }
}

/// A node that gives its data up waits for this long at most.
const PEER_NS: u64 = 30_000_000_000;

impl<M: Memory> Replica<M> {
    /// An operator wants a node not to count.
    pub(in crate::replica) fn request_drop(&mut self, id: AdminId, node: NodeId, deadline: Time) {
        self.expect_no_more(node);
        // Whoever waited for it to count may have gone long ago.
        let text = format!("cancelled by replctl drop {}", self.name_of(node));
        let contrary = |w: &Request| w.node == node && matches!(w.goal, Goal::In(_));
        self.end_requests(contrary, text);
        let goal = self.goal_of_drop(node);
        self.take_request(Asker::Operator(id), node, deadline, goal);
    }

    /// A node wants to give its data up, and not to count before that.
    pub(in crate::replica) fn request_leave(&mut self, conn: ConnId, token: u64, node: NodeId) {
        let deadline = self.env.now().after(PEER_NS);
        let goal = self.goal_of_drop(node);
        self.take_request(Asker::Peer(conn, token), node, deadline, goal);
    }

    /// An operator wants a node that was dropped to count again.
    pub(in crate::replica) fn request_return(&mut self, id: AdminId, node: NodeId, deadline: Time) {
        let goal = self.goal_of_return(node);
        self.take_request(Asker::Operator(id), node, deadline, goal);
    }

    /// An operator wants a node with new disks to count in place of what was there under its name.
    pub(in crate::replica) fn request_replace(
        &mut self,
        id: AdminId,
        node: NodeId,
        deadline: Time,
    ) {
        let goal = self.goal_of_replace(node);
        self.take_request(Asker::Operator(id), node, deadline, goal);
    }

    fn goal_of_drop(&self, node: NodeId) -> Result<Goal, AdminError> {
        self.can_change(node)?;
        self.can_lose(self.entry_of(node))?;
        Ok(Goal::Out)
    }

    fn goal_of_return(&self, node: NodeId) -> Result<Goal, AdminError> {
        self.can_change(node)?;
        let name = self.name_of(node);
        let there = self.peer(node).and_then(Peer::incarnation);
        let text = match self.entry_of(node) {
            None => {
                format!("{name} is not part of the resource: run `replctl replace` to admit it")
            }
            Some(entry) if there.is_some_and(|i| i != entry.incarnation) => {
                format!("{name} has new disks: run `replctl replace` to admit it")
            }
            Some(entry) => return Ok(Goal::In(entry.incarnation)),
        };
        Err(AdminError::Failed(text))
    }

    fn goal_of_replace(&self, node: NodeId) -> Result<Goal, AdminError> {
        self.can_change(node)?;
        let (name, peer, entry) = (self.name_of(node), self.peer(node), self.entry_of(node));
        let known = |i: Incarnation| entry.filter(|e| e.incarnation == i);
        let text = match peer.and_then(Peer::report) {
            None if peer.is_some_and(Peer::has_other_history) => format!(
                "{name} has another history, and `replctl invalidate --force` there discards its \
                 data: copy what you need from it, run that, and try again"
            ),
            None => {
                format!(
                    "{name} is not connected: start repld there (after replctl create, if \
                     its disks are new) and try again"
                )
            }
            Some(there) => match known(there.incarnation) {
                Some(e) if !e.joining && !e.counts() => format!(
                    "{name} still has the disks that it was dropped with: run `replctl return` \
                     instead"
                ),
                None if !there.fresh => {
                    format!(
                        "{name} is not freshly created: if its data may be discarded, stop repld there, run \
                         `replctl create --wipe --seed`, start repld and try again"
                    )
                }
                known => {
                    self.can_lose(entry.filter(|_| known.is_none()))?;
                    return Ok(Goal::In(there.incarnation));
                }
            },
        };
        Err(AdminError::Failed(text))
    }

    pub(super) fn take_request(
        &mut self,
        who: Asker,
        node: NodeId,
        deadline: Time,
        goal: Result<Goal, AdminError>,
    ) {
        let requests = &mut self.members.requests;
        let error = match goal {
            Err(error) => error,
            Ok(goal)
                if requests.len() < REQUESTS_MAX
                    && requests.iter().all(|w| w.node != node || w.goal == goal) =>
            {
                requests.push(Request {
                    who,
                    deadline,
                    node,
                    goal,
                });
                return;
            }
            Ok(_) => AdminError::Failed(
                "another membership change is in progress: wait until it \
                 ends"
                    .into(),
            ),
        };
        self.answer_asker(who, Err(error));
    }

    fn answer_asker(&mut self, who: Asker, result: AdminResult) {
        match who {
            Asker::Operator(id) => self.env.answer(id, result),
            Asker::Peer(conn, token) => self.answer_renew(conn, token, &result),
        }
    }

    /// Ends requests that do not come true.
    pub(in crate::replica) fn end_requests(
        &mut self,
        ends: impl Fn(&Request) -> bool,
        text: String,
    ) {
        let requests = &mut self.members.requests;
        let ended: Vec<_> = requests.extract_if(.., |w| ends(w)).collect();
        for request in ended {
            self.answer_asker(request.who, Err(AdminError::Failed(text.clone())));
        }
    }

    /// Whether somebody waits for a change of how a node stands.
    pub(in crate::replica) fn is_asked_for(&self, node: NodeId) -> bool {
        self.members.requests.iter().any(|w| w.node == node)
    }

    /// Whether somebody waits for a node not to count.
    pub(in crate::replica) fn is_leaving(&self, node: NodeId) -> bool {
        let mut requests = self.members.requests.iter();
        requests.any(|w| w.node == node && w.goal == Goal::Out)
    }

    /// Whether that is an operator, who decides about its return as well.
    pub(in crate::replica) fn is_being_dropped(&self, node: NodeId) -> bool {
        let operator = |w: &Request| matches!(w.who, Asker::Operator(_)) && w.goal == Goal::Out;
        let mut requests = self.members.requests.iter();
        requests.any(|w| w.node == node && operator(w))
    }

    /// The entry of a node in the newest config, whichever life of it that is.
    pub(super) fn entry_of(&self, node: NodeId) -> Option<&Standing> {
        let name = self.env.config().nodes.get(usize::from(node.0))?;
        self.disk.log().config()?.config.entry(name)
    }

    /// Whether a node counts, or is to, by the newest config.
    pub(in crate::replica) fn is_part(&self, node: NodeId) -> bool {
        self.entry_of(node).is_some_and(Standing::is_fed)
    }

    /// Whether something can be changed about a node here.
    fn can_change(&self, node: NodeId) -> AdminResult {
        if let Some(error) = self.not_primary("change the membership") {
            return Err(error);
        }
        let text = if node == self.env.me() {
            &format!(
                "this node is Primary: {DEMOTE_ADVICE}, then run the command on the new Primary"
            )
        } else if self.peer(node).is_none() {
            "that node is not a peer"
        } else {
            return Ok(());
        };
        Err(AdminError::Failed(text.into()))
    }

    /// Why something that is done on the Primary can not be done here.
    pub(in crate::replica) fn not_primary(&self, what: &str) -> Option<AdminError> {
        if self.serving() && !self.demoting() && self.life.drain().is_none() {
            return None;
        }
        Some(match self.followed() {
            Some(following) => AdminError::OtherPrimary(format!(
                "{} is Primary: {what} there",
                self.name_of(following.node)
            )),
            None => AdminError::Failed(format!("this node is not Primary: {what} on the Primary")),
        })
    }

    /// Whether there is a majority now, and would be without what a node is in the newest config.
    fn can_lose(&self, entry: Option<&Standing>) -> AdminResult {
        let newest = self.disk.log().config().map(|c| &c.config);
        let counting = newest.zip(entry.filter(|e| e.counts()));
        let next = counting.and_then(|(config, e)| Some((config, config.with(out(*e))?)));
        let Some((config, next)) = next else {
            return Ok(());
        };
        let (members, voters) = (next.members(), next.voters());
        if members == 0 || voters == 0 {
            return Err(AdminError::NoQuorum("no data node would be left".into()));
        }
        if self.can_vote(config) && self.can_go_on(&next) {
            return Ok(());
        }
        Err(AdminError::NoQuorum(format!(
            "without that node there would be no majority: {members} data nodes and {voters} \
             voters would be left, and too few of them are connected and up to date"
        )))
    }

    /// The nodes of a config that are in the config file no more, and not there under another name.
    fn gone<'a>(&self, config: &'a ClusterConfig) -> impl Iterator<Item = &'a Standing> {
        let is_gone =
            |n: &&Standing| !self.is_here(n.incarnation) && self.env.node_named(&n.name).is_none();
        config.nodes.iter().filter(is_gone)
    }

    /// A node that comes in place of one with another name: what that one was counts no more. Nobody could name it, and it can not come
    /// back.
    fn drop_the_gone(&self) -> Option<Change> {
        let config = &self.settled_config()?.config;
        let gone = self.gone(config).find(|e| e.is_fed())?;
        self.can_lose(Some(gone)).ok()?;
        let why = format!(
            "{} is no longer in the config file, and does not count",
            gone.name
        );
        Some((config.with(out(*gone))?, why))
    }

    /// The change that a request needs next, if it needs one and that can be now; or why it can not come true.
    fn change_for(&self, request: &Request) -> Result<Option<Change>, AdminError> {
        let admits = matches!(request.goal, Goal::In(_)) && self.lease_runs();
        match self.drop_the_gone().filter(|_| admits) {
            Some(change) => Ok(Some(change)),
            None => self.change_to(request.node, request.goal),
        }
    }

    pub(super) fn change_as_requested(&self) -> Option<Change> {
        let mut requests = self.members.requests.iter();
        requests.find_map(|w| self.change_for(w).ok()?)
    }

    /// The same for what is wanted of one node.
    pub(in crate::replica) fn change_to(
        &self,
        node: NodeId,
        goal: Goal,
    ) -> Result<Option<Change>, AdminError> {
        let settled = self.settled_config().filter(|_| self.lease_runs());
        let Some(config) = settled.map(|c| &c.config) else {
            return Ok(None);
        };
        let name = self.env.name(node);
        let entry = config.entry(&name);
        let counts = entry.is_some_and(Standing::counts);
        let fed = entry.filter(|e| e.is_fed());
        let (standing, why) = match (goal, fed) {
            (Goal::Level, _) => {
                let ready = config.level < FEATURE_LEVEL && self.all_know_this_level().is_ok();
                let why = format!(
                    "the resource has feature level {FEATURE_LEVEL}; older versions are now \
                     refused"
                );
                return Ok(ready.then(|| (config.at_level(FEATURE_LEVEL), why)));
            }
            (Goal::Out, None) => return Ok(None),
            (Goal::Out, Some(e)) => (out(*e), format!("{name} is dropped until replctl return")),
            (Goal::In(life), Some(e)) if e.incarnation == life => return Ok(None),
            (Goal::In(life), _) => {
                let standing = Standing {
                    joining: true,
                    ..out(Standing::full(name, life, false))
                };
                let why = if counts {
                    "has new disks: its old incarnation no longer counts, and it joins when it \
                     has caught up"
                } else {
                    "joins when it has caught up"
                };
                (standing, format!("{name} {why}"))
            }
        };
        // What was dropped is remembered, while there is room for that.
        let next = config.with(standing).or_else(|| {
            let gone = self.gone(config).find(|e| !e.is_fed())?;
            config.without(&gone.name).with(standing)
        });
        let Some(next) = next else {
            let text = "the resource already has the maximum number of nodes";
            return Err(AdminError::Failed(text.into()));
        };
        self.can_lose(entry)?;
        Ok(Some((next, why)))
    }

    /// Whether a request has come true, for good.
    fn is_true(&self, request: &Request) -> bool {
        let Some(config) = self.settled_config().map(|c| &c.config) else {
            return false;
        };
        let entry = config.entry(&self.env.name(request.node));
        match request.goal {
            Goal::Level => config.level >= FEATURE_LEVEL,
            Goal::Out => !entry.is_some_and(Standing::is_fed),
            Goal::In(life) => entry.is_some_and(|e| {
                let data = !self.env.config().is_witness(request.node);
                e.incarnation == life && e.voter && e.member == data
            }),
        }
    }

    /// Answers those whose request has come true, or can not, or who have waited long enough.
    pub(super) fn answer_requests(&mut self) {
        let mut at = 0;
        while let Some(request) = self.members.requests.get(at) {
            let result = if self.is_true(request) {
                Ok(())
            } else if let Err(error) = self.change_for(request) {
                Err(error)
            } else if self.env.now() >= request.deadline {
                Err(self.why_not_yet(request))
            } else {
                at += 1;
                continue;
            };
            let who = self.members.requests.remove(at).who;
            self.answer_asker(who, result);
        }
    }

    fn why_not_yet(&self, request: &Request) -> AdminError {
        let name = self.name_of(request.node);
        match request.goal {
            Goal::Out if self.lease_runs() => AdminError::Failed(format!(
                "{name} is not dropped yet: the change is waiting for a majority; follow it with \
                 replctl status"
            )),
            Goal::In(_)
                if !self.peer(request.node).is_some_and(Peer::is_connected)
                    && self.lease_runs() =>
            {
                AdminError::Failed(format!(
                    "{name} does not count yet, because it is not connected: start repld there. \
                     It joins automatically when it has caught up"
                ))
            }
            Goal::In(_) if self.lease_runs() => AdminError::Failed(format!(
                "{name} does not count yet: it joins automatically when it has caught up; follow \
                 it with replctl status"
            )),
            _ => {
                let absent = self.peers.iter().filter(|p| !p.is_connected());
                let absent: Vec<_> = absent
                    .map(|p| format!("; {} is not connected", self.name_of(p.node())))
                    .collect();
                AdminError::NoQuorum(format!(
                    "timed out waiting for a majority: the change is not committed, but may still \
                     be when the nodes return{}",
                    absent.concat()
                ))
            }
        }
    }

    /// The term is over, and with it what was asked of it.
    pub(in crate::replica) fn membership_requests_lost(&mut self) {
        let text = "this node stopped being Primary: run replctl status on the next Primary to \
             see whether the change was made";
        self.end_requests(|_| true, text.into());
        self.members.returning.clear();
    }

    pub(in crate::replica) fn membership_timeout(&self) -> Option<Time> {
        self.members.requests.iter().map(|w| w.deadline).min()
    }

    /// Why a peer gets no log.
    pub(in crate::replica) fn why_not_fed(&self, node: NodeId) -> String {
        let name = self.name_of(node);
        let there = self.peer(node).and_then(|p| p.incarnation());
        match self.entry_of(node) {
            Some(entry) if there == Some(entry.incarnation) => {
                format!(
                    "{name} was dropped and does not count: run `replctl return {name}` to take \
                     it back"
                )
            }
            _ => format!(
                "{name} is new or was wiped and does not count: run `replctl replace {name}` to \
                 admit it"
            ),
        }
    }
}
