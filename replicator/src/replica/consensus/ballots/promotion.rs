//! Promotion: from the answers of a quorum to the committed epoch record (T1 to T8, D3).

use arrayvec::ArrayVec;

use super::ballot::{Ballot, Next, Phase};
use super::{Context, Exports, Step, missing_data_advice};
use crate::disk::Disk;
use crate::env::Env;
use crate::io::*;
use crate::journal::batch::{self, Header};
use crate::journal::log::last_common;
use crate::memory::{Buffer, Memory};
use crate::meta::config::{ClusterConfig, Standing, majority};
use crate::next_step::NextStep;
use crate::quorum::{self, NodeReport, newest_config, newest_log, without_stopped};
use crate::replica::common::append::records_are_valid;
use crate::replica::common::condition::{Action, Condition, Conditions};
use crate::replica::common::configs::{Configs, most_members, most_voters};
use crate::replica::common::fault::Fault;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::types::*;
use crate::wire::frame::{Frame, Report};
use crate::wire::hello::FEATURE_LEVEL;

/// The longest time for which a failover asks a peer to try a promotion.
pub(crate) const NOMINATION_MS_MAX: u32 = 86_400_000;

/// The refusal to promote an inconsistent node.
pub(crate) fn inconsistent_error<M: Memory>(conditions: Conditions, disk: &Disk<M>) -> AdminError {
    let text = if conditions.has(Condition::ForeignStores) {
        let text = "this node is Inconsistent: a store is not the one that it wrote";
        return AdminError::NoData(message!([SeeStatus], "{text}"));
    } else if disk.superblock().uuid == ResourceUuid(0) {
        // Once a Primary has admitted the node, its stores may be half copied.
        "this node is Inconsistent: it was created with --seed and needs a resync from a Primary. \
         To start a new resource from its stores, create it with --adopt instead of --seed"
    } else {
        "this node is Inconsistent: a resync is writing directly to its stores; wait until it is \
         complete, or promote another node"
    };
    AdminError::NoData(text.into())
}

/// The refusal to promote a fenced node.
pub(crate) fn fenced_error<M: Memory>(env: &Env<M>) -> AdminError {
    let name = env.name(env.me());
    AdminError::NoQuorum(message!([Unfence(name)], "this node is fenced"))
}

impl Ballot {
    /// Evaluates the answers in the asking and promising phases. The first answer is this node's
    /// own.
    pub(super) fn evaluate_promotion<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        answers: &[NodeReport],
    ) -> Result<Next, AdminError> {
        if let Some((node, _)) = answers[1..].iter().find(|(_, r)| r.serving) {
            let (name, me) = (cx.env.name(*node), cx.env.name(cx.env.me()));
            let text = message!([TakeOver(me), OrFence], "{name} is Primary and alive");
            return Ok(Next::Node(Step::Abort(AdminError::OtherPrimary(text))));
        }
        if let Some(error) = rival_history(cx) {
            return Ok(Next::End(Err(error)));
        }
        // A witness has no log, but each epoch record carries a config.
        let term = |r: &Report| r.config.iter().fold(r.tail.epoch, |e, c| e.max(c.at.epoch));
        if let Some(last) = self.last_term
            && answers.iter().any(|(_, report)| term(report) > last)
        {
            let text = "another node has been Primary since";
            return Ok(Next::End(Err(AdminError::OtherPrimary(text.into()))));
        }
        if self.phase == Phase::Promising {
            return self.evaluate_grants(cx);
        }
        self.leases.observe(cx, self.since, answers);
        // A silent Primary is waited for until its lease has expired on enough voters.
        let free = cx.past_lease(answers);
        if check_win(cx, &free).is_err() {
            check_win(cx, answers)?;
            if self.expects_answers(cx) {
                return Ok(Next::Wait);
            }
            return Ok(self.await_lease(cx, answers));
        }
        check_fetch(cx, &free)?;
        Ok(self.seek_promises(cx))
    }

    fn grants<M: Memory>(&self, cx: &Context<'_, M>) -> Vec<NodeReport> {
        cx.reports(|r| r.granted == self.epoch)
    }

    fn evaluate_grants<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> Result<Next, AdminError> {
        let grants = self.grants(cx);
        // A further vote may allow the epoch record to omit a member that cannot acknowledge it.
        let has_useless_member = grants.iter().any(|(_, r)| r.inconsistent);
        if self.expects_answers(cx) && (has_useless_member || may_keep_all_members(cx, &grants)) {
            return Ok(Next::Wait);
        }
        check_win(cx, &grants)?;
        if cx.conditions.has(Condition::Blank) {
            self.draw_identity(cx.env, cx.disk);
            return Ok(Next::Enter(Phase::Beginning));
        }
        self.start_fetch(cx, &grants)
    }

    /// Gives the resource its uuid and history id, in the first promotion (D3).
    fn draw_identity<M: Memory>(&mut self, env: &mut Env<M>, disk: &mut Disk<M>) {
        let uuid = ResourceUuid(env.random_wide());
        let history = HistoryId(env.random_wide());
        disk.set_maybe_applied_until(Seq(0));
        self.after = disk.update_superblock(|sb| {
            (sb.uuid, sb.history) = (uuid, history);
            // No node has a record yet, so an unreadable journal has lost nothing.
            sb.damaged_until = RecordId::NONE;
        });
    }

    /// Truncates the records that differ from the newest log among the grants, and starts to fetch
    /// the rest (T3).
    fn start_fetch<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        grants: &[NodeReport],
    ) -> Result<Next, AdminError> {
        let Some(adopted) = newest_config(grants) else {
            return Ok(Next::Wait);
        };
        self.adopted = adopted.at;
        let newest = newest_log(&adopted.config, grants).filter(|_| !planted!(SkipFetch));
        if let Some((_, report)) = newest {
            check_no_commit_beyond(cx, report.tail.seq)?;
        }
        let source = newest.and_then(|(node, report)| Some((cx.peers.conn_to(*node)?, report)));
        let Some((from, report)) = source else {
            // This node has the newest log.
            return Ok(Next::Enter(Phase::Beginning));
        };
        let (until, keep) = (report.tail, last_common_with(cx.disk, report));
        if cx.role.is_leader() {
            // If this Primary wrote that record, its own disk merely lags. Otherwise it was
            // superseded, and its clients wait for records that are about to be truncated.
            let is_own = cx.disk.log().contains(until);
            return Ok(if is_own {
                Next::Wait
            } else {
                Next::Node(Step::Resign)
            });
        }
        if keep < cx.disk.log().tail().id.seq {
            // Below the committed floor, the truncation reports the conflict.
            if keep >= cx.disk.committed() && cx.disk.log().tail_with(keep).id.seq != keep {
                let text = "the peer with the newest data has a journal that does not match this \
                            node's";
                return Err(AdminError::Failed(text.into()));
            }
            if !cx.disk.is_journal_idle() {
                return Ok(Next::Wait);
            }
            if let Err(fault) = cx.gate.truncate(cx.env, cx.disk, keep) {
                return Ok(Next::Node(Step::Fault(fault)));
            }
        }
        Ok(Next::Enter(Phase::Fetching { from, until }))
    }

    /// Requests one batch at a time, until the journal has record `until` durably.
    pub(super) fn fetch<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        from: ConnId,
        until: RecordId,
    ) -> Result<Next, AdminError> {
        let tail = cx.disk.log().tail().id;
        if cx.disk.log().durable_id() == until {
            return Ok(Next::Enter(Phase::Beginning));
        }
        let text = if tail == until {
            return Ok(Next::Wait);
        } else if cx.peers.on(from).is_none() {
            "the connection to the node with the newest data ended"
        } else if self.is_overdue(cx.env) {
            "timed out fetching from the node with the newest data"
        } else {
            if self.token == 0 && cx.gate.is_open(cx.disk) {
                (self.token, self.since) = (cx.env.next_token(), cx.env.now());
                let (token, after) = (self.token, tail.seq);
                cx.peers.send(cx.env, from, Frame::Fetch { token, after });
            }
            return Ok(Next::Wait);
        };
        Err(AdminError::NoData(text.into()))
    }

    pub(super) fn on_fetched<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        conn: ConnId,
        token: u64,
        buffer: Option<M::Buffer>,
    ) -> Result<bool, Fault> {
        let until = match self.phase {
            Phase::Fetching { from, until } if (from, self.token) == (conn, token) => until,
            _ => return Ok(false),
        };
        let Some(buffer) = buffer else {
            let text = "the node with the newest data no longer has the missing records in its \
                        journal: promote that node";
            self.retry(env, AdminError::NoData(text.into()), None);
            return Ok(false);
        };
        let (tail, superblock) = (disk.log().tail(), disk.superblock());
        let is_next = |h: &Header| {
            (h.prev_id(), h.prev_checksum) == (tail.id, tail.checksum)
                && (h.uuid, h.history) == (superblock.uuid, superblock.history)
                && h.epoch < self.epoch
                && h.last_id() <= until
                && records_are_valid(h, buffer.bytes(), disk.log().volumes())
        };
        let Some(header) = batch::verify(buffer.bytes()).ok().filter(is_next) else {
            return Err(Fault::protocol(conn, "it sent a batch out of sequence"));
        };
        if !disk
            .log()
            .has_room(header.blocks(), usize::from(header.records), 0)
        {
            disk.apply_now();
            let text = "the journal is full of records that are not applied yet";
            self.retry(env, AdminError::Failed(text.into()), None);
            return Ok(false);
        }
        // The batch's committed floor holds for this log too. Applying up to it frees journal
        // space.
        disk.commit_to(header.committed);
        disk.append(&header, buffer);
        self.token = 0;
        Ok(true)
    }

    /// Chooses the config for the epoch record (T4).
    pub(super) fn begin_term<M: Memory>(&self, cx: &Context<'_, M>) -> Result<Next, AdminError> {
        let grants = self.grants(cx);
        let config = if cx.conditions.has(Condition::Blank) {
            check_first_promotion(cx, &grants)?;
            first_config(cx, &grants)
        } else {
            let (log, at) = (cx.disk.log(), self.adopted);
            let Some(adopted) = log.config_at(at.seq).filter(|_| log.contains(at)) else {
                let text = "no reachable node has the record of the latest membership change";
                return Err(AdminError::NoData(message!([SeeAllNodes], "{text}")));
            };
            quorum::with_returned(&adopted.config, cx.own.incarnation)
                .or_else(|| reduced_config(cx, &adopted.config, &grants))
                .unwrap_or_else(|| adopted.config.clone())
        };
        Ok(Next::Node(Step::BeginTerm(self.epoch, Box::new(config))))
    }

    /// Ends the promotion once this node serves clients.
    pub(super) fn await_exports<M: Memory>(cx: &mut Context<'_, M>) -> Result<Next, AdminError> {
        if !cx.role.is_leader() {
            return Err(AdminError::NoQuorum(
                "the epoch record was not committed".into(),
            ));
        }
        if has_lost_needed_member(cx) || is_outbid(cx) {
            return Ok(Next::Node(Step::Resign));
        }
        if matches!(cx.exports, Exports::AwaitVolumes { .. }) {
            cx.disk.apply_now();
        }
        let is_open = cx.own.serving && cx.exports == Exports::Ready;
        Ok(if is_open {
            Next::End(Ok(()))
        } else {
            Next::Wait
        })
    }
}

/// The refusal to start a term in a forced history while the history that it has left serves (D6).
/// A forced node needs no vote, so nothing else would stop it.
fn rival_history<M: Memory>(cx: &Context<'_, M>) -> Option<AdminError> {
    let parent = cx.disk.superblock().fork?.parent;
    let is_rival = |peer: &&Peer| {
        peer.serves_other_history() && peer.any_report().is_some_and(|r| r.history == parent)
    };
    let rival = cx.peers.iter().find(is_rival)?;
    let name = cx.env.name(rival.node());
    (!cx.role.is_leader()).then(|| {
        AdminError::OtherPrimary(message!(
            [SeeAllNodes],
            "{name} serves the data from before the forced promotion, so two hosts would serve: \
             discard the data here, or keep it and first stop the service and repld on {name}"
        ))
    })
}

/// Whether the epoch record waits for a member that was lost after its grant, and that a new
/// attempt would drop (T6).
fn has_lost_needed_member<M: Memory>(cx: &Context<'_, M>) -> bool {
    let configs = Configs::of(cx.disk);
    let term = cx.role.term().filter(|_| !cx.role.may_have_clients());
    let (Some(term), Some(newest), Some(after_ns)) =
        (term, configs.newest(), cx.env.config().drop_after_ns())
    else {
        return false;
    };
    let keeps_up = |peer: &Peer| {
        peer.acked() >= newest.at.seq
            || peer.is_in_resync()
            || cx.env.now().since(peer.advanced_at().max(term.began_at)) < after_ns
    };
    let is_alive = |n: &&Standing| {
        let peer = cx.peers.with_incarnation(n.incarnation);
        n.member && (n.incarnation == configs.own() || peer.is_some_and(keeps_up))
    };
    let alive = newest.config.nodes.iter().filter(is_alive).count();
    let members = newest.config.members();
    // The first epoch record of a resource drops no member.
    newest.at.seq > Seq(1)
        && (majority(members - 1)..majority(members)).contains(&alive)
        && !configs.is_one_of_two()
}

/// Whether the epoch record needs a node that refuses it, because a second candidate has taken a
/// higher epoch (T5). That candidate has to wait a whole lease for this node's vote, but this node
/// can win again at once.
fn is_outbid<M: Memory>(cx: &Context<'_, M>) -> bool {
    let configs = Configs::of(cx.disk);
    let term = cx.role.term().filter(|_| !cx.role.may_have_clients());
    let (Some(term), Some(newest)) = (term, configs.newest()) else {
        return false;
    };
    let refuses = |peer: &Peer| peer.refusal().is_some_and(|r| r.promised > term.epoch);
    let may_accept = |n: &Standing| {
        let peer = cx.peers.with_incarnation(n.incarnation);
        n.incarnation == configs.own() || peer.is_some_and(|peer| !refuses(peer))
    };
    cx.peers.iter().any(refuses)
        && !(most_voters(&newest.config, may_accept) && most_members(&newest.config, may_accept))
}

/// Checks that grants from `nodes` would make this node Primary (T2).
fn check_win<M: Memory>(cx: &Context<'_, M>, nodes: &[NodeReport]) -> AdminResult {
    if cx.conditions.has(Condition::Blank) {
        return check_first_promotion(cx, nodes);
    }
    let mut voters = nodes.to_vec();
    voters.retain(|(_, r)| !r.fences.of(cx.env.me()).is_fenced() || planted!(FencedIsPromised));
    match cx.check_quorum(&voters) {
        Err(_) if voters.len() < nodes.len() => return Err(fenced_error(cx.env)),
        Err(AdminError::NoQuorum(mut refusal)) => {
            if let Some(advice) = missing_data_advice(Configs::of(cx.disk), cx.peers, cx.role) {
                refusal.text += &format!("; {advice}");
            }
            return Err(AdminError::NoQuorum(refusal));
        }
        result => result?,
    }
    let may_lead =
        newest_config(&voters).is_some_and(|c| quorum::may_lead(&c.config, cx.own.incarnation));
    let text = match cx.conditions.obstacle_to(Action::Lead) {
        _ if !may_lead => {
            let text = "this node is not a member of the resource, so it may lack the newest \
                        writes: promote another node";
            return Err(AdminError::NoData(message!([SeeAllNodes], "{text}")));
        }
        None => return Ok(()),
        Some(Condition::Inconsistent) => return Err(inconsistent_error(cx.conditions, cx.disk)),
        Some(Condition::Merging) => {
            "this node is applying a resync to its stores: promote it when that is done"
        }
        Some(Condition::Damaged) => {
            "this node's journal is damaged and must catch up from a Primary: promote another node"
        }
        Some(other) => other.reason(),
    };
    Err(AdminError::NoData(text.into()))
}

/// Checks that `nodes` can start a new resource together (D3).
fn check_first_promotion<M: Memory>(cx: &Context<'_, M>, nodes: &[NodeReport]) -> AdminResult {
    let env = &*cx.env;
    let data_nodes = || {
        nodes
            .iter()
            .filter(|(node, _)| !env.config().is_witness(*node))
    };
    let seeded = nodes
        .iter()
        .filter(|(_, r)| r.inconsistent)
        .map(|(node, _)| *node);
    let text = if nodes.iter().any(|(_, r)| !r.fresh) {
        let mut text = message!("this node is new or was wiped and has no data");
        let with_data = data_nodes().filter(|(_, r)| !r.fresh);
        if let Some((node, _)) = with_data.max_by_key(|(_, r)| r.tail) {
            text.steps.push(NextStep::Promote(env.name(*node)));
        }
        text
    } else if nodes.len() < env.nodes().count() {
        return Err(AdminError::NoQuorum(message!(
            "the first promotion needs all nodes of the resource; unreachable: {}",
            cx.missing_names(nodes)
        )));
    } else if seeded.clone().next().is_some() {
        message!(
            "{} was created with --seed, but this is the first promotion: create it with --adopt \
             to start from the data in its stores, or without either option to discard that data",
            env.names(seeded)
        )
    } else if let Some((node, _)) = data_nodes().find(|(_, r)| r.volumes != cx.own.volumes) {
        message!(
            [Wipe],
            "{} was created with other volumes or sizes than this node: use the same config file \
             on all nodes",
            env.name(*node)
        )
    } else {
        return Ok(());
    };
    Err(AdminError::NoData(text))
}

/// The last record that this node's log and the reported log share.
fn last_common_with<M: Memory>(disk: &Disk<M>, report: &Report) -> Seq {
    let log = disk.log();
    let common = last_common(log.epochs(), log.tail().id, &report.epochs, report.tail);
    common.map_or(disk.committed(), |id| id.seq)
}

/// Whether the other of two nodes has continued alone, is connected and has no term, and its journal
/// has all that this node lacks (T8).
pub(crate) fn can_return<M: Memory>(disk: &Disk<M>, peers: &Peers) -> bool {
    let configs = Configs::of(disk);
    let Some(config) = configs.newest_among(peers).map(|c| &c.config) else {
        return false;
    };
    let can_grant = |r: &Report| {
        config.is_member(r.incarnation)
            && !(r.primary || r.damaged)
            && last_common_with(disk, r).next() >= r.journal_floor
    };
    peers.reports().any(can_grant) && quorum::with_returned(config, configs.own()).is_some()
}

/// Checks that the journal with the newest log still has the records that this node lacks.
fn check_fetch<M: Memory>(cx: &Context<'_, M>, nodes: &[NodeReport]) -> AdminResult {
    let newest = newest_config(nodes).and_then(|c| newest_log(&c.config, nodes));
    let has_gap = |r: &Report| last_common_with(cx.disk, r).next() < r.journal_floor;
    match newest.filter(|(node, r)| *node != cx.env.me() && has_gap(r)) {
        Some((node, _)) => Err(AdminError::NoData(message!(
            "this node is Outdated: {} has newer data, and its journal no longer reaches back far \
             enough; promote that node",
            cx.env.name(*node)
        ))),
        None => Ok(()),
    }
}

/// Checks that no peer reports a commit past `end`, the newest log among the grants. A quorum
/// always includes every committed record, unless disks were rolled back.
fn check_no_commit_beyond<M: Memory>(cx: &Context<'_, M>, end: Seq) -> AdminResult {
    let mut reports = cx
        .peers
        .iter()
        .filter_map(|p| Some((p.node(), p.report()?)));
    match reports.find(|(_, report)| report.committed > end) {
        Some((node, report)) => Err(AdminError::NoData(message!(
            "only {} has the committed records through {}: another node's disk was rolled back to \
             an older state. Promote that node",
            cx.env.name(node),
            report.committed
        ))),
        None => Ok(()),
    }
}

/// The config of a new resource. It has the highest feature level that all its nodes support.
fn first_config<M: Memory>(cx: &Context<'_, M>, grants: &[NodeReport]) -> ClusterConfig {
    let env = &*cx.env;
    let standing = |(node, report): &NodeReport| {
        Standing::full(
            env.name(*node),
            report.incarnation,
            !env.config().is_witness(*node),
        )
    };
    let mut nodes: ArrayVec<_, NODES_MAX> = grants.iter().map(standing).collect();
    nodes.sort_by_key(|n| n.name);
    ClusterConfig {
        version: 1,
        level: cx
            .peers
            .iter()
            .map(Peer::level)
            .fold(FEATURE_LEVEL, u16::min)
            .max(env.config().level_min),
        nodes,
    }
}

/// Returns `config` without one missing member, if the new Primary could not commit otherwise (T6,
/// F3).
fn reduced_config<M: Memory>(
    cx: &Context<'_, M>,
    config: &ClusterConfig,
    grants: &[NodeReport],
) -> Option<ClusterConfig> {
    if cx.confirmation.replaces_vote(cx.disk, config) {
        return without_stopped(
            config,
            cx.confirmation
                .stopped_partner(config, cx.own.incarnation)?,
        );
    }
    config.with(Standing {
        member: false,
        ..*member_to_drop(cx, config, grants)?
    })
}

fn member_to_drop<'a, M: Memory>(
    cx: &Context<'_, M>,
    config: &'a ClusterConfig,
    grants: &[NodeReport],
) -> Option<&'a Standing> {
    let may_drop = cx.env.config().drop_after_ns().is_some();
    quorum::member_to_drop(
        config,
        Configs::of(cx.disk).in_force().first(),
        may_drop,
        grants,
    )
}

/// Whether the grant of a connected member may still arrive and make it unnecessary to drop one.
fn may_keep_all_members<M: Memory>(cx: &Context<'_, M>, grants: &[NodeReport]) -> bool {
    let Some(config) = newest_config(grants).map(|c| &c.config) else {
        return false;
    };
    let has_granted = |incarnation| grants.iter().any(|(_, r)| r.incarnation == incarnation);
    // The connection to a host without power outlasts its lease.
    let sending = cx.peers.iter().filter(|p| cx.env.now() < p.quiet_at());
    let mut connected = sending.filter_map(Peer::incarnation);
    member_to_drop(cx, config, grants).is_some()
        && connected.any(|incarnation| config.is_member(incarnation) && !has_granted(incarnation))
}
