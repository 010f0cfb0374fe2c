//! Reports disks that would fail the next write: this node's own, and that of `repl-witness`.

use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::admin::client::Client;
use crate::admin::protocol::{Request, Response};
use crate::admin::{Code, Connection, Finding, Role, faults};
use crate::config::{NodeRole, Volume};
use crate::control::common::{Context, Probes, Subject};
use crate::control::runtime;
use crate::host::disk_probe::{self, Fault, HANG_TIMEOUT};

/// The least time between two queries of a healthy `repl-witness`, which makes them 30 s apart on an
/// idle Primary. Each query costs the witness a TLS handshake.
const WITNESS_PERIOD: Duration = Duration::from_secs(21);
/// How often the Primary asks a witness whose disk fails.
const FAULT_PERIOD: Duration = Duration::from_secs(2);

pub(super) fn watch(cx: &Rc<Context>, probes: &Probes) {
    runtime::spawn(watch_own(Rc::clone(cx)));
    let mut last = None;
    probes.follow(
        "witness-disk",
        FAULT_PERIOD,
        |_, _| (),
        move |s| of_witness(s, &mut last),
    );
}

async fn watch_own(cx: Rc<Context>) {
    let paths = || {
        let node = cx.node();
        let mut paths = vec![node.data_dir.clone()];
        if node.role == NodeRole::Data {
            let volumes = cx.volumes().unwrap_or_default();
            let stores = volumes
                .iter()
                .map(|(_, v)| node.store_path(&Volume::named(&v.name, v.bytes)));
            paths.extend(stores.chain([node.journal_path()]));
        }
        let timeout = Duration::from_millis(cx.config().policy.disk_timeout_ms.into());
        (paths, timeout.max(HANG_TIMEOUT))
    };
    let report = |fault: Option<Fault>| {
        let node = cx.node();
        let finding = |fault| match node.role {
            NodeRole::Data => faults::idle_disk(&node.name, &fault),
            NodeRole::Witness => faults::witness_disk(&node.name, &fault),
        };
        cx.findings.set("disks", Vec::from_iter(fault.map(finding)));
    };
    disk_probe::watch(&cx.worker, paths, report).await;
}

/// Repeats the finding of `repl-witness` on the Primary, because that witness has neither metrics
/// nor `[notify]`. `last` has the time of the next query, and the last answer.
fn of_witness(subject: &Subject, last: &mut Option<(Instant, Vec<Finding>)>) -> Vec<Finding> {
    let Subject {
        config,
        node,
        status,
    } = subject;
    let witness = config.repl_witness().filter(|witness| {
        let mut peers = status.peers.iter();
        peers.any(|peer| peer.name == witness.name && peer.connection == Connection::Connected)
    });
    let Some(witness) = witness.filter(|_| status.role == Role::Primary) else {
        *last = None;
        return Vec::new();
    };
    let now = Instant::now();
    let (due, findings) = last.get_or_insert((now, Vec::new()));
    if now >= *due {
        if let Ok(mut client) = Client::connect_remote(config, node, witness)
            && let Ok(Response::Status(report)) = client.request(&Request::Status)
        {
            *findings = report.findings;
            findings.retain(|finding| finding.code() == Some(Code::WitnessDisk));
            // The witness may be a stranger's. It must neither call this node down, nor suggest
            // commands for another host.
            for finding in findings.iter_mut() {
                *finding = faults::reported_witness_disk(&witness.name, &finding.text);
            }
        }
        *due = now
            + if findings.is_empty() {
                WITNESS_PERIOD
            } else {
                Duration::ZERO
            };
    }
    findings.clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::disk_probe::Cause;

    #[test]
    fn the_finding_of_the_witness_s_disk_ends_with_the_term_or_the_connection() {
        let bench = crate::control::testing::Bench::new(2);
        let witness = "[[node]]\nname = \"x\"\naddress = \"127.0.0.1:7009\"\nrole = \"witness\"\n\
                   daemon = \"repl-witness\"\n";
        bench.configure(|config| *config = bench.site.with(witness));
        let fault = Fault {
            path: "/d".into(),
            cause: Cause::ReadOnly,
        };
        for (role, connection, stays) in [
            (Role::Primary, Connection::Connected, true),
            (Role::Secondary, Connection::Connected, false),
            (Role::Primary, Connection::Connecting, false),
        ] {
            let mut subject = bench.subject();
            let status = &mut subject.status;
            (
                status.role,
                status.peers[0].name,
                status.peers[0].connection,
            ) = (role, "x".into(), connection);
            // The next query is far away.
            let due = Instant::now() + 100 * WITNESS_PERIOD;
            let mut last = Some((due, vec![faults::witness_disk("x", &fault)]));
            assert_eq!(of_witness(&subject, &mut last).len(), usize::from(stays));
            assert_eq!(last.is_some(), stays);
        }
    }
}
