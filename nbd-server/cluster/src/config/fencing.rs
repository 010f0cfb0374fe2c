//! The optional `[fencing]` and `[watchdog]` tables: fencing a lost peer, and self-fencing.

use std::path::PathBuf;
use std::time::Duration;

use super::limits::{HANDLER_TIMEOUT, WATCHDOG_AFTER};
use super::table::{Result, Table};
use super::{Node, NodeRole, OnNoQuorum, Policy, Refusal, keys};

/// The handler that powers off the lost peer in a cluster of two nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FencePeer {
    /// The handler's path.
    pub handler: PathBuf,
    /// The handler is killed after this time.
    pub timeout: Duration,
}

/// A watchdog device, which resets the host unless `repld` feeds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watchdog {
    /// The device's path.
    pub device: PathBuf,
    /// Feeding stops this long after a Primary's lease has expired or the data thread has stalled.
    pub after: Duration,
}

pub(super) fn fencing(
    root: &Table<'_>,
    nodes: &[Node],
    policy: &Policy,
) -> Result<Option<FencePeer>> {
    let Some(table) = root.section("fencing", "a table [fencing]")? else {
        return Ok(None);
    };
    table.reject_unknown_keys(&keys::FENCING)?;
    let located = table.text("handler", "handler = \"/usr/local/sbin/fence-peer\"")?;
    let handler = table.path("handler", &located)?;
    let two = nodes.len() == 2 && nodes.iter().all(|node| node.role == NodeRole::Data);
    if !two || policy.on_no_quorum != OnNoQuorum::SuspendIo {
        return table.refuse(&located.span, Refusal::HandlerForTwo);
    }
    let timeout = table.milliseconds("timeout_ms", "timeout_ms = 120000", &HANDLER_TIMEOUT)?;
    Ok(Some(FencePeer { handler, timeout }))
}

pub(super) fn watchdog(root: &Table<'_>) -> Result<Option<Watchdog>> {
    let Some(table) = root.section("watchdog", "a table [watchdog]")? else {
        return Ok(None);
    };
    table.reject_unknown_keys(&keys::WATCHDOG)?;
    let device = table.required_path("device", "device = \"/dev/watchdog\"")?;
    let after = table.milliseconds("after_ms", "after_ms = 5000", &WATCHDOG_AFTER)?;
    Ok(Some(Watchdog { device, after }))
}
