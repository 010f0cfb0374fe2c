//! The facts that decide whether and where the service runs: the operator's orders, and each
//! host's fitness. They travel in the messages of [`super::service`].

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::config::Node;

/// One setting for the whole cluster. Of two copies the greater one is valid, so the nodes agree
/// in whichever order they exchange them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Switch {
    /// Grows with each command, even if the position stays the same.
    pub version: u64,
    /// The position.
    pub is_on: bool,
}

impl Switch {
    /// Returns the switch after a command. The clock only decides between commands on hosts that
    /// could not reach each other.
    #[must_use]
    pub fn set(self, is_on: bool, unix_ms: u64) -> Self {
        let version = unix_ms.max(self.version.saturating_add(1));
        Self { version, is_on }
    }
}

/// The operator's orders. Every data node stores a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Orders {
    /// Set by `replctl maintenance on`.
    pub maintenance: Switch,
    /// Set by `replctl service stop`.
    pub stopped: Switch,
}

impl Orders {
    /// Returns the file in which `node` stores its copy.
    #[must_use]
    pub fn path(node: &Node) -> PathBuf {
        node.data_dir.join("orders.json")
    }

    /// Returns the newer state of each switch.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        Self {
            maintenance: self.maintenance.max(other.maintenance),
            stopped: self.stopped.max(other.stopped),
        }
    }

    /// Whether `other` has nothing newer.
    #[must_use]
    pub fn includes(self, other: Self) -> bool {
        self.merged(other) == self
    }

    /// Whether an order keeps the service from starting by itself.
    #[must_use]
    pub fn hold_service(self) -> bool {
        self.maintenance.is_on || self.stopped.is_on
    }
}

/// Whether a node's copy of the orders would survive a reboot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Storage {
    /// The file has the current orders.
    #[default]
    Durable,
    /// The file is being written.
    Pending,
    /// The last attempt to write the file failed, for this reason.
    Failed(String),
}

/// The result of a host's recent pings to the gateway.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reach {
    /// Nearly all pings of the last seconds were answered.
    Steady,
    /// The last few pings were not answered.
    Silent,
    /// No ping was answered for several seconds.
    Lost,
    /// The process may not send pings.
    Forbidden,
    /// No gateway is configured, or the answers allow no conclusion yet.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Reach {
    /// Whether phones probably cannot reach the host now.
    #[must_use]
    pub fn is_cut_off(self) -> bool {
        matches!(self, Self::Silent | Self::Lost)
    }
}

/// How well a host could run the service of `[service]`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fitness {
    /// The node's current epoch, if the node could take over and has the links of all networks.
    pub ready_in_epoch: Option<u64>,
    /// That epoch, if the node could take over but lacks the link of another network than the
    /// phones'. An older Primary without that link would move to any host with `ready_in_epoch`.
    pub ready_without_link_in_epoch: Option<u64>,
    /// The host's connection to the phones' network.
    pub gateway: Reach,
    /// Whether the service has failed on this host, and has not run for long anywhere since.
    pub has_failed: bool,
}

impl Fitness {
    /// Returns the node's current epoch, unless the node could not take over.
    #[must_use]
    pub fn ready_epoch(self) -> Option<u64> {
        self.ready_in_epoch.or(self.ready_without_link_in_epoch)
    }
}

/// One host's connection to a network of the service beside that of the phones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attachment {
    /// Why the host has no working interface in the network, with the remedy.
    pub link_fault: Option<String>,
    /// The host's connection to the network's gateway.
    pub gateway: Reach,
}

impl Attachment {
    /// Whether the host does not reach the network.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.link_fault.is_some() || self.gateway == Reach::Lost
    }
}

/// One host's connections, by the network's name.
pub type Attachments = BTreeMap<String, Attachment>;

/// One host's view of an address that a provider routes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    /// The address's place.
    pub route: Route,
    /// Whether the host can use the provider.
    pub access: Access,
}

/// The place of a provider's address, as far as it concerns one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Route {
    /// The host has the service and the address.
    Here,
    /// The host has the service, but the address was last another host's or nobody's.
    Elsewhere,
    /// The host has the service, and the provider has not named the owner yet.
    Unconfirmed,
    /// The host has the address without the service.
    Stray,
    /// The host has neither.
    #[serde(other)]
    Unused,
}

/// The result of a host's recent calls to the provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    /// The first calls have no result yet.
    Untested,
    /// The calls succeed.
    Works,
    /// The calls fail, for this reason.
    Fails(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_replaces_every_order_that_it_has_seen_even_with_a_slow_clock() {
        let on = Switch::default().set(true, 5000);
        assert!(!on.max(on.set(false, 10)).is_on);
        assert!(on.set(true, 10) > on, "a repetition is a new command");
    }

    #[test]
    fn separated_hosts_agree_on_the_later_command_for_each_switch() {
        let at = |is_on, unix_ms| Switch::default().set(is_on, unix_ms);
        let orders = |maintenance, stopped| Orders {
            maintenance,
            stopped,
        };
        let one = orders(at(true, 1), at(true, 4));
        let other = orders(at(false, 2), at(false, 3));
        let both = orders(at(false, 2), at(true, 4));
        assert_eq!([one.merged(other), other.merged(one)], [both; 2]);
        assert!(both.includes(one) && !one.includes(other) && !other.includes(one));
    }
}
