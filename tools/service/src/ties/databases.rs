//! Finds the settings with which a database loses commits in a failover, or refuses a login after it.

use std::path::Path;

use nbd_server::internal::config::Declared;
use servers::{Durability, Profile, key_and_value};

use crate::systems::{self, places};

/// The levels of included files that are read.
const DEPTH_MAX: u32 = 3;

pub(super) fn faults(service: &Declared) -> Vec<String> {
    let units = crate::view::units::find(&service.units);
    let servers = match units.and_then(|units| systems::of_units(units.all())) {
        Ok(servers) => servers,
        Err(why) => return vec![format!("the settings of the databases are unknown: {why}")],
    };
    let mut found = Vec::new();
    for profile in servers.into_iter().filter(|profile| profile.is_database) {
        found.extend(lost_commits(profile));
        for (file, what) in profile.carried_settings {
            let (path, mut decided) = (Path::new(file), service.carry.iter().chain(&service.local));
            if path.exists() && !decided.any(|own| path.starts_with(own)) {
                found.push(format!(
                    "{file} has {what}, which {} may refuse on another host: on the host where \
                     it works, run replctl files carry {file}",
                    profile.name
                ));
            }
        }
    }
    found
}

fn lost_commits(profile: &Profile) -> Option<String> {
    let (name, rules) = (profile.name, &profile.durability);
    let texts = rules
        .sources
        .iter()
        .map(|source| with_includes(rules, &places::text_of(*source)?, DEPTH_MAX));
    let lines = match texts.collect::<Result<String, _>>() {
        Ok(text) => rules.missing_lines(&text),
        Err(why) => {
            return Some(format!(
                "it is unknown whether {name} keeps each commit: {why}"
            ));
        }
    };
    (!lines.is_empty()).then(|| {
        format!(
            "with its settings, {name} can lose acknowledged data in a failover: set \"{}\" {}",
            lines.join("\" and \""),
            rules.place
        )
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
