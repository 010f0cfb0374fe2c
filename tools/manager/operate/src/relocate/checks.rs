//! The reasons to refuse a move before anything is stopped.

use repl_base::Failure;
use repl_cluster::admin::{AdminError, Connection, ExitCode};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::node::pacemaker;

use super::nodes::{Answers, NodeAnswer};

fn refuse<T>(code: ExitCode, text: impl Into<String>) -> Result<T, Failure> {
    Err(AdminError::new(code, text).into())
}

/// Checks that both this node and the target are data nodes.
pub(super) fn names(config: &Config, here: &Node, to: &str) -> Result<(), Failure> {
    let data = config.nodes.iter().filter(|n| n.role == NodeRole::Data);
    let data: Vec<_> = data.map(|node| node.name.as_str()).collect();
    let problem = if here.role == NodeRole::Witness {
        let here = &here.name;
        format!("{here} is a witness and may not move the service; run this on one of")
    } else if data.contains(&to) {
        return Ok(());
    } else if config.nodes.iter().any(|node| node.name == to) {
        format!("{to} is a witness and has no data; name one of")
    } else {
        format!("there is no node {to:?}; name one of")
    };
    refuse(ExitCode::Usage, format!("{problem} {}", data.join(", ")))
}

/// Whether Pacemaker manages the resource. Its files may be left over from before a change to
/// auto-failover.
pub(super) fn has_pacemaker(here: &Node, answers: &Answers) -> bool {
    answers.answering().all(|node| node.report().is_none()) && pacemaker::manages(here)
}

/// Refuses the move if Pacemaker manages the resource, because Pacemaker would undo it.
pub(super) fn manager(
    config: &Config,
    here: &Node,
    answers: &Answers,
    to: &str,
) -> Result<(), Failure> {
    if !has_pacemaker(here, answers) {
        return Ok(());
    }
    let group = repl_pacemaker::host::service_id(config).unwrap_or_else(|| "GROUP".to_owned());
    let way = repl_pacemaker::host::way_to_move(&group, to);
    let text = format!("Pacemaker manages {}: {way}", config.resource);
    refuse(ExitCode::Failed, text)
}

/// Refuses the move with the manual steps, unless the target is already Primary.
///
/// Without `[failover]`, only the operator can stop and start the users of the volumes.
pub(super) fn without_failover(
    config: &Config,
    answers: &Answers,
    to: &str,
) -> Result<(), Failure> {
    let mut known = answers.answering().map(|n| n.status.primary.as_deref());
    let primary = answers.primary().map(NodeAnswer::name);
    let first = match primary.or_else(|| known.find_map(|name| name)) {
        Some(name) if name == to => {
            eprintln!("replctl: {to} is already the Primary");
            return Ok(());
        }
        Some(name) => {
            format!("on {name} unmount and detach the volumes and run replctl demote, then ")
        }
        None => String::new(),
    };
    answers
        .get(to)
        .or_else(|why| refuse(ExitCode::Failed, why.to_string()))?;
    answers.judge(config).move_to(to)?;
    let text = format!(
        "the config has no [failover] or [service], so move by hand. Unmount a file system of the \
         type replicator, and mount it on {to}. For any other device, {first}on {to} run replctl promote"
    );
    refuse(ExitCode::Failed, text)
}

/// Checks that the target can take over, and that every node that could race it answers.
/// Returns the target.
pub(super) fn cluster<'a>(
    config: &Config,
    answers: &'a Answers,
    to: &str,
) -> Result<&'a NodeAnswer, Failure> {
    let target = answers
        .get(to)
        .or_else(|why| refuse(ExitCode::Failed, why.to_string()))?;
    if target.status.epoch == 0 {
        let text = format!("the cluster has never had a Primary; on {to} run replctl promote");
        return refuse(ExitCode::Failed, text);
    }
    if answers.orders().maintenance.is_on {
        return refuse(
            ExitCode::Failed,
            "maintenance is on; run replctl maintenance off first",
        );
    }
    runs_auto_failover(config, target)?;
    let source = answers.primary();
    if source.is_some_and(|source| source.name() == to) {
        return Ok(target);
    }
    if let Some(source) = source {
        runs_auto_failover(config, source)?;
    }
    answers.judge(config).move_to(to)?;
    for (name, answer) in &answers.0 {
        let mut peers = answers.answering().flat_map(|node| &node.status.peers);
        let alive = peers.any(|p| p.name == *name && p.connection == Connection::Connected);
        if alive && let Err(why) = answer {
            return refuse(ExitCode::Failed, why.to_string());
        }
    }
    Ok(target)
}

pub(super) fn runs_auto_failover(config: &Config, node: &NodeAnswer) -> Result<(), Failure> {
    let (name, resource) = (node.name(), &config.resource);
    if node.report().is_some() {
        return Ok(());
    }
    let remedy = match config.service {
        // That command also starts auto-failover on a host that has the section already.
        Some(_) if node.status.primary.as_deref() != Some(name) => "replctl protect".to_owned(),
        // That host may not be set up for the service.
        Some(_) => "replctl status --all".to_owned(),
        None => format!("systemctl restart replicator-failover@{resource}"),
    };
    let text = format!("auto-failover is not running on {name}; on {name} run {remedy}");
    refuse(ExitCode::Failed, text)
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::{DiskState, Membership, Replication, Role, Status, Suspended};
    use repl_cluster::manager::admin::service::{ServiceReport, ServiceView};

    use super::*;

    /// A Primary and two Secondaries, all healthy. The first Secondary is the target.
    fn healthy() -> Vec<NodeAnswer> {
        let mut status = repl_testing::example_status();
        status.peers.truncate(2);
        let names = [&status.node, &status.peers[0].name, &status.peers[1].name].map(String::clone);
        for peer in &mut status.peers {
            peer.connection = Connection::Connected;
            peer.replication = Replication::Established;
            peer.disk_state = DiskState::UpToDate;
        }
        let service = ServiceView {
            report: Some(ServiceReport::default()),
            ..ServiceView::default()
        };
        let roles = [Role::Primary, Role::Secondary, Role::Secondary];
        let answer = |(node, role)| NodeAnswer {
            status: Status {
                node,
                role,
                ..status.clone()
            },
            service: service.clone(),
        };
        names.into_iter().zip(roles).map(answer).collect()
    }

    fn check(nodes: Vec<NodeAnswer>) -> Result<(), Failure> {
        let config = repl_testing::Site::new("abc").config.clone();
        let to = nodes[1].name().to_owned();
        let named = |node: NodeAnswer| (node.name().to_owned(), Ok(node));
        let answers = Answers(nodes.into_iter().map(named).collect());
        cluster(&config, &answers, &to).map(drop)
    }

    #[test]
    fn a_move_that_cannot_succeed_is_refused_with_its_cause() {
        check(healthy()).unwrap();
        type Change = fn(&mut [NodeAnswer]);
        let cases: [(Change, u8, &str); 9] = [
            (|n| n[1].status.fenced = Some(true), 10, "unfence"),
            (|n| n[1].status.quorum = Some(false), 10, "no majority"),
            (|n| n[1].status.epoch = 0, 1, "replctl promote"),
            (|n| n[0].status.suspended = Suspended::User, 1, "resume-io"),
            (
                |n| n[0].service = ServiceView::default(),
                1,
                "auto-failover is not running",
            ),
            (
                |n| n[1].status.membership = Some(Membership::Dropped),
                17,
                "not a full member",
            ),
            (
                |n| n[1].status.volumes[0].disk_state = DiskState::Outdated,
                17,
                "Outdated",
            ),
            (
                |n| n[0].status.peers[0].replication = Replication::SyncSource,
                17,
                "is behind",
            ),
            (
                |n| n[0].status.peers[0].connection = Connection::Connecting,
                1,
                "not connected",
            ),
        ];
        for (change, code, cause) in cases {
            let mut nodes = healthy();
            change(&mut nodes);
            let failure = check(nodes).expect_err(cause);
            assert!(failure.line().contains(cause), "{failure}");
            assert_eq!(u8::from(failure.exit_code()), code, "{failure}");
        }
    }

    #[test]
    fn both_ends_of_a_move_are_data_nodes() {
        let site = repl_testing::Site::new("abw");
        let check = |here: usize, to| names(&site.config, &site.config.nodes[here], to);
        check(0, "pbx-b").unwrap();
        for (here, to, words) in [
            (2, "pbx-b", "may not move"),
            (0, "pbx-w", "has no data"),
            (0, "pbx", "no node"),
        ] {
            let text = check(here, to).unwrap_err().line();
            assert!(
                text.contains(words) && text.ends_with("of pbx-a, pbx-b"),
                "{text}"
            );
        }
    }

    #[test]
    fn every_volume_of_the_target_is_up_to_date_once_there_was_a_primary() {
        let config = repl_testing::Site::new("abc").config.clone();
        for (epoch, quorum, is_ok) in [
            (3, Some(true), false),
            (0, Some(true), true),
            (0, None, false),
        ] {
            let mut target = healthy().remove(1);
            let status = &mut target.status;
            repl_testing::add_volume(status, DiskState::Consistent);
            (status.epoch, status.quorum) = (epoch, quorum);
            let answers = Answers(vec![("pbx-b".to_owned(), Ok(target))]);
            assert_eq!(answers.judge(&config).move_to("pbx-b").is_ok(), is_ok);
        }
    }

    #[test]
    fn the_primary_judges_the_disk_of_the_target_and_of_no_other_peer() {
        for (outdated, is_ok) in [(0, false), (1, true)] {
            let mut nodes = healthy();
            nodes[0].status.peers[outdated].disk_state = DiskState::Outdated;
            assert_eq!(check(nodes).is_ok(), is_ok);
        }
    }

    #[test]
    fn the_manual_steps_name_a_primary_that_only_the_others_know() {
        let site = repl_testing::Site::new("abc");
        let nodes = healthy().into_iter().skip(1);
        let answers = Answers(
            nodes
                .map(|node| (node.name().to_owned(), Ok(node)))
                .collect(),
        );
        without_failover(&site.config, &answers, "pbx-a").unwrap();
        let text = without_failover(&site.config, &answers, "pbx-c")
            .unwrap_err()
            .line();
        assert!(
            text.contains("on pbx-a unmount") && text.ends_with("on pbx-c run replctl promote"),
            "{text}"
        );
    }
}
