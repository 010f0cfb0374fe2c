//! The node on which a rewind runs, and the requests that all steps share.

use std::cell::RefCell;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::send::send;
use repl_base::procedure::Lock;
use repl_base::system::programs::poll;
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::lease::Lease;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{AdminError, ExitCode, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::nbd_client::claim::{self, OpenError};
use repl_cluster::node::points::Files;
use repl_cluster::node::rewind::Names;
use repl_volume::undo::local;
use replicator::undo::catalogue::{Catalogue, Tables};

pub(super) const POLL: Duration = Duration::from_millis(50);

pub(super) fn lock_path(node: &Node) -> PathBuf {
    node.data_dir.join("rewind.lock")
}

pub(super) struct Site<'a> {
    pub(super) config: &'a Config,
    pub(super) node: &'a Node,
    /// The limit for each request.
    pub(super) timeout: Duration,
    /// Whether the operator accepts zeroes for the blocks that a point lacks.
    pub(super) zeroes_lost: bool,
    pub(super) names: Names,
    tables: RefCell<Tables>,
    /// Keeps other rewinds of this host out. The leases keep those of other hosts out.
    _lock: Lock,
}

impl<'a> Site<'a> {
    pub(super) fn enter(
        config: &'a Config,
        node: &'a Node,
        timeout: Duration,
        zeroes_lost: bool,
    ) -> Result<Self, Failure> {
        let busy = "another replctl rewind runs on this host: wait until it ends";
        let lock = Lock::try_take(&lock_path(node))?;
        let lock = lock.ok_or_else(|| AdminError::new(ExitCode::InUse, busy))?;
        Ok(Self {
            config,
            node,
            timeout,
            zeroes_lost,
            names: Names::beside(&node.undo_path_in_use()),
            tables: RefCell::default(),
            _lock: lock,
        })
    }

    /// Returns the node's files, and its points as they are now.
    pub(super) fn points(&self) -> Result<(Files, Catalogue), Failure> {
        local::reopen(self.config, self.node, &mut self.tables.borrow_mut())
    }

    pub(super) fn file_failure(&self, error: io::Error) -> Failure {
        failed!("{}: {error}", self.names.ready.display())
    }

    /// Takes a rewind's lease, unless the volume's lock is no longer `replaces`.
    pub(super) fn lock(&self, volume: &str, replaces: Option<u32>) -> Result<Lease, Failure> {
        let request = Request::BeginRewind {
            volume: volume.to_owned(),
            replaces,
            timeout_ms: self.timeout.as_secs() * 1000,
        };
        match Client::connect_to(self.node)?.request(&request)? {
            Response::Lease(lease) => Ok(lease),
            other => Err(Failure::of(other)),
        }
    }

    /// Releases a lease, and waits until new clients are accepted.
    pub(super) fn unlock(&self, lease: &Lease) -> Result<(), Failure> {
        let (export, timeout_ms) = (lease.export.clone(), self.timeout.as_secs() * 1000);
        send(self.node, &Request::EndRewind { export, timeout_ms })?;
        let is_gone = |r: &Status| r.write_leases.iter().all(|l| l.number != lease.number);
        self.await_report(self.timeout, is_gone).map(drop)
    }

    /// Whether the node refuses a claim for good.
    pub(super) fn has_ended(&self, lease: &Lease) -> bool {
        let opened = claim::open_local(&self.node.nbd_socket(), &lease.export, self.timeout);
        matches!(
            opened,
            Err(OpenError::Ended(_) | OpenError::OtherHistory(_))
        )
    }

    /// Returns the first report that meets `condition`, or the last one within `limit`.
    pub(super) fn await_report(
        &self,
        limit: Duration,
        condition: impl Fn(&Status) -> bool,
    ) -> Result<Status, Failure> {
        let is_final = |report: &Result<Status, _>| report.as_ref().map_or(true, &condition);
        Ok(poll(limit, POLL, || status_of(self.node), is_final)?)
    }
}
