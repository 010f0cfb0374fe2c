//! Checks whether this host could start the service, so that a fault shows before the failover.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use nbd_server::internal::config::Declared;

use super::{containers, interfaces, units};
use crate::system::mutex::lock;

const PERIOD: Duration = Duration::from_secs(10);

/// Returns why this host could not start the service, as far as that shows without the volumes.
pub(crate) fn obstacles(declared: &Declared) -> Vec<String> {
    let named = declared.interface.as_deref();
    let addresses = declared.addresses.iter();
    let unplaced = addresses.filter_map(|address| interfaces::find(*address, named).err());
    unplaced
        .chain(units::unusable(&declared.units))
        .chain(containers::obstacles(&declared.units))
        .collect()
}

/// Repeats the check on a thread, until this value is dropped.
pub(super) struct Readiness(Arc<Mutex<Option<String>>>);

impl Readiness {
    pub(super) fn watch(declared: &Declared) -> Result<Self, String> {
        let first = Arc::new(Mutex::new(None));
        let (declared, wanted) = (declared.clone(), Arc::downgrade(&first));
        super::step::spawn("readiness", move || {
            while let Some(first) = wanted.upgrade() {
                let found = obstacles(&declared).into_iter().next();
                *lock(&first) = found;
                std::thread::sleep(PERIOD);
            }
        })?;
        Ok(Self(first))
    }

    pub(super) fn first_obstacle(&self) -> Option<String> {
        lock(&self.0).clone()
    }
}
