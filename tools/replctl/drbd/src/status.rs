//! The part of a move in other verbs: `status` on a host where `repld` does not run, and `replace`.

mod on_drbd;

use repl_base::Failure;
use repl_base::nodes::queries::is_data_node;
use repl_base::procedure::unchanged;
use repl_base::ui::advice::shown_command;
use repl_base::ui::output::print;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::{AdminError, Code, ExitCode, Membership, Problem};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::node::migration::{Progress, Step, is_admitted};

use self::on_drbd::Facts;
use super::migration::other_reports;
use super::{Resource, peers};

/// Refuses to admit a witness while a move has only one copy: every write would then need it.
pub fn refuse_early_witness(config: &Config, node: &Node, peer: &str) -> Result<(), Failure> {
    let is_data = |name: &str| is_data_node(config, name);
    let progress = Progress::load(node).ok().flatten();
    let progress = progress.filter(|p| matches!(p.step, Step::Adopted | Step::Switched));
    let (Some(progress), false, Ok(status)) = (progress, is_data(peer), status_of(node)) else {
        return Ok(());
    };
    let mut others = status.peers.iter().filter(|peer| is_data(&peer.name));
    if others.any(|peer| peer.membership == Some(Membership::Member)) {
        return Ok(());
    }
    Err(unchanged(format!(
        "with only one copy, every write would need {peer}. Run `replctl drbd join {0}` on \
         another host first; `replctl drbd finish {0}` then admits both",
        progress.resource
    )))
}

/// Warns after a volume has grown while the way back was still open.
pub fn warn_of_growth(node: &Node) {
    let progress = Progress::load(node).ok().flatten();
    if progress.is_some_and(|p| matches!(p.step, Step::Adopted | Step::Switched)) {
        eprintln!(
            "replctl: warning: DRBD keeps its metadata at the end of the disk, so drbd switch-back \
             is refused while a volume is larger than it was"
        );
    }
}

/// Runs `show`, which prints the usual status, and adds the step of a move.
pub fn with_progress(
    show: impl FnOnce() -> Result<(), Failure>,
    config: &Config,
    node: &Node,
    json: bool,
    watch: bool,
) -> Result<(), Failure> {
    let finding = (!json && !watch).then(|| of_waiting_witness(config, node));
    match finding.flatten() {
        Some(finding) => print(&screen(config, node, &finding)).map(drop),
        None => or_progress(show(), config, node, json),
    }
}

/// Returns the move as the status of a witness that runs and is not admitted. Its `repld` sees
/// neither DRBD nor the move, so it would report an outage, and advise steps that are refused.
fn of_waiting_witness(config: &Config, node: &Node) -> Option<Problem> {
    let is_waiting = node.role != NodeRole::Data
        && Progress::load(node).is_ok_and(|progress| progress.is_some())
        && status_of(node).is_ok_and(|status| !is_admitted(status.membership))
        && other_reports(config, node).all(|report| report.has(Code::DrbdMove));
    is_waiting.then(|| finding(config, node))?
}

fn screen(config: &Config, node: &Node, finding: &Problem) -> String {
    let mut screen = format!("{} on {}: {}\n", config.resource, node.name, finding.text);
    for step in &finding.advice {
        screen += &format!("  on {}: {}\n", step.host, step.text);
        let losses = step.loses.iter();
        screen.extend(losses.map(|loss| format!("  THIS CAN LOSE {loss}\n")));
        screen.extend(shown_command(step).map(|line| format!("    {line}\n")));
    }
    screen
}

/// Passes the result of `status` on. If no `repld` answered in the middle of a move, prints the
/// step, and drops the advice to start `repld`.
fn or_progress(
    shown: Result<(), Failure>,
    config: &Config,
    node: &Node,
    json: bool,
) -> Result<(), Failure> {
    if !json {
        warn_of_old_copies(node);
    }
    let is_absent = |failure: &Failure| failure.exit_code() == ExitCode::Unreachable;
    if !shown.as_ref().is_err_and(is_absent)
        || repl_base::nodes::on_disk::is_running(&node.data_dir)
    {
        return shown;
    }
    let Some(finding) = finding(config, node) else {
        return shown;
    };
    let mut text = format!("repld does not run on {}", node.name);
    if json {
        text += &format!("; {finding}");
    } else {
        print(&screen(config, node, &finding))?;
    }
    Err(AdminError::new(ExitCode::Unreachable, text).into())
}

/// Warns while DRBD runs on another host after the switch. `repld` cannot see that.
fn warn_of_old_copies(node: &Node) {
    let progress = Progress::load(node).ok().flatten();
    let Some(progress) = progress.filter(|progress| progress.step == Step::Switched) else {
        return;
    };
    let name = &progress.resource;
    let hosts = Resource::read(name).map(|resource| peers::waiting(&resource, node));
    if let Some(hosts) = hosts.ok().filter(|hosts| !hosts.is_empty()) {
        eprintln!(
            "replctl: warning: DRBD still runs on {}. This host cannot see whether it has served \
             there since the switch: replctl status there shows that, and names the next step",
            hosts.join(", ")
        );
    }
}

/// Returns the step of the move on this host, if there is a move.
fn finding(config: &Config, node: &Node) -> Option<Problem> {
    let progress = Progress::load(node).ok()??;
    match progress.step {
        Step::Prepared | Step::Back | Step::Resyncing => {
            Facts::observe(config, node, progress).finding()
        }
        // Another host may have made the switch while this one's was interrupted.
        Step::Stopping | Step::Erasing => Facts::observe(config, node, progress.clone())
            .beside_switch()
            .or_else(|| progress.finding(config, &node.name, None)),
        _ => progress.finding(config, &node.name, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn the_step_of_a_move_replaces_only_the_advice_to_start_repld() {
        let site = repl_testing::Site::new("a");
        let shown = |code| {
            let failure = AdminError::new(code, "original".to_owned()).into();
            or_progress(Err(failure), &site.config, site.node(), true)
                .unwrap_err()
                .to_string()
        };
        assert!(shown(ExitCode::Unreachable).contains("original"));
        crate::Record::load(site.node(), "r0")
            .unwrap()
            .save(site.node(), Step::Erasing)
            .unwrap();
        assert!(shown(ExitCode::Unreachable).contains("repld does not run on pbx-a; "));
        assert!(shown(ExitCode::InUse).contains("original"));
        or_progress(Ok(()), &site.config, site.node(), true).unwrap();
    }
}
