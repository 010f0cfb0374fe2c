//! The units of a service: those that its config lists, and their members.
//!
//! A member is a unit that systemd stops with a listed one, such as `postgresql@15-main` with
//! `postgresql`, or that a listed socket, timer or path starts. The real name of a listed alias is a
//! member too. `Wants=` does not make one, because a target may also want the network or sshd.

use crate::host::unit_properties::Property::{
    BoundBy, ConsistsOf, Id, PropagatesStopTo, RequiredBy, Triggers,
};
use crate::host::unit_properties::{Properties, Property};

const PROPERTIES: [Property; 6] = [
    Id,
    ConsistsOf,
    BoundBy,
    PropagatesStopTo,
    Triggers,
    RequiredBy,
];
/// The lease and the devices depend on these units, whatever their drop-ins say.
const OWN_UNITS: [&str; 3] = ["repld@", "replicator-failover@", "replicator-attach@"];

/// The listed units of a service, and their members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceUnits {
    all: Vec<String>,
    listed_count: usize,
}

impl ServiceUnits {
    /// Finds the members. `show` asks systemd for properties of units.
    ///
    /// # Errors
    /// Returns the first error of `show`.
    pub fn find(
        listed: &[String],
        show: impl Fn(&[Property], &[String]) -> Result<Vec<Properties>, String>,
    ) -> Result<Self, String> {
        let (mut units, mut asked_count) = (Self::without_members(listed), 0);
        while asked_count < units.all.len() {
            let shown = show(&PROPERTIES, &units.all[asked_count..])?;
            asked_count = units.all.len();
            for unit in shown.iter().flat_map(parts) {
                if !units.has(&unit) {
                    units.all.push(unit);
                }
            }
        }
        units.all[listed.len()..].sort();
        Ok(units)
    }

    /// Returns only the listed units, for a caller that must continue without systemd's answer.
    #[must_use]
    pub fn without_members(listed: &[String]) -> Self {
        Self {
            all: listed.to_vec(),
            listed_count: listed.len(),
        }
    }

    /// Returns the listed units, and then the members.
    #[must_use]
    pub fn all(&self) -> &[String] {
        &self.all
    }

    /// Returns the units of the config, in the order of their start.
    #[must_use]
    pub fn listed(&self) -> &[String] {
        &self.all[..self.listed_count]
    }

    /// Returns the units that the config does not list.
    #[must_use]
    pub fn members(&self) -> &[String] {
        &self.all[self.listed_count..]
    }

    /// Whether `unit` is listed, or is a member.
    #[must_use]
    pub fn has(&self, unit: &str) -> bool {
        self.all.iter().any(|own| own == unit)
    }
}

fn parts(unit: &Properties) -> Vec<String> {
    let is_target = unit.text(Id).ends_with(".target");
    // A unit that requires a database is its client, and not a part of it.
    let lists = PROPERTIES
        .into_iter()
        .filter(|list| is_target || *list != RequiredBy);
    let names = lists.flat_map(|list| unit.units(list));
    Vec::from_iter(names.filter(|name| !OWN_UNITS.iter().any(|own| name.starts_with(own))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_unit_are_members_but_its_clients_and_repld_are_not() {
        let shown = "Id=db.service\nRequiredBy=client.service\nConsistsOf=\"db@a\\\\x2db.service\"\n\n\
                     RequiredBy=part.service\nId=pbx.target\nBoundBy=repld@pbx.service\n";
        let members = [
            "db.service",
            "db@a\\x2db.service",
            "pbx.target",
            "part.service",
        ];
        let units = shown.split("\n\n").map(Properties::parse);
        assert_eq!(Vec::from_iter(units.flat_map(|unit| parts(&unit))), members);
    }

    #[test]
    fn the_members_of_members_count_and_one_failure_makes_all_unknown() {
        let find = |last: Result<&str, &str>| {
            ServiceUnits::find(&["z".to_owned()], |_, units| match units[0].as_str() {
                "z" => Ok(vec![Properties::parse("ConsistsOf=b")]),
                "b" => Ok(vec![Properties::parse("Triggers=a z")]),
                _ => Ok(vec![Properties::parse(last?)]),
            })
        };
        assert_eq!(find(Ok("BoundBy=b")).unwrap().members(), ["a", "b"]);
        assert_eq!(find(Err("no bus")), Err("no bus".to_owned()));
    }
}
