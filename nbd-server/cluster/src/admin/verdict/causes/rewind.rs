//! The cause for an unfinished rewind. Every data node reports it, but it is one cause of the whole
//! cluster.

use crate::admin::Problem;
use crate::admin::verdict::Urgency;
use crate::admin::verdict::cluster_view::ClusterView;
use crate::admin::{Code, rewinds};

pub(super) fn find(cluster: &ClusterView<'_>, primary: Option<&str>) -> Option<Problem> {
    // A node that is behind may still report a rewind that has ended.
    let newest = || {
        cluster
            .reports()
            .max_by_key(|report| (!report.volumes.is_empty(), report.seq.committed))
    };
    let report = primary
        .and_then(|name| cluster.report(name))
        .or_else(newest)?;
    let nodes = Vec::from_iter(
        cluster
            .reports()
            .map(|r| (r.node.as_str(), &r.write_leases[..])),
    );
    let finding = rewinds::unfinished(cluster.config, &report.write_leases, primary, &nodes)?;
    let urgency = match primary {
        None => Urgency::Passing,
        // Other repairs may bring back a node that can finish it.
        Some(_)
            if report
                .rewinds()
                .any(|lease| lease.can_finish == Some(false)) =>
        {
            Urgency::LastResort
        }
        Some(_) => Urgency::First,
    };
    Some(Problem::cause(Code::Rewinding, None, urgency, finding.text).with(finding.advice))
}
