//! The rule for containers: a failover must give the same images and settings, without a registry.

use crate::admin::Problem;
use std::path::PathBuf;

use crate::admin::facts::topics::{CONTAINERS, LOADED};
use crate::admin::verdict::harm::Harm;
use crate::admin::verdict::rules::{Found, Pair, listed};
use crate::admin::{Advice, Code};
use crate::config::Node;
use crate::host::shell::quoted;
use crate::manager::admin::containers::{Containers, Form, Image, Used, is_unit, repository};

/// The most paths in one finding. The next verdict has the remaining ones.
const PATHS_MAX: usize = 4;

pub(crate) fn containers(pair: Pair<'_>) -> Found {
    let service = pair.active.get(&LOADED)?.service.unwrap_or_default();
    if !service.units.iter().any(|unit| is_unit(unit)) {
        return Ok(Vec::new());
    }
    let (ours, theirs) = pair.get(&CONTAINERS)?;
    let mut found = Vec::from_iter(unclassed(pair, &ours.uncarried, "carry"));
    found.extend(unclassed(pair, &ours.uncompared, "compare"));
    for used in &ours.used {
        let new = match &used.form {
            Form::Project { unit, image_id } => substitute(pair, used, unit, image_id, &theirs)
                .or_else(|| lacking(pair, used, &theirs)),
            Form::Single { .. } => single(pair, used, &theirs),
        };
        // Several containers may have one image.
        found.extend(new.filter(|new| !found.contains(new)));
    }
    Ok(found)
}

fn difference(host: &str, harm: Harm, text: String, advice: Vec<Advice>) -> Problem {
    Problem::difference(host, Code::OtherSettings, harm, text).with(advice)
}

fn words(paths: &[PathBuf]) -> Vec<String> {
    Vec::from_iter(paths.iter().map(|path| quoted(&path.to_string_lossy())))
}

fn unclassed(pair: Pair<'_>, paths: &[PathBuf], verb: &str) -> Option<Problem> {
    let ((active, standby), paths) = (pair.names(), words(paths.chunks(PATHS_MAX).next()?));
    let text = format!(
        "the Compose project uses {}, which a failover does not carry to {standby}",
        listed(&paths)
    );
    let arguments = format!("files {verb} --yes {}", paths.join(" "));
    let advice = Advice::replctl(pair.config, active, format!("{verb} each path"), &arguments);
    Some(difference(standby, Harm::Drift, text, vec![advice]))
}

/// After a pull, the tag names another image than the one that still runs.
fn copy(image: &Image, tag: &String, from: &Node, to: &Node) -> Advice {
    let engine = if image.is_podman { "podman" } else { "docker" };
    let name = quoted(if image.tags.contains(tag) {
        tag
    } else {
        &image.id
    });
    let command = format!(
        "{engine} save {name} | ssh {} {engine} load",
        quoted(&to.host())
    );
    Advice::run(&from.name, "copy the image", command)
}

fn of_engine<'a>(used: &'a Used, host: &'a Containers) -> impl Iterator<Item = &'a Image> {
    host.images
        .iter()
        .filter(|image| image.is_podman == used.image.is_podman)
}

/// Reports an image that a start on the standby would find neither by its id nor by its tag.
fn lacking(pair: Pair<'_>, used: &Used, theirs: &Containers) -> Option<Problem> {
    let ((active, standby), Used { tag, image, .. }) = (pair.names(), used);
    let with_id = |id: &String| of_engine(used, theirs).find(|other| other.id == *id);
    let by_id = match &used.form {
        Form::Project { image_id, .. } => with_id(image_id),
        Form::Single { .. } => with_id(&image.id),
    };
    let by_tag = || of_engine(used, theirs).find(|other| other.tags.contains(tag));
    let mut tags = of_engine(used, theirs).flat_map(|other| &other.tags);
    let (harm, text) = match by_id.or_else(by_tag).or_else(|| with_id(&image.id)) {
        Some(other) if other.is_like(image) => return None,
        Some(other) => (
            Harm::Drift,
            format!(
                "the image {tag} is {} on {active}, but {} on {standby}, so a failover would change \
             its version",
                image.id, other.id
            ),
        ),
        None if tags.any(|other| repository(other) == repository(tag)) => (
            Harm::Drift,
            format!("{standby} lacks the image {tag}, so a failover would change its version"),
        ),
        None => (
            Harm::NoStart,
            format!("{standby} lacks the image {tag}, and a failover pulls none"),
        ),
    };
    let advice = copy(image, tag, pair.active.node, pair.standby.node);
    Some(difference(standby, harm, text, vec![advice]))
}

/// Reports a container that has started with another image, because its host lacked the right one.
fn substitute(
    pair: Pair<'_>,
    used: &Used,
    unit: &str,
    image_id: &str,
    theirs: &Containers,
) -> Option<Problem> {
    let ((active, _), tag) = (pair.names(), &used.tag);
    let right = of_engine(used, theirs)
        .find(|image| image.id == image_id && !image.is_like(&used.image))?;
    let text = format!(
        "{active} lacked the image {tag} ({image_id}) at the start, and runs {} in its place",
        used.image.id
    );
    let restart = format!("systemctl restart {}", quoted(unit));
    let advice = vec![
        copy(right, tag, pair.standby.node, pair.active.node),
        Advice::run(active, "restart the project, which ends its calls", restart),
    ];
    Some(difference(active, Harm::Drift, text, advice))
}

/// Compares two containers of one name. The standby reports a missing one itself.
fn single(pair: Pair<'_>, used: &Used, theirs: &Containers) -> Option<Problem> {
    let ((active, standby), name) = (pair.names(), &used.name);
    let is_twin =
        |other: &&Used| other.name == *name && other.image.is_podman == used.image.is_podman;
    let Some(other) = theirs.used.iter().find(is_twin) else {
        return lacking(pair, used, theirs);
    };
    let (
        Form::Single {
            settings, files, ..
        },
        Form::Single {
            settings: others,
            create,
            ..
        },
    ) = (&used.form, &other.form)
    else {
        return None;
    };
    let (what, harm) = match create {
        _ if !other.image.is_like(&used.image) => ("another image", Harm::Drift),
        _ if settings.as_ref()? == others.as_ref()? => return None,
        Some(_) => ("other settings", Harm::Drift),
        // A command line may have the host's own address, and the config cannot exempt that.
        None => ("other settings", Harm::Unknown),
    };
    let text = format!("the container {name} has {what} on {standby} than on {active}");
    let mut advice = lacking(pair, used, theirs).map_or(Vec::new(), |found| found.advice);
    if !files.is_empty() {
        let target = pair.standby.node.copy_target();
        let command = format!("rsync -acbR {} {target}:/", words(files).join(" "));
        advice.push(Advice::run(
            active,
            "copy the project's files; a replaced one stays as NAME~",
            command,
        ));
    }
    advice.push(match create {
        Some(command) => Advice::run(standby, "create the containers again", command),
        None => Advice::manual(standby, format!("create {name} again, as on {active}")),
    });
    Some(difference(standby, harm, text, advice))
}
