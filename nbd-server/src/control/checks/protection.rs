//! Probes for an unfinished `replctl protect`, and for data nodes on which it has yet to run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::admin::client::Client;
use crate::admin::inventory::{Query, Step};
use crate::admin::protocol::{Request, Response};
use crate::admin::service::ServiceRequest;
use crate::admin::{Connection, Finding, Role};
use crate::config::Config;
use crate::config::service::Declared;
use crate::control::common::{Probes, Subject};
use crate::node::protection::{self, Gap};

const PERIOD: Duration = Duration::from_secs(2);
/// The pause between two queries to a host, unless that host is known to lack the service.
const QUIET: Duration = Duration::from_secs(60);

/// Starts the probe.
pub(super) fn watch(probes: &Probes) {
    let mut asked = BTreeMap::new();
    probes.start(
        "protect",
        PERIOD,
        move |subject| match protection::unfinished(&subject.config, &subject.node) {
            Some(finding) => {
                // The command may change this host's section.
                asked.clear();
                vec![finding]
            }
            None => not_joined(subject, &mut asked),
        },
    );
}

fn not_joined(subject: &Subject, asked: &mut BTreeMap<String, Instant>) -> Vec<Finding> {
    let Subject {
        config,
        node,
        status,
    } = subject;
    if config.service.is_none() || status.role != Role::Primary {
        return Vec::new();
    }
    let gap_of = |name| {
        let mut client = Client::connect_remote(config, node, config.node(name).ok()?.1).ok()?;
        let inventory = protection::ask(&mut client, &Query::default()).ok()?;
        let mut parts = protection::read_parts(config).ok()?;
        parts.section = inventory.section;
        let theirs = Config::parse(&config.file, &parts.text()).ok()?;
        let storage = |config: &Config| config.service.as_ref().map(Declared::storage_digest);
        if storage(&theirs) != storage(config) {
            return Some(Gap::OtherSection);
        }
        // A service that was set up by hand needs no `protect` on any host.
        let is_new =
            inventory.step == Step::Idle && protection::step(node).ok()? == Step::Protected;
        (is_new && !runs_auto_failover(&mut client)?).then_some(Gap::NeverRan)
    };
    asked.retain(|_, at| at.elapsed() < QUIET);
    let mut findings = Vec::new();
    for peer in status.peers.iter().filter(|p| p.role != Role::Witness) {
        if peer.connection != Connection::Connected {
            asked.remove(&peer.name);
        } else if !asked.contains_key(&peer.name) {
            if let Some(gap) = gap_of(&peer.name) {
                findings.push(protection::not_joined(config, &peer.name, gap));
            } else {
                asked.insert(peer.name.clone(), Instant::now());
            }
        }
    }
    findings
}

fn runs_auto_failover(client: &mut Client) -> Option<bool> {
    let request = ServiceRequest::Show;
    match client.request(&Request::Service { request }).ok()? {
        Response::Service(view) => Some(view.report.is_some()),
        _ => None,
    }
}
