//! Keeps the virtual addresses on this host exactly while a run needs them and the lease holds.
//!
//! Three things remove an address: this code in the main loop, the [`guard`](super::guard) if that
//! loop fails, and the address's lifetime in the kernel if both fail.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use nbd_server::config::Node;
use nbd_server::internal::config::{Declared, VirtualAddress};

use super::announce::announce;
use super::guard::Guard;
use super::interfaces::{self, Interface};
use crate::failover::{Moment, say};

/// The interval at which the addresses are renewed, and added again if something has removed them.
const RENEWAL: Duration = Duration::from_secs(1);
/// An address lives for this much longer than a lease, so that a late renewal does not end it.
const LIFETIME_MARGIN: Duration = Duration::from_secs(3);
/// The pause before each announcement. A packet can be lost, and a switch port can be slow to open.
const ANNOUNCE_PAUSES_MS: [u64; 6] = [0, 200, 300, 500, 1000, 3000];

pub(super) struct Addresses {
    list: Vec<VirtualAddress>,
    interface: Option<String>,
    lifetime: Duration,
    guard: Guard,
    state: State,
}

enum State {
    /// An earlier process, or a failed removal, may have left an address.
    Unknown,
    Gone,
    Added {
        renew_at: Moment,
        /// The guard removes the addresses at this time.
        until: Moment,
        result: Result<(), String>,
        /// The announcements end when this is dropped.
        announcing: Arc<()>,
    },
}

impl Addresses {
    pub(super) fn new(declared: &Declared, node: &Node, lease: Duration) -> Self {
        let ips = declared.addresses.iter().map(|address| address.ip);
        Self {
            list: declared.addresses.clone(),
            interface: declared.interface.clone(),
            lifetime: lease + LIFETIME_MARGIN,
            guard: Guard::new(node, ips.collect(), lease),
            state: State::Unknown,
        }
    }

    pub(super) fn are_gone(&self) -> bool {
        self.list.is_empty() || matches!(self.state, State::Gone)
    }

    /// Brings the addresses up to date. `until` is their deadline, if the node has the lease.
    /// Succeeds if all are on this host.
    pub(super) fn follow(&mut self, until: Option<Moment>, is_needed: bool) -> Result<(), String> {
        if self.list.is_empty() {
            return Ok(());
        }
        // This process may have been stopped since the main loop has read the clock.
        let now = Moment::now();
        let Some(until) = until.filter(|until| now < *until) else {
            self.remove();
            if self.are_gone() {
                self.guard.release();
            }
            return Err("the addresses are removed, because this host has no lease".to_owned());
        };
        // The guard starts while the volumes are being mounted.
        let guarded = self.guard.order(until);
        if !is_needed {
            self.remove();
            return Err("the addresses are not added yet".to_owned());
        }
        let announcing = match &mut self.state {
            State::Added {
                renew_at,
                until: last,
                result,
                announcing,
            } => {
                if now < std::mem::replace(last, until).min(*renew_at) {
                    return result.clone();
                }
                Arc::clone(announcing)
            }
            // A guard that dies later is started again, and the addresses stay meanwhile.
            _ => guarded.map(|()| Arc::default())?,
        };
        let results = Vec::from_iter(
            self.list
                .iter()
                .map(|address| self.add(*address, &announcing)),
        );
        let result: Result<(), String> = results.into_iter().collect();
        self.state = State::Added {
            renew_at: now.after(RENEWAL),
            until,
            result: result.clone(),
            announcing,
        };
        result
    }

    fn add(&self, address: VirtualAddress, announcing: &Arc<()>) -> Result<(), String> {
        let interface = interfaces::find(address, self.interface.as_deref())?;
        let is_new = interfaces::add(address, &interface, self.lifetime)
            .map_err(|error| format!("cannot add {address} to {}: {error}", interface.name))?;
        if is_new {
            say(&format!("added {address} to {}", interface.name));
            let wanted = Arc::downgrade(announcing);
            // Closing a packet socket takes milliseconds, which the main loop cannot spare.
            super::step::spawn("announce", move || {
                announce_while(&wanted, address.ip, &interface)
            })?;
        }
        Ok(())
    }

    fn remove(&mut self) {
        if !matches!(std::mem::replace(&mut self.state, State::Gone), State::Gone) {
            // A full log blocks, so nothing is logged until all addresses are gone.
            let results = Vec::from_iter(
                self.list
                    .iter()
                    .map(|address| interfaces::remove(address.ip)),
            );
            for (address, result) in self.list.iter().zip(results) {
                match result {
                    Ok(true) => say(&format!("removed {address}")),
                    Ok(false) => {}
                    Err(error) => {
                        say(&format!("cannot remove {address}: {error}"));
                        self.state = State::Unknown;
                    }
                }
            }
        }
    }
}

impl Drop for Addresses {
    fn drop(&mut self) {
        if self.are_gone() {
            self.guard.release();
        }
    }
}

fn announce_while(wanted: &Weak<()>, ip: IpAddr, interface: &Interface) {
    for pause_ms in ANNOUNCE_PAUSES_MS {
        std::thread::sleep(Duration::from_millis(pause_ms));
        if wanted.strong_count() > 0
            && let Err(error) = announce(ip, interface)
        {
            say(&format!(
                "cannot announce {ip} on {}: {error}",
                interface.name
            ));
        }
    }
}
