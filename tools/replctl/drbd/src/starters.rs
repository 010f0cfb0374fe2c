//! All that starts DRBD on a host, or promotes it, without the operator.
//!
//! A move disables DRBD's [`boot`] units, and the way back enables them again. The operator has to
//! remove any other starter, because it also runs the service or has other users. Pacemaker has its
//! own module. DRBD's udev rules, and the units that they start, bring no resource up.

pub(super) mod boot;
pub(super) mod reactor;

use std::collections::BTreeMap;
use std::path::Path;

use repl_base::Failure;
use repl_base::system::paths::{below, paths_in, text_or_empty};
use repl_base::system::systemd::{self, Property};
use repl_base::system::tree::cannot;
use repl_cluster::admin::{Code, Problem};
use repl_cluster::config::Node;
use repl_cluster::host::fstab;
use repl_cluster::host::shell::quoted;
use repl_cluster::node::mounts::unescape;

use super::Resource;
use super::migration::{Actions, Migration};
use super::service::{self, Side, Sources};

const MOUNT_UNIT_DIRS: [&str; 3] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
];
/// With one of these options, systemd mounts a line of fstab despite `noauto`.
const AUTOMATIC: [&str; 3] = [
    "x-systemd.automount",
    "x-systemd.wanted-by",
    "x-systemd.required-by",
];
/// The target that promotes DRBD, and to which drbd-reactor adds the service.
const SERVICES: &str = "drbd-services@.target";
const AT_BOOT: &str = "at boot, which would bypass repld or stop the boot";
const SATELLITE: &str = "linstor-satellite.service";

/// The questions to systemd.
pub(super) trait Units {
    fn is_enabled(&self, unit: &str) -> Result<bool, Failure>;
    fn is_active(&self, unit: &str) -> Result<bool, Failure>;
    /// Returns the units that these properties of `unit` list.
    fn related(&self, unit: &str, properties: &[Property]) -> Result<Vec<String>, Failure>;
}

/// This host's systemd.
pub(super) struct Systemd;

impl Units for Systemd {
    fn is_enabled(&self, unit: &str) -> Result<bool, Failure> {
        // `is-enabled` also succeeds for a unit that cannot be enabled, so its output decides.
        let is_fixed = |state: String| {
            ["static", "indirect", "generated", "transient", "alias"].contains(&state.trim())
        };
        Ok(systemd::unit_is("is-enabled", unit)?
            && !systemd::ask(&["is-enabled"], unit).is_ok_and(is_fixed))
    }

    fn is_active(&self, unit: &str) -> Result<bool, Failure> {
        systemd::unit_is("is-active", unit)
    }

    fn related(&self, unit: &str, properties: &[Property]) -> Result<Vec<String>, Failure> {
        if !systemd::is_present() {
            return Ok(Vec::new());
        }
        let shown = systemd::unit(properties, unit)?;
        Ok(properties
            .iter()
            .flat_map(|name| shown.units(*name))
            .collect())
    }
}

/// Returns the instance of a template, such as `drbd@.target`, for a resource. The name is escaped
/// as `systemd-escape` does it.
fn instance(template: &str, resource: &str) -> String {
    let escape = |(index, byte): (usize, u8)| match byte {
        b'.' if index > 0 => ".".to_owned(),
        b':' | b'_' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    let name = String::from_iter(resource.bytes().enumerate().map(escape));
    template.replace('@', &format!("@{name}"))
}

/// Returns the instances of a template that name a resource. DRBD's units read `pbx-data` as
/// `pbx/data`, but an admin may have enabled that spelling too.
fn instances(template: &str, resource: &str) -> Vec<String> {
    let mut units = vec![instance(template, resource)];
    let plain = template.replace('@', &format!("@{resource}"));
    let is_valid = resource
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    units.extend((is_valid && plain != units[0]).then_some(plain));
    units
}

fn starter(text: String) -> Problem {
    Problem::failure(Code::DrbdMove, text)
}

/// A host, as far as its starters depend on it.
pub(super) struct Search<'a> {
    pub(super) root: &'a Path,
    pub(super) units: &'a dyn Units,
    pub(super) resource: &'a str,
    pub(super) sources: &'a Sources<'a>,
    /// The directories on which the volumes are mounted now.
    pub(super) targets: Vec<String>,
    /// The units of `--service`.
    pub(super) service: &'a [String],
}

impl<'a> Search<'a> {
    pub(super) fn here(resource: &'a str, sources: &'a Sources<'a>) -> Self {
        Self {
            root: Path::new("/"),
            units: &Systemd,
            resource,
            sources,
            targets: Vec::new(),
            service: &[],
        }
    }

    /// Returns each starter that the operator has to remove.
    pub(super) fn obstacles(&self) -> Result<Vec<Problem>, Failure> {
        let mut found = self.reactor()?;
        // Otherwise the units of drbd-reactor would all be named again.
        if found.is_empty() {
            found = self.dependent_units()?;
        }
        found.extend(self.managers()?);
        found.extend(self.fstab()?);
        found.extend(self.mount_units()?);
        Ok(found)
    }

    fn text(&self, file: impl AsRef<Path>) -> Result<String, Failure> {
        let file = below(self.root, file.as_ref());
        text_or_empty(&file).map_err(cannot("read", &file))
    }

    fn reactor(&self) -> Result<Vec<Problem>, Failure> {
        let (name, mut found) = (self.resource, Vec::new());
        found.extend(reactor::promoter(self.root, name)?.map(|promoter| {
            starter(format!("drbd-reactor runs the service of {name}")).fix(format!(
                "on every host, last on DRBD's Primary, {}. The service keeps running",
                promoter.removal()
            ))
        }));
        found.extend(
            reactor::removal_of_drop_ins(self.root, name)?.map(|command| {
                starter("drbd-reactor's drop-ins make the service start DRBD".to_owned()).fix(
                    format!("once its promoter is disabled, run `{command}` on every host"),
                )
            }),
        );
        let target = instance(SERVICES, name);
        if found.is_empty() && self.units.is_active(&target)? {
            // Without its drop-ins the target has only DRBD's promotion, and the switch stops it.
            let needed = self.units.related(
                &target,
                &[Property::BindsTo, Property::Requires, Property::Wants],
            )?;
            if needed.is_empty() || !needed.iter().all(|unit| unit.starts_with("drbd")) {
                let text =
                    format!("{target} runs the service of {name}, for drbd-reactor or by itself");
                found.push(starter(text).fix(format!(
                    "on every host, remove the service's units from the files that `systemctl cat \
                     {}` shows, and run `systemctl daemon-reload`",
                    quoted(&target)
                )));
            }
        }
        Ok(found)
    }

    /// Finds the units that promote DRBD, and those that would start it again as a dependency.
    fn dependent_units(&self) -> Result<Vec<Problem>, Failure> {
        let name = self.resource;
        let templates = [
            "drbd@.target",
            "drbd@.service",
            "drbd-promote@.service",
            SERVICES,
            "drbd-wait-promotable@.service",
        ];
        let own = Vec::from_iter(
            templates
                .iter()
                .flat_map(|template| instances(template, name)),
        );
        let mut found = Vec::new();
        let disable =
            |unit: &str| format!("run `systemctl disable {}` on every host", quoted(unit));
        for template in &templates[1..4] {
            for unit in instances(template, name) {
                if self.units.is_enabled(&unit)? {
                    found.push(starter(format!("{unit} starts DRBD at boot")).fix(disable(&unit)));
                }
            }
        }
        let lvchange = instance("drbd-lvchange@.service", name);
        if self.units.is_enabled(&lvchange)? {
            found.push(
                starter(format!(
                    "{lvchange} activates the disks only together with DRBD"
                ))
                .fix(format!(
                    "let LVM activate them at boot, and {}",
                    disable(&lvchange)
                )),
            );
        }
        let mut pairs = BTreeMap::new();
        for unit in &own {
            let users = self.units.related(
                unit,
                &[Property::RequiredBy, Property::BoundBy, Property::WantedBy],
            )?;
            // These two kinds are DRBD's own units, and the target that wants each enabled unit.
            let users = users
                .into_iter()
                .filter(|user| !user.starts_with("drbd") && user != "multi-user.target");
            pairs.extend(users.map(|user| (user, unit.clone())));
        }
        // systemd lists only the users that it has in memory, which a stopped unit may not be.
        for user in self.service {
            let needs = [
                Property::Requires,
                Property::Requisite,
                Property::BindsTo,
                Property::Wants,
            ];
            let needed = self.units.related(user, &needs)?.into_iter();
            pairs.extend(
                needed
                    .filter(|unit| own.contains(unit))
                    .map(|unit| (user.clone(), unit)),
            );
        }
        found.extend(pairs.into_iter().map(|(user, unit)| {
            starter(format!(
                "{user} depends on {unit}, and would start DRBD again"
            ))
            .fix(format!(
                "on every host, remove that dependency from the files that `systemctl cat {}` \
                 shows, and run `systemctl daemon-reload`",
                quoted(&user)
            ))
        }));
        Ok(found)
    }

    /// Finds LINSTOR and Heartbeat.
    fn managers(&self) -> Result<Vec<Problem>, Failure> {
        let (name, mut found) = (self.resource, Vec::new());
        if !self
            .text(format!("/var/lib/linstor.d/{name}.res"))?
            .is_empty()
            && (self.units.is_active(SATELLITE)? || self.units.is_enabled(SATELLITE)?)
        {
            found.push(
                starter(format!("LINSTOR would set {name} up again")).fix(format!(
                    "run `systemctl disable --now {SATELLITE}` on every host"
                )),
            );
        }
        let names_it =
            |word: &str| word == "drbddisk" || word.strip_prefix("drbddisk::") == Some(name);
        let heartbeat = self.text("/etc/ha.d/haresources")?;
        if settings(&heartbeat)
            .flat_map(str::split_whitespace)
            .any(names_it)
        {
            found.push(starter(format!("Heartbeat promotes {name}")).fix(
                "remove its line from /etc/ha.d/haresources on every host, and restart Heartbeat",
            ));
        }
        Ok(found)
    }

    fn is_ours(&self, source: &str, dir: &Path) -> bool {
        self.sources.contains(source) || self.targets.iter().any(|target| Path::new(target) == dir)
    }

    fn fstab(&self) -> Result<Vec<Problem>, Failure> {
        let obstacle = |line: fstab::Line<'_>| {
            let (source, dir, options) = (line.source, line.point, line.options);
            let has = |name: &&str| {
                options
                    .split(',')
                    .any(|o| o.split('=').next() == Some(*name))
            };
            let remedy = match AUTOMATIC.into_iter().find(has) {
                Some(option) => format!("replace the option {option} by noauto in that line"),
                None if has(&"noauto") => return None,
                None => "add the option noauto to that line".to_owned(),
            };
            self.is_ours(&unescape(source).to_string_lossy(), &unescape(dir))
                .then(|| {
                    starter(format!("/etc/fstab mounts {dir} {AT_BOOT}"))
                        .fix(format!("{remedy}, on every host"))
                })
        };
        Ok(fstab::lines(&self.text("/etc/fstab")?)
            .filter_map(obstacle)
            .collect())
    }

    fn mount_units(&self) -> Result<Vec<Problem>, Failure> {
        let dirs = MOUNT_UNIT_DIRS.map(|dir| below(self.root, dir.as_ref()));
        let files = dirs.iter().flat_map(paths_in);
        let mut found = BTreeMap::new();
        for file in files.filter(|file| file.extension().is_some_and(|end| end == "mount")) {
            let text = text_or_empty(&file).map_err(cannot("read", &file))?;
            let value = |key| fstab::unit_value(&text, key).unwrap_or_default();
            if !self.is_ours(value("What"), value("Where").as_ref()) {
                continue;
            }
            let stem = file.file_stem().unwrap_or_default().display();
            for unit in ["mount", "automount"].map(|kind| format!("{stem}.{kind}")) {
                if self.units.is_enabled(&unit)? {
                    let problem = starter(format!("{unit} mounts {} {AT_BOOT}", value("Where")));
                    let step = format!("run `systemctl disable {}` on every host", quoted(&unit));
                    found.insert(unit, problem.fix(step));
                }
            }
        }
        Ok(Vec::from_iter(found.into_values()))
    }
}

/// Returns the lines that are no comments.
fn settings(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.trim_start().starts_with('#'))
}

/// Refuses all that would start DRBD again, or use its device or the adopted disk after a reboot.
/// `service` are the units that the caller is going to start.
pub(super) fn refuse(migration: &Migration<'_>, service: &[String]) -> Result<(), Failure> {
    let (sources, mounts) = (
        Sources::of(migration),
        service::mounts(migration, Side::Drbd)?,
    );
    let search = Search {
        targets: Vec::from_iter(mounts.into_iter().map(|mount| mount.target)),
        service,
        ..Search::here(migration.name(), &sources)
    };
    match search.obstacles()? {
        found if found.is_empty() => Ok(()),
        found => Err(Failure::Failed(
            Vec::from_iter(found.iter().map(Problem::to_string)).join(". Also, "),
        )),
    }
}

/// Adds the action that stops the units which have promoted DRBD, if they are active. drbd-reactor
/// would not start them again after the way back. DRBD must be Secondary by then.
pub(super) fn stop_promotion(actions: &mut Actions, resource: &str) -> Result<(), Failure> {
    for unit in [SERVICES, "drbd-promote@.service"].map(|template| instance(template, resource)) {
        if Systemd.is_active(&unit)? {
            actions.add(format!("stop {unit}"), move |_| {
                systemd::order(&["stop", "--"], &[&unit])
            });
        }
    }
    Ok(())
}

/// Returns the obstacles on the host of `node`, which may be a witness.
pub(super) fn on_host(resource: &Resource, node: &Node) -> Result<Vec<Problem>, Failure> {
    let sources = Sources::new(&resource.name, &resource.host(node)?.disks);
    Search::here(&resource.name, &sources).obstacles()
}

#[cfg(test)]
mod tests;
