//! Guards the stores of a running node against loop mounts and renamed volumes.

use std::rc::Rc;
use std::time::Duration;

use replicator::meta::volumes::Volumes;

use super::Shared;
use super::findings::{self, Subject};
use crate::admin::{Finding, faults};
use crate::config::{NodeRole, Volume};
use crate::mounts;
use crate::stores::loops::writable_loop;

/// How often the loop devices are listed.
const PERIOD: Duration = Duration::from_secs(1);

/// Reports each store that has a writable loop device on top of it.
pub(super) fn watch(shared: &Rc<Shared>) {
    if shared.node().role == NodeRole::Data {
        let mut unverified = None;
        let check = move |subject: &Subject| with_reminder(subject, &mut unverified);
        findings::probe(shared, "loop devices", PERIOD, check);
    }
}

/// Keeps a notice after the loop device is gone, until a verification finds all copies intact.
/// `unverified` is the date of the last such verification when a loop device was last seen.
fn with_reminder(subject: &Subject, unverified: &mut Option<Option<String>>) -> Vec<Finding> {
    let (mounted, last_clean) = (mounted_stores(subject), &subject.status.verify.last_clean);
    if !mounted.is_empty() {
        *unverified = Some(last_clean.clone());
        return mounted;
    }
    unverified.take_if(|then| then != last_clean);
    let reminder = || faults::store_was_mounted(&subject.node.name);
    unverified.iter().map(|_| reminder()).collect()
}

fn mounted_stores(subject: &Subject) -> Vec<Finding> {
    let (node, name) = (&subject.node, &subject.node.name);
    let volumes = subject.status.volumes.iter();
    let stores = volumes.map(|v| node.store_path(&Volume::named(&v.name, v.size)));
    let loops = stores.filter_map(|store| writable_loop(&store));
    loops
        .map(|found| {
            faults::store_mounted(&subject.config, name, &found, &found.device, found.remedy())
        })
        .collect()
}

impl Shared {
    /// Why a volume of the config file cannot be added, if its store belongs to one of `volumes`.
    pub(super) fn store_taken(&self, new: &std::path::Path, volumes: &Volumes) -> Option<String> {
        let (node, real) = (self.node(), mounts::real(new));
        let store = |name: &str| mounts::real(&node.store_path(&Volume::named(name, 0)));
        let (_, owner) = volumes.iter().find(|(_, v)| store(&v.name) == real)?;
        Some(crate::stores::store_taken_advice(
            &node.name,
            new,
            &owner.name,
        ))
    }
}
