//! Queries and controls the containers of Docker and Podman.
//!
//! `[service]` lists a container as a [`unit`], such as `replicator-docker@db.service`. So it is
//! started, checked and kept off a standby like any other unit. A Compose [`project`] has one unit
//! for all its containers.

mod api;
pub mod facts;
mod fitness;
pub mod images;
mod obstacle_cache;
pub mod project;
pub mod unit;
mod wrapper;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use repl_base::system::programs::{UNLIMITED, is_in_path};
use repl_base::system::{paths, processes, step, systemd};
use repl_cluster::manager::config::service::ServiceConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use fitness::obstacles;
pub(crate) use fitness::unchecked;
pub use obstacle_cache::ObstacleCache;
pub use project::files::{project_files, skipped_hooks};
pub use project::{Project, with_projects};
pub use wrapper::wrappers;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// The length of a container's id, and of an anonymous volume's name.
const ID_BYTES: usize = 64;
/// The length of an id as the engines print it.
const SHORT_ID_BYTES: usize = 12;
/// Docker's containers end with this unit, so they are all part of a service that lists it.
pub(crate) const DOCKER_UNIT: &str = "docker.service";
/// Starts some of Podman's containers at boot.
const PODMAN_RESTART_UNIT: &str = "podman-restart.service";
const PODMAN_RESTART_LINK: &str = "/etc/systemd/system/default.target.wants/podman-restart.service";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Engine {
    #[default]
    Docker,
    Podman,
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Docker => "docker",
            Self::Podman => "podman",
        })
    }
}

impl Engine {
    pub const ALL: [Self; 2] = [Self::Docker, Self::Podman];

    fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|known| known.to_string() == name)
    }

    /// Returns the engines that these units need.
    pub(crate) fn among(units: &[String]) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|engine| {
            units
                .iter()
                .any(|unit| Self::of_unit(unit) == Some(*engine))
        })
    }

    fn of_unit(unit: &str) -> Option<Self> {
        let of_project = Project::of_unit(unit).map(|_| Self::Docker);
        of_project.or(Name::of_unit(unit).map(|name| name.engine))
    }

    fn is_installed(self) -> bool {
        is_in_path(&self.to_string())
    }

    /// Whether the engine can be queried. A query would start a stopped Docker through its socket.
    pub fn is_up(self) -> bool {
        let has_daemon = || processes::with_stats().any(|(_, stat)| stat.comm == "dockerd");
        self.is_installed() && (self == Self::Podman || has_daemon())
    }

    fn call(self, words: &[&str], limit: Duration) -> step::Ended {
        let mut command = Command::new(self.to_string());
        // With the first two, Podman would make its monitor a part of the calling unit. The others
        // select the engine of another host.
        for name in [
            "NOTIFY_SOCKET",
            "INVOCATION_ID",
            "DOCKER_HOST",
            "CONTAINER_HOST",
        ] {
            command.env_remove(name);
        }
        step::run(
            command.env("DOCKER_CONTEXT", "default").args(words),
            limit,
            &|| false,
        )
    }

    fn run(self, words: &[&str], limit: Duration) -> Result<String, String> {
        let failed = |why| format!("{self} {} failed: {why}", words.join(" "));
        self.call(words, limit).result().map_err(failed)
    }

    /// Returns those of the named objects that exist.
    fn inspect<T: DeserializeOwned>(self, kind: &str, names: &[&str]) -> Result<Vec<T>, String> {
        if names.is_empty() {
            return Ok(Vec::new());
        } else if self == Self::Docker {
            return names
                .iter()
                .filter_map(|name| api::inspect(kind, name).transpose())
                .collect();
        }
        let words = [&[kind, "inspect", "--"], names].concat();
        let ended = self.call(&words, ANSWER_TIMEOUT);
        // Warnings and the names of missing objects stand before and after the list.
        let text = format!("\n{}", ended.output);
        let Some(start) = text.find("\n[") else {
            let why = ended.result().err().unwrap_or_default();
            return Err(format!("{self} inspect failed: {why}"));
        };
        let objects = Vec::deserialize(&mut serde_json::Deserializer::from_str(&text[start..]));
        objects.map_err(|error| format!("cannot read the output of {self} inspect: {error}"))
    }

    /// Returns all containers, the oldest first.
    pub fn containers(self) -> Result<Vec<Container>, String> {
        self.described(&match self {
            Self::Docker => api::ids("/containers/json?all=1")?,
            Self::Podman => {
                let list = self.run(&["ps", "--all", "--quiet", "--no-trunc"], ANSWER_TIMEOUT)?;
                list.lines().filter_map(id_in).map(str::to_owned).collect()
            }
        })
    }

    /// Returns these containers with their directories, the oldest first.
    fn described(self, ids: &[String]) -> Result<Vec<Container>, String> {
        let mut all: Vec<Container> =
            self.inspect("container", &Vec::from_iter(ids.iter().map(String::as_str)))?;
        let names = all
            .iter()
            .flat_map(|container| &container.mounts)
            .filter_map(Mount::volume);
        let volumes: Vec<Volume> = self.inspect("volume", &Vec::from_iter(names))?;
        for container in &mut all {
            container.engine = self;
            container.directories = container
                .mounts
                .iter()
                .filter_map(|mount| mount.directory(&volumes))
                .collect();
        }
        all.sort_by(|a, b| a.created.cmp(&b.created));
        Ok(all)
    }
}

/// Returns the id in a text such as `/system.slice/docker-ID.scope`.
pub(crate) fn id_in(text: &str) -> Option<&str> {
    text.split(|c: char| !c.is_ascii_hexdigit())
        .find(|word| word.len() == ID_BYTES)
}

fn short_id(id: &str) -> &str {
    let id = id.trim_start_matches("sha256:");
    id.get(..SHORT_ID_BYTES).unwrap_or(id)
}

/// Whether one of the units stands for a container or a project.
pub fn are_among(units: &[String]) -> bool {
    Engine::among(units).next().is_some()
}

/// Returns all containers of the engines that these units need.
fn of_engines(units: &[String]) -> Result<Vec<Container>, String> {
    let mut all = Vec::new();
    for engine in Engine::among(units) {
        if !engine.is_up() {
            return Err(format!("{engine} does not run"));
        }
        all.extend(engine.containers()?);
    }
    Ok(all)
}

/// Like [`of_engines`], for a command that can go on without the containers. A stopped engine is
/// normal on a standby, and any other failure gets a warning.
fn of_running_engines(units: &[String]) -> Vec<Container> {
    let running = Engine::among(units).filter(|engine| engine.is_up());
    answered(running.map(Engine::containers), crate::say)
}

fn answered(
    lists: impl Iterator<Item = Result<Vec<Container>, String>>,
    log: impl Fn(&str),
) -> Vec<Container> {
    let warn = |why: &String| log(&format!("warning: {}", unchecked(why)));
    lists
        .flat_map(|list| list.inspect_err(warn).unwrap_or_default())
        .collect()
}

/// Returns the name and the image of each container that the service has on this host.
pub fn images(service: &ServiceConfig) -> Vec<(String, String)> {
    let all = of_running_engines(&service.units).into_iter();
    all.filter(|container| container.is_among(&service.units) && !container.is_one_off())
        .map(|container| (container.name().name, container.config.image))
        .collect()
}

/// Puts each container after those of its `depends_on`. Compose 1 does not record that, but creates
/// the containers in this order.
pub fn in_start_order(mut left: Vec<&Container>) -> Vec<&Container> {
    let mut ordered = Vec::new();
    while !left.is_empty() {
        let is_left = |service| {
            left.iter()
                .any(|other| other.compose("service") == Some(service))
        };
        let next = left
            .iter()
            .position(|container| !container.needs().any(|(service, _)| is_left(service)));
        ordered.push(left.remove(next.unwrap_or(0)));
    }
    ordered
}

/// Identifies a container on every host. Its id differs between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    pub engine: Engine,
    pub name: String,
}

impl Name {
    pub fn of_unit(unit: &str) -> Option<Self> {
        let (engine, name) = unit
            .strip_prefix("replicator-")?
            .strip_suffix(".service")?
            .split_once('@')?;
        Some(Self {
            engine: Engine::named(engine)?,
            name: name.to_owned(),
        })
    }

    pub fn unit(&self) -> String {
        format!("replicator-{}@{}.service", self.engine, self.name)
    }

    /// Returns the container without its directories, if the engine runs and has it.
    pub fn find(&self) -> Result<Option<Container>, String> {
        if !self.engine.is_up() {
            return Ok(None);
        }
        let found = self.engine.inspect("container", &[&self.name])?.pop();
        // An engine also takes a name such as `db` for the start of an id.
        let found = found.filter(|found: &Container| found.name().name == self.name);
        Ok(found.map(|found| Container {
            engine: self.engine,
            ..found
        }))
    }

    pub fn start(&self) -> Result<(), String> {
        self.engine.run(&["start", &self.name], UNLIMITED).map(drop)
    }

    /// Stops the container within its own time-out.
    pub fn stop(&self) -> Result<(), String> {
        self.engine.run(&["stop", &self.name], UNLIMITED).map(drop)
    }

    /// Unlike a signal, this also overrides the restart policy.
    pub(crate) fn kill(&self) -> Result<(), String> {
        self.engine
            .run(&["stop", "-t", "0", &self.name], KILL_TIMEOUT)
            .map(drop)
    }

    /// Does nothing for Podman, which cannot change the policy before version 5.1.
    pub fn set_restart_policy(&self, policy: &str) -> Result<(), String> {
        match self.engine {
            Engine::Docker => self
                .engine
                .run(&["update", "--restart", policy, &self.name], ANSWER_TIMEOUT)
                .map(drop),
            Engine::Podman => Ok(()),
        }
    }
}

/// The part of `inspect` that both engines have.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Container {
    #[serde(skip)]
    engine: Engine,
    /// The host's paths of the writable bind mounts and named volumes.
    #[serde(skip)]
    pub directories: Vec<PathBuf>,
    pub id: String,
    name: String,
    created: String,
    image: String,
    state: State,
    config: Settings,
    host_config: HostSettings,
    mounts: Vec<Mount>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct State {
    running: bool,
    pid: i32,
    exit_code: i32,
    status: String,
    health: Value,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Settings {
    image: String,
    env: Option<Vec<String>>,
    cmd: Value,
    entrypoint: Value,
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostSettings {
    auto_remove: bool,
    restart_policy: Option<RestartPolicy>,
    port_bindings: Option<BTreeMap<String, Option<Vec<PortBinding>>>>,
}

type PortBinding = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
    maximum_retry_count: u32,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Mount {
    r#type: String,
    name: String,
    source: PathBuf,
    destination: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Volume {
    name: String,
    driver: String,
    options: Option<BTreeMap<String, String>>,
}

impl Mount {
    /// Returns the name of a named volume. An anonymous one has another path on each host.
    fn volume(&self) -> Option<&str> {
        (self.r#type == "volume" && id_in(&self.name).is_none()).then_some(&self.name)
    }

    fn directory(&self, volumes: &[Volume]) -> Option<PathBuf> {
        if !self.is_writable || self.r#type == "bind" {
            return self.is_writable.then(|| self.source.clone());
        }
        let volume = volumes
            .iter()
            .find(|volume| volume.name == self.name && volume.driver == "local")?;
        let option = |key| volume.options.as_ref()?.get(key);
        match option("device") {
            Some(device) => option("o")?.contains("bind").then(|| device.into()),
            // The engine mounts and unmounts `_data` itself, so the directory above it is used.
            None => self.source.parent().map(Path::to_owned),
        }
    }
}

impl Container {
    pub fn name(&self) -> Name {
        Name {
            engine: self.engine,
            name: self.name.trim_start_matches('/').to_owned(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.state.running
    }

    /// Whether the container has a bind mount or a named volume.
    pub(crate) fn has_host_mount(&self) -> bool {
        self.mounts
            .iter()
            .any(|mount| mount.r#type == "bind" || mount.volume().is_some())
    }

    /// Returns the container's own paths of its writable volumes that have no name.
    pub(crate) fn anonymous_volumes(&self) -> impl Iterator<Item = &Path> {
        let volumes = self.mounts.iter().filter(|mount| mount.r#type == "volume");
        volumes
            .filter(|mount| mount.is_writable && mount.volume().is_none())
            .map(|mount| Path::new(&mount.destination))
    }

    /// Whether the engine deletes the container when it stops.
    pub fn is_transient(&self) -> bool {
        self.host_config.auto_remove
    }

    /// Returns the time of the creation, since 1970.
    fn created_at(&self) -> Option<Duration> {
        let time: jiff::Timestamp = self.created.parse().ok()?;
        Some(time.as_duration().unsigned_abs())
    }

    /// Whether nobody has tried to start the container.
    fn is_untried(&self) -> bool {
        self.state.status == "created" && self.state.exit_code == 0
    }

    fn label(&self, key: &str) -> Option<&str> {
        Some(self.config.labels.as_ref()?.get(key)?)
    }

    /// Returns a label of Compose, such as `project`.
    pub fn compose(&self, key: &str) -> Option<&str> {
        self.label(&format!("com.docker.compose.{key}"))
    }

    /// Whether `compose run` has created the container, or it is there only for a migration.
    pub fn is_one_off(&self) -> bool {
        self.compose("oneoff") == Some("True") || self.is_for_migration()
    }

    /// Whether a maker's script has created the container from the Compose file for its upgrades.
    fn is_for_migration(&self) -> bool {
        let files = self.compose("project.config_files").unwrap_or_default();
        servers::bundles().any(|bundle| {
            self.name.contains(bundle.container_prefix) && files.ends_with(bundle.migration_suffix)
        })
    }

    /// Returns each service under `depends_on`, with its condition.
    fn needs(&self) -> impl Iterator<Item = (&str, &str)> {
        let list = self
            .compose("depends_on")
            .unwrap_or_default()
            .split_terminator(',');
        list.filter_map(|need| {
            let mut fields = need.split(':');
            Some((fields.next()?, fields.next().unwrap_or_default()))
        })
    }

    /// Returns the unit of the container or of its project, if that is one of these.
    pub fn unit_among(&self, units: &[String]) -> Option<String> {
        let of_project = Project::of(self).map(|project| project.unit());
        of_project
            .into_iter()
            .chain([self.name().unit()])
            .find(|unit| units.contains(unit))
    }

    /// Whether one of these units is that of the container, or of its project.
    pub(crate) fn is_among(&self, units: &[String]) -> bool {
        self.has_project_among(units) || self.has_own_unit_among(units)
    }

    fn has_own_unit_among(&self, units: &[String]) -> bool {
        units.contains(&self.name().unit())
    }

    /// Whether one of these units is that of the container's project.
    pub(crate) fn has_project_among(&self, units: &[String]) -> bool {
        Project::of(self).is_some_and(|project| units.contains(&project.unit()))
    }

    pub fn publishes(&self, port: u16) -> bool {
        let mut bindings = self
            .host_config
            .port_bindings
            .iter()
            .flat_map(BTreeMap::values)
            .flatten()
            .flatten();
        bindings.any(|binding| binding.get("HostPort") == Some(&port.to_string()))
    }

    /// Returns the value of `--restart`, unless that is `no`.
    pub fn restart_policy(&self) -> Option<String> {
        let policy = self.host_config.restart_policy.as_ref()?;
        match (policy.name.as_str(), policy.maximum_retry_count) {
            ("" | "no", _) => None,
            (name, 0) => Some(name.to_owned()),
            (name, count) => Some(format!("{name}:{count}")),
        }
    }

    /// Keeps Docker from starting the container, as it would at boot.
    pub fn disable(&self) -> Result<(), String> {
        self.restart_policy()
            .map_or(Ok(()), |_| self.name().set_restart_policy("no"))
    }

    /// Whether the container starts at boot, even after [`Self::disable`].
    pub(crate) fn starts_at_boot(&self) -> bool {
        let command = || {
            systemd::value(systemd::Property::ExecStart, PODMAN_RESTART_UNIT)
                .unwrap_or_else(|_| paths::settings_text(PODMAN_RESTART_LINK))
        };
        self.engine == Engine::Podman
            && Path::new(PODMAN_RESTART_LINK).is_file()
            && self
                .restart_policy()
                .is_some_and(|policy| podman_starts(&policy, command))
    }
}

/// Whether the `command` of Podman's boot unit covers a restart policy. Version 5.8 has a wider
/// filter, and admins add one to older versions.
fn podman_starts(policy: &str, command: impl FnOnce() -> String) -> bool {
    let is_wide = |line: String| line.contains("should-start-on-boot") || line.contains(policy);
    policy == "always" || (policy == "unless-stopped" && is_wide(command()))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_writable_local_storage_is_a_directory() {
        let volumes: Vec<Volume> = from_value(json!([
            {"Name": "plain", "Driver": "local", "Options": null},
            {"Name": "bound", "Driver": "local", "Options": {"o": "bind", "device": "/pbx"}},
            {"Name": "nfs", "Driver": "local", "Options": {"o": "addr=x", "device": ":/x"}},
        ]))
        .unwrap();
        for (kind, name, is_writable, expected) in [
            ("bind", "", true, Some("/v/_data")),
            ("bind", "", false, None),
            ("volume", "plain", true, Some("/v")),
            ("volume", "bound", true, Some("/pbx")),
            ("volume", "nfs", true, None),
            ("tmpfs", "", true, None),
        ] {
            let mount =
                json!({"Type": kind, "Name": name, "RW": is_writable, "Source": "/v/_data"});
            let found = from_value::<Mount>(mount).unwrap().directory(&volumes);
            assert_eq!(found, expected.map(PathBuf::from), "{kind} {name}");
        }
    }

    #[test]
    fn the_filter_of_podmans_unit_decides_which_containers_start_at_boot() {
        for (policy, filter, starts) in [
            ("always", "restart-policy=always", true),
            ("unless-stopped", "restart-policy=always", false),
            ("unless-stopped", "restart-policy=unless-stopped", true),
            ("unless-stopped", "should-start-on-boot=true", true),
            ("on-failure", "should-start-on-boot=true", false),
        ] {
            let command = || format!("podman start --all --filter {filter}");
            assert_eq!(podman_starts(policy, command), starts, "{policy} {filter}");
        }
    }

    #[test]
    fn an_engine_that_fails_is_named_and_hides_no_other() {
        let logged = std::cell::RefCell::new(Vec::new());
        let lists = [Err("hung".to_owned()), Ok(vec![Container::default()])];
        let found = answered(lists.into_iter(), |text| {
            logged.borrow_mut().push(text.to_owned())
        });
        assert_eq!(found.len(), 1);
        assert_eq!(
            logged.take(),
            ["warning: the containers are not checked, because hung"]
        );
    }
}
