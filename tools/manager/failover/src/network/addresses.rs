//! Keeps the virtual addresses on this host, behind the host's own.
//!
//! Three things remove an address: this code, the [`silencer`](super::silencer) if `auto-failover` fails,
//! and the address's lifetime in the kernel if both fail.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::impairment::impaired;
use repl_cluster::manager::config::service::{ServiceConfig, VirtualAddress};

use super::announce::Announcer;
use super::interfaces::{self, Assignment};
use super::{Goal, Permit, log, log_fault, not_added};

/// The time between two renewals of an address's lifetime.
pub(super) const RENEWAL: Duration = Duration::from_millis(1500);
/// An address lives for this much longer than a lease, so that a late renewal does not end it.
const LIFETIME_MARGIN: Duration = Duration::from_secs(3);

/// The addresses that this process has added or renewed.
#[derive(Default)]
pub(super) struct Addresses(BTreeMap<IpAddr, Held>);

#[derive(Default)]
struct Held {
    assignment: Option<Assignment>,
    /// `None` without a carrier, so that the announcements begin anew when it returns.
    announcer: Option<Announcer>,
}

impl Addresses {
    /// Adds or renews each address. Fails if the service has to wait for one. Otherwise returns why
    /// an address outside the phones' network is missing.
    pub(super) fn hold(&mut self, goal: &Goal, permit: &Permit) -> Result<Option<String>, String> {
        let (mut result, mut missing) = (Ok(()), None);
        for &address in &goal.declared.addresses {
            match self.hold_one(address, goal, permit) {
                Ok(true) => {}
                Ok(false) => result = result.and(not_added()),
                Err(why) if goal.declared.is_for_phones(address) => result = result.and(Err(why)),
                Err(why) => missing = missing.or(Some(why)),
            }
        }
        result.map(|()| missing)
    }

    /// Returns `false` if the address may not be added now.
    fn hold_one(
        &mut self,
        address: VirtualAddress,
        goal: &Goal,
        permit: &Permit,
    ) -> Result<bool, String> {
        let present = interfaces::listed()?;
        let held = self.0.entry(address.ip).or_default();
        held.assignment = None;
        let mut announcer = held.announcer.take();
        let own = interfaces::own(&present, &goal.declared);
        let (address, interface) = match interfaces::place(address, &goal.declared, &present) {
            Ok(interface) => (address, interface),
            Err(why) if goal.declared.is_for_phones(address) => return Err(why),
            // A server that cannot bind an address at its start stays deaf there. So the address
            // waits on loopback until its network returns.
            Err(_) => (VirtualAddress::alone(address.ip), interfaces::loopback()?),
        };
        if !is_in_place(address, &interface.name, &present, &own) {
            if !goal.is_guarded || !permit.exposure().has_addresses() {
                return Ok(false);
            }
            remove(&[address.ip])?;
        }
        // The route to a part of the host's network would have this address as its source.
        let has_route = own.iter().any(|(name, own)| {
            let is_wider = own.prefix_bits < address.prefix_bits;
            *name == interface.name && is_wider && own.contains(address.ip)
        });
        let assignment = Assignment::new(
            address,
            &interface,
            goal.lease + LIFETIME_MARGIN,
            !has_route,
        );
        let added = held.assignment.insert(assignment).add();
        if added.map_err(|error| format!("cannot add {address} to {}: {error}", interface.name))? {
            log(format!("added {address} to {}", interface.name));
            announcer = None;
        }
        if interface.name != interfaces::LOOPBACK && interfaces::has_carrier(&interface) {
            held.announcer = announcer.or_else(|| {
                Announcer::start(address.ip, interface, permit.clone())
                    .map_err(log_fault)
                    .ok()
            });
        }
        Ok(true)
    }

    /// Renews the addresses where they are. Returns `false` if that is not enough.
    pub(super) fn renew(&mut self, permit: &Permit) -> bool {
        self.0.values_mut().all(|held| {
            let assignment = held
                .assignment
                .as_ref()
                .filter(|_| permit.exposure().has_addresses());
            let is_renewed = matches!(assignment.map(Assignment::add), Some(Ok(false)));
            held.announcer.take_if(|_| !is_renewed);
            is_renewed
        })
    }

    /// Ends the announcements, and removes the addresses.
    pub(super) fn remove(&mut self) -> Result<(), String> {
        self.0.values_mut().for_each(|held| held.announcer = None);
        remove(&Vec::from_iter(self.0.keys().copied())).map(|()| self.0.clear())
    }

    /// Describes another machine that answers for one of the addresses.
    pub(super) fn conflict(&self) -> Option<Problem> {
        self.0.iter().find_map(|(ip, held)| {
            let mac = held.announcer.as_ref()?.rival()?;
            let problem = impaired(format!("another machine ({mac}) answers for {ip}"));
            Some(
                problem.fix(
                    "remove the address from that machine, and from the range of the DHCP server",
                ),
            )
        })
    }
}

/// Whether the interface has the address, and not as the first of a network in which the host has
/// its own. IPv4 uses the first address as the source of outgoing packets.
fn is_in_place(
    address: VirtualAddress,
    interface: &str,
    present: &[(String, VirtualAddress)],
    own: &[(String, VirtualAddress)],
) -> bool {
    let network = Vec::from_iter(present.iter().filter(|(name, other)| {
        interfaces::without_label(name) == interface
            && other.prefix_bits == address.prefix_bits
            && address.contains(other.ip)
    }));
    let first_own = network.iter().position(|entry| own.contains(entry));
    let at = network.iter().position(|(_, other)| *other == address);
    at.is_some_and(|at| address.ip.is_ipv6() || first_own.is_none_or(|own| own < at))
}

pub(super) fn of(declared: &ServiceConfig) -> Vec<IpAddr> {
    Vec::from_iter(declared.addresses.iter().map(|address| address.ip))
}

/// Removes the addresses from every interface. A failure does not spare the remaining ones.
pub(super) fn remove(ips: &[IpAddr]) -> Result<(), String> {
    let mut result = Ok(());
    for ip in ips {
        match interfaces::remove(*ip) {
            Ok(true) => log(format!("removed {ip}")),
            Ok(false) => {}
            Err(error) => result = Err(format!("cannot remove {ip}: {error}")),
        }
    }
    result
}
