//! Finds the servers of this host that a new service gets. An existing `[service]` gains none.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::systemd::{self, Property};
use repl_cluster::manager::config::service::full_unit_name;
use repl_service::systems::{self, places};
use servers::{Joins, Profile};

use super::units;

/// A server that moves with the service.
#[derive(Debug)]
pub(super) struct System {
    pub(super) profile: &'static Profile,
    /// The full names of the installed units.
    pub(super) units: Vec<String>,
    pub(super) directories: Vec<PathBuf>,
}

/// The servers of this host.
#[derive(Debug, Default)]
pub(super) struct Installed {
    pub(super) systems: Vec<System>,
    /// The real unit of each alias.
    aliases: BTreeMap<String, String>,
    /// The units of databases that are neither enabled nor active.
    unused: Vec<String>,
    /// The name and the unit of each server that is in use, but moves only on request.
    offered: Vec<(&'static str, String)>,
}

/// The questions to systemd and the file system.
trait Host {
    /// Returns the installed units that match a name or a pattern.
    fn find(&self, pattern: &str) -> Result<Vec<String>, Failure>;
    /// Resolves an alias.
    fn real_name(&self, unit: &str) -> Result<String, Failure>;
    fn server_of(&self, unit: &str) -> Result<Option<&'static Profile>, Failure>;
    fn is_in_use(&self, unit: &str) -> Result<bool, Failure>;
    fn has_file(&self, path: &str) -> bool;
}

struct ThisHost;

impl Host for ThisHost {
    fn find(&self, pattern: &str) -> Result<Vec<String>, Failure> {
        units::find(pattern)
    }

    fn real_name(&self, unit: &str) -> Result<String, Failure> {
        systemd::value(Property::Id, unit)
    }

    fn server_of(&self, unit: &str) -> Result<Option<&'static Profile>, Failure> {
        systems::of_unit(unit).map_err(Failure::Failed)
    }

    fn is_in_use(&self, unit: &str) -> Result<bool, Failure> {
        units::is_in_use(unit)
    }

    fn has_file(&self, path: &str) -> bool {
        Path::new(path).exists()
    }
}

impl Installed {
    /// Returns the servers, each with the directories that it names. `named` has the values of `--unit`.
    pub(super) fn find(named: &[String]) -> Result<Self, Failure> {
        let mut found = Self::recognise(&ThisHost, named)?;
        for unit in &found.unused {
            eprintln!("replctl: {unit} is left out, because it is neither enabled nor active");
        }
        for system in &mut found.systems {
            // The plan asks again, and warns of each source that cannot be read.
            let named = places::directories(system.profile, &system.units)
                .directories
                .into_iter();
            system
                .directories
                .extend(named.filter(|dir| places::may_name(system.profile, dir)));
        }
        Ok(found)
    }

    fn recognise(host: &impl Host, named: &[String]) -> Result<Self, Failure> {
        let mut found = Self::default();
        for profile in servers::all() {
            let mut units = Vec::new();
            for unit in found.main_units(host, profile)? {
                let is_named = named.iter().any(|name| found.unit(name) == unit);
                match profile.joins {
                    Joins::IfInUse if !host.is_in_use(&unit)? => found.unused.push(unit),
                    Joins::IfNamed if !is_named => {
                        found
                            .offered
                            .extend(host.is_in_use(&unit)?.then_some((profile.name, unit)));
                    }
                    _ => units.push(unit),
                }
            }
            if !units.is_empty() {
                for unit in profile.companions {
                    units.extend(host.find(unit)?);
                }
                let mut directories = Vec::from_iter(profile.directories.iter().map(PathBuf::from));
                if let Some(front_end) = &profile.front_end
                    && host.has_file(front_end.config)
                {
                    for worker in front_end.workers {
                        if host.is_in_use(worker)? {
                            units.extend(host.find(worker)?);
                        }
                    }
                    directories.extend(front_end.directories.iter().map(PathBuf::from));
                }
                found.systems.push(System {
                    profile,
                    units,
                    directories,
                });
            }
        }
        let starters = Vec::from_iter(
            found
                .systems
                .iter()
                .flat_map(|system| system.profile.starters),
        );
        found
            .systems
            .retain(|system| starters.iter().all(|starter| **starter != system.units[0]));
        Ok(found)
    }

    /// Returns the installed units that run this server, and notes their aliases.
    fn main_units(&mut self, host: &impl Host, profile: &Profile) -> Result<Vec<String>, Failure> {
        let mut units = Vec::new();
        for name in profile.units {
            for unit in host
                .find(&name.pattern())?
                .into_iter()
                .filter(|unit| name.matches(unit))
            {
                let real = host.real_name(&unit)?;
                // Disabling a unit can remove its aliases, so the real name counts.
                if real != unit && servers::candidates(&unit).any(|own| own.has_unit(&real)) {
                    self.aliases.insert(unit, real);
                } else if host
                    .server_of(&unit)?
                    .is_some_and(|own| own.name == profile.name)
                {
                    units.push(unit);
                }
            }
        }
        Ok(units)
    }

    /// Returns the full and real name of a unit that the admin has named.
    pub(super) fn unit(&self, name: &str) -> String {
        let unit = full_unit_name(name);
        self.aliases.get(&unit).cloned().unwrap_or(unit)
    }

    /// Returns the plan's sentences about the servers that stay behind.
    pub(super) fn text(&self) -> String {
        let sentence = |(name, unit): &(&str, String)| {
            let unit = unit.trim_end_matches(".service");
            format!(
                "{name} stays on each host. If the service keeps data in it, add --unit {unit}.\n"
            )
        };
        self.offered.iter().map(sentence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has a word for each unit: `NAME`, `ALIAS>NAME` or `NAME:PROGRAM`. An unused one ends with `!`.
    /// A path stands for a file.
    struct Units(&'static str);

    impl Units {
        fn all(&self) -> impl Iterator<Item = (String, &str)> {
            self.0.split(' ').map(|word| {
                let (name, rest) = word.split_at(word.find(['>', ':', '!']).unwrap_or(word.len()));
                (full_unit_name(name), rest)
            })
        }

        fn after(&self, unit: &str, mark: char) -> Option<&str> {
            self.all()
                .find(|(own, _)| own == unit)?
                .1
                .strip_prefix(mark)
        }
    }

    impl Host for Units {
        fn find(&self, pattern: &str) -> Result<Vec<String>, Failure> {
            let start = pattern.split('*').next().unwrap();
            Ok(self
                .all()
                .map(|(unit, _)| unit)
                .filter(|unit| unit.starts_with(start))
                .collect())
        }

        fn real_name(&self, unit: &str) -> Result<String, Failure> {
            Ok(full_unit_name(self.after(unit, '>').unwrap_or(unit)))
        }

        fn server_of(&self, unit: &str) -> Result<Option<&'static Profile>, Failure> {
            Ok(servers::choose(
                unit,
                self.after(unit, ':').unwrap_or("sh"),
                |_| false,
            ))
        }

        fn is_in_use(&self, unit: &str) -> Result<bool, Failure> {
            Ok(self.after(unit, '!').is_none())
        }

        fn has_file(&self, path: &str) -> bool {
            self.0.contains(path)
        }
    }

    fn recognise(installed: &'static str, named: &[&str]) -> Installed {
        let named = Vec::from_iter(named.iter().map(ToString::to_string));
        Installed::recognise(&Units(installed), &named).unwrap()
    }

    fn units_of(found: Installed) -> String {
        let units = found.systems.into_iter().flat_map(|system| system.units);
        Vec::from_iter(units).join(" ").replace(".service", "")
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
            ("freeswitch websockets", "freeswitch"),
            (
                "websockets fax_queue! xml_cdr freeswitch /etc/fusionpbx/config.conf",
                "freeswitch websockets xml_cdr",
            ),
            ("asterisk mysql:mariadbd", "mysql asterisk"),
            ("mariadb mysql>mariadb mysqld>mariadb", "mariadb"),
            ("asterisk mysqld:mysqld mysql>mysqld", "mysqld asterisk"),
            (
                "postgresql-15! postgresql-16 postgresql-exporter",
                "postgresql-16",
            ),
        ] {
            assert_eq!(units_of(recognise(installed, &[])), units);
        }
    }

    #[test]
    fn redis_moves_only_if_it_is_named_and_is_mentioned_otherwise() {
        let installed = "asterisk redis-server redis>redis-server";
        let found = recognise(installed, &[]);
        assert_eq!(found.text().matches("add --unit redis-server.").count(), 1);
        assert_eq!(units_of(found), "asterisk");
        for name in ["redis", "redis-server.service"] {
            let found = recognise(installed, &[name]);
            assert_eq!(found.text(), "");
            assert_eq!(units_of(found), "redis-server asterisk");
        }
        assert_eq!(recognise("redis!", &[]).text(), "");
    }

    #[test]
    fn an_unused_database_is_left_out_under_all_its_names() {
        let found = recognise("asterisk mariadb! mysql>mariadb", &[]);
        assert_eq!(found.unused, ["mariadb.service"]);
        assert_eq!(units_of(found), "asterisk");
    }
}
