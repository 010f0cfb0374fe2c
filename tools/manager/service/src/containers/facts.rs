//! Describes this host's containers and images for the verdict, after each change.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use repl_base::system::{paths, step};
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::admin::containers::{self as fact, Containers, Form, Image, Used};
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::manager::node::service_run;
use serde_json::json;

use super::super::record::Record;
use super::api::Events;
use super::project::blueprint::Blueprint;
use super::project::files::{self, Sources};
use super::{Container, Engine, Project, images, obstacle_cache, of_engines, short_id};
use crate::files::carry;
use crate::files::class::is_below;
use crate::systems::roots;
use crate::warn;

/// The pause that collects the events of one command.
const REST: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The longest pause, for a change that causes no event.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The starts of the variables that an engine or Compose gives each container for itself.
const OWN_VARIABLES: [&str; 3] = ["HOSTNAME=", "HOME=", "affinity:"];

struct Observer {
    service: ServiceConfig,
    run_dir: PathBuf,
    /// The results of [`images::Details::files_sum`], by the image's id.
    file_sums: BTreeMap<String, Option<String>>,
    /// The names of the images that the service has used on this host.
    tags: BTreeSet<String>,
}

/// Keeps the fact up to date while `is_wanted` holds, if the service has containers.
pub fn watch(
    service: &ServiceConfig,
    run_dir: &Path,
    is_wanted: impl Fn() -> bool + Send + 'static,
) -> Result<(), String> {
    if !super::are_among(&service.units) {
        return Ok(());
    }
    let observer = Observer {
        service: service.clone(),
        run_dir: run_dir.to_owned(),
        file_sums: BTreeMap::new(),
        tags: BTreeSet::new(),
    };
    step::spawn("containers", move || observer.run(&is_wanted)).map(drop)
}

impl Observer {
    fn run(mut self, is_wanted: &dyn Fn() -> bool) {
        let (changes, mut events) = (PathWatch::default(), None);
        let actions = [
            "create", "destroy", "rename", "pull", "load", "import", "tag", "untag", "delete",
        ];
        while is_wanted() {
            changes.add_file(&service_run::path(&self.run_dir));
            Project::among(&self.service.units)
                .for_each(|project| changes.add_file(&project.blueprint_file()));
            let mut is_deaf = false;
            for engine in Engine::among(&self.service.units) {
                if engine == Engine::Podman {
                    obstacle_cache::lists(engine)
                        .iter()
                        .for_each(|dir| changes.add_listing(dir));
                } else if events.is_none() {
                    events = engine
                        .is_up()
                        .then(|| Events::open(&json!({"event": actions})).ok())
                        .flatten();
                    is_deaf = events.is_none();
                }
            }
            let (seen, file) = (self.look(), fact::path(&self.run_dir));
            let is_written = paths::replace(&file, json!(seen).to_string()).is_ok();
            let pause = if seen.is_ok() && is_written && !is_deaf {
                PAUSE_MAX
            } else {
                RETRY_PAUSE
            };
            changes.wait(pause, events.as_ref().map(AsFd::as_fd));
            std::thread::sleep(REST);
            events.take_if(|events| events.next(Duration::from_millis(1)).is_none());
        }
    }

    fn look(&mut self) -> Result<Containers, String> {
        let all = of_engines(&self.service.units)?;
        let run = Record::load(&self.run_dir)
            .map_err(|error| error.to_string())?
            .filter(|run| run.is_running);
        let (mut found, mut used) = (Containers::default(), Vec::new());
        for container in all.iter().filter(|own| own.is_among(&self.service.units)) {
            self.tags.insert(container.config.image.clone());
            if container.has_own_unit_among(&self.service.units) {
                let tag = container.config.image.clone();
                used.push((container.clone(), tag, self.single(container)));
            }
        }
        for project in Project::among(&self.service.units) {
            // A running service gets the project's unit only at its next start, on any host.
            if let Some(run) = run
                .as_ref()
                .filter(|run| !run.declared.units.contains(&project.unit()))
            {
                project
                    .record_units(&run.declared.units)
                    .unwrap_or_else(|why| warn(&why));
            }
            let blueprint = match Blueprint::load(&project) {
                // A standby needs its copy only to sort the images.
                Err(_) if run.is_none() => continue,
                loaded => loaded?,
            };
            let wanted = blueprint.wanted();
            self.tags
                .extend(wanted.iter().map(|part| part.original().config.image));
            if run.is_none() {
                continue;
            }
            let own = Vec::from_iter(
                all.iter()
                    .filter(|other| Project::of(other).as_ref() == Some(&project))
                    .cloned(),
            );
            let parts = Vec::from_iter(
                wanted
                    .into_iter()
                    .filter_map(|part| Some((part, part.among(&own)?))),
            );
            for (part, container) in &parts {
                let form = Form::Project {
                    unit: project.unit(),
                    image_id: short_id(&part.image_id).to_owned(),
                };
                used.push(((*container).clone(), part.original().config.image, form));
            }
            found.uncarried.extend(files::outside_volumes(
                &self.service,
                parts.iter().map(|(_, container)| *container),
                [project].into_iter(),
            ));
        }
        let classed = || self.service.carry.iter().chain(&self.service.compare);
        found.uncarried.retain(|path| !is_below(path, classed()));
        (found.uncarried, found.uncompared) = found
            .uncarried
            .into_iter()
            .partition(|path| carry::obstacles(std::slice::from_ref(path)).is_empty());
        found.images = self.images(&Vec::from_iter(
            used.iter().map(|(container, ..)| container.image.as_str()),
        ))?;
        for (container, tag, form) in used {
            let (id, is_podman) = (
                short_id(&container.image).to_owned(),
                container.engine == Engine::Podman,
            );
            let image = found
                .images
                .iter()
                .find(|image| image.id == id && image.is_podman == is_podman);
            found.used.push(Used {
                name: container.name().name,
                tag: images::tagged(container.engine, &tag),
                image: image.cloned().unwrap_or(Image {
                    id,
                    is_podman,
                    ..Image::default()
                }),
                form,
            });
        }
        while json!(found).to_string().len() > fact::BYTES_MAX && found.images.pop().is_some() {}
        Ok(found)
    }

    /// Returns all images. The versions of the service's images come first.
    fn images(&mut self, used_ids: &[&str]) -> Result<Vec<Image>, String> {
        let (mut found, mut sums) = (Vec::new(), BTreeMap::new());
        for engine in Engine::among(&self.service.units) {
            for details in images::all(engine)? {
                let is_related = used_ids.contains(&details.id.as_str())
                    || self.tags.iter().any(|tag| details.is_version_of(tag));
                // A standby that has never had the containers cannot tell which images matter.
                if engine == Engine::Docker && (is_related || self.tags.is_empty()) {
                    let known = self.file_sums.get(&details.id).cloned();
                    // A failure is not kept, so the next look reads the image again.
                    if let Ok(sum) = known.map_or_else(|| details.files_sum(), Ok) {
                        sums.insert(details.id.clone(), sum);
                    }
                }
                let files_sum = sums.get(&details.id).cloned().flatten();
                let image = Image {
                    is_podman: engine == Engine::Podman,
                    id: short_id(&details.id).to_owned(),
                    sums: files_sum
                        .into_iter()
                        .chain([details.layers_sum()])
                        .collect(),
                    tags: details.repo_tags.unwrap_or_default(),
                };
                found.push((is_related, image));
            }
        }
        self.file_sums = sums;
        found.sort_by_key(|(is_related, _)| !is_related);
        Ok(found.into_iter().map(|(_, image)| image).collect())
    }

    fn single(&self, container: &Container) -> Form {
        let (sources, config) = (Sources::of(container), &container.config);
        let variables = config
            .env
            .iter()
            .flatten()
            .filter(|line| !OWN_VARIABLES.iter().any(|own| line.starts_with(own)));
        let mounts = container.mounts.iter().filter_map(|mount| {
            let source = mount
                .volume()
                .or(mount.source.to_str().filter(|_| mount.r#type == "bind"))?;
            Some((source, &mount.destination, mount.is_writable))
        });
        let ports = Vec::from_iter(container.host_config.port_bindings.iter().flatten());
        let settings = json!([
            BTreeSet::from_iter(variables),
            BTreeSet::from_iter(mounts),
            ports,
            config.cmd,
            config.entrypoint
        ]);
        let is_apart =
            |path: &PathBuf| !is_below(path, roots(&self.service).chain(&self.service.local));
        Form::Single {
            settings: (!sources.has_local(&self.service)).then(|| images::checksum(&settings)),
            create: files::create_command(container),
            files: sources.paths.into_iter().filter(is_apart).collect(),
        }
    }
}
