//! Findings that follow from the data thread's snapshot and from the clock. They need no I/O, so
//! they are computed for each status.

use std::time::{Duration, SystemTime};

use replicator::view::{Diagnosis, View};

use super::Shared;
use crate::admin::{
    Connection, DISK_HANGS, Finding, Health, Report, Role, Severity, Status, UnlistedNode,
};
use crate::config::Config;
use crate::handle::{Snapshot, Trouble};
use crate::tls::files::{Expiry, date};

/// A certificate that expires sooner degrades the node. Automatic renewal usually happens 30 days
/// before the end, which must not cause an alert.
const CERTIFICATE_MARGIN: Duration = Duration::from_secs(28 * 86_400);

impl Shared {
    /// Merges all findings into the status that was built from `snapshot`.
    pub(super) fn add_findings(&self, mut status: Status, snapshot: &Snapshot) -> Report {
        let (config, diagnosis) = (self.config(), self.data.meters.diagnosis());
        let mut findings = Vec::new();
        findings.extend(disk(
            &config,
            &mut status,
            &snapshot.view,
            &snapshot.trouble,
        ));
        findings.extend(unlisted(&config, &status, &diagnosis));
        findings.extend(disconnected(&status));
        let dates = &mut self.status.borrow_mut().dates;
        findings.extend(dates.damage(&status, &config, &snapshot.view, &diagnosis));
        let expiry = self.identity().and_then(|identity| identity.expires());
        findings.extend(expiry.and_then(|e| certificate(&e, &status.node, SystemTime::now())));
        findings.extend(self.findings.current(std::time::Instant::now()));
        let mut report = Report::merge(status, findings);
        let nodes = diagnosis.unlisted.iter().map(|node| UnlistedNode {
            name: node.name.to_string(),
            votes: node.voter,
            holds_data: node.member,
        });
        report.unlisted_nodes = nodes.collect();
        report
    }
}

/// A file or device that fails or hangs.
fn disk(config: &Config, status: &mut Status, view: &View, trouble: &Trouble) -> Option<Finding> {
    let advice = trouble.advice;
    Some(match (&trouble.failure, &trouble.silence) {
        (Some(failure), _) if view.failed => {
            let text = format!("{}: {failure}", std::mem::take(&mut status.health_reason));
            let remedy = format!("{advice}, then restart repld");
            Finding::new("disk-failed", Severity::Down, text, remedy)
        }
        // A Primary continues with the other nodes' disks. Any other node is useless meanwhile.
        (_, Some(silence)) => {
            let severity = if view.serving && status.health != Health::Down {
                Severity::Degraded
            } else {
                Severity::Down
            };
            Finding::new(DISK_HANGS, severity, silence, "check that device")
        }
        (Some(failure), None) => {
            let first = if view.serving && config.failover.is_some() {
                "run replctl move NODE to move the service away, "
            } else if view.serving {
                "promote another node, "
            } else {
                ""
            };
            let remedy = format!("{first}{advice}, then restart repld");
            Finding::new("disk-failed", Severity::Degraded, failure, remedy)
        }
        (None, None) => return None,
    })
}

/// Nodes that were removed from the config file without `drop`. A Primary's own reason names them.
fn unlisted(config: &Config, status: &Status, diagnosis: &Diagnosis) -> Option<Finding> {
    if diagnosis.unlisted.is_empty() || status.role == Role::Primary {
        return None;
    }
    let names: Vec<_> = diagnosis.unlisted.iter().map(|n| n.name.as_str()).collect();
    let text = format!(
        "{} is missing from {} on {}, but still counts as a node that is down",
        names.join(", "),
        config.file.display(),
        status.node
    );
    let remedy = format!(
        "add it to the file again and run replctl adjust; to remove it, first run replctl drop {} on the Primary",
        names[0]
    );
    Some(Finding::new(
        "not-in-config",
        Severity::Degraded,
        text,
        remedy,
    ))
}

/// A Secondary that is disconnected from the Primary cannot see that it falls behind.
fn disconnected(status: &Status) -> Option<Finding> {
    let mut peers = status.peers.iter();
    let follows = |name: &String| {
        let mut peers = status.peers.iter();
        peers.any(|peer| peer.name == *name && peer.connection == Connection::Connected)
    };
    if status.health != Health::Ok
        || status.role == Role::Primary
        || status.primary.as_ref().is_some_and(follows)
    {
        return None;
    }
    let peer = peers.find(|peer| peer.connection == Connection::StandAlone)?;
    let (node, peer) = (&status.node, &peer.name);
    let text = format!("{node} is disconnected from {peer}, and follows no Primary");
    let remedy = "run replctl explain standalone";
    Some(Finding::new("standalone", Severity::Degraded, text, remedy))
}

fn certificate(expiry: &Expiry, node: &str, now: SystemTime) -> Option<Finding> {
    let (file, day) = (expiry.file.display(), date(expiry.at));
    let text = match expiry.at.duration_since(now) {
        Ok(left) if left >= CERTIFICATE_MARGIN => return None,
        Ok(_) => format!("the certificate in {file} on {node} expires on {day}"),
        Err(_) => format!(
            "the certificate in {file} on {node} expired on {day}, so new connections are refused"
        ),
    };
    let remedy = format!("replace the file and run replctl adjust on {node}");
    Some(Finding::new(
        "certificate-ends",
        Severity::Degraded,
        text,
        remedy,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_degrades_the_node_from_four_weeks_before_it_expires() {
        let days = |count: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(count * 86_400);
        let expiry = Expiry {
            file: "/etc/a.pem".into(),
            at: days(100),
        };
        assert_eq!(certificate(&expiry, "a", days(70)), None);
        for (day, words) in [(80, "on a expires on 1970-04-11"), (101, "on a expired on")] {
            let finding = certificate(&expiry, "a", days(day)).unwrap();
            assert_eq!(finding.severity, Severity::Degraded);
            assert!(finding.text.contains(words), "{finding}");
        }
    }
}
