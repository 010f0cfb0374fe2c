//! Reads the operator's own units that run an engine's command. Such a unit may create its containers
//! at each start, so a standby has only their images.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use repl_base::system::step;
use repl_base::system::systemd::Properties;
use repl_base::system::systemd::Property::{ExecStart, ExecStartPre, Id, WorkingDirectory};
use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::impairment::unfit;

use super::{ANSWER_TIMEOUT, Engine};
use crate::view::units::show;

/// One start command that calls an engine.
#[derive(Debug, PartialEq, Eq)]
pub struct Wrapper {
    unit: String,
    engine: Engine,
    words: Vec<String>,
    directory: PathBuf,
}

/// Returns the commands of these units that call an engine.
pub fn wrappers(units: &[String]) -> Result<Vec<Wrapper>, String> {
    Ok(among(&show(
        &[Id, ExecStartPre, ExecStart, WorkingDirectory],
        units,
    )?))
}

fn among(shown: &[Properties]) -> Vec<Wrapper> {
    let mut found = Vec::new();
    for unit in shown {
        for words in unit.commands() {
            let program = words[0]
                .rsplit('/')
                .next()
                .unwrap_or_default()
                .trim_end_matches("-compose");
            found.extend(Engine::named(program).map(|engine| Wrapper {
                unit: unit.text(Id).to_owned(),
                engine,
                directory:
                    PathBuf::from("/").join(unit.text(WorkingDirectory).trim_start_matches('!')),
                words,
            }));
        }
    }
    found
}

impl Wrapper {
    fn position(&self, verbs: &[&str]) -> Option<usize> {
        self.words
            .iter()
            .position(|word| verbs.contains(&word.as_str()))
    }

    /// Whether the command may create the container.
    pub fn creates(&self, container: &str) -> bool {
        let is_name = |word: &String| word.trim_start_matches("--name=") == container;
        self.position(&["up"]).is_some()
            || (self.position(&["run", "create"]).is_some() && self.words.iter().any(is_name))
    }

    /// Describes an image that the command would have to fetch first.
    pub(super) fn obstacle(&self) -> Result<Option<Problem>, String> {
        let verb = self.position(&["up", "run", "create"]);
        let Some(verb) = verb.filter(|_| self.engine.is_up()) else {
            return Ok(None);
        };
        let images = self.engine.images()?;
        let lacking = if self.words[verb] == "up" {
            let config = self.compose_config(verb, ANSWER_TIMEOUT)?;
            let mut wanted = config
                .lines()
                .filter_map(|line| line.strip_prefix("    image: "));
            let absent = wanted.find(|name| !images.has(name.trim_matches(['"', '\''])));
            absent.map(|name| format!("the image {name}"))
        } else {
            // Only the engine knows which of its options take a value, and only systemd the variables.
            let may_be_image = |word: &String| word.contains('$') || images.has(word);
            (!self.words[verb + 1..].iter().any(may_be_image)).then(|| "its image".to_owned())
        };
        let Self { unit, engine, .. } = self;
        Ok(lacking.map(|what| {
            unfit(format!("{unit} lacks {what}"))
                .fix(format!("run {engine} pull, or {engine} load"))
        }))
    }

    /// Returns the project as Compose reads it. The text is empty if its file or directory is
    /// absent, because those may be on the volume.
    fn compose_config(&self, verb: usize, limit: Duration) -> Result<String, String> {
        let mut config = Command::new(&self.words[0]);
        config.args(&self.words[1..verb]).arg("config");
        match step::attempt(config.current_dir(&self.directory), limit, &|| false) {
            Ok(ended) => Ok(ended.result().unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(format!("{} config failed: {error}", self.words[0])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_run_create_and_up_make_a_container() {
        for (command, creates) in [
            ("docker start phone", Some(false)),
            ("/usr/bin/podman run --rm --name=phone x", Some(true)),
            ("docker run --name phone2 x", Some(false)),
            ("docker-compose -f a.yaml up -d", Some(true)),
            ("/usr/sbin/dockerd -H fd://", None),
        ] {
            let shown = format!(
                "ExecStart={{ path=x ; argv[]={command} ; ignore_errors=no }}\nId=a.service\n"
            );
            assert_eq!(
                among(&[Properties::parse(&shown)])
                    .pop()
                    .map(|found| found.creates("phone")),
                creates,
                "{command}"
            );
        }
    }

    #[test]
    fn a_project_on_the_volume_is_no_failure_but_a_hung_compose_is_one() {
        let config = |script: &str, directory: &str, limit| {
            let wrapper = Wrapper {
                unit: "a.service".to_owned(),
                engine: Engine::Docker,
                words: ["sh", "-c", script, "up"].map(str::to_owned).into(),
                directory: directory.into(),
            };
            wrapper.compose_config(3, limit)
        };
        assert_eq!(config("echo a", "/", ANSWER_TIMEOUT).unwrap(), "a\n");
        assert_eq!(config("echo a; exit 1", "/", ANSWER_TIMEOUT).unwrap(), "");
        assert_eq!(config("echo a", "/no/volume", ANSWER_TIMEOUT).unwrap(), "");
        config("sleep 600", "/", Duration::ZERO).unwrap_err();
    }
}
