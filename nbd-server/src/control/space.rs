//! Keeps the use of the mounted volumes for the status, and warns before one is full.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::admin::file_system::FileSystem;
use crate::admin::{Role, Severity, load};
use crate::control::common::{Probes, Subject};
use crate::node::attached::space::Meter;

/// How often the file systems are measured.
const PERIOD: Duration = Duration::from_secs(2);
/// An older measurement is not shown. The next one must be hanging.
const LIFETIME: Duration = Duration::from_secs(30);
/// A warning ends this far below its threshold, so that a temporary file does not repeat the alert.
const MARGIN_PERCENT: u8 = 2;

type Measurement = (Instant, Vec<FileSystem>);

/// The latest measurement. The worker thread writes it, and never holds the lock while it measures.
#[derive(Debug, Default)]
pub(super) struct Space(Arc<Mutex<Option<Measurement>>>);

impl Space {
    pub(super) fn file_systems(&self) -> Vec<FileSystem> {
        let latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = latest.as_ref().filter(|(at, _)| at.elapsed() < LIFETIME);
        fresh.map(|(_, all)| all.clone()).unwrap_or_default()
    }

    /// Starts the periodic measurement.
    pub(super) fn watch(&self, probes: &Probes) {
        let latest = Arc::clone(&self.0);
        let (mut meter, mut warned) = (Meter::new(), BTreeMap::new());
        probes.start(
            "volume-use",
            PERIOD,
            move |Subject {
                      config,
                      node,
                      status,
                  }| {
                let measured = meter.measure(node, status.volumes.first().map_or("", |v| &v.name));
                let (before, mut findings) = (std::mem::take(&mut warned), Vec::new());
                for (mounted, used) in measured.iter().filter(|(m, _)| m.is_writable()) {
                    let last = before.get(&used.mount_point).copied();
                    let Some(severity) = severity(used.percent(), last) else {
                        continue;
                    };
                    warned.insert(used.mount_point.clone(), severity);
                    let volume = status.volumes.iter().find(|v| v.name == used.volume);
                    let volume =
                        volume.filter(|_| mounted.can_grow && status.role == Role::Primary);
                    let grown_bytes =
                        volume.map(|v| (v.size + v.size / 2).next_multiple_of(1 << 20));
                    findings.push(load::volume_full(
                        config,
                        &node.name,
                        used,
                        severity,
                        grown_bytes,
                    ));
                }
                let all = measured.into_iter().map(|(_, used)| used).collect();
                *latest.lock().unwrap_or_else(PoisonError::into_inner) =
                    Some((Instant::now(), all));
                findings
            },
        );
    }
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
