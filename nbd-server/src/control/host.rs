//! Probes for changes on the host that `repld` would notice only when it is too late: a lost IP
//! address, and a program of the config that can no longer run.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::rc::Rc;
use std::time::Duration;

use super::Shared;
use super::findings::{Subject, probe};
use crate::admin::{Finding, Severity};
use crate::config::Service;

const PERIOD: Duration = Duration::from_secs(2);

/// Starts the probes.
pub(super) fn watch(shared: &Rc<Shared>) {
    probe(shared, "address", PERIOD, |s| Vec::from_iter(address(s)));
    probe(shared, "programs", PERIOD, programs);
}

/// A listening socket survives the removal of its address, so only a new one shows the loss.
fn address(subject: &Subject) -> Option<Finding> {
    let (name, mut address): (_, SocketAddr) = (&subject.node.name, subject.node.address);
    address.set_port(0);
    let error = UdpSocket::bind(address).err()?;
    (error.kind() == ErrorKind::AddrNotAvailable).then(|| {
        let text = format!(
            "{name} no longer has its address {}, so other nodes cannot connect to it",
            address.ip()
        );
        let remedy = format!(
            "give {name} that address again, or set its new address in {} on every host and restart repld",
            subject.config.file.display()
        );
        Finding::new("bad-address", Severity::Degraded, text, remedy)
    })
}

fn programs(subject: &Subject) -> Vec<Finding> {
    let (config, name) = (&subject.config, &subject.node.name);
    // A witness never runs the service.
    let failover = config.failover.as_ref();
    let failover = failover.filter(|_| subject.node.role == crate::config::NodeRole::Data);
    let service = failover.and_then(|failover| match &failover.service {
        Service::Command(command) => Some(command),
        Service::Unit(_) => None,
    });
    let handler = config.fence_peer.as_ref().map(|fencing| &fencing.handler);
    let notify = config.notify.as_ref().map(|notify| &notify.command);
    let programs = [
        ("[failover] command", service),
        ("[fencing] handler", handler),
        ("[notify] command", notify),
    ];
    let fault = |(key, path): (&str, Option<&std::path::PathBuf>)| {
        let path = path?;
        // The service runs outside the sandbox of `repld`, which hides these directories.
        let hidden = ["/home", "/root", "/tmp", "/var/tmp", "/run/user"];
        if Some(path) == service && hidden.iter().any(|dir| path.starts_with(dir)) {
            return None;
        }
        let cause = crate::program::check(path).err()?;
        let text = format!("{key} cannot run on {name}: {cause}");
        let remedy = format!("then run replctl check on {name}");
        Some(Finding::new("no-program", Severity::Degraded, text, remedy))
    };
    programs.into_iter().filter_map(fault).collect()
}
