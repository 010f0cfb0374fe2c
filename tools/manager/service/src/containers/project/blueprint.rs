//! The record of a project: its containers, networks and volumes as Docker describes them.
//!
//! Only a container that the operator has created changes the record. A copy on another host never
//! does, because it may have a substitute for its image. Later versions must be able to read the file.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use repl_base::system::anchor::Anchor;
use repl_cluster::host::durable;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::super::{Container, Mount, SHORT_ID_BYTES, api, in_start_order, short_id};
use super::Project;
use super::files::{Listing, Sources};

pub(super) type Object = Map<String, Value>;

/// The label of a copy, with the id of its original.
pub(super) const ORIGIN_LABEL: &str = "replicator.origin";
/// The label with the time of that copy, in seconds since 1970. A tool such as Watchtower passes
/// both labels on to a later container, which is a new original.
pub(super) const COPIED_LABEL: &str = "replicator.copied-at";
/// The longest time from a request to the time that Docker gives the container.
const REQUEST_SECONDS_MAX: u64 = 10;
/// Older versions of Docker, and the records of 0.4.0, lack this setting of a network.
pub(super) const IPV4_KEY: &str = "EnableIPv4";
pub(super) const NETWORK_KEYS: [&str; 9] = [
    "Name",
    "Driver",
    "IPAM",
    "Internal",
    "Attachable",
    IPV4_KEY,
    "EnableIPv6",
    "Options",
    "Labels",
];
const VOLUME_KEYS: [&str; 4] = ["Name", "Driver", "Options", "Labels"];
const ENDPOINT_KEYS: [&str; 6] = [
    "IPAMConfig",
    "Links",
    "Aliases",
    "DriverOpts",
    "GwPriority",
    "MacAddress",
];
/// The settings that can have the id of another container.
pub(super) const REFERENCE_KEYS: [&str; 4] = ["NetworkMode", "PidMode", "IpcMode", "VolumesFrom"];
const BUILT_IN_NETWORKS: [&str; 3] = ["bridge", "host", "none"];
/// Docker derives such an address from the IP address, which another container may get next time.
const DERIVED_MAC: &str = "02:42:";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in super::super) struct Blueprint {
    /// The containers, the oldest first.
    pub(super) parts: Vec<Part>,
    pub(super) networks: BTreeMap<String, Object>,
    pub(super) volumes: BTreeMap<String, Object>,
}

/// One container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in super::super) struct Part {
    pub(super) slot: Slot,
    pub(super) name: String,
    /// The id of the original.
    pub(super) origin: String,
    pub(in super::super) image_id: String,
    /// Whether a start of the project starts this container.
    pub(super) is_wanted: bool,
    pub(super) restart_policy: Option<String>,
    pub(super) config: Object,
    pub(super) host_config: Object,
    /// The settings for each of its networks.
    pub(super) endpoints: BTreeMap<String, Object>,
    pub(super) volumes: Vec<String>,
    /// The directories that it writes to.
    pub(super) directories: Vec<PathBuf>,
}

/// A container's place in its project. Compose gives that to the container's replacement.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Slot {
    pub(super) service: String,
    number: String,
}

impl Slot {
    pub(super) fn of(container: &Container) -> Option<Self> {
        Some(Self {
            service: container
                .compose("service")
                .filter(|_| !container.is_one_off())?
                .to_owned(),
            number: container
                .compose("container-number")
                .unwrap_or_default()
                .to_owned(),
        })
    }
}

pub(super) fn pick(from: &Value, keys: &[&str]) -> Object {
    let pairs = keys
        .iter()
        .map(|key| ((*key).to_owned(), from[key].clone()));
    pairs.filter(|(_, value)| !value.is_null()).collect()
}

/// While Compose replaces a container, one of the two has an id before its name.
fn lasting_name(container: &Container) -> String {
    let name = container.name().name;
    let is_id =
        |word: &str| word.len() == SHORT_ID_BYTES && word.bytes().all(|b| b.is_ascii_hexdigit());
    match name.split_once('_') {
        Some((first, rest)) if is_id(first) => rest.to_owned(),
        _ => name,
    }
}

impl Part {
    /// Takes the settings from the output of `inspect`, without those that only this host can use.
    fn new(container: &Container, slot: Slot, raw: &Value, all: &[Container]) -> Self {
        let object = |value: &Value| value.as_object().cloned().unwrap_or_default();
        let (mut config, mut host_config) = (object(&raw["Config"]), object(&raw["HostConfig"]));
        let own_id = short_id(&container.id);
        let mode = raw["HostConfig"]["NetworkMode"]
            .as_str()
            .unwrap_or_default();
        let host = nix::unistd::gethostname().unwrap_or_default();
        let name = &raw["Config"]["Hostname"];
        if name == own_id || name.as_str() == host.to_str() || mode.starts_with("container:") {
            config.remove("Hostname");
        }
        if mode.starts_with("container:") {
            // Docker adds the image's ports here, but refuses them in a request.
            config.remove("ExposedPorts");
        }
        host_config.remove("RestartPolicy");
        for (key, value) in pick(&raw["HostConfig"], &REFERENCE_KEYS) {
            let by_name =
                |text: String, other: &Container| text.replace(&other.id, &lasting_name(other));
            let text = all.iter().fold(value.to_string(), by_name);
            host_config.insert(key, serde_json::from_str(&text).unwrap_or(value));
        }
        let endpoint = |(network, settings): (String, Value)| {
            let mut settings = pick(&settings, &ENDPOINT_KEYS);
            settings.retain(|_, value| {
                !value
                    .as_str()
                    .is_some_and(|mac| mac.is_empty() || mac.starts_with(DERIVED_MAC))
            });
            if let Some(Value::Array(aliases)) = settings.get_mut("Aliases") {
                aliases.retain(|alias| alias != own_id);
            }
            (network, settings)
        };
        let mut endpoints = BTreeMap::from_iter(
            object(&raw["NetworkSettings"]["Networks"])
                .into_iter()
                .map(endpoint),
        );
        endpoints.retain(|network, _| !BUILT_IN_NETWORKS.contains(&network.as_str()));
        let names = container.mounts.iter().filter_map(Mount::volume);
        let mut volumes = Vec::from_iter(names.map(str::to_owned));
        let mut directories = container.directories.clone();
        directories.retain(|dir| dir.is_dir());
        volumes.sort();
        directories.sort();
        Self {
            slot,
            name: lasting_name(container),
            origin: container.id.clone(),
            image_id: container.image.clone(),
            is_wanted: false,
            restart_policy: container.restart_policy(),
            config,
            host_config,
            endpoints,
            volumes,
            directories,
        }
    }

    /// Returns the original's id, image name and labels.
    pub(in super::super) fn original(&self) -> Container {
        serde_json::from_value(json!({"Id": self.origin, "Config": self.config}))
            .unwrap_or_default()
    }

    /// Whether the container is the original, or a copy of it.
    pub(super) fn is_made_as(&self, container: &Container) -> bool {
        let copied_at = container
            .label(COPIED_LABEL)
            .and_then(|text| text.parse::<u64>().ok());
        let is_copy = copied_at
            .zip(container.created_at())
            .is_some_and(|(copied, created)| {
                created.as_secs().abs_diff(copied) <= REQUEST_SECONDS_MAX
            });
        container.id == self.origin
            || (is_copy && container.label(ORIGIN_LABEL) == Some(&self.origin))
    }

    /// Whether this part's container, which has ended, is a job that has done its work.
    pub(super) fn has_finished_as(&self, container: &Container) -> bool {
        let policy = self.restart_policy.as_ref();
        container.state.status == "exited"
            && container.state.exit_code == 0
            && policy.is_none_or(|policy| policy.starts_with("on-failure"))
    }

    /// Returns the container in this part's slot. `all` has the containers of one project.
    pub(in super::super) fn among<'a>(&self, all: &'a [Container]) -> Option<&'a Container> {
        let in_slot = all
            .iter()
            .filter(|other| Slot::of(other).as_ref() == Some(&self.slot));
        in_slot.max_by_key(|other| self.is_made_as(other))
    }
}

impl Blueprint {
    /// Returns an empty blueprint if there is no file.
    pub(in super::super) fn load(project: &Project) -> Result<Self, String> {
        let file = project.blueprint_file();
        let read = || match Anchor::open(&file) {
            Ok(found) if found.is_fixed() && found.is_closed() => Ok(serde_json::from_slice(
                &repl_cluster::host::bounded::rest_of(found.reader()?)?,
            )?),
            Ok(_) => Err(io::Error::other("not only root can change it")),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        };
        read().map_err(|error| format!("cannot use {}: {error}", file.display()))
    }

    /// Writes the file, unless it has these contents.
    pub(super) fn save(&self, project: &Project) -> Result<(), String> {
        if Self::load(project).as_ref() == Ok(self) {
            return Ok(());
        }
        let file = project.blueprint_file();
        let write = || {
            if !Anchor::create(super::BLUEPRINTS_DIR.as_ref(), 0o700)?.is_closed() {
                return Err(io::Error::other("not only root can change its directory"));
            }
            durable::write_under_lock(&file, &serde_json::to_vec_pretty(self)?)
        };
        write().map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    /// Whether the container is the original of a part, or a copy of it.
    pub(super) fn has(&self, container: &Container) -> bool {
        self.parts.iter().any(|part| part.is_made_as(container))
    }

    /// Returns the parts that a start needs, in its order.
    pub(in super::super) fn wanted(&self) -> Vec<&Part> {
        let wanted = || self.parts.iter().filter(|part| part.is_wanted);
        let originals = Vec::from_iter(wanted().map(Part::original));
        let ordered = in_start_order(originals.iter().collect()).into_iter();
        ordered
            .filter_map(|next| wanted().find(|part| part.origin == next.id))
            .collect()
    }

    /// Records the newest container of each slot. A slot without one keeps its part.
    pub(super) fn follow(&mut self, all: &[Container]) -> Result<(), String> {
        for (at, container) in all.iter().enumerate() {
            let is_newest = |slot: &Slot| {
                !all[at + 1..]
                    .iter()
                    .filter_map(Slot::of)
                    .any(|later| later == *slot)
            };
            let Some(slot) = Slot::of(container).filter(is_newest) else {
                continue;
            };
            let known = self.parts.iter_mut().find(|part| part.slot == slot);
            if let Some(copied) =
                known.filter(|part| part.origin != container.id && part.is_made_as(container))
            {
                copied.is_wanted |= container.is_running();
            } else if let Some(raw) = api::inspect("container", &container.id)? {
                let mut part = Part::new(container, slot, &raw, all);
                part.is_wanted = container.is_running();
                self.note_resources(&part)?;
                self.put(part);
            }
        }
        // No look may have seen a short job while it ran.
        for at in (0..self.parts.len()).rev() {
            let part = &self.parts[at];
            let is_job = !part.is_wanted
                && part.among(all).is_some_and(|found| {
                    part.has_finished_as(found)
                        && (self.depends_on(part) || self.listing(part) == Listing::Plain)
                });
            self.parts[at].is_wanted |= is_job;
        }
        let parts = || self.parts.iter();
        self.networks
            .retain(|name, _| parts().any(|part| part.endpoints.contains_key(name)));
        self.volumes
            .retain(|name, _| parts().any(|part| part.volumes.contains(name)));
        Ok(())
    }

    /// The newest container shows which files the operator uses now.
    pub(super) fn listing(&self, part: &Part) -> Listing {
        Sources::of(&self.parts.last().unwrap_or(part).original()).listing(&part.slot.service)
    }

    /// Whether a wanted part names this one under `depends_on` or `volumes_from`.
    pub(super) fn depends_on(&self, part: &Part) -> bool {
        self.parts
            .iter()
            .filter(|other| other.is_wanted)
            .any(|other| {
                let sources = other
                    .host_config
                    .get("VolumesFrom")
                    .and_then(Value::as_array);
                let mut names = sources
                    .into_iter()
                    .flatten()
                    .filter_map(|source| source.as_str()?.split(':').next());
                names.any(|name| name == part.name)
                    || other
                        .original()
                        .needs()
                        .any(|(service, _)| service == part.slot.service)
            })
    }

    fn put(&mut self, mut new: Part) {
        new.is_wanted |= self
            .parts
            .iter()
            .any(|old| old.slot == new.slot && old.is_wanted);
        match self.parts.iter_mut().find(|old| old.origin == new.origin) {
            Some(old) => {
                new.restart_policy = new.restart_policy.or(old.restart_policy.take());
                // The container that a reference names may be gone by now.
                new.host_config
                    .extend(pick(&old.host_config.clone().into(), &REFERENCE_KEYS));
                *old = new;
            }
            None => {
                self.parts
                    .retain(|old| old.slot != new.slot && old.name != new.name);
                self.parts.push(new);
            }
        }
    }

    fn note_resources(&mut self, part: &Part) -> Result<(), String> {
        for name in part.endpoints.keys() {
            let found = api::inspect("network", name)?;
            self.networks
                .extend(found.map(|raw| (name.clone(), pick(&raw, &NETWORK_KEYS))));
        }
        for name in &part.volumes {
            let found = api::inspect("volume", name)?;
            self.volumes
                .extend(found.map(|raw| (name.clone(), pick(&raw, &VOLUME_KEYS))));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_has_nothing_that_only_its_host_can_use() {
        let (own, other) = ("a".repeat(64), "b".repeat(64));
        let raw = json!({
            "Id": own,
            "Name": "/0123456789ab_sip",
            "Config": {"Hostname": own[..12]},
            "HostConfig": {"VolumesFrom": [format!("{other}:rw")], "RestartPolicy": {"Name": "always"}},
            "NetworkSettings": {"Networks": {
                "bridge": {},
                "inner": {"NetworkID": "7", "Aliases": ["sip", own[..12]], "MacAddress": "02:42:ac:12:00:02"},
            }},
        });
        let all = [raw.clone(), json!({"Id": other, "Name": "/db"})]
            .map(|raw| serde_json::from_value(raw).unwrap());
        let part = Part::new(&all[0], Slot::default(), &raw, &all);
        assert_eq!(
            json!([
                part.name,
                part.restart_policy,
                part.config,
                part.host_config,
                part.endpoints
            ]),
            json!(["sip", "always", {}, {"VolumesFrom": ["db:rw"]}, {"inner": {"Aliases": ["sip"]}}])
        );
    }
}
