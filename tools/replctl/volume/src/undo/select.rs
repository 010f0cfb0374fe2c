//! Selects a point of this node, and relates it to the rest of the cluster.

use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::nodes::queries::has_current_disks;
use repl_base::ui::when::{Chosen, Clock, NoPoint, When};
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::points::Wanted;
use repl_cluster::config::{Config, Node};
use repl_cluster::startup::superblock;
use replicator::meta::bookmark::UnixMs;
use replicator::undo::catalogue::{Catalogue, Tables};
use replicator::undo::point::{CLOSE_MS, Point};

use super::{local, others};

const PAUSE: Duration = Duration::from_millis(100);

/// A point of this node.
pub struct Selected {
    pub catalogue: Catalogue,
    pub point: Point,
    /// Why another node may have a closer point.
    pub warning: Option<String>,
}

/// Selects a point. If the next write-back can change the choice, waits up to `timeout` for it.
pub fn select(
    config: &Config,
    node: &Node,
    when: &When,
    clock: &Clock,
    timeout: Duration,
) -> Result<Selected, Failure> {
    let wanted = wanted(when, clock);
    let with_holders = |text: String| match others::holders(config, node, &wanted).join(" or ") {
        names if names.is_empty() => text,
        names => format!("{text}. For that point, run this command on {names}"),
    };
    let mut tables = Tables::default();
    let mut load = || match local::reopen(config, node, &mut tables) {
        Ok((_, catalogue)) => Ok(catalogue),
        Err(failure) => Err(Failure::Failed(with_holders(failure.to_string()))),
    };
    let mut catalogue = load()?;
    let may_change = match when.choose(&catalogue, clock) {
        Ok(chosen) => chosen.is_past_newest,
        Err(NoPoint::Missing(_)) => !matches!(wanted, Wanted::Time(_)),
        Err(NoPoint::Unclear(_)) => false,
    };
    let mut lag = None;
    if may_change {
        lag = await_write_back(node, timeout).err();
        catalogue = load()?;
    }
    let chosen = match when.choose(&catalogue, clock) {
        Err(NoPoint::Missing(text)) => return Err(Failure::Failed(with_holders(text))),
        other => other?,
    };
    let behind = lag.filter(|_| chosen.is_past_newest).map(|why| {
        format!(
            "{} may be behind, because {why}: this is its newest point, and replctl points shows \
             whether another node has a later one",
            node.name
        )
    });
    let closer = closer_elsewhere(config, node, &chosen, clock, behind.is_some());
    let closer = closer
        .map(|(holder, text)| format!("{text}. For that point, run this command on {holder}"));
    Ok(Selected {
        catalogue,
        point: chosen.point,
        warning: closer.or_else(|| chosen.gap.map(with_holders)).or(behind),
    })
}

/// Returns a node whose point is clearly closer to the wanted time than `chosen`, and a sentence
/// that says so. The newest point needs no comparison, unless this node `is_behind`.
pub fn closer_elsewhere(
    config: &Config,
    node: &Node,
    chosen: &Chosen,
    clock: &Clock,
    is_behind: bool,
) -> Option<(String, String)> {
    let own = &chosen.point;
    // The write-backs of two healthy nodes are a few seconds apart.
    let close_until = own.time.0 + if chosen.gap.is_some() { 0 } else { CLOSE_MS };
    let before = chosen
        .before
        .filter(|time| time.0 > close_until && (is_behind || !chosen.is_past_newest))?;
    let (holder, point) = others::closest(config, node, before.0)
        .filter(|(_, point)| point.seq > own.record.seq.0 && point.time_ms > close_until)?;
    let lack = chosen.gap.clone().unwrap_or_else(|| {
        format!(
            "this node's last point before {} is from {}",
            clock.time(before),
            clock.time(own.time)
        )
    });
    let text = format!(
        "{lack}. {holder} has a point from {}",
        clock.exact(UnixMs(point.time_ms))
    );
    Some((holder, text))
}

/// Translates the user's words into a query for other nodes.
pub fn wanted(when: &When, clock: &Clock) -> Wanted {
    let record = when.as_str().split_once('.');
    let seq = record.and_then(|(epoch, seq)| epoch.parse::<u64>().and(seq.parse()).ok());
    match (when.time(clock), seq) {
        (Ok(Some(time)), _) => Wanted::Time(time.0),
        (_, Some(seq)) => Wanted::Record(seq),
        _ if when.is_latest() => Wanted::Time(clock.now().0),
        _ => Wanted::Mark(when.as_str().to_owned()),
    }
}

/// Waits until the node's points cover all records that are committed now. Otherwise returns why
/// they may not.
pub fn await_write_back(node: &Node, timeout: Duration) -> Result<(), &'static str> {
    let deadline = Instant::now() + timeout;
    let status = status_of(node).map_err(|_| "its repld does not answer")?;
    let committed = status.seq.committed.unwrap_or(0);
    while superblock(node).is_none_or(|found| found.applied.id.seq.0 < committed) {
        if Instant::now() >= deadline {
            return Err("its newest writes have not reached the stores yet");
        }
        sleep(PAUSE);
    }
    if status.primary.is_none() {
        return Err("it follows no Primary");
    }
    if !has_current_disks(&status) {
        return Err("its disk is not UpToDate");
    }
    Ok(())
}
