//! Findings that follow from the data thread's snapshot and from the clock. They need no I/O, so
//! they are computed for each status.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use data_path::channel::{Snapshot, Trouble};
use repl_cluster::admin::votes::Votes;
use repl_cluster::admin::{
    self, Connection, HANGS_AFTER_MS, Health, Problem, Role, Severity, Status, UnlistedNode, faults,
};
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::files::{Expiry, date};
use replicator::status::ailment::Ailment;
use replicator::types::NodeId;
use replicator::view::{Diagnosis, View};

use super::{Facts, StatusBuilder};

/// A certificate that expires sooner degrades the node. Automatic renewal usually happens 30 days
/// before the end, which must not cause an alert.
const CERTIFICATE_MARGIN: Duration = Duration::from_secs(28 * 86_400);

impl StatusBuilder {
    /// Merges all findings into the status that was built from `snapshot`. `damage` has the
    /// findings about damaged blocks.
    pub(in crate::control) fn add_findings(
        &self,
        mut status: Status,
        snapshot: &Snapshot,
        facts: &Facts,
        damage: Vec<Problem>,
    ) -> Status {
        let (config, diagnosis) = (self.cx.config(), &snapshot.diagnosis);
        let mut findings = Vec::new();
        findings.extend(disk(
            &config,
            &config.nodes[self.cx.me],
            &mut status,
            &snapshot.view,
            &snapshot.trouble,
            self.cx.disk_probe.frozen_dir(),
        ));
        findings.extend(unlisted(&config, &status, diagnosis));
        findings.extend(unknown_volumes(&config, &status, diagnosis));
        findings.extend(disconnected(&status));
        let links = || {
            config
                .peers_of(self.cx.me)
                .into_iter()
                .map(|peer| &facts.links[peer])
        };
        let connected = links().filter(|link| link.is_up);
        let mut paths = Vec::from_iter(connected.flat_map(|link| link.paths.clone()));
        paths.retain(|path| {
            let is_closed = path.state == admin::paths::PathState::NoAnswer
                && facts.closed_addresses.contains(&path.address);
            !is_closed && !path.is_needless(status.role)
        });
        findings.extend(admin::path_faults::findings(&status.node, &paths));
        // A bad path can be the reason why a peer is not connected.
        let paths = Vec::from_iter(links().flat_map(|link| link.paths.clone()));
        findings.extend(admin::path_faults::poor(&status.node, &paths));
        findings.extend(damage);
        if let Some(file) = self.cx.undo_file() {
            let view = self.cx.undo.view(snapshot);
            findings.extend(admin::undo_findings(&config, &status.node, &file, view));
        }
        let expiry = facts.expiry.as_ref();
        findings
            .extend(expiry.and_then(|e| certificate(&config, e, &status.node, SystemTime::now())));
        findings.extend(self.cx.findings.current(std::time::Instant::now()));
        let mut report = status;
        let nodes = diagnosis.unlisted.iter().map(|node| UnlistedNode {
            name: node.name.to_string(),
            votes: node.voter,
            holds_data: node.member,
        });
        report.unlisted_nodes = nodes.collect();
        report.paths = paths;
        report.undo = Some(self.cx.undo_status(snapshot));
        report.votes = Votes::new(&diagnosis.votes, |node| Some(self.cx.name_of(node)));
        let name_of = |node: NodeId| Some(config.nodes.get(usize::from(node.0))?.name.clone());
        let mut codes = admin::Diagnosis::new(diagnosis, name_of);
        let peers = config.peers_of(self.cx.me).into_iter().zip(&report.peers);
        let mut dialled = peers.filter(|(_, peer)| peer.connection == Connection::Connecting);
        (codes.can_push, codes.can_omit_repeats) = (true, true);
        codes.addresses = config.nodes[self.cx.me].addresses().collect();
        for (node, link) in config.nodes.iter().zip(&facts.links) {
            if link.is_up && link.digest.is_some_and(|digest| digest != config.digest()) {
                let addresses = node.addresses().collect();
                codes.peer_addresses.insert(node.name.clone(), addresses);
            }
        }
        codes.wrong_address =
            dialled.find_map(|(index, _)| facts.links[index].wrong_address.clone());
        let partner = self.cx.quorum(snapshot).partner_of(self.cx.own_id());
        let link = partner.and_then(|node| facts.links.get(usize::from(node.0)));
        codes.partner_connections = link.map(|link| link.connection_count);
        // Before its first turn and while it hangs, the data thread's diagnosis says nothing.
        if report
            .last_progress_ms
            .is_none_or(|ms| ms >= HANGS_AFTER_MS)
        {
            codes.set_ailment(Ailment::Other);
        }
        report.diagnosis = Some(codes);
        Status::merge(report, findings)
    }
}

/// A file or device that fails or hangs.
fn disk(
    config: &Config,
    node: &Node,
    status: &mut Status,
    view: &View,
    trouble: &Trouble,
    frozen_dir: Option<PathBuf>,
) -> Option<Problem> {
    let advice = trouble.advice;
    Some(match (&trouble.failure, &trouble.silence) {
        (Some(failure), _) if view.failed => faults::node_failed(
            node,
            &std::mem::take(&mut status.health_reason),
            failure,
            advice,
        ),
        // A Primary continues with the other nodes' disks. Any other node is useless meanwhile.
        (_, Some(silence)) => {
            let severity = if view.serving && status.health != Health::Down {
                Severity::Degraded
            } else {
                Severity::Down
            };
            match frozen_dir {
                Some(dir) => faults::frozen(admin::Code::DiskHangs, severity, &node.name, &dir),
                None => faults::disk_hangs(severity, silence),
            }
        }
        (Some(failure), None) => faults::disk_error(config, node, view.serving, failure, advice),
        (None, None) => return None,
    })
}

/// Nodes that were removed from the config file without `drop`. A Primary's own reason names them.
fn unlisted(config: &Config, status: &Status, diagnosis: &Diagnosis) -> Option<Problem> {
    if diagnosis.unlisted.is_empty() || status.role == Role::Primary {
        return None;
    }
    let names: Vec<_> = diagnosis.unlisted.iter().map(|n| n.name.as_str()).collect();
    Some(faults::not_in_config(config, &status.node, &names))
}

/// Volumes that the stores need, and that have no place because the config file lacks them.
fn unknown_volumes(config: &Config, status: &Status, diagnosis: &Diagnosis) -> Option<Problem> {
    let names = diagnosis.lacking_volumes.iter().map(|name| name.as_str());
    let is_unknown = |name: &&str| config.volumes.iter().all(|volume| volume.name != *name);
    let unknown: Vec<_> = names.filter(is_unknown).collect();
    (!unknown.is_empty()).then(|| faults::volumes_not_in_config(config, &status.node, &unknown))
}

/// A Secondary that is disconnected from the Primary cannot see that it falls behind.
fn disconnected(status: &Status) -> Option<Problem> {
    let mut peers = status.peers.iter();
    let follows = |name: &String| status.reaches(name);
    if status.health != Health::Ok
        || status.role == Role::Primary
        || status.primary.as_ref().is_some_and(follows)
    {
        return None;
    }
    let peer = peers.find(|peer| peer.connection == Connection::StandAlone)?;
    Some(faults::standalone(&status.node, &peer.name))
}

fn certificate(config: &Config, expiry: &Expiry, node: &str, now: SystemTime) -> Option<Problem> {
    let has_expired = match expiry.at.duration_since(now) {
        Ok(left) if left >= CERTIFICATE_MARGIN => return None,
        left => left.is_err(),
    };
    let day = date(expiry.at);
    Some(faults::certificate_ends(
        config,
        node,
        &expiry.file,
        &day,
        has_expired,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_degrades_the_node_from_four_weeks_before_it_expires() {
        let text = "resource = \"r\"\nvolume = [{ name = \"v\", size = \"1GiB\" }]\n\
            journal = { size = \"16MiB\" }\n[[node]]\nname = \"a\"\n\
            address = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";
        let config = Config::parse("r.toml".as_ref(), text).unwrap();
        let days = |count: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(count * 86_400);
        let expiry = Expiry {
            file: "/etc/a.pem".into(),
            at: days(100),
        };
        assert_eq!(certificate(&config, &expiry, "a", days(70)), None);
        for (day, words) in [(80, "on a expires on 1970-04-11"), (101, "on a expired on")] {
            let finding = certificate(&config, &expiry, "a", days(day)).unwrap();
            assert_eq!(finding.severity, Severity::Degraded);
            assert!(finding.text.contains(words), "{finding}");
        }
    }

    #[test]
    fn only_a_healthy_secondary_that_follows_nobody_is_told_that_it_stands_alone() {
        let is_told = |change: fn(&mut Status)| {
            let mut status = crate::fixtures::example();
            status.peers.push(status.peers[0].clone());
            (status.peers[1].name, status.peers[1].connection) =
                ("c".into(), Connection::StandAlone);
            (status.role, status.primary) = (Role::Secondary, None);
            change(&mut status);
            disconnected(&status).is_some()
        };
        assert!(is_told(|_| ()) && is_told(|s| s.primary = Some("c".into())));
        assert!(!is_told(|s| s.primary = Some("pbx-b".into())));
        assert!(!is_told(|s| s.role = Role::Primary));
        assert!(!is_told(|s| s.health = Health::Degraded));
        assert!(!is_told(|s| s.peers[1].connection = Connection::Connecting));
    }

    #[test]
    fn only_the_lacking_volumes_that_the_file_does_not_list_are_named() {
        let site = crate::fixtures::Site::new("a");
        let config = site.edited("}]", "}, { name = 'rec', size = 4096 }]");
        let (status, mut diagnosis) = (crate::fixtures::example(), Diagnosis::default());
        diagnosis.lacking_volumes.push("rec".try_into().unwrap());
        assert_eq!(unknown_volumes(&config, &status, &diagnosis), None);
        diagnosis.lacking_volumes.push("new".try_into().unwrap());
        let finding = unknown_volumes(&config, &status, &diagnosis).unwrap();
        assert!(
            finding.text.contains("lacks the volume new, so"),
            "{finding}"
        );
    }

    #[test]
    fn the_margin_of_a_certificate_is_exactly_28_days() {
        let (config, now) = (
            crate::fixtures::Site::new("a").config,
            SystemTime::UNIX_EPOCH,
        );
        for (seconds, is_reported) in [(28 * 86_400, false), (28 * 86_400 - 1, true)] {
            let expiry = Expiry {
                file: "a.pem".into(),
                at: now + Duration::from_secs(seconds),
            };
            assert_eq!(
                certificate(&config, &expiry, "a", now).is_some(),
                is_reported
            );
        }
    }
}
