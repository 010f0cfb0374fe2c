//! Keeps the use of the mounted volumes for the status. Warns before one is full, and when its file
//! system takes no writes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use repl_cluster::admin::catalogue::mounts;
use repl_cluster::admin::file_system::FileSystem;
use repl_cluster::admin::{Problem, Role, Severity, load};
use repl_cluster::host::clock::now_ms;
use repl_cluster::host::threads::lock;
use repl_cluster::node::attached::space::{Meter, Mounted};
use repl_cluster::node::attached::{UsedDevice, freeze, watched_devices};

use crate::control::common::{Probes, Subject};

/// How often the file systems are measured.
const PERIOD: Duration = Duration::from_secs(2);
/// An older measurement is not shown. The next one must be hanging.
const LIFETIME: Duration = Duration::from_secs(30);
/// A look can fail during an unmount, so only a failure that lasts this long is reported.
const FAILURE_TIME: Duration = Duration::from_secs(10);
/// A warning ends this far below its threshold, so that a temporary file does not repeat the alert.
const MARGIN_PERCENT: u8 = 2;

type Measurement = (Instant, Vec<FileSystem>);

/// The latest measurement. The worker thread writes it, and never holds the lock while it measures.
#[derive(Debug, Default)]
pub(super) struct Space(Arc<Mutex<Option<Measurement>>>);

impl Space {
    pub(super) fn file_systems(&self) -> Vec<FileSystem> {
        let latest = lock(&self.0);
        let fresh = latest.as_ref().filter(|(at, _)| at.elapsed() < LIFETIME);
        fresh.map(|(_, all)| all.clone()).unwrap_or_default()
    }

    /// Starts the periodic measurement. No client may have been served yet.
    pub(super) fn watch(&self, probes: &Probes) {
        let latest = Arc::clone(&self.0);
        let (mut meter, mut warned, started_ms) = (Meter::default(), BTreeMap::new(), now_ms());
        let mut freezes = BTreeMap::new();
        let mut look = move |subject: &Subject| -> io::Result<Vec<Problem>> {
            let only_volume = subject.status.volumes.first().map_or("", |v| &v.name);
            let measured = meter.measure(&subject.node, only_volume)?;
            let mut findings = broken(subject, &measured, started_ms)?;
            findings.extend(frozen(subject, &measured, &mut freezes)?);
            findings.extend(full(subject, &measured, &mut warned));
            let all = measured.into_iter().map(|(_, used)| used).collect();
            *lock(&latest) = Some((Instant::now(), all));
            Ok(findings)
        };
        let (mut last, mut failing_since) = (Vec::new(), None);
        probes.start("volume-use", PERIOD, move |subject| {
            let failure = look(subject).map(|found| last = found).err();
            failing_since = (failure.as_ref()).map(|_| failing_since.unwrap_or_else(Instant::now));
            let has_lasted = failing_since.is_some_and(|since| since.elapsed() >= FAILURE_TIME);
            let unseen = failure.filter(|_| has_lasted);
            let unseen = unseen.map(|why| mounts::unseen(&subject.node.name, &why));
            last.iter().cloned().chain(unseen).collect()
        });
    }
}

/// `probes` has one for each mount's path.
fn frozen(
    subject: &Subject,
    measured: &[(Mounted, FileSystem)],
    probes: &mut BTreeMap<PathBuf, freeze::Probe>,
) -> io::Result<Vec<Problem>> {
    probes.retain(|path, _| measured.iter().any(|(mounted, _)| mounted.path == *path));
    let mut findings = Vec::new();
    for (mounted, used) in measured.iter().filter(|(mounted, _)| mounted.is_writable()) {
        let probe = probes.entry(mounted.path.clone()).or_default();
        if probe.look(&mounted.path, || mounted.is_writing(), Instant::now())? {
            findings.push(mounts::frozen(&subject.node.name, used));
        }
    }
    Ok(findings)
}

fn broken(
    Subject {
        config,
        node,
        status,
    }: &Subject,
    measured: &[(Mounted, FileSystem)],
    started_ms: u64,
) -> io::Result<Vec<Problem>> {
    let mut findings = Vec::new();
    for (mounted, used) in measured {
        // A dead device stops its file system too, and has a finding of its own.
        let is_dead = || {
            let is_it =
                |own: &UsedDevice| own.path() == mounted.device && own.is_dead(status, started_ms);
            watched_devices(node).map(|all| all.iter().any(is_it))
        };
        if mounted.is_broken(Path::new("/"))? && !is_dead()? {
            let mounter = mounted.mounter(config, node, &used.volume);
            findings.push(mounts::broken(config, &node.name, used, mounter));
        }
    }
    Ok(findings)
}

/// `warned` has the severity of the last warning for each mount point.
fn full(
    Subject {
        config,
        node,
        status,
    }: &Subject,
    measured: &[(Mounted, FileSystem)],
    warned: &mut BTreeMap<String, Severity>,
) -> Vec<Problem> {
    let before = std::mem::take(warned);
    let warning = |(mounted, used): &(Mounted, FileSystem)| {
        let severity = severity(used.percent(), before.get(&used.mount_point).copied())?;
        warned.insert(used.mount_point.clone(), severity);
        let volume = status.volumes.iter().find(|v| v.name == used.volume);
        let volume = volume.filter(|_| mounted.can_grow && status.role == Role::Primary);
        let grown_bytes = volume.map(|v| (v.size + v.size / 2).next_multiple_of(1 << 20));
        Some(load::volume_full(
            config,
            &node.name,
            used,
            severity,
            grown_bytes,
        ))
    };
    let writable = measured.iter().filter(|(mounted, _)| mounted.is_writable());
    writable.filter_map(warning).collect()
}

fn severity(percent: u8, last: Option<Severity>) -> Option<Severity> {
    let reaches =
        |threshold, has_warned| percent + MARGIN_PERCENT * u8::from(has_warned) >= threshold;
    if reaches(FileSystem::FULL_PERCENT, last == Some(Severity::Degraded)) {
        return Some(Severity::Degraded);
    }
    reaches(FileSystem::FILLING_PERCENT, last.is_some()).then_some(Severity::Notice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_begins_at_its_threshold_and_ends_below_the_margin() {
        let mut last = None;
        let (notice, degraded) = (Some(Severity::Notice), Some(Severity::Degraded));
        let steps = [79, 80, 89, 90, 88, 87, 78, 77].map(|percent| {
            last = severity(percent, last);
            last
        });
        assert_eq!(
            steps,
            [
                None, notice, notice, degraded, degraded, notice, notice, None
            ]
        );
    }
}
