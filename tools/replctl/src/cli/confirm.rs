//! Confirmations of irreversible commands. The user gives the affected name with `--confirm`, or
//! as one line on stdin.

use std::cell::RefCell;
use std::io::{BufRead, IsTerminal, Read};

use repl_base::Failure;
use repl_cluster::admin::quorums::quorum_of;
use repl_cluster::admin::{Role, Status};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_drbd::Loss;
use repl_volume::create::Contents;

/// The limit on the input line, well above the length of any name.
const LINE_BYTES_MAX: u64 = 256;

thread_local! {
    static GIVEN: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Confirms a forced promotion with the resource's name.
pub(super) fn force(resource: &str, node: &str) -> Result<(), Failure> {
    let what = format!(
        "This can lose acknowledged writes: {node} continues alone, without any writes that only \
         the other nodes have. The other nodes must be stopped.\nType {resource}, the \
         resource's name, to continue: "
    );
    let refusal = format!(
        "not promoted: --force can lose acknowledged writes. To confirm that, and that the other \
         nodes are stopped, give the resource's name, {resource}, as one line on stdin"
    );
    require(&what, resource, refusal)
}

/// Confirms, before a forced promotion, that a host which needs no votes is off.
pub(super) fn last_host_is_off(host: &str) -> Result<(), Failure> {
    let risk = format!(
        "two hosts would serve if {host} still runs, because with continue_alone no witness can \
         stop it"
    );
    let what = format!("Switch {host} off: {risk}.\nType the name of that host to continue: ");
    let refusal = format!(
        "not promoted: {risk}. To confirm that {host} is off, give its name as a further line on \
         stdin"
    );
    require(&what, host, refusal)
}

/// Confirms a decision with the resource's name. `loss` says what the decision gives up.
pub(super) fn loss(resource: &str, loss: &str) -> Result<(), Failure> {
    let what =
        format!("If you continue, {loss}.\nType {resource}, the resource's name, to continue: ");
    let refusal = format!(
        "nothing was changed: if you continue, {loss}. To confirm that, give the resource's name, \
         {resource}, as one line on stdin"
    );
    require(&what, resource, refusal)
}

/// Confirms an invalidation with the resource's name.
pub(super) fn invalidate(resource: &str, node: &str) -> Result<(), Failure> {
    let what = format!(
        "This discards all data on {node}, and copies it again from the Primary.\nType \
         {resource}, the resource's name, to continue: "
    );
    let refusal = format!(
        "nothing was discarded: to confirm that the data on {node} may be lost, give the \
         resource's name, {resource}, as one line on stdin"
    );
    require(&what, resource, refusal)
}

/// Confirms the replacement of a node with that node's name.
pub(super) fn replace(peer: &str) -> Result<(), Failure> {
    let what = format!(
        "This gives up the data on the former disks of {peer}, and copies the volumes to it from \
         the Primary.\nType the name of the node to continue: "
    );
    let refusal = format!(
        "not replaced: to confirm that the former disks of {peer} are no longer needed, give its \
         name, {peer}, as one line on stdin"
    );
    require(&what, peer, refusal)
}

/// Confirms a copy for which a host may lack the room. `name` differs from the command's own
/// confirmation, so that a script does not give it by accident.
pub(super) fn copy_without_room(name: &str, why: &str) -> Result<(), Failure> {
    let what = format!("There is no space {why}.\nType {name} to copy the data anyway: ");
    let refusal = format!(
        "nothing was changed: there is no space {why}. If the volumes have less data than the \
         Primary's stores take, give {name} as a further line on stdin"
    );
    require(&what, name, refusal)
}

/// Confirms a loss during a move from or to DRBD with the DRBD resource's name.
pub(super) fn give_up_drbd(loss: Loss, resource: &str) -> Result<(), Failure> {
    let what = match loss {
        Loss::DrbdCopy => "this host's DRBD copy is overwritten, and the way back to DRBD ends",
        Loss::OwnCopy => "this host's copy is overwritten from DRBD's Primary",
        Loss::NewWrites => {
            "all writes since the switch are lost, and the host of the switch is off"
        }
    };
    let question =
        format!("Confirm that {what}.\nType the name of the DRBD resource to continue: ");
    let refusal = format!(
        "nothing was changed: to confirm that {what}, give the DRBD resource's name, {resource}, \
         as one line on stdin"
    );
    require(&question, resource, refusal)
}

/// Confirms that a node is powered off with that node's name.
pub(super) fn stopped(peer: &str) -> Result<(), Failure> {
    let what = format!(
        "If {peer} is still running, what clients write to it is lost. Make sure that it is \
         off.\nType the name of the node to continue: "
    );
    let refusal = format!(
        "nothing was done: to confirm that {peer} is off, give its name, {peer}, as one line on stdin"
    );
    require(&what, peer, refusal)
}

/// Confirms a loss of data with the volume's name. `what` describes the loss.
pub(super) fn volume(volume: &str, what: &str) -> Result<(), Failure> {
    let question = format!("{volume} {what}.\nType the name of the volume to continue: ");
    let refusal = format!(
        "nothing was changed: to confirm that {volume} {what}, give its name, {volume}, as one \
         line on stdin"
    );
    require(&question, volume, refusal)
}

/// Lists the files that `create --wipe` destroys, and prompts for the node's name. Call this only
/// on a terminal.
pub(super) fn wipe(config: &Config, node: &Node, contents: Contents) -> Result<(), Failure> {
    let mut lost = vec![node.meta_path()];
    if node.role == NodeRole::Data {
        lost.extend([node.journal_path(), node.undo_path_in_use()]);
        let stores = config.volumes.iter().map(|volume| node.store_path(volume));
        lost.extend(stores.filter(|_| contents == Contents::Zeroed));
    }
    let lost = lost.iter().filter(|path| path.exists());
    let lost: String = lost.map(|path| format!("  {}\n", path.display())).collect();
    let name = &node.name;
    let question = format!(
        "This destroys all data in:\n{lost}Type the name of the node, {name}, to continue: "
    );
    if lost.is_empty() {
        return Ok(());
    }
    let refusal = format!(
        "nothing was wiped: to confirm that this data is destroyed, type the name of the node, {name}"
    );
    require(&question, name, refusal)
}

/// Returns whether stdin and stderr are terminals, so that the user can be prompted.
pub(super) fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Prompts for the peer's name if the disconnect loses the quorum. Call this only on a terminal, so
/// that scripts are not blocked.
pub(super) fn disconnect(config: &Config, report: &Status, peer: &str) -> Result<(), Failure> {
    if !costs_quorum(config, report, peer) {
        return Ok(());
    }
    let fence = match report.role {
        Role::Primary => "",
        _ => " If two hosts have a power fence, the Primary has this one switched off.",
    };
    let what = format!(
        "Without {peer} this node loses quorum, and cannot serve I/O until you run replctl \
         connect {peer}.{fence}\nType the name of the node to continue: "
    );
    let refusal = format!(
        "not disconnected: to confirm the loss of quorum, type the name of the node, {peer}"
    );
    require(&what, peer, refusal)
}

/// Returns whether this node has a quorum now, and would lose it without `peer`.
fn costs_quorum(config: &Config, report: &Status, peer: &str) -> bool {
    let rest = quorum_of(config, report).without(|name| name == peer);
    report.quorum == Some(true) && !rest.suffices_for(&report.node)
}

/// Sets the names of `--confirm` for this thread's command. They replace stdin.
pub(super) fn give(names: Vec<String>) {
    GIVEN.set(names);
}

/// Fails with `refusal` unless `name` was given, or is the next line on stdin. Prints the prompt
/// only on a terminal.
fn require(prompt: &str, name: &str, refusal: String) -> Result<(), Failure> {
    let given = GIVEN.with_borrow(Vec::clone);
    let refusal = usage!("{refusal}, or add --confirm {name}");
    if given.iter().any(|given| given == name) {
        return Ok(());
    } else if !given.is_empty() {
        return Err(refusal);
    }
    if std::io::stdin().is_terminal() {
        repl_base::text::to_stderr(prompt);
    }
    let mut line = String::new();
    std::io::stdin()
        .lock()
        .take(LINE_BYTES_MAX)
        .read_line(&mut line)
        .map_err(|error| failed!("cannot read from stdin: {error}"))?;
    let is_confirmed = line.lines().next().map(str::trim) == Some(name);
    is_confirmed.then_some(()).ok_or(refusal)
}

#[cfg(test)]
mod tests;
