//! Recognises a disk that has no Primary because nothing uses it. In doubt, that state is an outage.

use crate::admin::Problem;
use replicator::status::ailment::Ailment;

use super::Urgency;
use super::cluster_view::{ClusterView, Service, ailment};
use super::outage::is_new;
use crate::admin::facts::topics::{CONFIG_FILE, ConfigFile};
use crate::admin::{Advice, Code, Status};
use crate::manager::admin::inventory::Step;

/// The reason why nothing uses the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unused {
    /// No node that answers has ever had a Primary.
    New,
    /// Nothing has been promoted or written since `replctl protect` took the service off the disk.
    Reverted,
}

impl Unused {
    pub(super) fn of(cluster: &ClusterView<'_>) -> Option<Self> {
        let is_awaited = |report: &Status| {
            report.phase().is_some()
                || report.has(Code::DrbdMove)
                || report.has(Code::Unprotected)
                || report.has(Code::DeadMount)
                || report.has(Code::MountWaits)
        };
        if !matches!(cluster.service(), Service::Absent)
            || cluster.config.failover.is_some()
            || cluster.has_pacemaker() == Some(true)
            || cluster.has_refusing_host()
            || cluster.is_locked_out()
            || cluster.reports().any(is_awaited)
        {
            return None;
        }
        let is_blank = |report| ailment(report) == Some(Ailment::NeverPromoted);
        if is_new(cluster) && cluster.reports().any(is_blank) {
            return Some(Self::New);
        }
        is_reverted(cluster).then_some(Self::Reverted)
    }

    /// Returns the reason in a few words.
    pub(super) fn words(self, cluster: &ClusterView<'_>) -> String {
        let away = cluster.away();
        match self {
            Self::New if away.is_empty() => "it is new".to_owned(),
            // The absent nodes may have the data of an older cluster.
            Self::New => format!("it is new here, and waits for {}", away.join(" and ")),
            Self::Reverted => "the service is back in its local directories".to_owned(),
        }
    }
}

/// Whether nothing has been promoted or written since the service returned to local directories.
fn is_reverted(cluster: &ClusterView<'_>) -> bool {
    let epoch = cluster.reports().map(|report| report.epoch).max();
    let is_unchanged = |report: &Status| {
        let (then, seq) = report.fact(&CONFIG_FILE)?.reverted_at?;
        // A node that has stayed Primary adds one record when it is demoted. Only a majority would
        // know of a later promotion.
        Some(then == epoch? && report.seq.durable?.checked_sub(seq)? <= 1 && report.quorum?)
    };
    cluster
        .reports()
        .any(|report| is_unchanged(report) == Some(true))
}

/// Returns a cause for each host that was off during `replctl protect --revert`.
pub(super) fn missed_reverts(cluster: &ClusterView<'_>) -> Vec<Problem> {
    let files = cluster.reports().filter_map(|r| r.fact(&CONFIG_FILE));
    let local = files.filter(|file| file.step == Step::Idle && file.storage_digest.is_none());
    let reverted_in_epoch = local.filter_map(|file| Some(file.reverted_at?.0)).max();
    let has_missed = |file: ConfigFile| {
        matches!(file.step, Step::Protected | Step::Leaving)
            && file.storage_digest.is_some()
            && match file.protected_in_epoch {
                // A later `protect` on this host needs a promotion first.
                Some(epoch) => Some(epoch) <= reverted_in_epoch,
                None => is_reverted(cluster),
            }
    };
    let cause = |report: &Status| {
        let name = &*report.node;
        let text = format!("the service is back in local directories, and {name} has missed that");
        let step = Advice::replctl(
            cluster.config,
            name,
            "revert it too",
            "protect --revert --yes",
        );
        Problem::cause(Code::Unprotected, Some(name), Urgency::First, text).with([step])
    };
    let is_left = |report: &&Status| report.fact(&CONFIG_FILE).is_some_and(has_missed);
    cluster.reports().filter(is_left).map(cause).collect()
}
