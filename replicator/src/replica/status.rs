//! What a replica shows of itself.

mod diagnosis;
mod health;

use super::Replica;
use crate::memory::Memory;
use crate::meta::config::{Standing, majority};
use crate::replica::peers::state::{Apart, Feed, Peer};
use crate::types::*;
use crate::view::*;
use crate::wire::frame::{Disks, Report};

impl<M: Memory> Replica<M> {
    /// A snapshot.
    #[must_use]
    pub fn view(&self) -> View {
        let serving = self.serving();
        // While it takes a higher epoch, too: clients are attached and wait.
        let leads = self.may_have_clients();
        let lease_until = if leads { self.lease_until() } else { Time(0) };
        let heard_lease_until = match self.lease_wait_ns(self.env.me()) {
            wait if wait > 0 && !leads => self.env.now().after(wait),
            _ => Time(0),
        };
        let quorum = self.has_quorum();
        let disk_state = self.own_disk_state(quorum);
        let role = if self.is_witness() {
            Role::Witness
        } else if leads {
            Role::Primary
        } else {
            Role::Secondary
        };
        let followed = self.followed().map(|f| f.node);
        let primary = leads.then(|| self.env.me()).or(followed);
        let unapplied_since = self.disk.unapplied_since();
        let bad = self.reads.patches.counts();
        let mut view = View {
            role,
            epoch: self.seen.primary_epoch(),
            primary,
            quorum,
            suspended: if leads && self.clients.holds_writes() {
                Suspended::User
            } else if leads && self.env.now() >= lease_until {
                Suspended::Quorum
            } else {
                Suspended::No
            },
            health: Health::Ok,
            health_reason: Sentence::default(),
            notice: Sentence::default(),
            // Clients that came during a demotion would not be heard.
            serving: serving && !self.demoting() && !self.exports_wait() && !self.admits_kept(),
            early: self.early_view(),
            admitted: self.admitted(),
            durable: self.disk.log().durable_id().seq,
            committed: self.disk.committed(),
            applied: self.applied_in_stores(),
            unapplied_ns: unapplied_since.map_or(0, |since| self.env.now().since(since)),
            journal_floor: self.disk.log().start().id.seq.next(),
            disk_state,
            failed: self.life.failed().is_some(),
            disks_hang: self.life.disks_hang(),
            strange_stores: self.disk.foreign_stores().any(),
            membership: self.own_membership(),
            fenced: self.is_fenced(self.env.me()),
            level: self.level(),
            changing: serving && self.settled_config().is_none(),
            journal_bytes: self.disk.log().ring_bytes(),
            journal_used_bytes: self.disk.log().used_bytes(),
            incoming: u32::try_from(self.role.waiting()).expect("it is bounded"),
            lease_until,
            heard_lease_until,
            requests: self.clients.in_work(),
            requests_max: self.env.config().requests_max,
            integrity: Integrity {
                bad_blocks: bad.found,
                repaired_blocks: bad.mended,
                lost_blocks: bad.lost,
                sums_pages_lost: self.life.sums_pages_lost(),
            },
            verify: self.verify_view(),
            peers: self.peers.iter().map(|p| self.peer_view(p)).collect(),
        };
        (view.health, view.health_reason) = self.verdict(&view);
        view.notice = self.notice(&view);
        view
    }

    /// How far the log has come, where this node is Primary.
    #[must_use]
    pub fn acknowledged(&self) -> Option<Acknowledged> {
        if !self.serving() {
            return None;
        }
        let mut acknowledged = Acknowledged {
            epoch: self.seen.primary_epoch(),
            admitted: self.admitted(),
            by: [None; NODES_MAX],
        };
        for peer in self.peers.iter().filter(|peer| !peer.is_staging()) {
            if matches!(peer.feed(), Feed::On(_) | Feed::Loading(_)) {
                acknowledged.by[usize::from(peer.node().0)] = Some(peer.acked());
            }
        }
        Some(acknowledged)
    }

    /// A node's name.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        let name = self.env.config().nodes.get(usize::from(node.0));
        name.map_or_else(|| node.to_string(), ToString::to_string)
    }

    /// Whether a majority of the voters is within reach.
    pub(super) fn has_quorum(&self) -> bool {
        if self.may_have_clients() {
            return self.lease_runs();
        }
        let votes = match self.disk.log().config() {
            Some(config) => self.can_vote(&config.config),
            None => {
                let peers = self.peers.iter().filter(|p| p.is_connected()).count();
                peers + 1 >= majority(self.env.nodes().count())
            }
        };
        votes && self.life.failed().is_none()
    }

    pub(super) fn own_disk_state(&self, quorum: bool) -> DiskState {
        if self.life.failed().is_some() {
            return DiskState::Failed;
        }
        if self.is_witness() {
            return DiskState::Diskless;
        }
        if self.fresh() || self.inconsistent() {
            return DiskState::Inconsistent;
        }
        if self.role.is_primary() {
            return DiskState::UpToDate;
        }
        if self.life.disks_hang() {
            return DiskState::Failed;
        }
        if self.own_membership() != Membership::Full
            || self.seen.is_outdated()
            || self.damaged()
            || self.merging()
            || self.role.follower().is_some_and(|f| !f.is_caught_up())
        {
            return DiskState::Outdated;
        }
        // Once its term is over another one may have begun, of which only the peers know.
        if self.followed().is_some() {
            return DiskState::UpToDate;
        }
        // Who went on alone is where an operator sought the newest data: nobody here becomes Primary by himself.
        let config = self.disk.log().config().map(|c| &c.config);
        let standing = |i| config.and_then(|c| c.standing(i));
        let mut left = self.peers.iter().filter_map(Peer::went_on_alone);
        if left.any(|i| standing(i).is_some_and(Standing::counts)) {
            return DiskState::Outdated;
        }
        let tail = self.disk.log().durable_id();
        // A witness has no log, but the record that brought its config proves that one is longer.
        let is_newer = |p: &Peer, r: &Report| !r.fresh && self.kept_by(p.node(), r) > tail;
        let mut peers = self.peers.iter();
        let newer = peers.any(|p| p.report().is_some_and(|r| is_newer(p, r)));
        match (newer, quorum) {
            (true, _) => DiskState::Outdated,
            (false, true) => DiskState::UpToDate,
            (false, false) => DiskState::Consistent,
        }
    }

    fn own_membership(&self) -> Membership {
        let own = self.disk.superblock().incarnation;
        match self.newest_known_config() {
            Some(config) => membership(config.config.standing(own), self.is_witness()),
            None => Membership::Unknown,
        }
    }

    /// How a peer stands: as the life of it that was met, or else as whatever is known under its name.
    pub(super) fn membership_of(&self, peer: &Peer) -> Membership {
        let Some(config) = self.disk.log().config().map(|c| &c.config) else {
            return Membership::Unknown;
        };
        let name = self.env.name(peer.node());
        let standing = match peer.incarnation() {
            Some(incarnation) => config.standing(incarnation),
            None => config.entry(&name),
        };
        membership(standing, self.env.config().is_witness(peer.node()))
    }

    fn peer_view(&self, peer: &Peer) -> PeerView {
        let connection = if peer.apart().is_some() || !peer.is_wanted() {
            ConnectionState::StandAlone
        } else if peer.is_connected() {
            ConnectionState::Connected
        } else {
            ConnectionState::Connecting
        };
        let mut view = PeerView {
            node: peer.node(),
            connection,
            apart: peer.apart().map(Apart::reason),
            membership: self.membership_of(peer),
            fenced: self.is_fenced(peer.node()),
            level: peer.level(),
            ..PeerView::default()
        };
        if self.env.config().is_witness(peer.node()) {
            view.role = Role::Witness;
            view.disk_state = DiskState::Diskless;
            let config = self.disk.log().config().map_or(Seq(0), |c| c.at.seq);
            if matches!(peer.feed(), Feed::Witness(_)) && peer.acked() >= config {
                view.replication = ReplicationState::Established;
            }
            return view;
        }
        let Some(report) = peer.report() else {
            return view;
        };
        let follows = self.followed().is_some_and(|f| f.node == peer.node());
        view.role = if follows {
            Role::Primary
        } else {
            Role::Secondary
        };
        if self.role.is_primary() {
            let is_staging = peer.is_staging();
            (view.replication, view.disk_state) = replication_to(peer, report, view.membership);
            if report.inconsistent && view.replication != ReplicationState::Established {
                view.disk_state = DiskState::Inconsistent;
            }
            view.applied = Some(peer.applied());
            if matches!(peer.feed(), Feed::TooFar | Feed::NotMember) || is_staging {
                view.durable = Some(report.tail.seq);
            } else {
                view.durable = Some(peer.acked());
                let log = self.disk.log();
                let lag = log.tail().position - log.tail_with(peer.acked()).position;
                view.behind_bytes = Some(lag * BLOCK_BYTES_U64);
            }
            let (left_bytes, total_bytes) = peer.sync();
            view.sync = is_staging.then_some(SyncView {
                left_bytes,
                total_bytes,
                full: false,
                in_place: report.inconsistent,
            });
        } else if let Some(follower) = self.role.follower().filter(|_| follows) {
            view.durable = Some(follower.tail().max(report.tail.seq));
            view.disk_state = DiskState::UpToDate;
            view.behind_bytes = Some(0);
            view.sync = self.resync_view();
            view.replication = if view.sync.is_some() {
                ReplicationState::SyncTarget
            } else if self.seen.is_outdated() {
                ReplicationState::Off
            } else {
                ReplicationState::Established
            };
        } else {
            view.durable = Some(report.tail.seq);
            // What a peer said of itself may be from before the first promotion: whoever counts since then is fresh no more.
            let config = self.disk.log().config().map(|c| c.at.seq);
            let counts = view.membership == Membership::Full
                && config.is_some_and(|at| at <= self.disk.committed());
            view.disk_state = if (report.fresh && !counts) || report.inconsistent {
                DiskState::Inconsistent
            } else if report.damaged || view.membership != Membership::Full {
                DiskState::Outdated
            } else {
                DiskState::Consistent
            };
        }
        view
    }
}

/// What this Primary does for a peer, and what that one's disk has.
fn replication_to(
    peer: &Peer,
    report: &Report,
    membership: Membership,
) -> (ReplicationState, DiskState) {
    use DiskState::{DUnknown, Failed, Inconsistent, Outdated, UpToDate};
    use ReplicationState::{Behind, Established, Off, SyncSource};
    match (peer.feed(), peer.disks()) {
        (Feed::Off | Feed::Witness(_), _) => (Off, DUnknown),
        (Feed::NotMember, _) if report.fresh => (Off, Inconsistent),
        (Feed::NotMember | Feed::TooFar, _) => (Off, Outdated),
        (_, Disks::Hang) => (Behind, Failed),
        (_, Disks::Full) => (Behind, Outdated),
        _ if peer.is_staging() => (SyncSource, Outdated),
        _ if peer.is_caught_up() && membership == Membership::Full => (Established, UpToDate),
        _ if membership == Membership::Out => (Off, Outdated),
        _ => (Behind, Outdated),
    }
}

/// How a node with this standing is shown.
fn membership(standing: Option<&Standing>, witness: bool) -> Membership {
    match standing {
        Some(s) if s.voter && (s.member || witness) => Membership::Full,
        Some(s) if s.counts() || s.stopped => Membership::Dropped,
        Some(s) if s.joining => Membership::Joining,
        _ => Membership::Out,
    }
}
