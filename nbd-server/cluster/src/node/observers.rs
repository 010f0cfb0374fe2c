//! The observers of this host's facts. Each may block, and none touches a volume.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Serialize;

use super::attached::observe_used;
use super::{needs, pacemaker, room};
use crate::admin::facts::pacemaker::{NoView, View};
use crate::admin::facts::topics::{self, ConfigFile, Loaded, Supervisor};
use crate::admin::facts::{self, Facts, Seen, Topic, encode};
use crate::config::history::History;
use crate::config::{Config, Node, compare};
use crate::host::memo::Memo;
use crate::host::threads::lock;
use crate::host::{bounded, fstab, lossy, mount_table};
use crate::manager::admin::containers::{self, Containers};
use crate::manager::admin::service::ServiceReport;
use crate::manager::config::service::ServiceConfig;
use crate::manager::node::protection;
use crate::manager::node::software::{List, Question, helper};

/// The directory in which `systemctl enable` puts our units.
const ENABLED_DIR: &str = "/etc/systemd/system/multi-user.target.wants";

type Look = Box<dyn FnMut(&Config, &Node) -> Seen + Send>;

pub struct Observer {
    pub topic: &'static str,
    pub period: Duration,
    /// Gets the config with which the node runs.
    pub look: Look,
}

pub fn all() -> Vec<Observer> {
    let mut parsed = Memo::default();
    // The needs and risks of Pacemaker's resources outlast a view, which is often late.
    let latest = Arc::new(Mutex::new(View::default()));
    let [for_needs, for_risks] = [(); 2].map(|()| Arc::clone(&latest));
    vec![
        observer(&topics::CONFIG_FILE, move |config, node| {
            config_file(config, node, &mut parsed)
        }),
        observer(&topics::NOT_ENABLED, |config, _| {
            not_enabled(ENABLED_DIR.as_ref(), &config.resource)
        }),
        observer(&topics::PACEMAKER, |_, node| pacemaker::observe(node)),
        observer(&topics::PACEMAKER_VIEW, move |_, node| {
            let seen = facts::pacemaker::ask(&node.run_dir, facts::pacemaker::ANSWER_LIMIT);
            match &seen {
                Ok(view) => lock(&latest).clone_from(view),
                Err(NoView::NoResource) => *lock(&latest) = View::default(),
                Err(_) => {}
            }
            seen.map_err(String::from)
        }),
        observer(&topics::EQUIPMENT, move |config, node| {
            let known = lock(&for_needs).needs.clone();
            needs::observe(config, node, known)
        }),
        observer(&topics::RISKS, move |_, _| {
            Ok(lock(&for_risks).risks.clone().unwrap_or_default())
        }),
        observer(&topics::MOUNTS, |config, node| {
            let used = config
                .failover
                .is_none()
                .then(|| observe_used(node))
                .transpose()?;
            let used = used.iter().flatten();
            Ok(used.map(|device| device.remount(config, node)).collect())
        }),
        observer(&topics::FSTAB, |config, _| {
            let table = lossy::read("/etc/fstab").map_err(|error| error.to_string())?;
            Ok(helper_points(&table, &config.resource))
        }),
        observer(&topics::ROOM, room::outgrown),
        observer(&topics::CONTAINERS, containers),
        of_software(&topics::FILES, List::Files),
        of_software(&topics::HOST_FILES, List::HostFiles),
        of_software(&topics::MEDIA, List::Media),
        of_software(&topics::VERSIONS, List::Versions),
        of_software(&topics::SERVERS, List::Servers),
        observer(&topics::SHARES, |config, _| shares(service_of(config)?)),
    ]
}

fn observer<T: Serialize>(
    topic: &Topic<T>,
    mut look: impl FnMut(&Config, &Node) -> Seen<T> + Send + 'static,
) -> Observer {
    Observer {
        topic: topic.name,
        period: topic.period,
        look: Box::new(move |config, node| encode(look(config, node))),
    }
}

fn of_software<T>(topic: &Topic<T>, list: List) -> Observer {
    Observer {
        topic: topic.name,
        period: topic.period,
        // The fact's age shows a hang. With a time limit, hung questions would pile up.
        look: Box::new(move |config, _| {
            helper::ask(&Question::about(service_of(config)?, list), Duration::MAX)
        }),
    }
}

fn service_of(config: &Config) -> Seen<&ServiceConfig> {
    Ok(config.service.as_ref().ok_or(NOT_YET)?)
}

/// The reason for an unknown fact until its observer has run with the present config.
pub const NOT_YET: &str = "they are still being read";

/// Returns the facts that need no observer. `report` is that of the running `auto-failover`.
pub fn in_memory(config: &Config, report: Option<&ServiceReport>) -> Facts {
    let mut facts = Facts::default();
    facts.set(&topics::LOADED, Ok(Loaded::of(config)));
    facts.set(
        &topics::FOOTPRINT,
        Ok(report
            .map(|report| report.files.clone())
            .unwrap_or_default()),
    );
    facts.set(&topics::SUPERVISOR, Ok(report.map(Supervisor::of)));
    let declared = report.filter(|report| report.storage_digest.is_some());
    let offer = match declared.map(|report| &report.offer) {
        Some(Some(offer)) => Ok(offer.findings.clone()),
        Some(None) => Err("its version of auto-failover does not report them".to_owned()),
        None => Ok(Vec::new()),
    };
    facts.set(&topics::OFFER, offer);
    let hardware = report.map(|report| report.hardware.clone());
    facts.set(&topics::HARDWARE, Ok(hardware.unwrap_or_default()));
    facts
}

/// Runs all observers once, for a host whose `repld` is stopped.
#[must_use]
pub fn observe(config: &Config, node: &Node) -> Facts {
    let mut facts = in_memory(config, None);
    for mut observer in all() {
        facts.insert(
            observer.topic,
            Duration::ZERO,
            (observer.look)(config, node),
        );
    }
    facts
}

/// A valid config, with the checksums of its sections and of the keys of `[service]`.
type Parsed = Option<(Config, [BTreeMap<String, u32>; 2])>;

fn config_file(runs: &Config, node: &Node, parsed: &mut Memo<String, Parsed>) -> Seen<ConfigFile> {
    // The node reports the details as `no-restart`.
    const INVALID: &str = "its config file is missing or not valid";
    let text = Config::read(&runs.file)
        .ok()
        .and_then(|bytes| Config::text(&bytes))
        .ok_or(INVALID)?;
    let parsed = parsed.get(text, |text| {
        let sums = [compare::checksums(text), compare::service_checksums(text)];
        Some((Config::parse(&runs.file, text).ok()?, sums))
    });
    let (file, [sections, service_keys]) = parsed.as_ref().ok_or(INVALID)?;
    let record = protection::stored(node)
        .map_err(|error| format!("cannot read the record of protect: {error}"))?;
    Ok(ConfigFile {
        history: History::load(&runs.file),
        sections: sections.clone(),
        service_keys: service_keys.clone(),
        not_loaded: protection::not_loaded(file, &node.name),
        storage_digest: file.service.as_ref().map(ServiceConfig::storage_digest),
        step: record.step,
        reverted_at: record.reverted_at,
        protected_in_epoch: record.protected_in_epoch,
        left_in_epoch: record.left_in_epoch,
    })
}

fn containers(config: &Config, node: &Node) -> Seen<Containers> {
    let mut units = config.service.iter().flat_map(|service| &service.units);
    if !units.any(|unit| containers::is_unit(unit)) {
        return Err("its config lists none".to_owned());
    }
    let bytes = bounded::read(containers::path(&node.run_dir)).unwrap_or_default();
    serde_json::from_slice(&bytes).map_err(|_| "its auto-failover has not reported them")?
}

fn not_enabled(dir: &Path, resource: &str) -> Seen<Vec<String>> {
    let unit = |name| format!("{name}@{resource}.service");
    let is_enabled = |name| match dir.join(unit(name)).symlink_metadata() {
        Ok(file) => Ok(file.is_symlink()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(format!("cannot read {}: {error}", dir.display())),
    };
    let is_missing = is_enabled("repld")? && !is_enabled("replicator-failover")?;
    Ok(Vec::from_iter(
        is_missing.then(|| unit("replicator-failover")),
    ))
}

fn helper_points(table: &str, resource: &str) -> Vec<String> {
    let is_ours = |line: &fstab::Line<'_>| {
        line.kind == "replicator" && line.source.split('/').next() == Some(resource)
    };
    let point = |line: fstab::Line<'_>| mount_table::unescape(line.point).display().to_string();
    fstab::lines(table).filter(is_ours).map(point).collect()
}

fn shares(service: &ServiceConfig) -> Seen<BTreeSet<String>> {
    let table = mount_table::read().map_err(|error| format!("cannot read the mounts: {error}"))?;
    Ok(shares_in(&table, service))
}

fn shares_in(table: &str, service: &ServiceConfig) -> BTreeSet<String> {
    let is_compared = |point: &Path| {
        let mut dirs = service.mounts.iter().flat_map(|mount| &mount.directories);
        dirs.any(|dir| point.starts_with(dir) && point != dir)
            && !service.local.iter().any(|dir| point.starts_with(dir))
    };
    let mounts = mount_table::parse(table).into_iter();
    let shares = mounts.filter(|mount| mount.has_server() && is_compared(&mount.point));
    shares
        .map(|mount| mount.point.display().to_string())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shares_inside_the_directories_are_facts() {
        let section = "[service]\nmount = { db = '/srv/pbx' }\ndirectories = ['/spool']\nlocal = ['/spool/own']\n";
        let config = crate::fixtures::Site::new("a").with(section);
        let mounts = [
            ("/spool/calls", "nfs4"),
            ("/spool/tmp", "tmpfs"),
            ("/spool/own", "cifs"),
            ("/spool", "nfs"),
            ("/home", "nfs"),
        ];
        let table =
            mounts.map(|(point, kind)| format!("2 1 0:9 / {point} rw - {kind} nas:/x rw\n"));
        let found = shares_in(&table.concat(), &config.service.unwrap());
        assert_eq!(Vec::from_iter(found), ["/spool/calls"]);
    }

    #[test]
    fn only_the_lines_for_the_helper_and_this_resource_give_mount_points() {
        let table = "pbx/db /srv/a\\040b replicator\nrec/db /b replicator\npbx/db /c zfs";
        assert_eq!(helper_points(table, "pbx"), ["/srv/a b"]);
    }

    #[test]
    fn the_enabled_units_are_unknown_if_their_directory_cannot_be_read() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("wants");
        assert_eq!(not_enabled(&dir, "pbx"), Ok(Vec::new()));
        std::os::unix::fs::symlink(&dir, &dir).unwrap();
        assert!(not_enabled(&dir, "pbx").is_err());
    }
}
