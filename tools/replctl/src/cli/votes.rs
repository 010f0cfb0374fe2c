//! The verbs that decide whose votes and which history count: `promote`, `restore-vote` and
//! `overrule-witness`.

use repl_base::Failure;
use repl_base::nodes::queries;
use repl_base::nodes::send::send_with_bar;
use repl_base::ui::bar::Waiting;
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::last_host::LastHost;
use repl_cluster::admin::protocol::Request;
use repl_cluster::admin::votes::Decision;
use repl_cluster::admin::{Connection, Membership, PeerStatus, Status};
use repl_cluster::config::{Config, Node, NodeRole};

use super::requests::optional_report;
use super::verb::PromoteArgs;
use super::{address_in_use, confirm};

/// Promotes this node, and warns if another one was promoted by force.
pub(super) fn promote(node: &Node, timeout_ms: u64) -> Result<(), Failure> {
    let forced = optional_report(node).and_then(|report| report.votes.superseded_by);
    send_promote(node, timeout_ms, false)?;
    if let Some(forced) = forced {
        eprintln!(
            "replctl: this node serves the data from before the forced promotion of {forced}; \
             keep the service off there until replctl status --all is ok"
        );
    }
    Ok(())
}

fn send_promote(node: &Node, timeout_ms: u64, force: bool) -> Result<(), Failure> {
    let request = Request::Promote { timeout_ms, force };
    send_with_bar(|| Waiting::start("promote", timeout_ms), node, &request)
}

/// Forces a promotion, and names the nodes that could still serve the old history.
pub(super) fn force(config: &Config, node: &Node, args: &PromoteArgs) -> Result<(), Failure> {
    let look = || address_in_use::check(config, node, args.allow_address_in_use);
    look()?;
    confirm::force(&config.resource, &node.name)?;
    let before = match status_of(node).map(|report| without_silent_hosts(config, node, report)) {
        Err(error) if config.continues_alone => return Err(error.into()),
        other => other,
    };
    for host in before.iter().flat_map(|r| LastHost::unseen(config, r)) {
        confirm::last_host_is_off(host)?;
    }
    // The prompts may have been open for hours.
    if confirm::is_interactive() {
        look()?;
    }
    send_promote(node, args.timeout * 1000, true)?;
    // The promotion has succeeded, whether or not its status can be read.
    if let (Ok(before), Ok(report)) = (before, status_of(node)) {
        for line in old_nodes(config, &before, &report) {
            eprintln!("replctl: {line}");
        }
    }
    Ok(())
}

/// Shows a host as connected only if it answers now. The connection to a host that was cut off lasts
/// until its time-out.
fn without_silent_hosts(config: &Config, node: &Node, mut report: Status) -> Status {
    let hosts = queries::other_hosts(config, node);
    let connected = hosts.filter(|host| queries::is_connected(&report, &host.name));
    let if_silent = |host: &Node| {
        let answer = queries::remote_report(config, node, host);
        answer.is_none().then(|| host.name.clone())
    };
    let silent = Vec::from_iter(
        queries::ask_each(connected, if_silent)
            .into_iter()
            .flatten(),
    );
    for peer in &mut report.peers {
        if silent.contains(&peer.name) {
            peer.connection = Connection::Connecting;
        }
    }
    report
}

/// One line for each node that the forced promotion has left behind. A script has just confirmed
/// that the other hosts are off, so it is told only about those that were found running.
fn old_nodes(config: &Config, before: &Status, after: &Status) -> Vec<String> {
    let peer_is = |report: &Status, name: &str, holds: fn(&PeerStatus) -> bool| {
        let mut peers = report.peers.iter();
        peers.any(|peer| peer.name == name && holds(peer))
    };
    let is_out = |n: &&Node| peer_is(after, &n.name, |p| p.membership == Some(Membership::Out));
    let left_out = || config.nodes.iter().filter(is_out);
    let hosts = left_out().filter(|node| node.role == NodeRole::Data);
    let hosts = Vec::from_iter(hosts.map(|node| node.name.as_str())).join(" and ");
    let line = |node: &Node| {
        let (name, withheld) = (&node.name, &after.votes.withheld);
        Some(match node.role {
            NodeRole::Witness if withheld.iter().any(|w| w.witness == *name) => {
                format!("{name} withholds its vote from {hosts}")
            }
            NodeRole::Witness => format!(
                "{name} has not confirmed the forced promotion, and could still elect {hosts}: \
                 stop {name}, or keep {hosts} off"
            ),
            NodeRole::Data if peer_is(before, name, |p| p.connection == Connection::Connected) => {
                format!(
                    "{name} is running with the old history: stop its automatic failover, and \
                     start no other old host until {name} has rejoined"
                )
            }
            NodeRole::Data if confirm::is_interactive() => {
                format!("keep {name} off until replctl status --all tells you to start it")
            }
            NodeRole::Data => return None,
        })
    };
    left_out().filter_map(line).collect()
}

/// Lets this witness vote in the old history again.
pub(super) fn restore_vote(config: &Config, node: &Node) -> Result<(), Failure> {
    if node.role != NodeRole::Witness {
        let witness = config.nodes.iter().find(|n| n.role == NodeRole::Witness);
        return Err(Failure::Usage(match witness {
            Some(witness) if witness.runs_repl_witness() => format!(
                "run `repl-witness restore-vote NAME` on {}, with the name that repl-witness \
                 list shows",
                witness.name
            ),
            Some(witness) => format!("run this command on the witness, {}", witness.name),
            None => "this cluster has no witness, and only a witness withholds its vote".into(),
        }));
    }
    let Some(forced) = status_of(node)?.votes.superseded_by else {
        eprintln!("replctl: {} does not withhold its vote", node.name);
        return Ok(());
    };
    let loss = format!(
        "every write that {forced} has accepted since its forced promotion is given up, and two \
         hosts serve unless {forced} stays off"
    );
    confirm::loss(&config.resource, &loss)?;
    Decision::RestoreVote.send(&mut Client::connect_to(node)?)??;
    eprintln!("replctl: never promote {forced} again; promote the old host first");
    Ok(())
}

/// Continues with the data nodes' logs, although the witness remembers newer records.
pub(super) fn overrule_witness(config: &Config, node: &Node) -> Result<(), Failure> {
    // Without such a witness the node refuses, and gives the reason.
    let ahead = status_of(node)?.votes.ahead;
    let loss = ahead.as_ref().map(|ahead| {
        format!(
            "{} is overruled, and the records after {}, up to {} at least, are given up. They \
             hold real writes only if these hosts were restored from a backup or snapshot",
            ahead.witness, ahead.kept, ahead.remembered
        )
    });
    let unknown = "the witness is overruled, and the writes that only it remembers are given up";
    confirm::loss(&config.resource, loss.as_deref().unwrap_or(unknown))?;
    Decision::OverruleWitness.send(&mut Client::connect_to(node)?)??;
    let Some((ahead, loss)) = ahead.zip(loss) else {
        eprintln!("replctl: the witness was overruled before; see replctl status --all");
        return Ok(());
    };
    let name = ahead.witness;
    eprintln!("replctl: {loss}");
    eprintln!(
        "replctl: switch any copies off, and promote a node unless one serves; then admit the \
         witness on the Primary:\n  replctl replace {name}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forced_promotion_names_each_node_that_it_left_out() {
        let site = repl_testing::Site::new("abcw");
        let before = repl_testing::example_status();
        let mut after = before.clone();
        after.peers[0].membership = Some(Membership::Out);
        after.peers.push(PeerStatus {
            name: "pbx-w".into(),
            ..after.peers[0].clone()
        });
        for (witness, words) in [
            ("pbx-w", "pbx-w withholds its vote from pbx-b"),
            ("pbx-x", "stop pbx-w, or keep pbx-b off"),
        ] {
            let withheld = serde_json::json!([{ "witness": witness, "forced": "pbx-a" }]);
            after.votes.withheld = serde_json::from_value(withheld).unwrap();
            let lines = old_nodes(&site.config, &before, &after);
            assert!(
                matches!(&lines[..], [host, witness] if host.starts_with("pbx-b is running") && witness.ends_with(words)),
                "{lines:?}"
            );
        }
    }
}
