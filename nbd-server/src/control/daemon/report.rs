//! Collects the report that status, metrics and notifications all use.

use std::sync::Arc;

use data_path::channel::Snapshot;
use repl_cluster::admin::{Status, rewinds};
use repl_cluster::host::clock;

use super::Daemon;
use crate::control::admin::Handler;
use crate::control::metrics::Scrape;
use crate::control::status::Facts;

impl Daemon {
    pub(super) fn report_at(&self, snapshot: &Snapshot) -> Status {
        let facts = self.states(snapshot);
        let mut status = self.status.build(snapshot, &facts);
        self.cluster.complete(&mut status);
        let mut findings = self.scrub.findings(&status, snapshot);
        findings.extend(self.service.order_findings());
        let can_finish = |lease| self.points.can_finish(lease);
        let write_leases = self.clients.lease_statuses(snapshot, can_finish);
        let (config, primary) = (self.cx.config(), status.primary.as_deref());
        let own = [(status.node.as_str(), &write_leases[..])];
        findings.extend(rewinds::unfinished(&config, &write_leases, primary, &own));
        findings.extend(self.backups.finding(&status));
        findings.extend(self.backups.storage_finding(&status));
        Status {
            io_engine: snapshot.io_engine.map(|engine| engine.name().to_owned()),
            write_leases,
            writers: self.clients.writer_statuses(snapshot),
            majority_contact_ms: Some(snapshot.contact.length_ms(clock::now())),
            file_systems: Some(self.space.file_systems()),
            restart: self.restarts.status(snapshot),
            started_ms: Some(self.restarts.started_ms),
            service: self.service.status(),
            backup: self.backups.status(),
            ..self.status.add_findings(status, snapshot, &facts, findings)
        }
    }

    pub(super) fn report_with_facts(&self) -> Status {
        Status {
            facts: Some(self.facts()),
            ..self.report()
        }
    }

    fn states(&self, snapshot: &Snapshot) -> Facts {
        let (admin_connections, remote_connections) = self.admin.connections();
        let nodes = 0..self.cx.config().nodes.len();
        Facts {
            links: nodes.map(|node| self.peers.state(node)).collect(),
            closed_addresses: self.cluster.closed_addresses(),
            fencing_note: self.fencing.note(),
            is_fencing: self.fencing.is_running(),
            expiry: self
                .trust
                .identity()
                .and_then(|identity| identity.expires()),
            verify: self.scrub.status(snapshot),
            nbd_negotiating: self.clients.negotiating(),
            admin_connections,
            remote_connections,
        }
    }

    pub(super) fn scrape(&self) -> Scrape {
        let (config, snapshot) = (self.cx.config(), self.cx.snapshot());
        let status = self.report_at(&snapshot);
        let (verify_clean_at, verify_overdue_at) = self.scrub.clean_and_overdue_at();
        let (admin_connections, remote_connections) = self.admin.connections();
        Scrape {
            peers: config.peers_of(self.cx.me),
            causes: status.causes(&config),
            verdict: self.cluster.latest().map(|sample| sample.verdict),
            outages: self.outages.totals(),
            status,
            verify_clean_at,
            verify_overdue_at,
            snapshot,
            meters: Arc::clone(&self.cx.data.meters),
            nbd_negotiating: self.clients.negotiating(),
            admin_connections,
            remote_connections,
            metrics_connections: self.metrics.connections(),
        }
    }
}
