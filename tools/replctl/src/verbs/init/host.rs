//! The name, IP addresses and memory of this host.

use std::net::IpAddr;

use procfs::{Current, Meminfo};
use repl_base::Failure;
use repl_base::system::host::{addresses, host_name};

/// The facts about this host that shape a new config.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: String,
    /// The addresses that other hosts can reach: neither loopback nor link-local.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) memory_bytes: Option<u64>,
}

impl Host {
    pub(super) fn this() -> Result<Self, Failure> {
        let addresses =
            addresses().map_err(|errno| failed!("cannot list this host's addresses: {errno}"))?;
        Ok(Self {
            name: host_name()?,
            addresses: addresses
                .filter(|ip| !ip.is_loopback() && !is_link_local(*ip))
                .collect(),
            memory_bytes: Meminfo::current().ok().map(|info| info.mem_total),
        })
    }

    /// Formats the addresses for a message.
    pub(super) fn list(&self) -> String {
        match self.addresses.as_slice() {
            [] => "none".to_owned(),
            some => Vec::from_iter(some.iter().map(IpAddr::to_string)).join(", "),
        }
    }
}

/// Returns whether `ip` is an IPv6 link-local address, which is valid only with an interface.
pub(super) fn is_link_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}
