//! The causes for a witness whose vote does not count.

use crate::admin::Problem;
use crate::admin::verdict::Urgency;
use crate::admin::verdict::cluster_view::ClusterView;
use crate::admin::{Advice, Code, Role, repairs};
use crate::config::{Node, NodeRole};
use crate::host::shell::quoted;

pub(super) fn find(cluster: &ClusterView<'_>, primary: Option<&str>) -> Vec<Problem> {
    let witnesses = cluster
        .nodes()
        .filter(|node| node.role == NodeRole::Witness);
    let of_witness = |witness| {
        ahead(cluster, witness)
            .or_else(|| copied(cluster, witness))
            .or_else(|| distrusted(cluster, primary, witness))
            .or_else(|| withheld(cluster, primary, witness))
    };
    witnesses.filter_map(of_witness).collect()
}

fn data_nodes<'a>(cluster: &ClusterView<'a>) -> impl Iterator<Item = &'a str> {
    let nodes = cluster.nodes().filter(|node| node.role == NodeRole::Data);
    nodes.map(|node| node.name.as_str())
}

/// Returns the forced node for which `witness` withholds its vote, if it does.
pub(super) fn withheld_for<'a>(cluster: &ClusterView<'a>, witness: &str) -> Option<&'a str> {
    // A data node that knows of the forced node still votes.
    let own = cluster.report(witness).filter(|r| r.role == Role::Witness);
    let own = own.map(|report| report.votes.superseded_by.as_deref());
    own.flatten().or_else(|| {
        let mut seen = cluster.reports().flat_map(|report| &report.votes.withheld);
        Some(seen.find(|seen| seen.witness == witness)?.forced.as_str())
    })
}

fn ahead(cluster: &ClusterView<'_>, witness: &Node) -> Option<Problem> {
    let name = witness.name.as_str();
    let (host, ahead) = cluster.reports().find_map(|report| {
        let ahead = report.votes.ahead.as_ref().filter(|a| a.witness == name)?;
        Some((report.node.as_str(), ahead))
    })?;
    let text = format!(
        "{name} remembers writes that no host has: either copies of the hosts have used it, as in \
         a test restore, or the hosts were restored from a backup"
    );
    let cause = |urgency| Problem::cause(Code::WitnessAhead, Some(name), urgency, &text);
    if !cluster.is_complete() {
        return Some(cause(Urgency::First).with([repairs::ask_all(cluster.config, host)]));
    }
    // The repair needs every host, and a missing one may have the writes.
    let is_missing = |other| cluster.report(other).is_none() || cluster.is_cut(host, other);
    if data_nodes(cluster).any(is_missing) {
        return Some(cause(Urgency::LastResort));
    }
    let step = "unless the hosts' newer disks still exist, continue with their data";
    let overrule = Advice::replctl(cluster.config, host, step, "overrule-witness");
    Some(
        cause(Urgency::First).with([
            Advice::manual(name, "switch off any copies of the hosts that reach it"),
            overrule
                .confirmed(&cluster.config.resource)
                .losing(ahead.loss()),
        ]),
    )
}

fn copied(cluster: &ClusterView<'_>, witness: &Node) -> Option<Problem> {
    let (config, name) = (cluster.config, witness.name.as_str());
    let mut reports = cluster.reports();
    reports.find(|report| report.votes.copied.as_deref() == Some(name))?;
    let text =
        format!("the hosts are connected to two copies of {name}, so its vote does not count");
    let file = config.file.display();
    let readdress = |host| {
        let step = format!("in {file}, give {name} the address of the copy that stays");
        [Advice::manual(host, step), repairs::adjust(config, host)]
    };
    let cause = Problem::cause(Code::WitnessCopied, Some(name), Urgency::Absence, text);
    let stop = Advice::manual(name, "stop one of the two copies for good");
    Some(
        cause
            .with([stop])
            .with(data_nodes(cluster).flat_map(readdress)),
    )
}

fn distrusted(cluster: &ClusterView<'_>, primary: Option<&str>, witness: &Node) -> Option<Problem> {
    let name = witness.name.as_str();
    let mut reports = cluster.reports();
    reports.find(|report| report.votes.distrusted.as_deref() == Some(name))?;
    let text = format!(
        "the hosts no longer count {name}; it can be admitted again when all of them are \
         connected and one serves"
    );
    let wait = primary.map(|host| Advice::manual(host, "wait until all hosts are connected"));
    Some(Problem::cause(Code::NotAdmitted, Some(name), Urgency::Passing, text).with(wait))
}

fn withheld(cluster: &ClusterView<'_>, primary: Option<&str>, witness: &Node) -> Option<Problem> {
    let (config, name) = (cluster.config, witness.name.as_str());
    let forced = withheld_for(cluster, name)?;
    // If the forced history serves, the witness is only one of the nodes that have to rejoin it.
    let has_left = |host| cluster.has_other_history(host, name);
    if primary.is_some_and(has_left) {
        return None;
    }
    let text = format!("{name} withholds its vote, because {forced} was promoted with --force");
    let cause = |urgency| Problem::cause(Code::VoteWithheld, Some(name), urgency, &text);
    if !cluster.is_complete() {
        let here = cluster.reports().next()?;
        return Some(cause(Urgency::Absence).with([repairs::ask_all(config, &here.node)]));
    }
    // The forced node is at hand, and needs no vote to serve again.
    if cluster.report(forced).is_some() && has_left(forced) {
        return Some(cause(Urgency::LastResort));
    }
    let step = format!("only if the forced {forced} stays off, vote for the old history again");
    let diagnosis = cluster.report(name).and_then(|r| r.diagnosis.as_ref());
    let restore = match diagnosis.and_then(|d| d.witness_cluster.as_deref()) {
        _ if !witness.runs_repl_witness() => {
            Advice::replctl(config, name, step, "restore-vote").confirmed(&config.resource)
        }
        Some(id) => {
            let command = format!("repl-witness restore-vote {}", quoted(id));
            Advice::run(name, step, command).confirmed(id)
        }
        None => Advice::manual(name, format!("{step}, with repl-witness restore-vote")),
    };
    let loss = format!("every write that {forced} has accepted since its forced promotion");
    Some(cause(Urgency::LastResort).with([restore.losing(loss)]))
}
