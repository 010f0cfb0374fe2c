//! Finds the settings with which a database loses commits in a failover, or refuses a login after it.

use std::path::Path;

use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::systems::{self, places};
use servers::{Durability, Profile, key_and_value};

/// The levels of included files that are read.
const DEPTH_MAX: u32 = 3;

pub(crate) fn problems(service: &ServiceConfig) -> Vec<Problem> {
    let units = repl_service::view::units::find(&service.units);
    let servers = match units.and_then(|units| systems::of_units(units.all())) {
        Ok(servers) => servers,
        Err(why) => {
            let seen = format!("the settings of the databases are unknown: {why}");
            return vec![Problem::warning(Code::RiskyHost, seen)];
        }
    };
    let mut found = Vec::new();
    for profile in servers.into_iter().filter(|profile| profile.is_database) {
        found.extend(lost_commits(profile));
        for (file, what) in profile.carried_settings {
            let (path, mut decided) = (Path::new(file), service.carry.iter().chain(&service.local));
            if path.exists() && !decided.any(|own| path.starts_with(own)) {
                let seen = format!(
                    "{file} has {what}, which {} may refuse on another host",
                    profile.name
                );
                let remedy = format!("on the host where it works, run replctl files carry {file}");
                found.push(Problem::warning(Code::RiskyHost, seen).fix(remedy));
            }
        }
    }
    found
}

fn lost_commits(profile: &Profile) -> Option<Problem> {
    let (name, rules) = (profile.name, &profile.durability);
    let texts = rules
        .sources
        .iter()
        .map(|source| with_includes(rules, &places::text_of(*source)?, DEPTH_MAX));
    let lines = match texts.collect::<Result<String, _>>() {
        Ok(text) => rules.missing_lines(&text),
        Err(why) => {
            let seen = format!("it is unknown whether {name} keeps each commit: {why}");
            return Some(Problem::warning(Code::RiskyHost, seen));
        }
    };
    (!lines.is_empty()).then(|| {
        let seen = format!("with its settings, {name} can lose acknowledged data in a failover");
        let remedy = format!("set \"{}\" {}", lines.join("\" and \""), rules.place);
        Problem::warning(Code::RiskyHost, seen).fix(remedy)
    })
}

fn with_includes(rules: &Durability, text: &str, depth: u32) -> Result<String, String> {
    let expanded = |line: &str| match key_and_value(line) {
        Some((key, file)) if depth > 0 && Some(&*key) == rules.include_key => {
            with_includes(rules, &places::file_text(file)?, depth - 1)
        }
        _ => Ok(format!("{line}\n")),
    };
    text.lines().map(expanded).collect()
}
