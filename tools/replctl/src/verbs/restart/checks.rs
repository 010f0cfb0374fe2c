//! Refuses a restart of `repld` that would break the service.

use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::nodes::queries::{ask_all, judge, service_view};
use repl_base::system::programs::poll;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::{ExitCode, Role, Status, Stopping};
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::service::{Phase, ServiceView};
use repl_cluster::node::{pacemaker, running};
use repl_failover as failover;
use repl_service::update_step::{refused_peers, update_first};
use repl_volume::attach;

use super::peers::{self, keeps_majority};
use super::{POLL, no_keeper, refusal};

/// How long to wait for a service that has just been started, or for the first report of
/// `auto-failover`.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the Primary may take to count a node again that has just been restarted.
const REJOIN_LAG: Duration = Duration::from_secs(2);

/// Refuses if the installed `repld` would not accept a peer. `--force` does not skip this, because
/// the peer would stay cut off after the restart.
pub(super) fn check_versions(status: &Status) -> Result<(), Failure> {
    let steps = Vec::from_iter(refused_peers(status).map(|name| update_first(name).to_string()));
    match steps.is_empty() {
        true => Ok(()),
        false => Err(refusal(ExitCode::Failed, &steps.join(". "))),
    }
}

pub(super) fn run(config: &Config, node: &Node, status: &Status) -> Result<(), Failure> {
    let running = running::find(&config.file, &node.name).map(|daemon| daemon.config);
    peers::check((config, running.as_ref()), node, status)?;
    if service_view(node)
        .and_then(|view| view.report)
        .is_some_and(|report| report.is_silenced)
    {
        let text = "the service is silenced here, and a restart could end its calls. Restore the \
                    majority first (see replctl status --all), or add --force to accept that";
        return Err(refusal(ExitCode::NoQuorum, text));
    }
    if status.role != Role::Primary {
        return check_majority(config, node, status);
    }
    check_devices(node)?;
    check_owners(config, running.as_ref(), node)?;
    check_service(config, node, status)
}

/// Refuses if the Primary needs this node.
fn check_majority(config: &Config, node: &Node, status: &Status) -> Result<(), Failure> {
    let Some(primary) = &status.primary else {
        return Ok(());
    };
    let deadline = Instant::now() + REJOIN_LAG;
    let missing = "Start the missing nodes first (see replctl status --all), or add";
    let (why, remedy) = loop {
        let replies = ask_all(config, node);
        let verdict = judge(config, &replies);
        let seen = replies
            .iter()
            .flatten()
            .find(|report| report.node == *primary);
        let is_judged = seen.is_some() && verdict.serves.is_some();
        match is_judged.then(|| verdict.restart_of(&node.name)) {
            Some(Stopping::NotYet(_)) if Instant::now() < deadline => std::thread::sleep(POLL),
            Some(Stopping::NotYet(why)) => break (format!(" ({why})"), missing),
            Some(Stopping::Never(why)) => break (format!(" ({why})"), "Add"),
            Some(_) => return Ok(()),
            // Without a Primary that serves and answers, the connections are the only evidence.
            None if keeps_majority(seen.unwrap_or(status), &[&node.name]) => {
                return Ok(());
            }
            None => break (String::new(), missing),
        }
    };
    let text = format!(
        "the Primary, {primary}, has no majority without {}, so I/O would wait and the service \
         could be stopped{why}. {remedy} --force to accept that",
        node.name
    );
    Err(refusal(ExitCode::NoQuorum, &text))
}

/// Refuses if a device of this host would not get its connection back.
fn check_devices(node: &Node) -> Result<(), Failure> {
    let devices = attach::devices(&node.nbd_socket());
    let obstacles = devices.iter().filter_map(|device| {
        let obstacle = device.obstacle.as_ref()?;
        Some(format!("in use: volume {}: {obstacle}", device.volume))
    });
    let obstacles: Vec<_> = obstacles.collect();
    if obstacles.is_empty() {
        return Ok(());
    }
    let text = format!(
        "{}. Or move the service to another host first, which can end its calls",
        obstacles.join(". ")
    );
    Err(refusal(ExitCode::InUse, &text))
}

/// Refuses if the next `repld` would not take a device back, of this host or of another one.
fn check_owners(file: &Config, running: Option<&Config>, node: &Node) -> Result<(), Failure> {
    let listens = running.and_then(|config| config.node(&node.name).ok());
    let listens = listens.map_or(node.nbd_listen, |(_, running)| running.nbd_listen);
    let (report, path) = (status_of(node)?, file.file.display());
    for lease in report
        .write_leases
        .iter()
        .filter(|l| l.connected == Some(true))
    {
        let volume = &lease.volume;
        let owner = lease.owner.as_deref().unwrap_or("another host");
        let why = if file.is_read_only(volume) {
            format!("{path} makes the volume read-only")
        } else if owner != node.name && (listens.is_none() || listens != node.nbd_listen) {
            format!(
                "nbd_listen of {} is changed or missing in {path}",
                node.name
            )
        } else {
            continue;
        };
        let text = format!(
            "in use: volume {volume}: its device on {owner} could not reconnect, because {why}. \
             Undo that edit, or detach the device first"
        );
        return Err(refusal(ExitCode::InUse, &text));
    }
    Ok(())
}

/// Refuses if the next holder of a device would not reach the Primary on another host.
pub(super) fn check_holders(node: &Node) -> Result<(), Failure> {
    let obstacles = attach::holder_obstacles(&node.nbd_socket());
    if obstacles.is_empty() {
        return Ok(());
    }
    let text = format!(
        "in use: {}. Correct the config on this host, or detach the device first",
        obstacles.join("; ")
    );
    Err(refusal(ExitCode::InUse, &text))
}

/// Refuses unless the service of `[failover]` runs, under an `auto-failover` that will keep it.
fn check_service(config: &Config, node: &Node, status: &Status) -> Result<(), Failure> {
    let obstacle = || {
        let view = service_view(node).unwrap_or_default();
        let is_expected = config.failover.is_some() && !pacemaker::manages(node);
        if view.report.is_none() && !is_expected {
            return None;
        }
        let has_keeper = failover::Running::find(node).is_some();
        service_obstacle(config, &view, status.epoch, has_keeper)
    };
    let obstacle = poll(SETTLE_TIMEOUT, POLL, obstacle, Option::is_none);
    obstacle.map_or(Ok(()), |why| Err(refusal(ExitCode::Failed, &why)))
}

fn service_obstacle(
    config: &Config,
    view: &ServiceView,
    epoch: u64,
    has_keeper: bool,
) -> Option<String> {
    if !has_keeper {
        return Some(no_keeper(config));
    }
    if let Some(planned) = view.planned.as_ref().filter(|to| to.epoch >= epoch) {
        let to = &planned.to;
        return Some(format!(
            "a move to {to} is in progress; try again when it has ended"
        ));
    }
    let is_held = view.orders.is_some_and(|orders| orders.hold_service())
        || view
            .report
            .as_ref()
            .is_some_and(|r| r.retry_pause_s.is_some());
    let state = match view.report.as_ref().map(|report| report.phase) {
        Some(Phase::Running) => return None,
        Some(Phase::Stopped) if is_held => return None,
        Some(Phase::Starting) => "the service is still starting",
        Some(Phase::Stopping) => "the service is stopping",
        Some(_) => "the service has not started yet",
        None => "auto-failover does not report to repld",
    };
    Some(format!(
        "{state}; try again when replctl status --all reports ok"
    ))
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::{Connection, Membership};

    use super::*;

    #[test]
    fn a_witness_below_level_8_refuses_even_a_forced_restart() {
        let site = repl_testing::Site::new("abw");
        let repld = site.mock_repld();
        repld.change(|report| {
            let peer = &mut report.peers[1];
            (peer.name, peer.role) = ("pbx-w".into(), Role::Witness);
            (peer.connection, peer.feature_level) = (Connection::Connected, Some(7));
        });
        for force in [false, true] {
            let args = super::super::RestartArgs {
                reservation: 5,
                only: None,
                force,
            };
            let refusal = super::super::run(&site.config, site.node(), &args).unwrap_err();
            let words = ["nothing was restarted", "update pbx-w to 0.7.0 first"];
            repl_testing::assert_contains(&refusal.line(), &words);
            assert_eq!(repld.take_commands(), []);
        }
        repld.change(|report| report.peers[1].feature_level = Some(8));
        check_versions(&status_of(site.node()).unwrap()).unwrap();
    }

    #[test]
    fn a_voter_may_restart_only_if_the_others_are_a_majority() {
        // pbx-a is connected to pbx-b, and not to pbx-c.
        let mut status = repl_testing::example_status();
        status.membership = Some(Membership::Member);
        for peer in &mut status.peers {
            peer.membership = Some(Membership::Member);
        }
        assert!(!keeps_majority(&status.clone(), &["pbx-b"]));
        assert!(keeps_majority(&status.clone(), &["pbx-c"]));
        status.peers[1].connection = Connection::Connected;
        assert!(keeps_majority(&status.clone(), &["pbx-b"]));
        status.peers[1].membership = Some(Membership::Out);
        assert!(!keeps_majority(&status.clone(), &["pbx-b"]));
        assert!(keeps_majority(&status.clone(), &["pbx-c"]));
    }

    #[test]
    fn a_node_s_own_connections_decide_while_the_primary_cannot_be_asked() {
        let site = repl_testing::Site::new("abc");
        let mut status = repl_testing::example_status();
        (status.role, status.primary) = (Role::Secondary, Some("pbx-b".into()));
        for (own, third, connection, may_restart) in [
            (
                Membership::Member,
                Membership::Member,
                Connection::Connected,
                true,
            ),
            (
                Membership::Member,
                Membership::Member,
                Connection::Connecting,
                false,
            ),
            (
                Membership::Member,
                Membership::Dropped,
                Connection::Connected,
                true,
            ),
            (
                Membership::Member,
                Membership::Joining,
                Connection::Connected,
                false,
            ),
            (
                Membership::Dropped,
                Membership::Member,
                Connection::Connecting,
                false,
            ),
            (
                Membership::Out,
                Membership::Member,
                Connection::Connecting,
                true,
            ),
        ] {
            (status.membership, status.peers[0].membership) = (Some(own), Some(Membership::Member));
            (status.peers[1].membership, status.peers[1].connection) = (Some(third), connection);
            let checked = check_majority(&site.config, site.node(), &status.clone());
            assert_eq!(checked.is_ok(), may_restart, "{own}, {third}, {connection}");
        }
    }

    #[test]
    fn a_restart_does_not_give_up_the_connection_to_a_primary_that_it_could_not_dial_again() {
        let site = repl_testing::Site::new("abc");
        let mut status = repl_testing::example_status();
        // Only pbx-b is connected, and the others do not need its vote.
        status.peers[0].membership = Some(Membership::Joining);
        for (primary, may_restart) in [("pbx-a", true), ("pbx-b", false)] {
            status.primary = Some(primary.into());
            assert_eq!(
                peers::check((&site.config, None), site.node(), &status.clone()).is_ok(),
                may_restart
            );
        }
    }

    #[test]
    fn only_a_running_service_without_a_move_of_this_term_permits_a_restart() {
        use repl_cluster::manager::admin::service::{Move, ServiceReport};

        let site = repl_testing::Site::new("a");
        for (phase, planned_in, has_keeper, may_restart) in [
            (Some(Phase::Running), None, true, true),
            (Some(Phase::Running), Some(2), true, true),
            (Some(Phase::Running), Some(3), true, false),
            (Some(Phase::Running), None, false, false),
            (Some(Phase::Starting), None, true, false),
            (None, None, true, false),
        ] {
            let (mut view, mut report) = (ServiceView::default(), ServiceReport::default());
            report.phase = phase.unwrap_or_default();
            view.report = phase.and(Some(report));
            view.planned = planned_in.map(|epoch| Move::new("pbx-b", epoch));
            let obstacle = service_obstacle(&site.config, &view, 3, has_keeper);
            assert_eq!(obstacle.is_none(), may_restart, "{view:?}");
        }
    }

    #[test]
    fn a_connected_device_on_another_host_needs_the_same_nbd_address() {
        use repl_testing::write_lease;
        let site = repl_testing::Site::new("ab");
        let repld = site.mock_repld();
        let listening = |port: Option<u16>| {
            let mut config = site.config.clone();
            config.nodes[0].nbd_listen = port.map(|port| ([127, 0, 0, 1], port).into());
            config
        };
        for (connected, old, new, may_restart) in [
            (true, Some(1), Some(1), true),
            (true, Some(1), Some(2), false),
            (true, Some(1), None, false),
            (true, None, None, false),
            (false, Some(1), None, true),
        ] {
            repld.change(|r| {
                r.write_leases = vec![
                    write_lease(Some("pbx-a"), Some(true)),
                    write_lease(Some("pbx-b"), Some(connected)),
                ]
            });
            let file = listening(new);
            assert_eq!(
                check_owners(&file, Some(&listening(old)), &file.nodes[0]).is_ok(),
                may_restart,
                "{connected}, {old:?}, {new:?}"
            );
        }
    }
}
