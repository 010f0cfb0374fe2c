//! Gives this host the volumes, networks and containers of a blueprint. One that fails does not keep
//! the others from being created.

use std::time::SystemTime;

use repl_base::system::anchor::Anchor;
use repl_cluster::manager::admin::containers::repository;
use serde_json::{Value, json};

use super::super::{Container, Engine, Name, api, images, short_id};
use super::Project;
use super::blueprint::{
    Blueprint, COPIED_LABEL, IPV4_KEY, NETWORK_KEYS, ORIGIN_LABEL, Object, Part, REFERENCE_KEYS,
    Slot, pick,
};
use crate::{say, warn};

/// Compose 2 replaces a container if its tag names another image than this label.
const IMAGE_LABEL: &str = "com.docker.compose.image";

/// Returns a text for each failure.
pub(super) fn all(project: &Project, blueprint: &Blueprint) -> Result<Vec<String>, String> {
    let (present, mut faults) = (project.containers()?, Vec::new());
    let mut note = |what: &str, name: &str, result: Result<(), String>| {
        if let Err(why) = result {
            faults.push(format!("cannot {what} {name}: {why}"));
        }
    };
    for old in present
        .iter()
        .filter(|old| (Slot::of(old).is_some() || old.is_for_migration()) && !old.is_running())
    {
        let mut kept = blueprint
            .parts
            .iter()
            .filter_map(|part| part.among(&present));
        if kept.all(|kept| kept.id != old.id) {
            let name = old.name().name;
            say(&format!(
                "removing the container {name}, which has left the project"
            ));
            note(
                "remove the container",
                &name,
                api::delete("container", &old.id),
            );
        }
    }
    for (name, settings) in &blueprint.volumes {
        note("create the volume", name, volume(name, settings, &present));
    }
    for (name, settings) in &blueprint.networks {
        note("create the network", name, network(project, name, settings));
    }
    let present = project.containers()?;
    for part in blueprint.wanted() {
        note(
            "create the container",
            &part.name,
            container(part, part.among(&present)),
        );
    }
    Ok(faults)
}

fn volume(name: &str, settings: &Object, present: &[Container]) -> Result<(), String> {
    let mut request = Value::from(settings.clone());
    match api::inspect::<Value>("volume", name)? {
        // A volume with a device has no data of its own.
        Some(old)
            if old["Driver"] == "local"
                && old["Options"]["device"].is_string()
                && old["Options"] != request["Options"] =>
        {
            for user in present
                .iter()
                .filter(|user| user.mounts.iter().any(|mount| mount.name == name))
            {
                // The next step fails if a container is left.
                let _ = api::delete("container", &user.id);
            }
            api::delete("volume", name)?;
        }
        Some(_) => return Ok(()),
        None => {}
    }
    request["DriverOpts"] = request["Options"].take();
    api::post("/volumes/create", Some(&request))
}

fn is_same_network(present: &Value, recorded: &Object) -> bool {
    let (mut present, mut recorded) = (pick(present, &NETWORK_KEYS), recorded.clone());
    let ipv4 = present.remove(IPV4_KEY).zip(recorded.remove(IPV4_KEY));
    present == recorded && ipv4.is_none_or(|(one, other)| one == other)
}

fn network(project: &Project, name: &str, settings: &Object) -> Result<(), String> {
    if let Some(old) = api::inspect::<Value>("network", name)? {
        let is_own = old["Labels"]["com.docker.compose.project"] == project.0;
        let is_used = old["Containers"]
            .as_object()
            .is_some_and(|users| !users.is_empty());
        if !is_own || is_used || is_same_network(&old, settings) {
            return Ok(());
        }
        api::delete("network", name)?;
    }
    let mut request = Value::from(settings.clone());
    api::post("/networks/create", Some(&request)).or_else(|why| {
        // Docker has usually chosen the subnet, and another network of this host may have it.
        warn(&format!("the network {name} gets another subnet: {why}"));
        request["IPAM"].take();
        api::post("/networks/create", Some(&request))
    })
}

fn image_id(name: &str) -> Result<Option<String>, String> {
    Ok(api::inspect::<images::Details>("image", name)?.map(|image| image.id))
}

/// Returns the id of the recorded image, or of the nearest one that this host has.
fn choose_image(part: &Part, tag: &str, old: Option<&Container>) -> Result<String, String> {
    let earlier =
        old.filter(|old| part.is_made_as(old) || repository(&old.config.image) == repository(tag));
    for name in [part.image_id.as_str(), tag]
        .into_iter()
        .chain(earlier.map(|old| old.image.as_str()))
    {
        if let Some(id) = image_id(name)? {
            return Ok(id);
        }
    }
    let mut all = images::all(Engine::Docker)?.into_iter();
    let related = all.find(|image| image.is_version_of(tag));
    related
        .map(|image| image.id)
        .ok_or(format!("this host lacks the image {tag}"))
}

/// Returns the [`IMAGE_LABEL`] for a copy that runs `image`. Newer versions of Compose write the digest
/// of one of the image's `manifests`, and older ones its id. So the label stays while it fits.
fn image_label(
    part: &Part,
    image: &str,
    manifests: impl FnOnce() -> Vec<String>,
) -> Option<String> {
    let recorded = part.original().label(IMAGE_LABEL)?.to_owned();
    let fits = image == part.image_id || manifests().contains(&recorded);
    Some(if fits { recorded } else { image.to_owned() })
}

/// Gives the recorded image its tag, unless that names a newer one. An image that was copied by its id
/// has no tag, so the operator's next `up` would go back to an older version.
fn advance_tag(tag: &str, image_id: &str) -> Result<(), String> {
    let created = |name: &str| {
        api::inspect::<images::Details>("image", name).map(|found| found.map(|image| image.created))
    };
    if tag.contains('@') || created(image_id)? <= created(tag)? {
        return Ok(());
    }
    Engine::Docker
        .run(&["tag", "--", image_id, tag], super::super::ANSWER_TIMEOUT)
        .map(drop)
}

/// Whether the networks and containers to which this one refers by id still exist.
fn is_intact(container: &Container) -> Result<bool, String> {
    let raw: Value = api::inspect("container", &container.id)?.unwrap_or_default();
    let networks = raw["NetworkSettings"]["Networks"]
        .as_object()
        .into_iter()
        .flatten();
    let networks =
        networks.filter_map(|(_, endpoint)| Some(("network", endpoint["NetworkID"].as_str()?)));
    let others = REFERENCE_KEYS.iter().filter_map(|key| {
        Some((
            "container",
            raw["HostConfig"][key]
                .as_str()?
                .strip_prefix("container:")?,
        ))
    });
    for (kind, id) in networks.chain(others).filter(|(_, id)| !id.is_empty()) {
        if api::inspect::<Value>(kind, id)?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn rename(container: &Container, name: &str) -> Result<(), String> {
    api::post(
        &format!(
            "/containers/{}/rename?name={}",
            container.id,
            crate::percent_encoded(name)
        ),
        None,
    )
}

/// After a failure, the `old` container of the slot is still there.
fn container(part: &Part, old: Option<&Container>) -> Result<(), String> {
    for dir in part.directories.iter().filter(|dir| !dir.exists()) {
        Anchor::create(dir, 0o755).map_err(|error| format!("{}: {error}", dir.display()))?;
    }
    let tag = part.original().config.image;
    let image = choose_image(part, &tag, old)?;
    advance_tag(&tag, &part.image_id)
        .unwrap_or_else(|why| warn(&format!("cannot set the tag {tag}: {why}")));
    let label = image_label(part, &image, || api::manifests(&image).unwrap_or_default());
    let has_image =
        |old: &Container| old.image == image && old.label(IMAGE_LABEL) == label.as_deref();
    if let Some(old) = old
        && (old.is_running() || (part.is_made_as(old) && has_image(old) && is_intact(old)?))
    {
        return Ok(());
    }
    say(&format!(
        "creating the container {} from the image {}",
        part.name,
        short_id(&image)
    ));
    let name = Name {
        engine: Engine::Docker,
        name: part.name.clone(),
    };
    let in_the_way = name.find()?;
    if let Some(other) = &in_the_way {
        rename(other, &format!("{}_{}", short_id(&other.id), part.name))?;
    }
    if let Err(why) = copy(part, &tag, &image, label) {
        return in_the_way
            .iter()
            .try_for_each(|other| rename(other, &part.name))
            .and(Err(why));
    }
    old.map_or(Ok(()), |old| api::delete("container", &old.id))
}

fn copy(part: &Part, tag: &str, image: &str, image_label: Option<String>) -> Result<(), String> {
    let mut labels = part.original().config.labels.unwrap_or_default();
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    labels.insert(COPIED_LABEL.to_owned(), now.as_secs().to_string());
    labels.insert(ORIGIN_LABEL.to_owned(), part.origin.clone());
    labels.extend(image_label.map(|value| (IMAGE_LABEL.to_owned(), value)));
    let mut request = Value::from(part.config.clone());
    request["Labels"] = json!(labels);
    request["HostConfig"] = part.host_config.clone().into();
    if image_id(tag)?.as_deref() != Some(image) {
        request["Image"] = image.into();
    }
    // Before version 25, Docker creates a container with only one network.
    let is_first = |(network, _): &(&String, _)| request["HostConfig"]["NetworkMode"] == **network;
    let (first, further): (Vec<_>, Vec<_>) = part.endpoints.iter().partition(is_first);
    if let Some((network, settings)) = first.first() {
        request["NetworkingConfig"] = json!({"EndpointsConfig": {*network: settings}});
    }
    api::post(
        &format!(
            "/containers/create?name={}",
            crate::percent_encoded(&part.name)
        ),
        Some(&request),
    )?;
    let connected = further.into_iter().try_for_each(|(network, settings)| {
        let request = json!({"Container": part.name, "EndpointConfig": settings});
        api::post(
            &format!("/networks/{}/connect", crate::percent_encoded(network)),
            Some(&request),
        )
    });
    connected.or_else(|why| api::delete("container", &part.name).and(Err(why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_keeps_the_label_of_compose_unless_it_runs_another_image() {
        for (recorded, image, manifest, expected) in [
            ("index", "index", "amd64", "index"),
            ("amd64", "index", "", "amd64"),
            ("amd64", "rebuilt", "amd64", "amd64"),
            ("amd64", "older", "other", "older"),
        ] {
            let part = json!({"image_id": "index", "config": {"Labels": {IMAGE_LABEL: recorded}}});
            let part = serde_json::from_value(part).unwrap();
            let label = image_label(&part, image, || vec![manifest.to_owned()]);
            assert_eq!(label.as_deref(), Some(expected));
        }
        assert_eq!(image_label(&Part::default(), "index", Vec::new), None);
    }

    #[test]
    fn a_network_differs_in_ipv4_only_if_both_sides_have_that_setting() {
        let network = |ipv4: Option<bool>| json!({"Name": "inner", "EnableIPv4": ipv4});
        for (present, recorded, is_same) in [
            (Some(true), Some(false), false),
            (Some(false), Some(false), true),
            (Some(false), None, true),
            (None, Some(true), true),
        ] {
            let record = pick(&network(recorded), &NETWORK_KEYS);
            assert_eq!(is_same_network(&network(present), &record), is_same);
        }
    }
}
