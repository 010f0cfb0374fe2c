//! `replctl backup --adopt`: takes over the backups of a former cluster, so that they expire.

use std::collections::BTreeSet;

use repl_base::Failure;
use repl_base::system::watched::Stop;
use repl_base::ui::when::Clock;
use repl_cluster::config::backup::Method;
use repl_cluster::config::{Config, Node};
use repl_service::backups::description::Description;
use repl_service::backups::restic::Repository;
use repl_service::backups::snapshot::{Origin, Snapshot, UNKNOWN};

use super::processes::say;
use super::{Confirm, room};

/// Returns the built-in backups with this resource's name that are not this cluster's.
fn others<'a>(config: &Config, origin: Option<&Origin>, all: &'a [Snapshot]) -> Vec<&'a Snapshot> {
    let named = all
        .iter()
        .filter(|s| s.is_described() && s.hostname == config.resource);
    named
        .filter(|s| origin.is_none_or(|own| !own.owns(s)))
        .collect()
}

/// Returns a line for each cluster whose backups this one could take over.
pub(super) fn name_others(
    config: &Config,
    origin: Option<&Origin>,
    all: &[Snapshot],
) -> Vec<String> {
    let (others, mut lines) = (others(config, origin, all), Vec::new());
    for name in BTreeSet::from_iter(others.iter().map(|s| s.cluster_name())) {
        let (whose, condition) = match name.as_str() {
            UNKNOWN => ("of unknown origin", "they are all yours"),
            _ => ("of another cluster", "that cluster is gone"),
        };
        lines.push(format!(
            "the repository has backups {whose}, which this cluster never removes; if {condition}, \
             run replctl backup --adopt {name}"
        ));
    }
    lines
}

pub(super) fn run(
    config: &Config,
    node: &Node,
    name: &str,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let Some(Method::Restic { file, .. }) = node.backup().map(|backup| &backup.method) else {
        return Err(super::needs_restic("--adopt"));
    };
    let stop: Stop<'_> = &|| Ok(());
    let (repository, origin) = (Repository::from_file(file)?, Origin::of(node)?);
    repository.open(stop)?;
    let all = repository.snapshots(stop)?;
    let mut chosen = others(config, Some(&origin), &all);
    chosen.retain(|s| s.cluster_name() == name || s.cluster() == Some(name) || s.has_id(name));
    if chosen.is_empty() {
        bail!(
            "{name:?} has no backups that this cluster could take over; replctl restore --list \
             shows the clusters"
        );
    }
    let clock = Clock::system();
    for snapshot in &chosen {
        // Backups of unknown origin can be of several clusters, which only their hosts show.
        let hosts = Description::fetch(&repository, snapshot, stop)
            .ok()
            .and_then(|found| found.hosts());
        let hosts = hosts.as_deref().unwrap_or("unknown hosts");
        say(&format!(
            "{}  {}  {hosts}",
            snapshot.short_id,
            clock.time(snapshot.time())
        ));
    }
    confirm(
        "these backups become this cluster's, and its next backup deletes those that are too old \
         for keep and keep_months",
    )?;
    repository.unlock(stop);
    room::with_reserve(&repository, || repository.retag(&chosen, &origin, stop))?;
    say(
        "these backups now belong to this cluster; restic has given them new ids, and --at also takes the old ones",
    );
    Ok(())
}
