//! Gives an adopted disk its checksums, with a verification that starts as soon as another copy can
//! confirm them (C5). Until then the node would serve a rotten block as data.
//!
//! Only the checksum file shows whether that work is done: a verification may have missed the peers,
//! and a crash may have lost its last pages. So the node searches that file until it has once found
//! it complete. It does so in any role, because another node may be Primary by then.

use std::rc::Rc;
use std::time::Duration;

use repl_cluster::config::NodeRole;
use repl_cluster::host::threads::spawn_awaited;
use repl_cluster::host::ticks::tick;
use repl_cluster::node::points::Files;
use replicator::io::AdminCommand;
use replicator::store::sums::lacking::lacks_sums;
use replicator::types::Seq;
use replicator::view::{ConnectionState, DiskState, Membership, PeerView, Role, View};

use super::{RETRY, Scrub, TICK};

/// The search reads at most this much per second. The file has 0.23 % of the volumes' size.
const SEARCH_BYTES_PER_SECOND: u64 = 16 << 20;
/// The pause after a verification, in which the node writes the new checksums to its file.
const SETTLE: Duration = Duration::from_secs(10);

/// The state of this process's verification for missing checksums.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum FirstRun {
    /// It starts if it is needed.
    #[default]
    Allowed,
    Running,
    /// It has finished, or an operator has stopped it. A further one would gain nothing before the
    /// next start.
    Over,
}

/// Returns the peers whose copies can confirm checksums now, one bit for each.
fn confirming_peers(view: &View) -> u8 {
    let can_confirm = |peer: &&PeerView| {
        peer.role != Role::Witness
            && peer.connection == ConnectionState::Connected
            && peer.disk_state == DiskState::UpToDate
            && peer.membership == Membership::Full
    };
    let peers = view.peers.iter().filter(can_confirm);
    peers.fold(0, |bits, peer| bits | 1 << peer.node.0)
}

impl Scrub {
    /// Runs until every block of this node has a checksum.
    pub(in crate::control) async fn complete_sums(self: Rc<Self>) {
        if self.cx.node().role != NodeRole::Data || self.dates.borrow().saved.has_all_sums {
            return;
        }
        self.until(|_| self.cx.volumes().is_some()).await;
        // A node that holds no record gets all its data with checksums. An adopted image is a record.
        while self.cx.snapshot().view.applied > Seq(0) {
            self.until(|view| self.can_verify(view)).await;
            match self.search().await {
                Ok(false) => break,
                Ok(true) => self.verify_once().await,
                Err(error) => {
                    // The checksums matter more than the cost of a needless verification.
                    tracing::warn!("cannot search for blocks without a checksum: {error}");
                    self.verify_once().await;
                }
            }
        }
        let mut dates = self.dates.borrow_mut();
        dates.saved.has_all_sums = true;
        dates.save();
    }

    /// Starts the verification if that is allowed, and returns some time after any has ended.
    async fn verify_once(&self) {
        self.until(|view| self.can_verify(view)).await;
        let view = self.cx.snapshot().view;
        let (ended, peers) = (view.verify.ended, confirming_peers(&view));
        if self.first_run.get() == FirstRun::Allowed {
            self.first_run.set(FirstRun::Running);
            let command = AdminCommand::Verify {
                repair: true,
                bytes_per_second: self.cx.config().scrub.bytes_per_second,
            };
            if let Err(error) = self.cx.execute(command).await {
                tracing::warn!("cannot start a verification for the missing checksums: {error}");
                self.first_run.set(FirstRun::Allowed);
                return tokio::time::sleep(RETRY).await;
            }
            tracing::info!("started a verification, because some blocks have no checksum");
        }
        self.until(|view| view.verify.ended > ended).await;
        if self.first_run.get() == FirstRun::Running {
            let last = self.cx.snapshot().view.verify.last;
            let is_compared = last.is_some_and(|(_, result)| {
                result.finished && (peers == 0 || peers & !result.missed != 0)
            });
            self.first_run.set(match is_compared {
                true => FirstRun::Over,
                false => FirstRun::Allowed,
            });
        }
        tokio::time::sleep(SETTLE).await;
    }

    /// Prepares for an operator's verification, which takes the place of this one.
    pub(in crate::control) async fn give_way(&self) {
        if self.first_run.get() == FirstRun::Running {
            self.first_run.set(FirstRun::Allowed);
            // After a failure, the operator's command is refused with the reason.
            let _ = self.cx.execute(AdminCommand::StopVerify).await;
        }
    }

    /// Whether a verification could start now, and would record checksums.
    fn can_verify(&self, view: &View) -> bool {
        let config = self.cx.config();
        let is_only_copy = || config.data_nodes().count() == 1 && view.serving;
        view.disk_state == DiskState::UpToDate
            && view.verify.by.is_none()
            && !self.cx.is_stopping()
            && (confirming_peers(view) != 0 || is_only_copy())
    }

    /// Returns whether the checksum file lacks a checksum.
    async fn search(&self) -> Result<bool, String> {
        let (node, volumes) = (self.cx.node(), self.cx.snapshot().volumes);
        let search = move || {
            let pause = |bytes| {
                std::thread::sleep(Duration::from_micros(
                    bytes * 1_000_000 / SEARCH_BYTES_PER_SECOND,
                ));
            };
            let mut files = Files::unchecked(&node, node.undo_path());
            lacks_sums(&mut files, volumes.sizes(), pause).map_err(|error| error.to_string())
        };
        let result = spawn_awaited("sums", search).map_err(|error| error.to_string())?;
        result.await.map_err(|error| error.to_string())?
    }

    async fn until(&self, is_met: impl Fn(&View) -> bool) {
        let mut changed = self.cx.changes.subscribe();
        while !is_met(&self.cx.snapshot().view) {
            tokio::select! {
                _ = changed.changed() => {}
                () = tick(TICK) => {}
            }
        }
    }
}
