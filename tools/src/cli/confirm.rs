//! Words on stdin that confirm what can not be undone: the name of what it is about, as one line.

use std::io::{BufRead, IsTerminal, Read};

use nbd_server::admin::{Connection, Membership, Role, Status};
use nbd_server::config::{Config, Node, NodeRole};
use replicator::meta::config::majority;

use crate::Failure;
use crate::create::Contents;

/// More than any resource's name.
const LINE_BYTES_MAX: u64 = 256;

/// Reads the resource's name from stdin; anything else is no confirmation.
pub(super) fn force(resource: &str, node: &str) -> Result<(), Failure> {
    let what = format!(
        "This can lose acknowledged writes: {node} continues alone, without any writes that only \
         the other nodes have. The other nodes must be stopped.\nType the name of the resource \
         to continue: "
    );
    if confirmed(&what, resource)? {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "not promoted: --force can lose acknowledged writes. To confirm that, and that the other \
         nodes are stopped, give the resource's name, {resource}, as one line on stdin"
    )))
}

/// Reads the resource's name from stdin; anything else is no confirmation.
pub(super) fn invalidate(resource: &str, node: &str) -> Result<(), Failure> {
    let what = format!(
        "This discards all data on {node}, and copies it again from the Primary.\nType the name \
         of the resource to continue: "
    );
    if confirmed(&what, resource)? {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "nothing was discarded: to confirm that the data on {node} may be lost, give the \
         resource's name, {resource}, as one line on stdin"
    )))
}

/// Reads a node's name from stdin; anything else is no confirmation.
pub(super) fn replace(peer: &str) -> Result<(), Failure> {
    let what = format!(
        "This gives up the data on the former disks of {peer}, and copies the volumes to it from \
         the Primary.\nType the name of the node to continue: "
    );
    if confirmed(&what, peer)? {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "not replaced: to confirm that the former disks of {peer} are no longer needed, give its \
         name, {peer}, as one line on stdin"
    )))
}

/// Reads a node's name from stdin; anything else is no confirmation.
pub(super) fn stopped(peer: &str) -> Result<(), Failure> {
    let what = format!(
        "If {peer} is still running, what clients write to it is lost. Make sure that it is \
         off.\nType the name of the node to continue: "
    );
    if confirmed(&what, peer)? {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "nothing was done: to confirm that {peer} is off, give its name, {peer}, as one line on stdin"
    )))
}

/// Reads a volume's name from stdin; anything else is no confirmation.
pub(super) fn volume(volume: &str, what: &str) -> Result<(), Failure> {
    let question = format!("{volume} {what}.\nType the name of the volume to continue: ");
    if confirmed(&question, volume)? {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "nothing was changed: to confirm that {volume} {what}, give its name, {volume}, as one \
         line on stdin"
    )))
}

/// Lists what `create --wipe` destroys, and asks for the node's name. Only for terminals.
pub(super) fn wipe(config: &Config, node: &Node, contents: Contents) -> Result<(), Failure> {
    let mut lost = vec![node.meta_path()];
    if node.role == NodeRole::Data {
        lost.push(node.journal_path());
        let stores = config.volumes.iter().map(|volume| node.store_path(volume));
        lost.extend(stores.filter(|_| contents == Contents::Zeroed));
    }
    let lost = lost.iter().filter(|path| path.exists());
    let lost: String = lost.map(|path| format!("  {}\n", path.display())).collect();
    let name = &node.name;
    let question = format!(
        "This destroys all data in:\n{lost}Type the name of the node, {name}, to continue: "
    );
    if lost.is_empty() || confirmed(&question, name)? {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "nothing was wiped: to confirm that this data is destroyed, type the name of the node, {name}"
    )))
}

/// Whether somebody sits there who can be asked.
pub(super) fn is_asked() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks for the name of a peer without which this node has no quorum. For people only: scripts are not held up.
pub(super) fn disconnect(status: &Status, peer: &str) -> Result<(), Failure> {
    if !costs_quorum(status, peer) {
        return Ok(());
    }
    let what = format!(
        "Without {peer} this node loses quorum, and cannot serve I/O until you run replctl \
         connect {peer}.\nType the name of the node to continue: "
    );
    if confirmed(&what, peer)? {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "not disconnected: to confirm the loss of quorum, type the name of the node, {peer}"
    )))
}

/// Whether a node that has a quorum has none without this peer. It takes a majority of all that count, and of the data nodes
/// among them; before the first promotion nobody knows who counts, and all do.
fn costs_quorum(status: &Status, peer: &str) -> bool {
    let all = status.membership.is_none();
    let counts = |membership| all || membership == Some(Membership::Member);
    // This node is one of those that it reaches.
    let own = (status.role, counts(status.membership), true);
    let peers = status.peers.iter().map(|p| {
        let reached = p.connection == Connection::Connected && p.name != peer;
        (p.role, counts(p.membership), reached)
    });
    let nodes: Vec<_> = peers
        .chain([own])
        .filter(|(_, counts, _)| *counts)
        .collect();
    let lacks = |which: fn(Role) -> bool| {
        let of = nodes.iter().filter(|(role, ..)| which(*role));
        of.clone().filter(|(.., reached)| *reached).count() < majority(of.count())
    };
    status.quorum == Some(true) && (lacks(|_| true) || lacks(|role| role != Role::Witness))
}

/// Whether the next line on stdin is this name.
fn confirmed(what: &str, name: &str) -> Result<bool, Failure> {
    if std::io::stdin().is_terminal() {
        eprint!("{what}");
    }
    let mut line = String::new();
    std::io::stdin()
        .lock()
        .take(LINE_BYTES_MAX)
        .read_line(&mut line)
        .map_err(|error| Failure::Failed(format!("cannot read from stdin: {error}")))?;
    Ok(line.lines().next().map(str::trim) == Some(name))
}

#[cfg(test)]
mod tests;
