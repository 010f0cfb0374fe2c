//! One [`Profile`] for each server that a phone system can have.
//!
//! The profiles are compiled in, so no config and no peer can make a host run another program or
//! read another file. This crate has no I/O. It exports no single profile: other code finds one by a
//! unit or a program, and reads its fields.

#![forbid(unsafe_code)]

mod account;
mod bundle;
mod durability;
mod places;
mod profile;
mod profiles;
#[cfg(test)]
mod tests;
mod ties;
mod unit;
mod version;

pub use account::{Account, Owner, Runner};
pub use bundle::Bundle;
pub use durability::{Durability, key_and_value};
pub use places::{Places, Source};
pub use profile::{FrontEnd, Joins, Phone, PhoneProtocol, Pooled, Probe, Profile, Question};
pub use profiles::{asterisk, freeswitch};
pub use ties::{Firewall, Licences, Ties};
pub use unit::UnitName;
pub use version::{OtherRelease, Program, Releases, VersionRule};

/// Returns all profiles, in the order in which their units start.
pub fn all() -> impl Iterator<Item = &'static Profile> + Clone {
    profiles::ALL.iter()
}

/// Returns the phone systems that come as containers.
pub fn bundles() -> impl Iterator<Item = &'static Bundle> {
    profiles::BUNDLES.iter()
}

/// Returns the directories in which each host keeps its own licences.
pub fn licence_directories() -> impl Iterator<Item = &'static str> {
    let licences = all().flat_map(|profile| profile.ties.licences);
    licences.map(|licences| licences.local)
}

/// Returns the settings that should follow their server.
pub fn carried_settings() -> impl Iterator<Item = &'static str> {
    let settings = all().flat_map(|profile| profile.carried_settings);
    settings.map(|(path, _)| *path)
}

/// Whether `path` is a log that a database overwrites for each commit. All profiles count, because
/// a database in a container has no unit.
#[must_use]
pub fn is_commit_log(path: &str) -> bool {
    let mut starts = all().flat_map(|profile| profile.commit_logs);
    starts.any(|start| {
        let parts = path.rsplit_once(start);
        parts.is_some_and(|(dir, rest)| dir.ends_with('/') && !rest.contains('/'))
    })
}

/// Returns the names of files that show a database in their directory.
pub fn database_marks() -> impl Iterator<Item = &'static str> {
    all().flat_map(|profile| profile.database_marks).copied()
}

/// Returns the names of files that show a database whose pages a hole can tear for good.
pub fn large_page_marks() -> impl Iterator<Item = &'static str> {
    all().flat_map(|profile| profile.large_page_marks).copied()
}

/// Returns the profiles of the phone servers.
pub fn phones() -> impl Iterator<Item = &'static Phone> {
    all().filter_map(|profile| profile.phone.as_ref())
}

/// Returns the servers that can have `unit` as their main unit. [`choose`] decides between several.
pub fn candidates(unit: &str) -> impl Iterator<Item = &'static Profile> + Clone {
    all().filter(move |profile| profile.has_unit(unit))
}

/// Returns the [`candidates`] of all `units`, each once.
pub fn among(units: &[String]) -> impl Iterator<Item = &'static Profile> {
    all().filter(|profile| units.iter().any(|unit| profile.has_unit(unit)))
}

/// Like [`among`], but a unit also counts if it has one of the [`Pooled::unit_prefixes`].
pub fn related_to(units: &[String]) -> impl Iterator<Item = &'static Profile> {
    all().filter(|profile| {
        let mut units = units.iter();
        units.any(|unit| profile.has_unit(unit) || profile.has_prefix_of(unit))
    })
}

/// Returns the server that runs as `unit`. `started` is the file name of the unit's program. If that
/// is a script or a shell, the first candidate whose program is installed counts.
pub fn choose(
    unit: &str,
    started: &str,
    is_installed: impl Fn(&str) -> bool,
) -> Option<&'static Profile> {
    let with_program = |fits: &dyn Fn(&str) -> bool| {
        candidates(unit).find(|profile| profile.programs.iter().any(|own| fits(own.name)))
    };
    with_program(&|name| name == started)
        .or_else(|| with_program(&is_installed))
        .or_else(|| candidates(unit).next())
}

/// Whether both are fixed names of one server's unit.
#[must_use]
pub fn are_aliases(one: &str, other: &str) -> bool {
    all().any(|profile| {
        [one, other].iter().all(|unit| {
            let mut names = profile.units.iter();
            names.any(|name| matches!(name, UnitName::Exact(own) if own == unit))
        })
    })
}

/// Whether `unit` is one of the [`FrontEnd::workers`] of a server among `units`.
#[must_use]
pub fn is_worker(unit: &str, units: &[String]) -> bool {
    let mut front_ends = among(units).flat_map(|profile| &profile.front_end);
    front_ends.any(|front_end| front_end.workers.contains(&unit))
}

/// Returns the unit of the server that can continue its calls after a failover.
#[must_use]
pub fn recovering_unit(units: &[String]) -> Option<&String> {
    let mut units = units.iter();
    units.find(|unit| candidates(unit).any(Profile::can_recover_calls))
}

/// Returns the program with this name or path, and its server.
#[must_use]
pub fn program(path: &str) -> Option<(&'static Profile, &'static Program)> {
    all().find_map(|profile| {
        let mut programs = profile.programs.iter();
        Some((profile, programs.find(|own| own.name == file_name(path))?))
    })
}

/// Returns the rule for the account that runs the program with this name or path.
#[must_use]
pub fn runner(path: &str) -> Option<(&'static Account, &'static Runner)> {
    all().find_map(|profile| {
        let account = profile.account.as_ref()?;
        let mut runners = account.runners.iter();
        let runner = runners.find(|runner| runner.programs.contains(&file_name(path)))?;
        Some((account, runner))
    })
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
