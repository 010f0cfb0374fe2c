//! Finds the servers among a service's units, and their directories on this host.

pub mod places;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use repl_base::system::mutex::lock;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::manager::host::units::server_of;
use servers::Profile;

/// How long the server of a unit is remembered, so that an audit rarely starts `systemctl`.
const CHOICE_LIFETIME: Duration = Duration::from_secs(300);

/// Returns the directories that the service binds from its volumes.
pub fn bound_directories(service: &ServiceConfig) -> impl Iterator<Item = &PathBuf> {
    service.mounts.iter().flat_map(|mount| &mount.directories)
}

/// Returns the bound directories and the mount points.
pub fn roots(service: &ServiceConfig) -> impl Iterator<Item = &PathBuf> {
    let mounts = service.mounts.iter();
    mounts.flat_map(|mount| mount.directories.iter().chain([&mount.point]))
}

/// Returns the usual directories of the recognised systems among `units`.
pub fn native_directories(units: &[String]) -> Vec<PathBuf> {
    let all = servers::among(units).flat_map(|profile| profile.directories);
    all.map(PathBuf::from).collect()
}

/// Returns the directories with the PJSIP settings of the servers among `units`.
pub fn pjsip_directories(units: &[String]) -> impl Iterator<Item = &'static Path> {
    let phones = servers::among(units).flat_map(|profile| &profile.phone);
    phones
        .filter_map(|phone| phone.pjsip_directory)
        .map(Path::new)
}

/// Returns the server whose main unit is `unit`, or the reason why that is unknown.
pub fn of_unit(unit: &str) -> Result<Option<&'static Profile>, String> {
    type Choice = (Instant, Option<&'static Profile>);
    static KNOWN: Mutex<BTreeMap<String, Choice>> = Mutex::new(BTreeMap::new());
    if let Some(&(at, profile)) = lock(&KNOWN).get(unit)
        && at.elapsed() < CHOICE_LIFETIME
    {
        return Ok(profile);
    }
    let profile = server_of(unit)?.map(|server| server.profile);
    lock(&KNOWN).insert(unit.to_owned(), (Instant::now(), profile));
    Ok(profile)
}

/// Returns the servers whose main unit is one of `units`, each once.
pub fn of_units(units: &[String]) -> Result<Vec<&'static Profile>, String> {
    let mut names = Vec::new();
    for unit in units {
        names.extend(of_unit(unit)?.map(|profile| profile.name));
    }
    Ok(servers::all()
        .filter(|profile| names.contains(&profile.name))
        .collect())
}

/// Returns the other units that would start the server of `unit`.
pub fn starters(unit: &str) -> Vec<String> {
    let names = servers::candidates(unit).flat_map(|profile| profile.starters);
    names.map(|name| (*name).to_owned()).collect()
}

/// Returns the servers' names, each with a directory from its settings. Without `is_mounted`, reads
/// only the settings that are not on the volume.
pub(crate) fn configured_directories(
    units: &[String],
    is_mounted: bool,
) -> Result<Vec<(String, PathBuf)>, String> {
    let mut found = Vec::new();
    for profile in of_units(units)? {
        if is_mounted || profile.places.are_settings_local {
            let named = places::configured(profile);
            if !named.unknown.is_empty() {
                return Err(named.unknown.join("; "));
            }
            let dirs = named
                .directories
                .into_iter()
                .filter(|dir| places::may_move(dir));
            found.extend(dirs.map(|dir| (profile.name.to_owned(), dir)));
        }
    }
    Ok(found)
}

/// Returns the servers' names, each with a place that its package leaves for a site's own files.
pub(crate) fn own_file_directories(units: &[String]) -> Vec<(String, PathBuf)> {
    let of_server = |profile: &'static Profile| {
        let own = profile
            .directories
            .iter()
            .filter(|dir| dir.starts_with("/usr/"));
        own.map(|dir| (profile.name.to_owned(), dir.into()))
    };
    servers::among(units).flat_map(of_server).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_instance_has_the_starters_of_its_template() {
        assert_eq!(
            super::starters("postgresql@15-main.service"),
            ["postgresql.service"]
        );
    }
}
