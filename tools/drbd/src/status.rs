//! The part of a move in other verbs: `status` on a host where `repld` does not run, and `replace`.

use nbd_server::admin::client::status_of;
use nbd_server::admin::{AdminError, Code, ExitCode, Finding, Membership, Report, Severity};
use nbd_server::config::{Config, Node};
use nbd_server::internal::admin::Advice;
use nbd_server::internal::migration::{Progress, Step};
use nbd_server::shell::quoted;
use repl_base::Failure;
use repl_base::nodes::queries::is_data_node;
use repl_base::procedure::unchanged;
use repl_base::ui::advice::shown_command;
use repl_base::ui::output::print;

use super::migration::other_reports;
use super::{Resource, State};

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

/// Passes the result of `status` on. If no `repld` answered in the middle of a move, prints the
/// step, and drops the advice to start `repld`.
pub fn or_progress(
    shown: Result<(), Failure>,
    config: &Config,
    node: &Node,
    json: bool,
) -> Result<(), Failure> {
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
        let mut screen = format!("{} on {}: {}\n", config.resource, node.name, finding.text);
        for step in &finding.advice {
            screen += &format!("  on {}: {}\n", step.host, step.text);
            screen.extend(
                step.loses
                    .iter()
                    .map(|loss| format!("  THIS CAN LOSE {loss}\n")),
            );
            screen.extend(shown_command(step).map(|line| format!("    {line}\n")));
        }
        print(&screen)?;
    }
    Err(AdminError::new(ExitCode::Unreachable, text).into())
}

/// Returns the step of the move on this host, if there is a move.
fn finding(config: &Config, node: &Node) -> Option<Finding> {
    let progress = Progress::load(node).ok()??;
    let me = node.name.as_str();
    if !matches!(progress.step, Step::Prepared | Step::Back) {
        return progress.finding(config, me, None);
    }
    let name = &progress.resource;
    let drbdadm = |text, verb| Advice::run(me, text, format!("drbdadm {verb} {}", quoted(name)));
    let state = State::read(name).ok().flatten();
    let mut reports = other_reports(config, node);
    let theirs = |f: &&Finding| f.code() == Some(Code::DrbdMove);
    let with_finding = |r: Report| Some((r.findings.iter().find(theirs).cloned()?, r));
    if let Some((mut finding, other)) = reports.find_map(with_finding) {
        let has_served = other.membership == Some(Membership::Member);
        if progress.step == Step::Back && !progress.has_old_copy && !has_served {
            let (host, step) = (&other.node, "give the disks back to DRBD");
            let text = format!("{me} is back on DRBD, but {host} has joined; there is one copy");
            let discard = progress
                .advice(config, host, step, "discard")
                .confirmed(name);
            return Some(progress.report(Severity::Degraded, &text, vec![discard]));
        } else if state.as_ref().is_some_and(State::is_primary) {
            finding.text += &format!("; but DRBD is Primary on {me}, so the two copies differ");
            let text = "choose one copy: see \"If a host is lost\" in from-drbd.md";
            finding.advice = vec![Advice::manual(me, text)];
        } else if state.is_some() {
            let down = drbdadm("stop DRBD, so that the old copy is not served", "down");
            finding.advice.insert(0, down);
        }
        return Some(finding);
    }
    let resource = Resource::read(name).ok()?;
    let (severity, text, advice) = match state {
        Some(state) if state.is_synced(&resource) => {
            let text = "DRBD has the disks, with all copies UpToDate; the switch has not begun";
            let mut others = config.nodes.iter().filter(|n| n.name != me);
            let peer = state
                .primary_peer()
                .filter(|name| others.any(|n| n.name == *name));
            let pair = config
                .nodes
                .iter()
                .find(|n| n.name != me && resource.host(n).is_ok());
            let host = match state.has_primary_peer() {
                true => peer.or(pair.map(|node| node.name.as_str())).unwrap_or(me),
                false => me,
            };
            let check = progress.advice(config, host, "check the switch", "switch --dry-run");
            (Severity::Notice, text.to_owned(), check)
        }
        Some(state) if state.is_connected(&resource) && state.reaches_all_disks(&resource) => {
            let text = "DRBD has the disks and is copying; there is one copy until it has ended";
            (
                Severity::Degraded,
                text.to_owned(),
                drbdadm("watch the copy", "status"),
            )
        }
        Some(state) if state.is_primary() || progress.step == Step::Back => {
            let text = "DRBD has the disks but is not connected, so there is one copy. If another \
                        host has served too, see \"If a host is lost\" in from-drbd.md";
            let connect = drbdadm("connect DRBD; do the same on every other host", "adjust");
            (Severity::Degraded, text.to_owned(), connect)
        }
        _ => {
            let text = format!(
                "{me} has its DRBD copy, which may be old: DRBD is not connected, and no other \
                 node answers. Another host may be in the middle of the switch or the way back, \
                 and then has the one copy with the new writes"
            );
            let look = "run replctl status on the host that was DRBD's Primary, and follow it";
            (Severity::Degraded, text, Advice::manual(me, look))
        }
    };
    Some(progress.report(severity, &text, vec![advice]))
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
