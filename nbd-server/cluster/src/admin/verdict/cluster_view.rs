//! The replies of all nodes, and the facts that follow directly from them.

use crate::admin::Problem;
use quorum::{Presence, Quorum, Rules, Seat};
use replicator::status::ailment::Ailment;

use super::Reply;
use super::pacemaker_view::Pacemaker;
use super::rules::{self, Host};
use crate::admin::facts::topics::PACEMAKER;
use crate::admin::primary::{primary_among, serves};
use crate::admin::{
    Code, Connection, Health, Membership, PeerStatus, Role, Severity, Silence, SilenceKind, Status,
};
use crate::config::{Config, Node, NodeRole};

/// Who serves.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Service<'a> {
    /// This node serves.
    Served(&'a str),
    /// Both nodes serve, with different data. The first was promoted by force, if that is known.
    Split(&'a str, &'a str),
    /// This node is Primary, but cannot serve.
    Stalled(&'a Status),
    /// No node is known to be Primary.
    Absent,
}

impl<'a> Service<'a> {
    pub(crate) fn serving(self) -> Option<&'a str> {
        match self {
            Self::Served(name) | Self::Split(name, _) => Some(name),
            Self::Stalled(_) | Self::Absent => None,
        }
    }

    pub(crate) fn primary(self) -> Option<&'a str> {
        match self {
            Self::Stalled(report) => Some(&report.node),
            _ => self.serving(),
        }
    }
}

/// The nodes of a config, each with its reply.
pub(crate) struct ClusterView<'a> {
    pub(crate) config: &'a Config,
    replies: Vec<(&'a Node, Reply<'a>)>,
    pub(crate) differences: Vec<Problem>,
    pub(crate) pacemaker: Pacemaker,
}

pub(crate) fn is_connected(peer: &PeerStatus) -> bool {
    peer.connection == Connection::Connected
}

/// Returns a node's entry for one of its peers.
pub(crate) fn peer<'a>(status: &'a Status, name: &str) -> Option<&'a PeerStatus> {
    status.peers.iter().find(|peer| peer.name == name)
}

/// Returns the Primary that a node is connected to.
pub(crate) fn followed(status: &Status) -> Option<&str> {
    status
        .primary
        .as_deref()
        .filter(|name| status.reaches(name))
}

/// Returns what is wrong with a node, apart from its findings.
pub(crate) fn ailment(report: &Status) -> Option<Ailment> {
    match &report.diagnosis {
        Some(diagnosis) => diagnosis.ailment(),
        // Without codes, the node's own words are shown.
        None => (report.health != Health::Ok && !report.state_reason().is_empty())
            .then_some(Ailment::Other),
    }
}

/// Returns why the node `name` takes no part in the resource of the reporting node.
pub(crate) fn outsider(report: &Status, name: &str) -> Option<Ailment> {
    report.diagnosis.as_ref()?.outsider(name)
}

impl<'a> ClusterView<'a> {
    pub(crate) fn new(config: &'a Config, replies: &[Reply<'a>]) -> Self {
        let replies = config.nodes.iter().zip(replies.iter().copied());
        let replies = replies.filter(|(node, _)| !node.gone).collect();
        let mut cluster = Self {
            config,
            replies,
            differences: Vec::new(),
            pacemaker: Pacemaker::default(),
        };
        if cluster.has_pacemaker() == Some(true) {
            let serving = cluster.service().serving();
            let serving = serving.and_then(|name| cluster.report(name));
            cluster.pacemaker = Pacemaker::of(cluster.reports(), serving);
        }
        let data = cluster.nodes().filter(|node| node.role == NodeRole::Data);
        let hosts = data.filter_map(|node| Host::of(config, cluster.report(&node.name)?));
        cluster.differences =
            rules::compare(config, &Vec::from_iter(hosts), cluster.service().primary());
        cluster
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &'a Node> + Clone {
        self.replies.iter().map(|(node, _)| *node)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'a str> + Clone {
        self.nodes().map(|node| node.name.as_str())
    }

    pub(crate) fn reports(&self) -> impl Iterator<Item = &'a Status> + Clone {
        self.replies.iter().filter_map(|(_, reply)| (*reply)?.ok())
    }

    fn reply(&self, name: &str) -> Reply<'a> {
        self.replies.iter().find(|(node, _)| node.name == name)?.1
    }

    pub(crate) fn report(&self, name: &str) -> Option<&'a Status> {
        self.reply(name)?.ok()
    }

    /// Why a node did not answer.
    pub(crate) fn silence(&self, name: &str) -> Option<&'a Silence> {
        self.reply(name)?.err()
    }

    /// Whether a node's silence is explained by the asking host, which has lost its own connection
    /// to that node. The connections of the other nodes then decide whether it counts.
    pub(crate) fn is_out_of_sight(&self, name: &str) -> bool {
        self.asker(name)
            .is_some_and(|asker| self.is_cut(asker, name))
    }

    /// The node whose host could not open a connection to `name`.
    fn asker(&self, name: &str) -> Option<&'a str> {
        self.silence(name)?.asked_by.as_deref()
    }

    /// Whether the query of a node has failed in this way.
    pub(crate) fn is_silent(&self, name: &str, kind: SilenceKind) -> bool {
        self.silence(name).is_some_and(|why| why.kind == kind)
    }

    /// Whether a node has accepted the query, and has not answered it.
    pub(crate) fn hangs(&self, name: &str) -> bool {
        self.is_silent(name, SilenceKind::NoAnswer) && self.asker(name).is_none()
    }

    /// Whether a node's service waits for a lease.
    pub(crate) fn is_silenced(&self, name: &str) -> bool {
        self.report(name)
            .is_some_and(|report| report.has(Code::ServiceSilenced))
    }

    /// Whether every node was asked. Advice that can lose data needs that.
    pub(crate) fn is_complete(&self) -> bool {
        self.replies.iter().all(|(_, reply)| reply.is_some())
    }

    /// Whether any node has the order for maintenance, which then spreads to the others.
    pub(crate) fn in_maintenance(&self) -> bool {
        self.reports().any(|report| report.has(Code::Maintenance))
    }

    /// Whether Pacemaker manages the resource, if any node tells. Its files do not count beside a
    /// running `auto-failover`, because they may be left over.
    pub(crate) fn has_pacemaker(&self) -> Option<bool> {
        let has_files = self.reports().filter_map(|r| r.fact(&PACEMAKER)).max()?;
        Some(has_files && self.reports().all(|report| report.phase().is_none()))
    }

    /// Whether a node reports that its service does not answer. Its disk may still be served.
    pub(crate) fn is_service_down(&self, name: &str) -> bool {
        let Some(report) = self.report(name) else {
            return false;
        };
        // During a revert, the asking host's file may have lost its `[service]` already.
        let has_service = self.config.service.is_some()
            || Host::of(self.config, report)
                .is_some_and(|host| rules::settings::has_service(self.config, host));
        // The silencer silences a `[service]` without `auto-failover`. A notice may only be an update.
        let is_abandoned = has_service
            && report
                .findings
                .iter()
                .any(|f| f.is(Code::NoAutoFailover) && f.severity != Severity::Notice);
        // A Primary that is not set up for the service keeps it from starting on the other hosts.
        let mut own = self.differences.iter().filter(|found| found.is_of(name));
        let is_in_the_way = own.any(|found| found.is(Code::Unprotected)) && serves(report);
        is_abandoned || is_in_the_way || report.service.as_ref().is_some_and(|own| own.down)
    }

    pub(crate) fn is_witness(&self, name: &str) -> bool {
        let mut nodes = self.nodes();
        nodes.any(|node| node.name == name && node.role == NodeRole::Witness)
    }

    /// The entries that the nodes which answered have for `name`.
    pub(crate) fn views(&self, name: &str) -> impl Iterator<Item = &'a PeerStatus> {
        self.reports().filter_map(move |report| peer(report, name))
    }

    /// Whether a node neither answers nor is connected to a node that does.
    pub(crate) fn is_away(&self, name: &str) -> bool {
        self.silence(name).is_some() && !self.views(name).any(is_connected)
    }

    pub(crate) fn away(&self) -> Vec<&'a str> {
        self.names().filter(|name| self.is_away(name)).collect()
    }

    /// Whether a node runs, but it and the asking host do not accept each other.
    pub(crate) fn refuses(&self, name: &str) -> bool {
        self.silence(name)
            .is_some_and(|s| s.kind == SilenceKind::Refused && s.wrong_address.is_none())
    }

    /// Whether a data node refuses the asking host, and so may be serving unseen.
    pub(crate) fn has_refusing_host(&self) -> bool {
        self.names()
            .any(|name| self.refuses(name) && !self.is_witness(name))
    }

    /// Whether the nodes that refuse the asking host are a majority.
    pub(crate) fn is_locked_out(&self) -> bool {
        // A host that refuses itself cannot use its own certificates, and has not reached the others.
        let refuses_itself = |name: &str| self.refuses(name) && self.asker(name) == Some(name);
        self.is_majority(|name| self.refuses(name))
            && !self.names().any(refuses_itself)
            && self.service().serving().is_none()
    }

    /// Returns the asking host's report, if its node runs but its secret or certificates are unusable.
    pub(super) fn blind_host(&self) -> Option<&'a Status> {
        let mut silences = self.names().filter_map(|name| self.silence(name));
        let host = silences
            .find(|silence| silence.lacks_identity)?
            .asked_by
            .as_ref()?;
        self.report(host)
            .filter(|report| report.has(Code::NoRestart))
    }

    /// Whether the nodes that may only be cut off from the asking host are a majority.
    pub(crate) fn has_unseen_majority(&self) -> bool {
        self.is_majority(|name| self.is_away(name) && self.is_silent(name, SilenceKind::NoAnswer))
    }

    /// Counts all nodes of the config, because a host outside the majority lacks its membership.
    fn is_majority(&self, which: impl Fn(&str) -> bool) -> bool {
        let seat = |name| Seat::new(name, self.is_witness(name), None, Presence::Full);
        let all = Quorum::new(self.names().map(seat), None, Rules::default());
        all.without(|name| !which(name)).keeps_lease()
    }

    /// The state of a node that [is away](Self::is_away), worded to follow "NODE is".
    pub(crate) fn absence(&self, name: &str) -> &'static str {
        if self.refuses(name) {
            "refusing connections"
        } else {
            "down"
        }
    }

    /// Whether one of two nodes reports that it has no connection to the other.
    pub(crate) fn is_cut(&self, one: &str, other: &str) -> bool {
        let misses = |of, name| {
            let view = self.report(of).and_then(|report| peer(report, name));
            view.is_some_and(|view| !is_connected(view))
        };
        misses(one, other) || misses(other, one)
    }

    /// Why two nodes cannot replicate with each other although they reach each other.
    pub(crate) fn rift(&self, one: &str, other: &str) -> Option<Ailment> {
        let seen = |of, name| {
            let why = outsider(self.report(of)?, name)?;
            matches!(
                why,
                Ailment::OtherHistory | Ailment::OtherResource | Ailment::VoteIgnored
            )
            .then_some(why)
        };
        seen(one, other).or_else(|| seen(other, one))
    }

    /// Whether a forced promotion has separated two nodes.
    pub(crate) fn has_other_history(&self, one: &str, other: &str) -> bool {
        self.rift(one, other) == Some(Ailment::OtherHistory)
    }

    /// Finds the node that serves.
    pub(crate) fn service(&self) -> Service<'a> {
        let is_primary = |report: &&Status| report.role == Role::Primary;
        let primary = primary_among(self.reports(), |report| report);
        // A Primary that does not answer here serves if another node is connected to it. The
        // connection to a host without power stays open for a while after its lease has ended.
        let unasked = self.reports().filter_map(|report| {
            let name = followed(report).filter(|name| self.report(name).is_none())?;
            let is_dead = self.silence(name).is_some() && report.lease_left_ms == Some(0);
            (!is_dead).then_some((report, name))
        });
        match (primary, unasked.clone().max_by_key(|(r, _)| r.epoch)) {
            (Some(primary), _) if serves(primary) => {
                let others = self.reports().filter(is_primary).filter(|r| serves(r));
                let others = others.map(|report| (report, report.node.as_str()));
                let mut rivals = others.chain(unasked);
                match rivals.find(|(report, _)| have_forked(primary, report)) {
                    Some((report, name)) if excludes(report, primary) => {
                        Service::Split(name, &primary.node)
                    }
                    Some((_, name)) => Service::Split(&primary.node, name),
                    None => Service::Served(&primary.node),
                }
            }
            (Some(primary), Some((report, name))) if report.epoch > primary.epoch => {
                Service::Served(name)
            }
            (Some(primary), _) => Service::Stalled(primary),
            (None, Some((_, name))) => Service::Served(name),
            (None, None) => Service::Absent,
        }
    }
}

/// Whether `one` does not count `other`, as after its forced promotion.
fn excludes(one: &Status, other: &Status) -> bool {
    peer(one, &other.node).is_some_and(|peer| peer.membership == Some(Membership::Out))
}

/// Whether two nodes that each have a Primary belong to different histories.
fn have_forked(one: &Status, other: &Status) -> bool {
    let shuns = |one: &Status, other: &Status| {
        let view = peer(one, &other.node);
        view.is_some_and(|view| view.connection == Connection::StandAlone) || excludes(one, other)
    };
    one.primary != other.primary && (shuns(one, other) || shuns(other, one))
}
