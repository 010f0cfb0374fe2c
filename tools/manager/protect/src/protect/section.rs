//! Writes the text of `[service]` from the options and the recognised systems.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::anchor::{self, Anchor};
use repl_base::system::paths::real;
use repl_cluster::config::Config;
use repl_cluster::manager::config::service::{ServiceConfig, VirtualAddress, full_unit_name};
use repl_service::files::class::is_below;
use repl_service::files::lists;
use repl_service::protocols;
use repl_service::systems::bound_directories;
use servers::Joins;
use toml::Value;

use super::args::Options;
use super::installed::{Installed, System};
use super::{containers, gateways, provider};

/// The value of `--address` and `--probe` that leaves the key out.
const NONE: &str = "none";

fn text_of(path: &Path) -> Result<Value, Failure> {
    let not_text = || usage!("{path:?} is not UTF-8: rename it");
    path.to_str().map(Value::from).ok_or_else(not_text)
}

fn addresses(options: &Options) -> Result<Vec<VirtualAddress>, Failure> {
    let parse = |text: &String| {
        text.trim()
            .parse()
            .map_err(|why| usage!("--address {text:?} {why}"))
    };
    options
        .address
        .iter()
        .filter(|text| *text != NONE)
        .map(parse)
        .collect()
}

/// Removes the systems, units and directories that `--omit` names.
fn omit(installed: &mut Installed, names: &[String]) -> Result<(), Failure> {
    let count = |all: &[System]| -> usize {
        all.iter()
            .map(|s| s.units.len() + s.directories.len())
            .sum()
    };
    for name in names {
        let (unit, path) = (installed.unit(name), real(name.as_ref()));
        let (before, systems) = (count(&installed.systems), &mut installed.systems);
        for system in systems.iter_mut() {
            system.units.retain(|other| *other != unit);
            system
                .directories
                .retain(|other| !name.contains('/') || real(other) != path);
        }
        if count(systems) == before {
            return Err(usage!(
                "--omit {name:?} is no unit or directory of the plan, which --dry-run shows"
            ));
        }
    }
    // Workers are of no use without their server.
    installed.systems.retain(|system| {
        let workers = system
            .profile
            .front_end
            .as_ref()
            .map_or(&[][..], |own| own.workers);
        system
            .units
            .iter()
            .any(|unit| !workers.contains(&unit.as_str()))
    });
    Ok(())
}

/// Resolves the links of a directory. Refuses another account's link to a directory of root.
fn target(dir: &Path) -> Result<PathBuf, Failure> {
    let target = real(dir);
    match anchor::obstacle(dir) {
        Some(link) if Anchor::open(&target).is_ok_and(|target| target.is_closed()) => Err(failed!(
            "another account can change {link:?}, which leads to root's {target:?}: remove \
             that link, or name its target"
        )),
        _ => Ok(target),
    }
}

/// Links are resolved, because a bind mount follows them.
fn directories(options: &Options, systems: &[System]) -> Result<Vec<PathBuf>, Failure> {
    let mut all = Vec::new();
    for system in systems {
        let before = all.len();
        all.extend(system.directories.iter().filter(|dir| dir.is_dir()));
        if all.len() == before && options.directory.is_empty() {
            return Err(usage!(
                "{} has none of its usual directories: name them with --directory, or add --omit \
                 {}",
                system.profile.name,
                system.units[0]
            ));
        }
    }
    all.extend(&options.directory);
    let mut outer: Vec<PathBuf> = Vec::new();
    for dir in all {
        let dir = target(dir)?;
        if !outer.iter().any(|other| dir.starts_with(other)) {
            outer.retain(|other| !other.starts_with(&dir));
            outer.push(dir);
        }
    }
    Ok(outer)
}

/// Returns the paths that lead to their directories through a symbolic link.
fn links(options: &Options, systems: &[System]) -> Vec<PathBuf> {
    let all = systems
        .iter()
        .flat_map(|system| &system.directories)
        .chain(&options.directory);
    let is_plain = |dir: &&PathBuf| dir.is_absolute() && dir.iter().all(|part| part != "..");
    let mut links = Vec::from_iter(
        all.filter(is_plain)
            .filter(|dir| real(dir) != **dir)
            .cloned(),
    );
    links.sort();
    links.dedup();
    links
}

/// Returns the paths that the operator leaves on each host.
pub(super) fn local(options: &Options) -> Vec<PathBuf> {
    let omitted = options
        .omit
        .iter()
        .filter(|name| name.contains('/'))
        .map(Path::new);
    options
        .local
        .iter()
        .map(PathBuf::as_path)
        .chain(omitted)
        .map(real)
        .collect()
}

/// Returns the units in the order of their start. The `named` ones come last, except those that
/// only make a known server move.
fn units(installed: &Installed, named: &[String]) -> Vec<String> {
    let systems = || installed.systems.iter();
    let mut units = Vec::from_iter(systems().flat_map(|system| system.units.clone()));
    for unit in named.iter().map(|name| installed.unit(name)) {
        if !systems().any(|own| own.profile.joins == Joins::IfNamed && own.units.contains(&unit)) {
            units.retain(|other| *other != unit);
            units.push(unit);
        }
    }
    units
}

/// Returns a new section. The config's parser checks its values afterwards.
///
/// `mounted` has the volumes that the admin has mounted, each with its mount point.
pub(super) fn compose(
    config: &Config,
    options: &Options,
    mut installed: Installed,
    mounted: &[(String, PathBuf)],
) -> Result<String, Failure> {
    let has_provider = provider::check_option(options)?;
    if options.address.is_empty() && !has_provider {
        return Err(usage!(
            "no host is protected yet: on the host that has the phone system's data, name the \
             phones' virtual address, as in --address 192.0.2.10/24, or give --address none"
        ));
    }
    let addresses = addresses(options)?;
    let running = containers::running();
    let mut omitted = options.omit.clone();
    omitted.retain(|name| {
        !running
            .iter()
            .any(|container| containers::has_part(container, name))
    });
    omit(&mut installed, &omitted)?;
    let mut units = units(&installed, &options.unit);
    let systems = installed.systems;
    let phone = systems
        .iter()
        .find_map(|system| system.profile.phone.as_ref());
    let ip = addresses.first().map(|address| address.ip);
    // Behind a provider's NAT, loopback is the only address that all hosts have.
    let ip = ip.or(has_provider.then_some(Ipv4Addr::LOCALHOST.into()));
    let found = containers::select(
        running,
        options,
        ip,
        &units,
        &directories(options, &systems)?,
    )?;
    if systems.iter().all(|system| system.profile.is_database)
        && options.unit.is_empty()
        && found.units.is_empty()
        && (systems.is_empty() || mounted.is_empty())
    {
        return Err(usage!(
            "no known phone system is installed on this host: install one, or name yours with \
             --unit and --directory, or with --container"
        ));
    }
    units.retain(|unit| !found.units.contains(unit));
    units.extend(found.units);
    let named = Options {
        directory: [options.directory.clone(), found.directories].concat(),
        ..Options::default()
    };
    let first = config.volumes.iter().find(|volume| !volume.read_only);
    let volume = options
        .volume
        .clone()
        .or(mounted.first().map(|(name, _)| name.clone()))
        .or(first.map(|volume| volume.name.clone()));
    let present = mounted
        .iter()
        .find(|(name, _)| Some(name) == volume.as_ref());
    let present = present.map(|(_, point)| point);
    let point = options
        .mount
        .clone()
        .or(present.cloned())
        .unwrap_or_else(|| real("/srv".as_ref()).join(&config.resource));
    let mount = toml::Table::from_iter([(volume.unwrap_or_default(), text_of(&target(&point)?)?)]);

    let mut text = "[service]\n".to_owned();
    match Vec::from_iter(addresses.iter().map(ToString::to_string)) {
        list if list.is_empty() => {}
        list if list.len() == 1 => text += &format!("address = \"{}\"\n", list[0]),
        list => text += &format!("address = {}\n", Value::from(list)),
    }
    if !addresses.is_empty() {
        text += "send_from_address = true\n";
    }
    text += &format!("mount = {}\ndirectories = [\n", Value::from(mount));
    let is_on_volume = |dir: &PathBuf| present.is_some_and(|point| dir.starts_with(point));
    for directory in directories(&named, &systems)?
        .into_iter()
        .filter(|dir| !is_on_volume(dir))
    {
        text += &format!("    {},\n", text_of(&directory)?);
    }
    text += &format!("]\nunits = {}\n", Value::from(units));
    for (key, paths) in [
        ("links", links(&named, &systems)),
        ("local", local(options)),
    ] {
        if !paths.is_empty() {
            let values: Result<Vec<_>, _> = paths.iter().map(|path| text_of(path)).collect();
            text += &format!("{key} = {}\n", Value::from(values?));
        }
    }
    let probe = options
        .probe
        .clone()
        .or_else(|| Some(protocols::default_probe(phone?, ip?)))
        .or(found.probe);
    for (key, value) in [
        ("probe", &probe.filter(|probe| probe != NONE)),
        ("calls", &phone.map(|phone| phone.key.to_owned())),
        ("interface", &options.interface),
        ("provider", &options.provider),
        ("prefer", &options.prefer),
    ] {
        text.extend(
            value
                .as_deref()
                .map(|value| format!("{key} = {}\n", Value::from(value))),
        );
    }
    Ok(text)
}

/// Refuses options that contradict an existing section. Those of a repeated command agree with it.
pub(super) fn check_agrees(
    options: &Options,
    service: &ServiceConfig,
    host: &str,
) -> Result<(), Failure> {
    let mounts = || service.mounts.iter();
    let has_unit = |name: &String| {
        let unit = full_unit_name(name);
        service
            .units
            .iter()
            .any(|own| *own == unit || servers::are_aliases(own, &unit))
    };
    let has_dir = |dir: &Path| bound_directories(service).any(|d| real(dir).starts_with(d));
    let is_used = |name: &String| has_unit(name) || name.contains('/') && has_dir(name.as_ref());
    let same = |given: &Option<String>, own| given.is_none() || given == own;
    let agreements = [
        (
            "address",
            options.address.is_empty() || addresses(options)? == service.addresses,
        ),
        ("interface", same(&options.interface, &service.interface)),
        (
            "provider",
            options.provider.is_none() || provider::of(options)? == service.provider,
        ),
        ("prefer", same(&options.prefer, &service.prefer)),
        ("gateway", gateways::agree(&options.gateway, service)?),
        (
            "probe",
            options
                .probe
                .iter()
                .all(|probe| probe.parse().ok() == service.probe),
        ),
        (
            "directory",
            options.directory.iter().all(|dir| has_dir(dir)),
        ),
        ("unit", options.unit.iter().all(has_unit)),
        (
            "container",
            containers::are_listed(&options.container, &service.units),
        ),
        (
            "local",
            options
                .local
                .iter()
                .all(|path| service.local.contains(&real(path))),
        ),
        (
            "carry",
            lists::to_carry(&options.carry)?
                .iter()
                .all(|path| is_below(path, &service.carry)),
        ),
        ("omit", !options.omit.iter().any(is_used)),
        (
            "volume",
            options
                .volume
                .iter()
                .all(|name| mounts().any(|m| m.volume == *name)),
        ),
        (
            "mount",
            options
                .mount
                .iter()
                .all(|dir| mounts().any(|m| m.point == real(dir))),
        ),
    ];
    match agreements.iter().find(|(_, agrees)| !agrees) {
        Some(("carry", _)) => Err(usage!(
            "the service is protected already: leave out --carry, and run replctl files carry on \
             the active host"
        )),
        Some((option, _)) => Err(usage!(
            "--{option} differs from the [service] that {host} has already: leave the option \
             out. To change the service, edit the config, or begin anew after --revert"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_resolved_and_inner_directories_are_covered_by_the_outer_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| real(dir.path()).join(name);
        std::fs::create_dir_all(path("spool/in")).unwrap();
        std::os::unix::fs::symlink("spool", path("link")).unwrap();
        let options = Options {
            directory: ["spool/in", "link", "spool", "spool2"].map(path).into(),
            ..Options::default()
        };
        assert_eq!(
            directories(&options, &[]).unwrap(),
            ["spool", "spool2"].map(path)
        );
    }

    #[test]
    fn the_text_of_an_option_stays_one_value() {
        let odd = "command:/bin/x \"a\\b\" '\nprefer = 'x'";
        let options = Options {
            address: vec![NONE.into()],
            unit: vec!["own".into()],
            probe: Some(odd.into()),
            ..Options::default()
        };
        let text = compose(
            &repl_testing::Site::new("a").config,
            &options,
            Installed::default(),
            &[],
        );
        let table: toml::Table = text.unwrap().parse().unwrap();
        assert_eq!(table["service"]["probe"].as_str(), Some(odd));
        assert_eq!(table["service"].get("address"), None);
    }
}
