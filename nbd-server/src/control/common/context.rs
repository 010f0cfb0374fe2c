//! What every part gets: the active config, the data thread, and the places to report to.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use data_path::channel::{DataHandle, Snapshot};
use quorum::Quorum;
use repl_cluster::admin::undo::UndoStatus;
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::undo::UndoFile;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::clock::now as boottime;
use repl_cluster::host::disk_probe::Progress;
use repl_cluster::host::worker::Worker;
use repl_cluster::node::history::Writer;
use replicator::io::AdminCommand;
use replicator::meta::volumes::Volumes;
use replicator::types::NodeId;
use tokio::sync::oneshot;

use super::changes::Changes;
use super::check_schedule::{CheckSchedule, HostWatch};
use super::deadlines::{deadline_mut, time_until};
use super::findings::Findings;
use super::history::History;
use super::looks::Looks;
use super::readiness::{BRIEF, Delay, POLL, WORK_MIN, delay};
use super::undo::UndoOrders;

/// How long the data thread may take to answer, counted from the command's deadline if it has one.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// The surroundings of a part. It gives no access to another part.
#[derive(Debug)]
pub(crate) struct Context {
    config: RefCell<Arc<Config>>,
    digest: Cell<[u8; 16]>,
    /// This node's index.
    pub(crate) me: usize,
    pub(crate) data: DataHandle,
    pub(crate) changes: Changes,
    /// The changes of the service's test packets, which concern only the `auto-failover` of a peer.
    pub(crate) knocks: Changes,
    pub(crate) findings: Findings,
    pub(crate) history: History,
    pub(crate) host: HostWatch,
    pub(crate) looks: Looks,
    pub(crate) worker: Worker,
    pub(crate) disk_probe: Progress,
    pub(crate) undo: UndoOrders,
    is_stopping: Cell<bool>,
}

impl Context {
    /// Without `events`, no history is recorded.
    pub(crate) fn new(
        config: Arc<Config>,
        me: usize,
        data: DataHandle,
        events: Option<Writer>,
    ) -> Self {
        let changes = Changes::default();
        Self {
            me,
            data,
            findings: Findings::new(changes.clone()),
            changes,
            history: History::new(&config.resource, events),
            host: HostWatch::start(),
            looks: Looks::default(),
            worker: Worker::default(),
            disk_probe: Progress::default(),
            undo: UndoOrders::default(),
            is_stopping: Cell::new(false),
            digest: Cell::new(config.digest()),
            knocks: Changes::default(),
            config: RefCell::new(config),
        }
    }

    /// Returns the active config.
    pub(crate) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.borrow())
    }

    /// Replaces the active config. Only a reload does that.
    pub(crate) fn set_config(&self, config: Arc<Config>) {
        self.digest.set(config.digest());
        self.config.replace(config);
    }

    /// Returns the digest of the active config.
    pub(crate) fn digest(&self) -> [u8; 16] {
        self.digest.get()
    }

    /// Returns the schedule for a check of the status and of the paths in [`Self::host`].
    pub(crate) fn check_schedule(&self, period: Duration) -> CheckSchedule {
        self.host.check_schedule(&self.changes, period)
    }

    pub(crate) fn node(&self) -> Node {
        self.config.borrow().nodes[self.me].clone()
    }

    /// Returns this node's undo file in the active config.
    pub(crate) fn undo_file(&self) -> Option<UndoFile> {
        let config = self.config.borrow();
        config.undo_file(&config.nodes[self.me])
    }

    pub(crate) fn undo_status(&self, snapshot: &Snapshot) -> UndoStatus {
        UndoStatus::new(self.undo_file().as_ref(), self.undo.view(snapshot))
    }

    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.config().nodes[usize::from(node.0)].name.clone()
    }

    /// Whether the config has a node with this name that is no witness.
    pub(crate) fn is_data_node(&self, name: &str) -> bool {
        self.config().data_nodes().any(|node| node.name == name)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// Notes that the daemon stops or restarts. Commands are refused from now on.
    pub(crate) fn begin_stop(&self) {
        self.is_stopping.set(true);
        self.changes.announce();
    }

    pub(crate) fn refuse_if_stopping(&self) -> Result<(), AdminError> {
        if self.is_stopping() {
            return Err(stopping());
        }
        Ok(())
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.data.snapshot()
    }

    /// Returns the volumes, or `None` before the data thread's first snapshot.
    pub(crate) fn volumes(&self) -> Option<Arc<Volumes>> {
        let snapshot = self.snapshot();
        snapshot.is_published().then_some(snapshot.volumes)
    }

    /// Sends a command, and waits at most `timeout` for the data thread's answer.
    pub(crate) async fn run(
        &self,
        command: AdminCommand,
        timeout: Duration,
    ) -> Result<(), AdminError> {
        await_data_thread(self.data.command(command), timeout).await?
    }

    /// Waits for the peers that `command` needs, sends it, and returns the data thread's answer.
    pub(crate) async fn execute(&self, mut command: AdminCommand) -> Result<(), AdminError> {
        self.await_peers(&mut command).await;
        let left = deadline_mut(&mut command).map_or(Duration::ZERO, |at| time_until(*at));
        self.refuse_if_stopping()?;
        self.run(command, left + ANSWER_TIMEOUT).await
    }

    /// Waits until `command` can succeed or its deadline has passed. If that leaves it less than
    /// [`WORK_MIN`], extends the deadline.
    ///
    /// The caller sends the command either way, so that the core names the reason for a refusal.
    async fn await_peers(&self, command: &mut AdminCommand) {
        let original = *command;
        let Some(deadline) = deadline_mut(command) else {
            return;
        };
        let work_nanos = time_until(*deadline).min(WORK_MIN).as_nanos();
        let work_nanos = u64::try_from(work_nanos).unwrap_or(u64::MAX);
        let (until, mut brief_since) = (*deadline, Instant::now());
        while boottime() < until && !self.is_stopping() {
            let snapshot = self.snapshot();
            match delay(
                original,
                &snapshot.view,
                &self.quorum(&snapshot),
                &snapshot.volumes,
            ) {
                Delay::UntilTimeout => brief_since = Instant::now(),
                Delay::Brief if brief_since.elapsed() < BRIEF => {}
                Delay::Brief | Delay::None => break,
            }
            tokio::time::sleep(POLL).await;
            *deadline = until.max(boottime().after(work_nanos));
        }
    }

    /// This node's number in the core.
    pub(crate) fn own_id(&self) -> NodeId {
        NodeId(u8::try_from(self.me).expect("a config has at most NODES_MAX nodes"))
    }

    /// The quorum as this node sees it in `snapshot`.
    pub(crate) fn quorum(&self, snapshot: &Snapshot) -> Quorum<NodeId> {
        let may_drop = self.config().policy.drop_after_ms > 0;
        Quorum::of_view(self.own_id(), &snapshot.view, &snapshot.diagnosis, may_drop)
    }

    /// Waits briefly for the data thread's first snapshot, which follows the start at once.
    pub(crate) async fn await_first_snapshot(&self) {
        let began = Instant::now();
        while self.volumes().is_none() && began.elapsed() < BRIEF {
            tokio::time::sleep(POLL).await;
        }
    }
}

pub(crate) fn stopping() -> AdminError {
    AdminError::new(ExitCode::Failed, "repld is stopping; start it again")
}

/// Waits at most `timeout` for an answer of the data thread.
pub(crate) async fn await_data_thread<T>(
    answer: oneshot::Receiver<T>,
    timeout: Duration,
) -> Result<T, AdminError> {
    match tokio::time::timeout(timeout, answer).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(_)) => Err(stopping()),
        Err(_) => {
            let text = "the data thread does not answer, possibly because a disk hangs; run replctl status";
            Err(AdminError::new(ExitCode::Failed, text))
        }
    }
}
