//! Keeps a mount from taking the disk from another host. A promotion alone would succeed while the
//! `repld` of that host restarts.

use std::net::TcpStream;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::queries::ask_all;
use repl_base::system::processes;
use repl_cluster::admin::{Role, SilenceKind, WriteLeaseStatus};
use repl_cluster::config::{Config, Node};

/// How long a host may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What is known of the host that has a volume's write lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    UsesVolume,
    HasLeftVolume,
    /// The host runs, but its `repld` does not tell.
    Unknown,
    /// The host is off or cut off.
    Away,
}

/// Refuses if another host has a volume of this disk in use, or may have.
pub(super) fn refuse_other(config: &Config, me: &Node) -> Result<(), Failure> {
    let replies = ask_all(config, me);
    let mut primaries = replies.iter().flatten().filter(|r| r.role == Role::Primary);
    if let Some(active) = primaries.find(|report| report.phase().is_some()) {
        bail!(
            "{} has the disk for the protected service: see replctl status --all",
            active.node
        );
    }
    let leases = replies.iter().flatten().flat_map(|r| &r.write_leases);
    let hosts = config.nodes.iter().zip(&replies);
    for (host, reply) in hosts.filter(|(host, _)| host.name != me.name) {
        let mut own = leases
            .clone()
            .filter(|l| l.owner.as_ref() == Some(&host.name));
        let Some(lease) = own.next() else { continue };
        let accepts = || TcpStream::connect_timeout(&host.address, CONNECT_TIMEOUT).is_ok();
        let used = reply.as_ref().map(|report| {
            let facts = report.facts.as_ref();
            facts.and_then(|facts| facts.used_volumes().ok())
        });
        let (owner, volume) = match &used {
            Ok(Some(volumes)) => match volumes.first() {
                Some(volume) => (Owner::UsesVolume, volume),
                None => (Owner::HasLeftVolume, &lease.volume),
            },
            Err(silence) if silence.kind == SilenceKind::NoAnswer && !accepts() => {
                (Owner::Away, &lease.volume)
            }
            _ => (Owner::Unknown, &lease.volume),
        };
        if let Some(why) = refusal(owner, &host.name, volume, is_run_by_systemd()) {
            return Err(Failure::Failed(why));
        }
    }
    Ok(())
}

/// Refuses if the device of another host has followed the Primary to this node.
pub(super) fn refuse_follower(
    me: &str,
    leases: &[WriteLeaseStatus],
    volume: &str,
) -> Result<(), Failure> {
    let mut owners = leases
        .iter()
        .filter(|lease| lease.volume == volume && lease.connected == Some(true))
        .filter_map(|lease| lease.owner.as_ref());
    match owners.find(|owner| *owner != me) {
        Some(host) => Err(failed!(
            "{host} has {volume} in use, and its device continues through this host: unmount it \
             there first"
        )),
        None => Ok(()),
    }
}

/// Whether a unit has asked for the mount, so that no admin has decided to take the volume.
fn is_run_by_systemd() -> bool {
    let mount = nix::unistd::getppid().as_raw();
    processes::stat(mount).is_some_and(|stat| stat.ppid == 1)
}

fn refusal(owner: Owner, host: &str, volume: &str, is_automatic: bool) -> Option<String> {
    let take = "To take the volume anyway, run replctl promote first";
    match owner {
        Owner::UsesVolume => Some(format!(
            "{host} has {volume} in use: unmount it there first"
        )),
        Owner::Unknown => Some(format!(
            "{host} may have {volume} mounted, and its repld does not say: try again when it runs. {take}"
        )),
        Owner::Away if is_automatic => Some(format!(
            "{host} may have {volume} mounted, and does not answer. {take}"
        )),
        Owner::Away | Owner::HasLeftVolume => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connected_device_of_another_host_on_this_volume_is_a_follower() {
        let refusal = |owner: &str, volume: &str, is_connected: bool| {
            let lease = serde_json::json!({
                "volume": volume, "number": 1, "owner": owner, "connected": is_connected
            });
            refuse_follower("a", &[serde_json::from_value(lease).unwrap()], "data").err()
        };
        let why = refusal("b", "data", true).unwrap().to_string();
        assert!(why.starts_with("b has data in use"), "{why}");
        let others = [
            ("a", "data", true),
            ("b", "rec", true),
            ("b", "data", false),
        ];
        assert!(others.iter().all(|&(o, v, is)| refusal(o, v, is).is_none()));
    }

    #[test]
    fn only_an_admin_takes_the_volume_of_a_host_that_is_away() {
        for (owner, by_admin, by_unit) in [
            (Owner::UsesVolume, false, false),
            (Owner::Unknown, false, false),
            (Owner::Away, true, false),
            (Owner::HasLeftVolume, true, true),
        ] {
            let mounts = [false, true].map(|is| refusal(owner, "a", "data", is).is_none());
            assert_eq!(mounts, [by_admin, by_unit], "{owner:?}");
        }
    }
}
