//! Recognises installed phone systems and databases from the table `systems.toml`.

use std::path::PathBuf;

use nbd_server::internal::config::full_unit_name;
use serde::Deserialize;

use super::units;
use crate::Failure;

/// One entry of the table, which explains the fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct System {
    pub(super) name: String,
    unit: String,
    then: Vec<String>,
    pub(super) starters: Vec<String>,
    replaces: Vec<String>,
    pub(super) directories: Vec<PathBuf>,
    pub(super) is_database: bool,
    pub(super) sip_port: Option<u16>,
    pub(super) asterisk: Option<PathBuf>,
    pub(super) notes: Vec<String>,
    /// The full names of the installed units.
    #[serde(skip)]
    pub(super) units: Vec<String>,
}

fn table() -> Vec<System> {
    #[derive(Deserialize)]
    struct Table {
        system: Vec<System>,
    }
    let table: Table = toml::from_str(include_str!("systems.toml")).expect("a test parses it");
    table.system
}

/// Returns the systems of this host.
pub(super) fn installed() -> Result<Vec<System>, Failure> {
    recognise(&units::find, &|unit| {
        let is_in_use = units::is_in_use(unit);
        if !is_in_use {
            eprintln!("replctl: {unit} is left out, because it is neither enabled nor active");
        }
        is_in_use
    })
}

fn recognise(
    find: &dyn Fn(&str) -> Result<Vec<String>, Failure>,
    is_in_use: &dyn Fn(&str) -> bool,
) -> Result<Vec<System>, Failure> {
    let mut found = Vec::new();
    for mut system in table() {
        system.units = find(&full_unit_name(&system.unit))?;
        system
            .units
            .retain(|unit| !system.is_database || is_in_use(unit));
        if !system.units.is_empty() {
            for unit in &system.then {
                system.units.extend(find(&full_unit_name(unit))?);
            }
            found.push(system);
        }
    }
    let replaced = Vec::from_iter(found.iter().flat_map(|system| system.replaces.clone()));
    found.retain(|system| !replaced.contains(&system.name));
    Ok(found)
}

/// Returns the systems whose main unit is one of `units`.
pub(super) fn of_units(units: &[String]) -> Vec<System> {
    let is_main = |system: &System, unit: &String| match system.unit.strip_suffix('*') {
        Some(template) => unit.starts_with(template),
        None => *unit == full_unit_name(&system.unit),
    };
    let mut systems = table();
    systems.retain(|system| units.iter().any(|unit| is_main(system, unit)));
    systems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn units_for(installed: &str, are_in_use: bool) -> String {
        let find = |pattern: &str| {
            let start = pattern.split('*').next().unwrap();
            let all = installed.split(' ').map(full_unit_name);
            Ok(all.filter(|unit| unit.starts_with(start)).collect())
        };
        let systems = recognise(&find, &|_| are_in_use).unwrap().into_iter();
        Vec::from_iter(systems.flat_map(|system| system.units))
            .join(" ")
            .replace(".service", "")
    }

    #[test]
    fn databases_start_first_and_no_system_is_started_twice() {
        for (installed, units) in [
            ("asterisk apache2 mariadb", "mariadb asterisk"),
            (
                "asterisk apache2 freepbx mariadb",
                "mariadb freepbx apache2",
            ),
            (
                "freeswitch postgresql postgresql@15-main",
                "postgresql@15-main freeswitch",
            ),
            ("freeswitch postgresql", "postgresql freeswitch"),
        ] {
            assert_eq!(units_for(installed, true), units);
        }
    }

    #[test]
    fn an_unused_database_is_left_out() {
        assert_eq!(units_for("asterisk mariadb", false), "asterisk");
    }

    #[test]
    fn an_instance_has_the_starters_of_its_template() {
        let systems = of_units(&["postgresql@15-main.service".to_owned()]);
        assert_eq!(systems[0].starters, ["postgresql"]);
    }
}
