//! Judges a configuration by [`crate::table`], whoever wrote it.
//!
//! The repairs use Pacemaker's own tools, which work beside both crmsh and pcs.

pub(crate) mod commands;
pub(crate) mod fencing;
pub(crate) mod operations;
pub(crate) mod pair;
pub(crate) mod routes;
#[cfg(test)]
mod tests;
pub(crate) mod ties;

use repl_cluster::admin::Problem;
use repl_cluster::admin::{Advice, Code};
use repl_cluster::host::shell::quoted;

use crate::cib;
use crate::graph::Graph;
use crate::table::{Names, Place, SETTINGS, Setting};
use crate::votes::Flags;

/// A problem that one shell line for this host repairs.
fn problem(seen: impl Into<String>, command: String) -> Problem {
    // `Advice::run` would drop a line that is too long to travel between hosts.
    let mut step = Advice::manual("", "run");
    step.command = Some(command);
    Problem::warning(Code::PacemakerSetting, seen).with([step])
}

/// A problem that no command repairs.
fn manual(seen: impl Into<String>, remedy: impl AsRef<str>) -> Problem {
    Problem::warning(Code::PacemakerSetting, seen).with([Advice::manual("", remedy)])
}

/// The facts outside Pacemaker's configuration.
#[derive(Default)]
pub(crate) struct Site {
    pub(crate) config_file: String,
    pub(crate) names: Names,
    /// See [`crate::build::fence`].
    pub(crate) renamed: Vec<String>,
    /// Pacemaker's names for the hosts that have the data.
    pub(crate) hosts: Vec<String>,
    /// The number of nodes in our config.
    pub(crate) voters: usize,
    pub(crate) corosync_votes: Option<u32>,
    pub(crate) corosync_flags: Flags,
    /// Those of [`units`] that systemd starts at boot.
    pub(crate) enabled: Vec<String>,
    /// The unit that resets a fenced host, if this host could run it and has not enabled it.
    pub(crate) reset_unit: Option<String>,
    pub(crate) disconnects_clients: bool,
    pub(crate) network: routes::Network,
}

pub(crate) fn judge(graph: &Graph<'_>, site: &Site) -> Vec<Problem> {
    if let Some(fault) = no_clone(graph) {
        return vec![fault];
    }
    let mut faults = ties::judge(graph);
    faults.extend(match site.voters {
        2 => pair::judge(graph, site),
        _ => fencing::judge(graph, site),
    });
    faults.extend(SETTINGS.iter().filter_map(|one| setting(graph, site, one)));
    faults.extend(operations::judge(graph));
    faults.extend(host(graph, site));
    faults.extend(routes::judge(graph, &site.network));
    faults
}

fn no_clone(graph: &Graph<'_>) -> Option<Problem> {
    let text = format!(
        "{} is not a clone, so no node is promoted",
        graph.volume.id()
    );
    let remedy = "make it a promotable clone, as replctl pacemaker prints it";
    (!cib::is_clone(graph.top(graph.volume))).then(|| manual(text, remedy))
}

/// Returns the settings of the disk's clone that keep Pacemaker from promoting any host.
pub(crate) fn of_clone(graph: &Graph<'_>) -> Vec<Problem> {
    let own = SETTINGS.iter().filter(|one| one.place == Place::Clone);
    let settings = own.filter_map(|one| setting(graph, &Site::default(), one));
    no_clone(graph).map_or_else(|| settings.collect(), |fault| vec![fault])
}

fn setting(graph: &Graph<'_>, site: &Site, setting: &Setting) -> Option<Problem> {
    let test = setting
        .test
        .filter(|test| fencing::applies(graph, site, test.scope))?;
    let (name, wanted) = (setting.name(site.names), setting.value);
    let (subject, name, found, command) = if setting.place == Place::Property {
        let (name, found) = setting.property(graph.cib).unwrap_or((name, ""));
        ("the cluster", name, found, commands::property(name, wanted))
    } else {
        let owner = match setting.place {
            Place::Fence => graph.fence?,
            _ => graph.top(graph.volume),
        };
        let found = match cib::meta(graph.cib, owner, name) {
            None if owner.tag == "master" => return None,
            found => found.map_or("", |(value, _)| value),
        };
        (
            owner.id(),
            name,
            found,
            commands::meta(Some(owner), name, wanted),
        )
    };
    let state = match found {
        "" => format!("lacks {name}={wanted}"),
        found => format!("has {name}={found}"),
    };
    let text = format!("{subject} {state}, so {}", test.harm);
    (!(test.is_sound)(found)).then(|| problem(text, command))
}

/// Returns the units that only Pacemaker may start, and those that would start them.
pub(crate) fn units(graph: &Graph<'_>) -> Vec<String> {
    let units = graph.service().into_iter().filter(|e| cib::is_unit(e));
    let mut names = Vec::new();
    for name in units.map(|unit| unit.get("type")) {
        let full = format!("{}.service", name.trim_end_matches(".service"));
        let starters = servers::candidates(&full).flat_map(|server| server.starters);
        names.extend(starters.copied().chain([name]).map(str::to_owned));
    }
    names
}

pub(crate) fn started_twice(unit: &str) -> Problem {
    let seen = format!(
        "systemd starts {unit} too, so after a boot it runs without the disk, and Pacemaker finds \
         it twice"
    );
    problem(seen, format!("systemctl disable {}", quoted(unit)))
}

fn host(graph: &Graph<'_>, site: &Site) -> Vec<Problem> {
    let units = units(graph);
    let enabled = units.iter().filter(|unit| site.enabled.contains(unit));
    let mut faults = Vec::from_iter(enabled.map(|unit| started_twice(unit)));
    if site.disconnects_clients {
        faults.push(manual(
            "with disconnect_clients_after_ms, Pacemaker can show a disconnected device as healthy",
            format!(
                "remove that key from {}, and run replctl adjust --all",
                site.config_file
            ),
        ));
    }
    faults
}
