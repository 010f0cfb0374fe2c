//! Delays a command until the peers that it needs are connected.
//!
//! The core refuses such a command at once. A script that starts a node and sends the next command
//! straight away would then fail, although the command works a second later.

use std::time::{Duration, Instant};

use replicator::io::AdminCommand;
use replicator::meta::config::majority;
use replicator::meta::volumes::Volumes;
use replicator::types::Time;
use replicator::view::{
    ConnectionState, DiskState, Membership, PeerView, ReplicationState, Role, View,
};

use super::commands::{deadline_mut, time_until};
use super::{Shared, boottime};
use crate::admin::{AdminError, ExitCode};

/// How often the snapshot is read.
const POLL: Duration = Duration::from_millis(20);
/// The pause before a refused request is sent to the Primary again.
const RETRY: Duration = Duration::from_millis(250);
/// The longest wait for a state that either changes with a peer's next message or does not change
/// at all.
const BRIEF: Duration = Duration::from_secs(3);
/// The least time that a delayed command gets for its own work, if its time-out was that long.
const WORK_MIN: Duration = Duration::from_secs(1);
/// How often a command that is refused because of a client is repeated. This is a count, because a
/// time limit could pass while the data thread does not run at all.
const IN_USE_RETRIES: u32 = 25;

/// How long a command is worth delaying.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delay {
    None,
    Brief,
    UntilTimeout,
}

impl Shared {
    /// Waits until `command` can succeed or its deadline has passed. If that leaves it less than
    /// [`WORK_MIN`], extends the deadline.
    ///
    /// The caller sends the command either way, so that the core names the reason for a refusal.
    pub(super) async fn await_peers(&self, command: &mut AdminCommand) {
        let original = *command;
        let Some(deadline) = deadline_mut(command) else {
            return;
        };
        let work_nanos = time_until(*deadline).min(WORK_MIN).as_nanos();
        let work_nanos = u64::try_from(work_nanos).unwrap_or(u64::MAX);
        let (until, mut brief_since) = (*deadline, Instant::now());
        while boottime() < until && !self.stopping.get() {
            let snapshot = self.data.snapshot();
            match delay(original, &snapshot.view, &snapshot.volumes) {
                Delay::UntilTimeout => brief_since = Instant::now(),
                Delay::Brief if brief_since.elapsed() < BRIEF => {}
                Delay::Brief | Delay::None => break,
            }
            tokio::time::sleep(POLL).await;
            *deadline = until.max(boottime().after(work_nanos));
        }
    }

    /// Invalidates this node. The Primary refuses while it needs this copy, which a Secondary
    /// cannot see beforehand. The third node may be just reconnecting, so the request is repeated
    /// briefly.
    pub(super) async fn invalidate(&self, deadline: Time, insists: bool) -> Result<(), AdminError> {
        let mut first_refusal = None;
        loop {
            let result = self
                .execute(AdminCommand::Invalidate { deadline, insists })
                .await;
            let is_needed = matches!(&result, Err(error) if error.code == ExitCode::NoQuorum);
            let refused_for = first_refusal.get_or_insert_with(Instant::now).elapsed();
            if !is_needed || refused_for >= BRIEF || time_until(deadline) < WORK_MIN + RETRY {
                return result;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Runs a command that is refused while an NBD client is attached. The data thread may see a
    /// connection close only after `replctl detach` has returned, so the request is repeated
    /// briefly.
    pub(super) async fn execute_after_detach(
        &self,
        command: AdminCommand,
    ) -> Result<(), AdminError> {
        let mut retries = 0;
        loop {
            let result = match command {
                AdminCommand::Demote => self.demote(false).await,
                _ => self.execute(command).await,
            };
            let is_in_use = matches!(&result, Err(error) if error.code == ExitCode::InUse);
            if !is_in_use || retries == IN_USE_RETRIES {
                return result;
            }
            retries += 1;
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits briefly for the data thread's first snapshot, which follows the start at once.
    pub(super) async fn await_first_snapshot(&self) {
        let began = Instant::now();
        while self.volumes().is_none() && began.elapsed() < BRIEF {
            tokio::time::sleep(POLL).await;
        }
    }
}

fn delay(command: AdminCommand, view: &View, volumes: &Volumes) -> Delay {
    let for_peers = |needed: &dyn Fn(&PeerView) -> bool| {
        let delays = || view.peers.iter().filter(|p| needed(p)).map(peer_delay);
        let mut longest_first = [Delay::UntilTimeout, Delay::Brief].into_iter();
        let longest = longest_first.find(|delay| delays().any(|other| other == *delay));
        longest.unwrap_or(Delay::None)
    };
    let for_members =
        || for_peers(&|p| p.membership == Membership::Full && p.role != Role::Witness);
    let size_of = |name: &str| volumes.find(name).map(|(_, volume)| volume.bytes);
    match command {
        AdminCommand::Invalidate { insists: false, .. }
            if view.role == Role::Secondary && view.primary.is_none() =>
        {
            match for_peers(&|_| true) {
                Delay::UntilTimeout if view.peers.iter().all(|p| p.apart.is_none()) => {
                    Delay::UntilTimeout
                }
                _ => Delay::Brief,
            }
        }
        // Only the Primary accepts the remaining commands.
        _ if !view.serving => Delay::None,
        AdminCommand::Replace { peer, .. } => for_peers(&|p| p.node == peer),
        AdminCommand::RaiseLevel { .. } => for_peers(&|p| p.membership != Membership::Out),
        AdminCommand::Drop { peer, .. } => {
            let stays = |p: &PeerView| p.node != peer && p.membership == Membership::Full;
            let staying = || view.peers.iter().filter(|p| stays(p));
            let connected = staying().filter(|p| p.connection == ConnectionState::Connected);
            if 1 + connected.count() < majority(1 + staying().count()) {
                for_peers(&stays)
            } else {
                Delay::None
            }
        }
        AdminCommand::Resize { volume, bytes, .. }
        | AdminCommand::AddVolume { volume, bytes, .. }
            if size_of(&volume) != Some(bytes) =>
        {
            for_members()
        }
        AdminCommand::RemoveVolume { .. } => for_members(),
        _ => Delay::None,
    }
}

/// How long it may take until a peer is connected and has reported its state.
fn peer_delay(peer: &PeerView) -> Delay {
    let has_reported = match peer.role {
        // The view does not show whether a witness that is not being fed has reported.
        Role::Witness => peer.replication == ReplicationState::Established,
        _ => peer.disk_state != DiskState::DUnknown,
    };
    match peer.connection {
        ConnectionState::Connecting => Delay::UntilTimeout,
        ConnectionState::Connected if !has_reported => Delay::Brief,
        // A peer from another history reconnects shortly after it was invalidated.
        ConnectionState::StandAlone if peer.apart.is_some() => Delay::Brief,
        ConnectionState::Connected | ConnectionState::StandAlone => Delay::None,
    }
}
