//! Finds out why the service does not work on a Primary that serves the disk.

use crate::admin::Problem;
use crate::admin::verdict::Urgency;
use crate::admin::verdict::cluster_view::ClusterView;
use crate::admin::{Advice, Code};
use crate::manager::admin::service::Phase;

/// The state of a service that is not known to work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// An operator's order keeps the service stopped.
    Ordered,
    /// The Primary reports that the service does not answer.
    Down,
    Starting,
    Stopping,
    /// No `auto-failover` reports on the service, as in an unfinished `protect`.
    Unobserved,
}

impl Interruption {
    /// Returns `None` if the service works, or if the cluster manages none.
    pub(crate) fn of(cluster: &ClusterView<'_>, primary: &str) -> Option<Self> {
        let report = cluster.report(primary)?;
        let has_order = report.has(Code::Maintenance) || report.has(Code::ServiceStopped);
        let lacks_supervisor = |finding: &Problem| match finding.code {
            Code::Unprotected => !finding.spares_service,
            Code::NoAutoFailover => true,
            _ => false,
        };
        match report.phase() {
            Some(Phase::Stopped) if has_order => Some(Self::Ordered),
            _ if cluster.is_service_down(primary) => Some(Self::Down),
            // Without an order, a stopped service is about to start.
            Some(Phase::Stopped | Phase::Starting) => Some(Self::Starting),
            Some(Phase::Stopping) => Some(Self::Stopping),
            Some(Phase::Running) => None,
            None => report
                .findings
                .iter()
                .any(lacks_supervisor)
                .then_some(Self::Unobserved),
        }
    }

    /// The state, worded to follow "the service".
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Ordered => "is stopped",
            Self::Down => "does not answer",
            Self::Starting => "has not started yet",
            Self::Stopping => "is stopping",
            Self::Unobserved => "may be stopped",
        }
    }
}

/// Returns the cause for a start or a stop, for which the Primary has no finding.
pub(crate) fn cause(cluster: &ClusterView<'_>, primary: &str) -> Option<Problem> {
    let state = Interruption::of(cluster, primary)
        .filter(|state| matches!(state, Interruption::Starting | Interruption::Stopping))?;
    let text = format!("the service on {primary} {}", state.words());
    let step = Advice::manual(
        primary,
        "wait; if that lasts, read the log of auto-failover",
    );
    Some(Problem::cause(Code::ServiceDown, Some(primary), Urgency::Passing, text).with([step]))
}
