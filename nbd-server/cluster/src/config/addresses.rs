//! The replication addresses of a node: `address`, and its `spare_addresses`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::table::{Located, Result, Table};
use super::{Config, Node, Refusal};

/// The most spare addresses of one node.
pub(crate) const SPARE_ADDRESSES_MAX: usize = 3;

impl Config {
    /// Whether both configs have the same nodes, with the same roles and addresses.
    #[must_use]
    pub fn has_same_nodes(&self, other: &Self) -> bool {
        let has_other_spares = |own: &Node| {
            let theirs = other.node(&own.name);
            !own.gone && theirs.is_ok_and(|(_, node)| node.spare_addresses != own.spare_addresses)
        };
        self.digest() == other.digest() && !self.nodes.iter().any(has_other_spares)
    }

    /// Whether a connection to this address of a node with several must leave room for calls.
    /// Without virtual addresses, any spare address may be in the phones' network.
    pub fn shares_with_calls(&self, node: &Node, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        let networks = self
            .service
            .as_ref()
            .map_or(&[][..], |service| &service.addresses);
        let is_shared = match networks {
            [] => ip != node.address.ip().to_canonical(),
            _ => networks.iter().any(|network| network.contains(ip)),
        };
        is_shared && !node.spare_addresses.is_empty() && !ip.is_loopback()
    }
}

impl Node {
    /// Returns the node's further replication addresses, in order of preference.
    #[must_use]
    pub fn spare_addresses(&self) -> &[SocketAddr] {
        &self.spare_addresses
    }

    /// Returns `address`, and then the spare addresses.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        std::iter::once(self.address).chain(self.spare_addresses.iter().copied())
    }

    /// Returns this node with only one of its addresses, for a request over that path alone.
    #[must_use]
    pub fn only_at(&self, address: SocketAddr) -> Self {
        Self {
            host_name: self.host_name.clone().filter(|_| address == self.address),
            address,
            spare_addresses: Vec::new(),
            ..self.clone()
        }
    }

    /// Returns all addresses as the config has them.
    fn endpoints(&self) -> impl Iterator<Item = String> + '_ {
        let spares = self.spare_addresses.iter().map(ToString::to_string);
        std::iter::once(self.endpoint()).chain(spares)
    }

    /// Whether `before` has an address that this node lacks.
    pub fn lacks_address_of(&self, before: &Self) -> bool {
        (before.endpoints()).any(|old| self.endpoints().all(|own| own != old))
    }

    /// Whether this node has one of the addresses of `before`.
    #[must_use]
    pub fn shares_address_with(&self, before: &Self) -> bool {
        (before.endpoints()).any(|old| self.endpoints().any(|own| own == old))
    }

    /// Whether the node replicates at this IP address.
    pub(crate) fn has_ip(&self, ip: IpAddr) -> bool {
        self.addresses().any(|own| own.ip() == ip)
    }
}

/// Parses the `address` of a node, and returns it with the host name that a witness may have.
pub(super) fn first(
    table: &Table<'_>,
    before: &[Node],
) -> Result<(Located<SocketAddr>, Option<String>)> {
    let text = |key| table.opt_text(key, "").ok().flatten();
    if text("role").is_some_and(|role| role.value == "witness")
        && let Some(Located { value, span }) = text("address")
        && let Some((name, port)) = crate::host::net::split_name(value)
    {
        let address = format!("{name}:{port}");
        if let Some(other) = before.iter().find(|other| other.endpoint() == address) {
            let node = other.name.clone();
            return table.refuse(&span, Refusal::DuplicateAddress { address, node });
        }
        let value = (Ipv6Addr::UNSPECIFIED, port).into();
        return Ok((Located { value, span }, Some(name)));
    }
    let Some(address) = table.opt_address("address")? else {
        return table.missing("address", "address = \"10.0.0.1:7789\"");
    };
    if address.value.ip().is_unspecified() {
        return table.refuse(
            &address.span,
            Refusal::Unspecified(address.value.to_string()),
        );
    }
    Ok((address, None))
}

/// Parses the `spare_addresses` of a node. The caller looks for duplicates.
pub(super) fn spares(table: &Table<'_>) -> Result<Vec<Located<SocketAddr>>> {
    let (key, example) = ("spare_addresses", "spare_addresses = [\"192.0.2.11:7789\"]");
    let entries = table.get(key).and_then(|value| value.get_ref().as_array());
    if let Some(extra) = entries.and_then(|entries| entries.get(SPARE_ADDRESSES_MAX)) {
        return table.refuse(&extra.span(), Refusal::TooManySpareAddresses);
    }
    let mut spares = Vec::new();
    for text in table.list(key, table.get(key), example)? {
        let spare = table.address(key, text)?;
        if spare.value.ip().to_canonical().is_unspecified() {
            return table.refuse(&spare.span, Refusal::Unspecified(spare.value.to_string()));
        }
        spares.push(spare);
    }
    Ok(spares)
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn parse(spares: &str, more: &str) -> Result<Config, String> {
        let text = format!(
            "resource = 'r'\nvolume = [{{ name = 'v', size = '1GiB' }}]\njournal.size = '16MiB'\n\
             [[node]]\nname = 'a'\naddress = '10.0.0.1:1'\ndata_dir = '/d'\nrun_dir = '/r'\n\
             [[node]]\nname = 'b'\naddress = '10.0.0.2:1'\ndata_dir = '/d'\nrun_dir = '/r'\n\
             spare_addresses = {spares}\n{more}"
        );
        Config::parse("r.toml".as_ref(), &text).map_err(|error| error.to_string())
    }

    #[test]
    fn spare_addresses_keep_their_order_and_do_not_change_the_digest() {
        let config = parse("['192.0.2.2:1', '[fd00::2]:1']", "").unwrap();
        let all = Vec::from_iter(config.nodes[1].addresses().map(|a| a.to_string()));
        assert_eq!(all, ["10.0.0.2:1", "192.0.2.2:1", "[fd00::2]:1"]);
        let without = parse("[]", "").unwrap();
        assert_eq!(config.digest(), without.digest());
        assert!(config.has_same_nodes(&config) && !config.has_same_nodes(&without));
    }

    #[test]
    fn only_a_node_with_several_addresses_yields_to_calls_and_only_in_their_network() {
        let service = "[service]\nmount = { v = '/srv/v' }\naddress = '192.0.2.10/24'";
        for (spares, more, expected) in [
            (
                "['10.1.0.2:1', '192.0.2.2:1']",
                service,
                &[false, false, true][..],
            ),
            ("['10.1.0.2:1']", "", &[false, true]),
            ("[]", &service.replace("192.0.2", "10.0.0"), &[false]),
        ] {
            let config = parse(spares, more).unwrap();
            let node = &config.nodes[1];
            let shares = node.addresses().map(|a| config.shares_with_calls(node, a));
            assert_eq!(Vec::from_iter(shares), expected);
        }
    }

    #[test]
    fn a_spare_address_belongs_to_one_node_and_never_moves() {
        let service = "[service]\nmount = { v = '/srv/v' }\naddress = '192.0.2.2/24'";
        let four = "['10.1.0.2:1', '10.2.0.2:1', '10.3.0.2:1', '10.4.0.2:1']";
        for (spares, more, refusal) in [
            ("'10.0.0.1:1'", "", "already used by node \"a\""),
            ("'10.0.0.2:1'", "", "already used by node \"b\""),
            ("'10.1.0.2:2'", "nbd_listen = '0.0.0.0:2'", "already used"),
            ("'0.0.0.0:1'", "", "wildcard"),
            ("'192.0.2.2'", "", "is not an address"),
            ("'192.0.2.2:1'", service, "belongs to b"),
            (
                "'10.1.0.2:5060'",
                &format!("{service}\nprobe = 'sip:192.0.2.2'"),
                "same port",
            ),
            (four, "", "more than 3"),
            (
                &format!("[{}]", "'10.1.0.2:1',".repeat(65)),
                "",
                "more than 3",
            ),
        ] {
            let error = parse(spares, more).unwrap_err();
            assert!(error.contains(refusal), "{error}");
        }
    }
}
