//! Checks the virtual addresses against this host's interfaces.

use nbd_server::internal::config::{Declared, VirtualAddress};

use crate::Failure;
use crate::failover::interfaces;
use crate::programs::output_of;

/// Returns the virtual addresses that this host has now, each with its interface. Refuses an
/// address for which `auto-failover` would find no interface.
pub(super) fn check(service: &Declared) -> Result<Vec<(VirtualAddress, String)>, Failure> {
    let present = interfaces::present()
        .map_err(|error| Failure::Failed(format!("cannot list the addresses: {error}")))?;
    let is_virtual = |own: &VirtualAddress| service.addresses.iter().any(|a| a.ip == own.ip);
    // `auto-failover` first removes the virtual addresses, so only the others lead to an interface.
    let (held, own): (Vec<_>, Vec<_>) = present.into_iter().partition(|(_, a)| is_virtual(a));
    for address in &service.addresses {
        if service.interface.is_none() && interfaces::nearest(&own, address.ip).is_none() {
            return Err(Failure::Failed(format!(
                "this host has no address of its own in the network of {address}: give it one, or \
                 name the interface with --interface"
            )));
        }
        interfaces::find(*address, service.interface.as_deref()).map_err(Failure::Failed)?;
    }
    Ok(held
        .into_iter()
        .map(|(name, address)| (address, name))
        .collect())
}

/// Gives this host the addresses back that `auto-failover` has taken from it.
pub(super) fn restore(addresses: &[(VirtualAddress, String)]) -> Result<(), Failure> {
    for (address, interface) in addresses {
        output_of(
            "ip",
            &["address", "replace", &address.to_string(), "dev", interface],
        )?;
    }
    Ok(())
}
