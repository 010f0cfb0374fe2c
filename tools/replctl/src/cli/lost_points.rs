//! Names the undo points that a command destroys, before the command asks for its confirmation.

use repl_base::Failure;
use repl_base::nodes::queries;
use repl_base::ui::when::Clock;
use repl_cluster::admin::client::status_of;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::shell::quoted;
use repl_volume::undo::local;
use replicator::meta::bookmark::UnixMs;
use replicator::undo::point::Point;

use super::confirm;

/// The most marks that a warning names. It takes the newest.
const MARKS_MAX: usize = 5;

/// Confirms the loss of points if the running `node` reloads `wanted`. Returns whether there is one.
pub(super) fn confirm_reload(wanted: &Config, node: &Node) -> Result<bool, Failure> {
    let (Some(undo), Ok((_, next))) = (status_of(node)?.undo, wanted.node(&node.name)) else {
        return Ok(false);
    };
    let lost = undo.lost_by(wanted.undo_file(next).as_ref(), Clock::system().now());
    let Some(range) = lost else {
        return Ok(false);
    };
    let points = describe(node, range, &local_points(wanted, next));
    confirm::loss(
        &wanted.resource,
        &format!("the new undo settings destroy {points}"),
    )?;
    Ok(true)
}

/// Warns that this host's node loses its points. `repld` need not run.
pub(super) fn warn_of_own(config: &Config, node: &Node) {
    let points = local_points(config, node);
    if let Some((oldest, newest)) = points.first().zip(points.last()) {
        warn(&describe(node, (oldest.time, newest.time), &points));
    }
}

/// Warns that all nodes lose their points if `volume` is cut to `bytes`, which is 0 for its removal.
pub(super) fn warn_of_cut(config: &Config, me: &Node, volume: &str, bytes: u64) {
    let has_undo = |node: &Node| config.undo_file(node).is_some();
    let is_cut = || {
        status_of(me).is_ok_and(|r| r.volumes.iter().any(|v| v.name == volume && v.size > bytes))
    };
    if !config.nodes.iter().any(has_undo) || !is_cut() {
        return;
    }
    warn_of_own(config, me);
    let replies = config.nodes.iter().zip(queries::ask_all(config, me));
    for (node, reply) in replies.filter(|(node, _)| node.name != me.name) {
        match reply.map(|report| report.undo?.range()) {
            Ok(Some(range)) => warn(&describe(node, range, &[])),
            Err(_) if has_undo(node) => warn(&format!(
                "the points of {}, which does not answer",
                node.name
            )),
            _ => {}
        }
    }
}

fn warn(points: &str) {
    eprintln!("replctl: warning: undo loses, for all volumes, {points}");
}

fn local_points(config: &Config, node: &Node) -> Vec<Point> {
    local::open(config, node)
        .map(|(_, catalogue)| catalogue.points)
        .unwrap_or_default()
}

/// Describes a range of points, with the marks that `known` has in it.
fn describe(node: &Node, (oldest, newest): (UnixMs, UnixMs), known: &[Point]) -> String {
    let clock = Clock::system();
    let mut text = format!(
        "the points of {} from {} to {}",
        node.name,
        clock.time(oldest),
        clock.time(newest)
    );
    let lost = known.iter().rev().filter(|point| point.time <= newest);
    let mut marks = Vec::from_iter(lost.filter_map(|point| Some(quoted(point.bookmark?.as_str()))));
    if marks.len() > MARKS_MAX {
        let older = marks.split_off(MARKS_MAX).len();
        marks.push(format!("and {older} more"));
    }
    if !marks.is_empty() {
        text += &format!(" (marks: {})", marks.join(", "));
    }
    text
}
