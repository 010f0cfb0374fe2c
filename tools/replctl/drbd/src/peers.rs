//! Finds out about DRBD on the other hosts, and acts on it, through DRBD's own connections.

use std::net::TcpStream;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::queries::ask_each;
use repl_base::system::drbd::{Host, Peer};
use repl_base::system::programs::{change, poll};
use repl_cluster::admin::Role;
use repl_cluster::admin::client::status_of;
use repl_cluster::config::Node;
use repl_cluster::node::migration::Step;

use super::migration::Migration;
use super::{Resource, State};

/// How long another host may take to accept a connection to DRBD's port.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two looks at a connection.
const LOOK_PAUSE: Duration = Duration::from_millis(200);
/// How long DRBD may take to connect to a host that waits for it.
pub(super) const CONNECT_LIMIT: Duration = Duration::from_secs(30);

/// Returns DRBD's hosts that have disks, except the one of `me`.
pub(super) fn with_disks<'a>(
    resource: &'a Resource,
    me: &Node,
) -> impl Iterator<Item = &'a Host> + use<'a> {
    let own = resource.host(me).ok();
    let hosts = resource.hosts.iter();
    hosts.filter(move |host| Some(*host) != own && !host.disks.is_empty())
}

/// Returns the other hosts with a disk whose DRBD waits for a connection. While DRBD is down on this
/// host, it does so on each host where it runs.
pub(super) fn waiting(resource: &Resource, me: &Node) -> Vec<String> {
    let answers = |address| TcpStream::connect_timeout(address, PROBE_TIMEOUT).is_ok();
    let found = ask_each(with_disks(resource, me), |host| {
        host.addresses.iter().any(answers).then(|| host.label())
    });
    found.into_iter().flatten().collect()
}

/// Makes DRBD 9 mark the disks of all other hosts Outdated. Two of them would keep their quorum
/// without this host, but no mount or cluster manager can promote an Outdated disk. All hosts must
/// be connected and Secondary, and the caller stops DRBD next.
pub(super) fn outdate(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let has_peers = State::of_running(migration.name())?
        .peers()
        .any(|peer| peer.id.is_some());
    if !has_peers || !migration.has_drbd_nine()? {
        return Ok(());
    }
    migration.record.is_outdating = true;
    migration.reach(migration.step())?;
    // A Primary marks each peer that it disconnects, if it has a quorum setting of any size.
    change(
        "drbdsetup",
        &["resource-options", migration.name(), "--quorum=1"],
    )?;
    migration.drbdadm(&["primary"])?;
    let disconnected = migration.drbdadm(&["disconnect"]);
    migration.drbdadm(&["secondary"]).and(disconnected)
}

/// Leaves DRBD 9 without disks, and connected to its Primary alone. Returns that host, or `None`
/// with DRBD down if no Primary waits for this one.
///
/// The hosts are tried one at a time, and without a disk no data is compared or copied. The
/// connection to the Primary must then stay: that host would lose its quorum with a peer whose disk
/// it does not know to be old.
pub(super) fn connect_to_primary(migration: &Migration<'_>) -> Result<Option<Peer>, Failure> {
    let name = migration.name();
    let id = |peer: &Peer| peer.id.unwrap_or_default().to_string();
    if let Some(state) = migration.state()?.filter(State::is_diskless)
        && let Some(primary) = state.peers().find(|peer| peer.is_primary)
    {
        for other in state
            .peers()
            .filter(|peer| !peer.is_primary && !peer.is_given_up)
        {
            change("drbdsetup", &["disconnect", name, &id(&other)])?;
        }
        return Ok(Some(primary));
    }
    migration.stop_drbd()?;
    let waiting = migration.waiting_drbd_hosts();
    let is_absent = |peer: &Peer| {
        let mut names = migration
            .resource
            .hosts
            .iter()
            .filter_map(|host| host.name.as_ref());
        // DRBD has its own names for floating hosts, so each of those is tried.
        names.any(|name| *name == peer.name) && !waiting.contains(&peer.name)
    };
    for peer in start_alone(migration)?
        .iter()
        .filter(|peer| !is_absent(peer))
    {
        start_alone(migration)?;
        change("drbdsetup", &["connect", name, &id(peer)])?;
        let look = || {
            Ok(State::of_running(name)?
                .peers()
                .find(|other| other.is_connected))
        };
        let found = poll(
            CONNECT_LIMIT,
            LOOK_PAUSE,
            look,
            |found: &Result<_, Failure>| !matches!(found, Ok(None)),
        )?;
        if let Some(primary) = found.filter(|peer| peer.is_primary) {
            return Ok(Some(primary));
        }
    }
    migration.stop_drbd().map(|()| None)
}

/// Starts DRBD 9 anew without disks and connections, and returns the peers that it could connect.
fn start_alone(migration: &Migration<'_>) -> Result<Vec<Peer>, Failure> {
    migration.stop_drbd()?;
    for verb in [
        "new-resource",
        "new-minor",
        "new-peer",
        "new-path",
        "peer-device-options",
    ] {
        migration.drbdadm(&[verb])?;
    }
    Ok(State::of_running(migration.name())?.peers().collect())
}

/// Refuses to start the service on this host's node while DRBD may serve from another host.
///
/// DRBD tells its role only over a connection, which would cost a lone Primary its quorum. So a
/// host that has been away since the switch needs DRBD 9 to be down on the others, as the switch
/// has advised. In all other cases a running DRBD is only a warning.
pub(super) fn refuse_other_server(migration: &Migration<'_>) -> Result<(), Failure> {
    const LOST: &str = "see \"If a host is lost\" in from-drbd.md";
    let primary = migration
        .state()?
        .and_then(|state| state.peers().find(|peer| peer.is_primary));
    if let Some(Peer { name, .. }) = primary {
        let host = if migration.resource.hosts.len() > 2 {
            &name
        } else {
            "the other host"
        };
        bail!("DRBD is Primary on {host}, which may have other writes than this host: {LOST}");
    }
    let hosts = migration.waiting_drbd_hosts().join(", ");
    if hosts.is_empty() {
        return Ok(());
    }
    let text = format!(
        "DRBD runs on {hosts}. If it has served there since the switch, {LOST}. Otherwise run \
         `drbdadm down {}` there",
        migration.name()
    );
    let is_serving = status_of(migration.node).is_ok_and(|status| status.role == Role::Primary);
    if migration.step() == Step::Switched && !is_serving && migration.has_drbd_nine()? {
        bail!("{text}, and then this again");
    }
    eprintln!("replctl: warning: {text}");
    Ok(())
}
