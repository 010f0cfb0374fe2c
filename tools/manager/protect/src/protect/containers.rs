//! Recognises the containers of the service: Compose projects, and single ones.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use repl_base::Failure;
use repl_cluster::manager::config::service::Probe;
use repl_service::audit;
use repl_service::containers::{self, Container, Engine, in_start_order};

use super::args::Options;

const SIP_PORT: u16 = 5060;

/// The containers' part of a new section.
#[derive(Default)]
pub(super) struct Found {
    /// The units, in the order of their start.
    pub(super) units: Vec<String>,
    pub(super) directories: Vec<PathBuf>,
    /// The probe, if one of the containers has the SIP port.
    pub(super) probe: Option<String>,
}

/// Returns the containers that run on this host.
pub(super) fn running() -> Vec<Container> {
    let mut all = Vec::new();
    for engine in Engine::ALL.into_iter().filter(|engine| engine.is_up()) {
        // A broken engine must not block a service without containers. The audit finds a missed one.
        match engine.containers() {
            Ok(found) => all.extend(found),
            Err(why) => eprintln!("replctl: the containers of {engine} are left out: {why}"),
        }
    }
    all.retain(|container| container.is_running() && !container.is_one_off());
    all
}

/// Whether an option names the container or its project.
fn is_named(container: &Container, name: &str) -> bool {
    container.name().name == name || container.compose("project") == Some(name)
}

fn is_among(container: &Container, names: &[String]) -> bool {
    names.iter().any(|name| is_named(container, name))
}

/// Whether `--omit` names the container, its project or one of its directories.
pub(super) fn has_part(container: &Container, name: &str) -> bool {
    is_named(container, name) || container.directories.contains(&PathBuf::from(name))
}

/// Whether `units` has each running container that one of the names selects.
pub(super) fn are_listed(names: &[String], units: &[String]) -> bool {
    let is_selected = |container: &&Container| is_among(container, names);
    let is_listed = |container: &Container| container.unit_among(units).is_some();
    names.is_empty() || running().iter().filter(is_selected).all(is_listed)
}

fn at_port<'a>(all: &'a [Container], probe: Option<&Probe>) -> Result<Vec<&'a Container>, Failure> {
    let Some(probe @ (Probe::Sip(server) | Probe::Tcp(server))) = probe else {
        return Ok(Vec::new());
    };
    let ids = audit::containers_at(probe).map_err(Failure::Failed)?;
    let has_port = |own: &&Container| ids.contains(&own.id) || own.publishes(server.port());
    Ok(all.iter().filter(has_port).collect())
}

/// Selects the containers that are named, that have the probe's port, or that write to one of the
/// `directories`. Each brings its whole project. `units` are the service's other units.
pub(super) fn select(
    mut all: Vec<Container>,
    options: &Options,
    ip: Option<IpAddr>,
    units: &[String],
    directories: &[PathBuf],
) -> Result<Found, Failure> {
    if let Some(name) = options
        .container
        .iter()
        .find(|name| !all.iter().any(|found| is_named(found, name)))
    {
        return Err(usage!(
            "--container {name:?} is no running container or Compose project: start it first"
        ));
    } else if all.is_empty() {
        return Ok(Found::default());
    }
    all.retain(|container| !is_among(container, &options.omit));
    let local = super::section::local(options);
    for container in &mut all {
        container
            .directories
            .retain(|dir| !local.iter().any(|path| dir.starts_with(path)));
    }
    let sip = ip.map(|ip| SocketAddr::new(ip, SIP_PORT));
    let probe = options
        .probe
        .as_ref()
        .and_then(|text| text.parse().ok())
        .or(sip.map(Probe::Sip));
    let mut seeds = at_port(&all, probe.as_ref())?;
    let mut found = Found {
        probe: sip
            .filter(|_| !seeds.is_empty())
            .map(|server| format!("sip:{server}")),
        ..Found::default()
    };
    seeds.extend(all.iter().filter(|c| is_among(c, &options.container)));
    let wrappers = containers::wrappers(units).map_err(Failure::Failed)?;
    let inside = audit::containers_in(units).map_err(Failure::Failed)?;
    for container in in_start_order(related(&all, seeds, directories)) {
        let name = container.name();
        found.directories.extend(data_of(container));
        if inside.contains(&container.id) {
            continue;
        } else if container.is_transient() && !wrappers.iter().any(|unit| unit.creates(&name.name))
        {
            return Err(usage!(
                "a stop would delete the container {0}: create it without --rm, or give it a \
                 --name in its unit and add that with --unit, or add --omit {0}",
                name.name
            ));
        }
        found.units.push(name.unit());
    }
    Ok(found)
}

fn data_of(container: &Container) -> impl Iterator<Item = PathBuf> {
    container
        .directories
        .iter()
        .filter(|dir| audit::is_data_directory(dir))
        .cloned()
}

/// Adds the containers that share a project or a directory with the service, in the order of `all`.
fn related<'a>(
    all: &'a [Container],
    mut chosen: Vec<&'a Container>,
    directories: &[PathBuf],
) -> Vec<&'a Container> {
    loop {
        let own = chosen
            .iter()
            .flat_map(|container| data_of(container))
            .flat_map(std::fs::canonicalize);
        let shared = Vec::from_iter(own.chain(directories.iter().cloned()));
        let belongs = |container: &&Container| {
            let project = container.compose("project");
            let mut written = container.directories.iter().flat_map(std::fs::canonicalize);
            chosen.iter().any(|other| {
                other.id == container.id
                    || (project.is_some() && other.compose("project") == project)
            }) || written.any(|dir| shared.iter().any(|outer| dir.starts_with(outer)))
        };
        let next = Vec::from_iter(all.iter().filter(belongs));
        if next
            .iter()
            .map(|container| &container.id)
            .eq(chosen.iter().map(|container| &container.id))
        {
            return next;
        }
        chosen = next;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_container_brings_its_project_with_the_database_first() {
        let all = [
            ("sip", "pbx", "db:service_started:false"),
            ("wiki", "other", ""),
            ("db", "pbx", ""),
        ];
        let all: [Container; 3] = all.map(|(name, project, needs)| {
            let labels = json!({
                "com.docker.compose.service": name,
                "com.docker.compose.project": project,
                "com.docker.compose.depends_on": needs,
            });
            from_value(json!({"Id": name, "Config": {"Labels": labels}})).unwrap()
        });
        let chosen = in_start_order(related(&all, vec![&all[0]], &[]));
        assert_eq!(
            Vec::from_iter(chosen.iter().map(|container| &container.id)),
            ["db", "sip"]
        );
    }
}
