//! Tests whether the config file, the secret and the certificates, as they are now, lead to the
//! peers. The running `repld` may only have connections that are older than an edit.

use repl_base::Failure;
use repl_base::nodes::queries::ask_each;
use repl_cluster::admin::quorums::plain_quorum_of;
use repl_cluster::admin::{Connection, ExitCode, Membership, PeerStatus, Status, remote};
use repl_cluster::config::{Config, Node};

use super::refusal;

/// Refuses if the next `repld` would not get a voter back that the running one is connected to.
/// `running` is the config that `repld` last accepted, if that is known.
pub(super) fn check(
    (file, running): (&Config, Option<&Config>),
    node: &Node,
    status: &Status,
) -> Result<(), Failure> {
    let is_needed = |peer: &&PeerStatus| {
        peer.connection == Connection::Connected && peer.membership != Some(Membership::Out)
    };
    let faults = ask_each(status.peers.iter().filter(is_needed), |peer| {
        Some((
            peer.name.as_str(),
            try_peer((file, running), node, peer).err()?,
        ))
    });
    let (lost, causes): (Vec<_>, Vec<_>) = faults.into_iter().flatten().unzip();
    if lost.is_empty() {
        return Ok(());
    }
    let causes = causes.join("; ");
    // A peer may also have failed just now. That is no reason to refuse while the others suffice.
    let is_edited = running.is_some_and(|running| !running.has_same_nodes(file));
    let loses_primary = status.primary.as_deref().is_some_and(|p| lost.contains(&p));
    if !is_edited && !loses_primary && keeps_majority(status, &lost) {
        eprintln!("replctl: warning: {causes}");
        return Ok(());
    }
    let text = format!(
        "with {} and its secret or certificates as they are now, {} would lose its connection to \
         {} ({causes}). Undo the edit. If it is intended, first give all hosts the same files, and \
         run replctl adjust on each",
        file.file.display(),
        node.name,
        lost.join(" and ")
    );
    Err(refusal(ExitCode::Failed, &text))
}

/// Whether the voters that are connected according to `status` suffice without `absent`. Before the
/// first promotion there is no lease to lose.
pub(super) fn keeps_majority(status: &Status, absent: &[&str]) -> bool {
    status.membership.is_none()
        || !plain_quorum_of(status).needs_votes_of(|name| absent.contains(&name))
}

fn try_peer(
    (file, running): (&Config, Option<&Config>),
    node: &Node,
    peer: &PeerStatus,
) -> Result<(), String> {
    let name = &peer.name;
    let Ok((_, other)) = file.node(name) else {
        return Err(format!("{name} is not in the file"));
    };
    let former = running.and_then(|config| Some(config.node(name).ok()?.1.address));
    let former = former.filter(|address| *address != other.address);
    // An answer at a spare address would hide a mistake in the new first one.
    let asked = former.map_or_else(|| other.clone(), |_| other.only_at(other.address));
    let digest = match remote::config_digest(file, node, &asked) {
        Ok(digest) => digest,
        Err(error) => {
            return Err(match former {
                Some(former) => format!("{name} runs at {former}, not at {}", other.address),
                None => error.to_string(),
            });
        }
    };
    // The peer has to find this node. Its digest covers the address that it uses.
    let is_moved = running.is_some_and(|config| {
        let own = config.node(&node.name);
        own.is_ok_and(|(_, own)| own.address != node.address)
    });
    let is_dialled = other.runs_repl_witness() || node.name < other.name;
    let is_as_before = is_dialled || running.is_some_and(|config| config.digest() == digest);
    if digest == file.digest() || is_as_before && !is_moved {
        return Ok(());
    }
    Err(format!(
        "{name} runs with other nodes or addresses, and may not look for {} at {}",
        node.name, node.address
    ))
}
