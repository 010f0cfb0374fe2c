//! Guards the stores of a running node against loop mounts.

use std::path::PathBuf;
use std::time::Duration;

use repl_cluster::admin::{Problem, faults};
use repl_cluster::host::loops::writable_loop;
use repl_cluster::host::path_watch::PathWatch;

use crate::control::common::{Probes, Subject};

/// How often the loop devices are listed.
const PERIOD: Duration = Duration::from_secs(1);

/// Reports each store that has a writable loop device on top of it.
pub(super) fn watch(probes: &Probes) {
    let mut unverified = None;
    probes.follow("loop devices", PERIOD, opens, move |s| {
        with_reminder(s, &mut unverified)
    });
}

/// Keeps a notice after the loop device is gone, until a verification finds all copies intact.
/// `unverified` is the date of the last such verification when a loop device was last seen.
fn with_reminder(subject: &Subject, unverified: &mut Option<Option<String>>) -> Vec<Problem> {
    let (mounted, last_clean) = (mounted_stores(subject), &subject.status.verify.last_clean);
    if !mounted.is_empty() {
        *unverified = Some(last_clean.clone());
        return mounted;
    }
    unverified.take_if(|then| then != last_clean);
    let reminder = || faults::store_was_mounted(&subject.node.name);
    unverified.iter().map(|_| reminder()).collect()
}

fn stores(subject: &Subject) -> impl Iterator<Item = PathBuf> {
    let volumes = subject.status.volumes.iter();
    volumes.map(|v| subject.node.store_of(&v.name))
}

/// A program opens the store before it can put a loop device on top of it.
fn opens(subject: &Subject, watch: &PathWatch) {
    stores(subject).for_each(|store| watch.add_opens(&store));
}

fn mounted_stores(subject: &Subject) -> Vec<Problem> {
    let name = &subject.node.name;
    let loops = stores(subject).filter_map(|store| writable_loop(&store));
    loops
        .map(|found| faults::store_mounted(&subject.config, name, &found, &found.device))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reminder_of_a_mounted_store_ends_with_the_next_clean_verification() {
        let mut subject = crate::control::testing::Bench::new(1).subject();
        subject.status.verify.last_clean = Some("Monday".into());
        let mut unverified = Some(subject.status.verify.last_clean.clone());
        for _ in 0..2 {
            assert_eq!(with_reminder(&subject, &mut unverified).len(), 1);
        }
        subject.status.verify.last_clean = Some("Friday".into());
        assert_eq!(with_reminder(&subject, &mut unverified), []);
    }
}
