//! Finds the containers and images that this host lacks.

use super::wrapper::{Wrapper, wrappers};
use super::{ANSWER_TIMEOUT, Container, Engine, Name, SHORT_ID_BYTES};
use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::impairment::unfit;

/// The ids, tagged names and digests of an engine's images.
pub(super) struct Images(Vec<String>);

impl Engine {
    pub(super) fn images(self) -> Result<Images, String> {
        let format = "{{.ID}} {{.Repository}}:{{.Tag}} {{.Digest}}";
        let list = self.run(
            &[
                "images",
                "--all",
                "--digests",
                "--no-trunc",
                "--format",
                format,
            ],
            ANSWER_TIMEOUT,
        )?;
        Ok(Images(list.split_whitespace().map(str::to_owned).collect()))
    }
}

impl Images {
    /// A name may leave out its registry and its tag.
    pub(super) fn has(&self, name: &str) -> bool {
        let id = name.rsplit("sha256:").next().unwrap_or_default();
        let has_tag = name
            .rsplit('/')
            .next()
            .is_some_and(|last| last.contains(':'));
        let tagged = format!("/{name}{}", if has_tag { "" } else { ":latest" });
        self.0
            .iter()
            .any(|known| match known.strip_prefix("sha256:") {
                Some(known) => id.len() >= SHORT_ID_BYTES && known.starts_with(id),
                None => {
                    format!("/{known}").ends_with(&tagged) || tagged.ends_with(&format!("/{known}"))
                }
            })
    }
}

/// Describes each container of the units that this host could not start.
pub fn obstacles(units: &[String]) -> Vec<Problem> {
    // The check of the units reports a systemd that does not answer.
    let found = own_wrappers(units).map_or(Ok(Vec::new()), |own| lacks(units, &own));
    found.unwrap_or_else(|why| vec![unfit(unchecked(&why))])
}

pub(crate) fn unchecked(why: &str) -> String {
    format!("the containers are not checked, because {why}")
}

pub(super) fn find_obstacles(units: &[String]) -> Result<Vec<Problem>, String> {
    lacks(units, &own_wrappers(units)?)
}

fn own_wrappers(units: &[String]) -> Result<Vec<Wrapper>, String> {
    match Engine::ALL.into_iter().any(Engine::is_installed) {
        true => wrappers(units),
        false => Ok(Vec::new()),
    }
}

fn lacks(units: &[String], wrappers: &[Wrapper]) -> Result<Vec<Problem>, String> {
    let listed = Vec::from_iter(units.iter().filter_map(|unit| Name::of_unit(unit)));
    let of_wrappers = wrappers.iter().filter_map(|own| own.obstacle().transpose());
    let mut found = of_wrappers.collect::<Result<Vec<_>, _>>()?;
    for engine in Engine::among(units) {
        let names = listed.iter().filter(|name| name.engine == engine);
        let names = Vec::from_iter(names.map(|name| name.name.as_str()));
        if !engine.is_installed() {
            found.push(unfit(format!("{engine} is not installed")).fix("install its package"));
        } else if !names.is_empty() && engine.is_up() {
            found.extend(missing(engine, &names, wrappers)?);
        }
    }
    Ok(found)
}

fn missing(engine: Engine, names: &[&str], wrappers: &[Wrapper]) -> Result<Vec<Problem>, String> {
    let found: Vec<Container> = engine.inspect("container", names)?;
    let images = engine.images()?;
    let describe = |name: &&str| {
        match found.iter().find(|found| found.name().name == *name) {
        None if wrappers.iter().any(|wrapper| wrapper.creates(name)) => None,
        None => Some(unfit(format!("the container {name} does not exist")).fix(format!(
            "get its image, and create it as on the other host, with {engine} create or {engine} \
             compose up --no-start"
        ))),
        Some(found) if images.has(&found.image) => None,
        Some(found) => Some(unfit(format!("the container {name} lacks its image {}", found.config.image)).fix(format!("run {engine} pull, or {engine} load"))),
    }
    };
    Ok(names.iter().filter_map(describe).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_short_and_long_names() {
        let images = Images(
            ["sha256:0123456789abcdef", "localhost/phone:latest", "db:11"]
                .map(str::to_owned)
                .into(),
        );
        for name in [
            "phone",
            "localhost/phone",
            "library/db:11",
            "0123456789ab",
            "x@sha256:0123456789abcdef",
        ] {
            assert!(images.has(name), "{name}");
        }
        for name in ["one", "db", "phone:2", "0", "--rm"] {
            assert!(!images.has(name), "{name}");
        }
    }
}
