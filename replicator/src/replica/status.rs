//! Derives the disk states and peer states that operators see. Nothing here has state of its own.

mod health;

pub(crate) use self::health::{HealthFacts, Verdict};
use crate::disk::Disk;
use crate::env::Env;
use crate::memory::Memory;
use crate::meta::config::{ConfigAt, majority};
use crate::next_step::NextStep;
use crate::replica::common::condition::{Condition, Conditions};
use crate::replica::common::configs::{Configs, membership};
use crate::replica::common::local::{is_fenced, reported_record};
use crate::replica::common::peer::{Exclusion, Feed, Peer};
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::types::*;
use crate::view::votes::Share;
use crate::view::*;
use crate::wire::frame::{Disks, Report};

/// The facts from which the status is derived.
pub(crate) struct Status<'a, M: Memory> {
    pub(crate) env: &'a Env<M>,
    pub(crate) disk: &'a Disk<M>,
    pub(crate) peers: &'a Peers,
    pub(crate) role: RoleView,
    pub(crate) conditions: Conditions,
    pub(crate) has_lease: bool,
    /// Whether a confirmation stands in for the vote of the other of two nodes (F3).
    pub(crate) has_confirmed_vote: bool,
    pub(crate) disks_hang: bool,
    /// The progress of this node's own resync.
    pub(crate) resync: Option<SyncView>,
}

impl<M: Memory> Status<'_, M> {
    fn is(&self, condition: Condition) -> bool {
        self.conditions.has(condition)
    }

    fn configs(&self) -> Configs<'_> {
        Configs::of(self.disk)
    }

    /// The config that a promotion would use. Without a Primary, a peer may hold a newer one.
    fn effective_config(&self) -> Option<&ConfigAt> {
        if self.role.has_primary() {
            self.configs().newest()
        } else {
            self.configs().newest_among(self.peers)
        }
    }

    /// Whether a majority of the voters is reachable, or a confirmation makes up for that.
    pub(crate) fn has_quorum(&self) -> bool {
        if self.role.may_have_clients() {
            return self.has_lease;
        }
        let has_votes = match self.configs().newest() {
            Some(_) if self.has_confirmed_vote => true,
            Some(newest) => self.configs().reaches_voters(self.peers, &newest.config),
            None => self.peers.conns().len() + 1 >= majority(self.env.nodes().count()),
        };
        has_votes && !self.is(Condition::Failed) && !self.is(Condition::Withholding)
    }

    pub(crate) fn disk_state(&self) -> DiskState {
        let is_behind = || {
            [Condition::Outdated, Condition::Damaged, Condition::Merging]
                .into_iter()
                .any(|c| self.is(c))
                || self.membership() != Membership::Full
                || self.role.follower().is_some_and(|f| !f.is_caught_up)
        };
        if self.is(Condition::Failed) {
            DiskState::Failed
        } else if self.is(Condition::Witness) {
            DiskState::Diskless
        } else if self.is(Condition::Blank) || self.is(Condition::Inconsistent) {
            DiskState::Inconsistent
        } else if self.role.is_leader() {
            DiskState::UpToDate
        } else if self.disks_hang {
            DiskState::Failed
        } else if is_behind() {
            DiskState::Outdated
        } else if self.role.has_primary() {
            DiskState::UpToDate
        } else if self.newer_data_exists() {
            DiskState::Outdated
        } else if self.has_quorum() {
            DiskState::UpToDate
        } else {
            DiskState::Consistent
        }
    }

    /// Whether a peer has a longer log, or was promoted by force. In the second case an operator
    /// chose that peer's data, so no node here may be promoted automatically.
    fn newer_data_exists(&self) -> bool {
        // A witness has no log, but the record of its config proves that a longer log exists.
        let is_ahead = |peer: &Peer, report: &Report| {
            !report.fresh
                && reported_record(self.env, peer.node(), report) > self.disk.log().durable_id()
        };
        let mut peers = self.peers.iter();
        self.disk.superblock().cautions.superseding_fork().is_some()
            || peers.any(|peer| peer.report().is_some_and(|r| is_ahead(peer, r)))
    }

    pub(crate) fn membership(&self) -> Membership {
        match self.effective_config() {
            Some(c) => membership(
                c.config.standing(self.configs().own()),
                self.is(Condition::Witness),
            ),
            None => Membership::Unknown,
        }
    }

    /// The nodes of the config file that vote or are members.
    pub(crate) fn shares(&self) -> impl Iterator<Item = (NodeId, Share)> {
        let entries = self
            .effective_config()
            .into_iter()
            .flat_map(|c| &c.config.nodes);
        entries.filter(|entry| entry.counts()).filter_map(|entry| {
            let node = self.env.node_named(&entry.name)?;
            let running = if node == self.env.me() {
                Some(self.configs().own())
            } else {
                self.peers.get(node).and_then(Peer::incarnation)
            };
            let share = Share {
                is_voter: entry.voter,
                is_member: entry.member,
                has_other_disks: running.is_some_and(|running| running != entry.incarnation),
            };
            Some((node, share))
        })
    }

    pub(crate) fn peer_view(&self, peer: &Peer) -> PeerView {
        let connection = if peer.exclusion().is_some() || !peer.is_enabled() {
            ConnectionState::StandAlone
        } else if peer.is_connected() {
            ConnectionState::Connected
        } else {
            ConnectionState::Connecting
        };
        let mut view = PeerView {
            node: peer.node(),
            connection,
            apart: peer.exclusion().map(Exclusion::reason),
            membership: self.configs().membership_of(self.env, peer),
            fenced: is_fenced(self.disk, peer.node()),
            level: peer.level(),
            ..PeerView::default()
        };
        let config_at = self.configs().newest().map(|c| c.at.seq);
        if self.env.config().is_witness(peer.node()) {
            (view.role, view.disk_state) = (Role::Witness, DiskState::Diskless);
            if matches!(
                peer.exclusion(),
                Some(Exclusion::Resource | Exclusion::History)
            ) {
                view.apart = Some(("it votes for other data", NextStep::ResetWitness));
            }
            if matches!(peer.feed(), Feed::Witness(_))
                && peer.acked() >= config_at.unwrap_or_default()
            {
                view.replication = ReplicationState::Established;
            }
            return view;
        }
        let Some(report) = peer.report() else {
            return view;
        };
        (view.role, view.durable) = (Role::Secondary, Some(report.tail.seq));
        match self.role {
            RoleView::Leader(_) => self.describe_follower(peer, report, &mut view),
            RoleView::Follower(f) if f.upstream.node == peer.node() && !f.is_term_over => {
                (view.role, view.disk_state) = (Role::Primary, DiskState::UpToDate);
                view.durable = Some(f.primary_tail.max(report.tail.seq));
                (view.behind_bytes, view.sync) = (Some(0), self.resync);
                view.replication = if view.sync.is_some() {
                    ReplicationState::SyncTarget
                } else if self.is(Condition::Outdated) {
                    ReplicationState::Off
                } else {
                    ReplicationState::Established
                };
            }
            _ => {
                // The report may predate the first promotion. A peer that counts since then is no
                // longer blank.
                let is_full = view.membership == Membership::Full;
                let counts = is_full && config_at.is_some_and(|at| at <= self.disk.committed());
                view.disk_state = if report.fresh && !counts || report.inconsistent {
                    DiskState::Inconsistent
                } else if report.damaged || !is_full {
                    DiskState::Outdated
                } else {
                    DiskState::Consistent
                };
            }
        }
        view
    }

    /// Fills in the state of a peer as this Primary sees it.
    fn describe_follower(&self, peer: &Peer, report: &Report, view: &mut PeerView) {
        use DiskState::{DUnknown, Failed, Inconsistent, Outdated, UpToDate};
        use ReplicationState::{Behind, Established, Off, SyncSource};
        (view.replication, view.disk_state) = match (peer.feed(), peer.disks()) {
            (Feed::Off | Feed::Witness(_), _) => (Off, DUnknown),
            (Feed::NotMember, _) if report.fresh => (Off, Inconsistent),
            (Feed::NotMember | Feed::NeedsResync, _) => (Off, Outdated),
            (_, Disks::Hang) => (Behind, Failed),
            (_, Disks::Full) => (Behind, Outdated),
            _ if peer.is_staging() => (SyncSource, Outdated),
            _ if peer.is_caught_up() && view.membership == Membership::Full => {
                (Established, UpToDate)
            }
            _ if view.membership == Membership::Out => (Off, Outdated),
            _ => (Behind, Outdated),
        };
        if report.inconsistent && view.replication != Established {
            view.disk_state = Inconsistent;
        }
        count_progress(self.disk, peer, view);
        view.sync = peer.staging().map(|staging| SyncView {
            left_bytes: staging.left_bytes,
            total_bytes: staging.total_bytes,
            full: false,
            in_place: report.inconsistent,
        });
    }
}

/// Fills in how far a follower of this Primary has come. Its lag is unknown until its first
/// acknowledgement.
pub(crate) fn count_progress<M: Memory>(disk: &Disk<M>, peer: &Peer, view: &mut PeerView) {
    view.applied = Some(peer.applied());
    if !peer.is_in_resync() && peer.feed() != Feed::NotMember {
        let log = disk.log();
        let lag = log.tail().position - log.tail_with(peer.acked()).position;
        view.durable = Some(peer.acked());
        view.behind_bytes = (peer.acked() > Seq(0)).then_some(lag * BLOCK_BYTES_U64);
    }
}
