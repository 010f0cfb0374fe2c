//! A project of Docker Compose as one unit, `replicator-compose@NAME.service`.
//!
//! The operator changes the project with Compose, on the active host. The [`unit`] follows that in a
//! [`blueprint`], which is carried, and from which the next host can [`create`] the same containers.
//! Compose itself is never run. So a half-edited file cannot fail a start, and an account that can
//! change one of the project's [`files`] cannot command root.

pub(super) mod blueprint;
pub mod condition;
mod create;
pub(super) mod files;
mod outline;
pub(super) mod unit;
mod upkeep;

use std::path::{Path, PathBuf};

use repl_base::system::step;
use repl_cluster::manager::config::service::ServiceConfig;
use serde_json::json;

use super::{Container, Engine, api, in_start_order, wrappers};
use blueprint::Blueprint;
use files::Sources;

/// Has the blueprint of each project. Configs name those files, so this path must stay.
pub(crate) const BLUEPRINTS_DIR: &str = "/var/lib/replicator-compose";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Project(String);

impl Project {
    fn named(name: &str) -> Option<Self> {
        let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"-_".contains(&b);
        (!name.is_empty() && name.bytes().all(is_plain)).then(|| Self(name.to_owned()))
    }

    pub fn of_unit(unit: &str) -> Option<Self> {
        Self::named(
            unit.strip_prefix("replicator-compose@")?
                .strip_suffix(".service")?,
        )
    }

    pub fn among(units: &[String]) -> impl Iterator<Item = Self> {
        units.iter().filter_map(|unit| Self::of_unit(unit))
    }

    /// An image that Compose has built passes the project's label on to any container, but not `oneoff`.
    pub(super) fn of(container: &Container) -> Option<Self> {
        container
            .compose("oneoff")
            .filter(|_| container.engine == Engine::Docker)?;
        Self::named(container.compose("project")?)
    }

    pub(super) fn unit(&self) -> String {
        format!("replicator-compose@{}.service", self.0)
    }

    pub(super) fn blueprint_file(&self) -> PathBuf {
        Path::new(BLUEPRINTS_DIR).join(format!("{}.json", self.0))
    }

    fn label(&self) -> String {
        format!("com.docker.compose.project={}", self.0)
    }

    /// Returns the project's containers on this host, the oldest first.
    fn containers(&self) -> Result<Vec<Container>, String> {
        let filters = crate::percent_encoded(&json!({"label": [self.label()]}).to_string());
        let ids = api::ids(&format!("/containers/json?all=1&filters={filters}"))?;
        let mut all = Engine::Docker.described(&ids)?;
        all.retain(|container| Self::of(container).is_some());
        Ok(all)
    }

    /// Also true if Docker fails to answer. The caller's next question then reports that.
    pub fn is_running(&self) -> bool {
        Engine::Docker.is_up() && may_run(self.containers())
    }

    /// Records the project as it runs without its unit, before its first start on the volumes.
    pub fn record(&self) -> Result<(), String> {
        self.record_units(&[])
    }

    /// Like [`Self::record`], while the containers still have these units of their own.
    pub(super) fn record_units(&self, units: &[String]) -> Result<(), String> {
        let (all, mut blueprint) = (
            self.containers()?,
            Blueprint::load(self).unwrap_or_default(),
        );
        // A repeated `protect` finds the containers stopped, and without their restart policies.
        blueprint
            .parts
            .retain(|part| all.iter().any(|container| part.is_made_as(container)));
        blueprint.follow(&all)?;
        for part in &mut blueprint.parts {
            if part
                .among(&all)
                .is_some_and(|own| own.has_own_unit_among(units))
            {
                part.is_wanted = true;
                // The container's unit has removed the real one.
                part.restart_policy
                    .get_or_insert("unless-stopped".to_owned());
            }
        }
        blueprint.save(self)
    }

    /// Stops the containers in reverse order, and keeps them from starting at boot.
    pub fn stop(&self) -> Result<(), String> {
        if !Engine::Docker.is_up() {
            return Ok(());
        }
        let (all, mut result) = (self.containers()?, Ok(()));
        for group in stop_groups(&all) {
            let mut stops = Vec::new();
            for container in group {
                result = result.and(container.disable());
                if container.is_running() {
                    let name = container.name();
                    match step::spawn("stop", move || name.stop()) {
                        Ok(thread) => stops.push(thread),
                        Err(_) => result = result.and(container.name().stop()),
                    }
                }
            }
            for thread in stops {
                result = result.and(thread.join().expect("a stop does not panic"));
            }
        }
        result
    }

    /// Starts the project without its unit, and gives the restart policies back.
    pub fn release(&self) -> Result<(), String> {
        let blueprint = Blueprint::load(self)?;
        if blueprint.parts.is_empty() {
            return Err(self.unknown());
        }
        let mut faults = create::all(self, &blueprint)?;
        let all = self.containers()?;
        for part in blueprint.wanted() {
            if let Some(name) = part.among(&all).map(Container::name) {
                let policy = part.restart_policy.as_deref().unwrap_or("no");
                faults.extend(name.set_restart_policy(policy).and(name.start()).err());
            }
        }
        faults.into_iter().next().map_or(Ok(()), Err)
    }

    fn unknown(&self) -> String {
        format!(
            "this host has no record of the project {}: run docker compose up -d in its directory",
            self.0
        )
    }
}

fn may_run(found: Result<Vec<Container>, String>) -> bool {
    found.map_or(true, |all| all.iter().any(Container::is_running))
}

/// Returns the containers that stop together, in the order of their stop. One by one, many slow
/// containers would use up the time of a planned stop before their database has its turn.
fn stop_groups(all: &[Container]) -> Vec<Vec<&Container>> {
    // Compose 1 records only the order.
    let has_needs = all.iter().any(|one| one.needs().next().is_some());
    let (mut left, mut groups) = (in_start_order(all.iter().collect()), Vec::new());
    while !left.is_empty() {
        let is_free = |one: &&Container| {
            let mut needs = left.iter().flat_map(|other| other.needs());
            has_needs && needs.all(|(service, _)| one.compose("service") != Some(service))
        };
        let (mut group, mut rest): (Vec<_>, Vec<_>) = left.iter().copied().partition(is_free);
        if group.is_empty() {
            group.extend(rest.pop());
        }
        groups.push(group);
        left = rest;
    }
    groups
}

/// Returns the projects whose containers have their own units, and could have the project's unit.
fn convertible(service: &ServiceConfig, all: &[Container]) -> Vec<Project> {
    let is_listed = |container: &Container| container.has_own_unit_among(&service.units);
    let mut projects = Vec::from_iter(all.iter().filter(|c| is_listed(c)).filter_map(Project::of));
    projects.sort();
    projects.dedup();
    projects.retain(|project| {
        let Ok(wrappers) = wrappers(&service.units) else {
            return false;
        };
        let mut running = all.iter().filter(|container| {
            Project::of(container).as_ref() == Some(project)
                && container.is_running()
                && !container.is_one_off()
        });
        // The project's unit would make all its containers essential.
        let is_essential = |own: &Container| own.has_own_unit_among(&service.essential);
        let has_essential = running.clone().any(is_essential);
        running.all(|container| {
            let sources = Sources::of(container);
            is_listed(container)
                && is_essential(container) == has_essential
                && !wrappers
                    .iter()
                    .any(|unit| unit.creates(&container.name().name))
                && !sources.has_local(service)
                && sources.only_for_compose().is_none()
        })
    });
    projects
}

/// Returns the service with one unit for each project whose blueprint it carries. Only `units` and
/// `essential` change.
pub fn with_projects(service: &ServiceConfig) -> ServiceConfig {
    let (all, mut new) = (super::of_running_engines(&service.units), service.clone());
    let mut projects = convertible(service, &all);
    projects.retain(|project| service.carry.contains(&project.blueprint_file()));
    for list in [&mut new.units, &mut new.essential] {
        for unit in std::mem::take(list) {
            let container = all.iter().find(|container| container.name().unit() == unit);
            let project = container
                .and_then(Project::of)
                .filter(|own| projects.contains(own));
            let unit = project.map_or(unit, |project| project.unit());
            if !list.contains(&unit) {
                list.push(unit);
            }
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_stop_together_unless_one_needs_the_other() {
        for (needs, expected) in [
            (["", "a", "a,b", "a"], "cd b a"),
            (["", "", "", ""], "d c b a"),
            (["b", "a", "a", "a"], "cd b a"),
        ] {
            let container = |(name, needs)| {
                let labels = json!({
                    "com.docker.compose.service": name,
                    "com.docker.compose.depends_on": needs,
                });
                serde_json::from_value(json!({"Id": name, "Config": {"Labels": labels}})).unwrap()
            };
            let all: Vec<Container> = ["a", "b", "c", "d"]
                .into_iter()
                .zip(needs)
                .map(container)
                .collect();
            let groups = stop_groups(&all).into_iter();
            let ids =
                groups.map(|group| String::from_iter(group.iter().map(|one| one.id.as_str())));
            assert_eq!(Vec::from_iter(ids).join(" "), expected);
        }
    }

    #[test]
    fn a_project_counts_as_stopped_only_after_an_answer() {
        assert!(!may_run(Ok(vec![Container::default()])));
        assert!(may_run(Err("hung".to_owned())));
    }
}
