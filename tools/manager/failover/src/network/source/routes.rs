//! Reads and writes routing tables and their rules through rtnetlink(7).

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelRoute, DelRule, GetRoute, NewRoute, NewRule};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope,
    RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use repl_base::system::netlink;
use repl_cluster::manager::config::service::VirtualAddress;

/// The last place before the main table's rule, so that the host's own rules stay in force.
const RULE_PRIORITY: u32 = 32765;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    V4,
    V6,
}

impl From<Family> for AddressFamily {
    fn from(family: Family) -> Self {
        match family {
            Family::V4 => Self::Inet,
            Family::V6 => Self::Inet6,
        }
    }
}

impl Family {
    pub(super) const ALL: [Self; 2] = [Self::V4, Self::V6];

    pub(super) fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Hop {
    pub(super) interface: u32,
    pub(super) gateway: Option<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) to: VirtualAddress,
    pub(super) metric: u32,
    pub(super) source: Option<IpAddr>,
    /// Empty for a route that forwards nothing. Such a route is written as `throw`.
    pub(super) hops: Vec<Hop>,
    pub(super) scope: RouteScope,
    pub(super) flags: RouteFlags,
    /// The hops and the metrics, as a copy of the route keeps them.
    pub(super) attributes: Vec<RouteAttribute>,
}

fn ip_of(address: &RouteAddress) -> Option<IpAddr> {
    match *address {
        RouteAddress::Inet(ip) => Some(ip.into()),
        RouteAddress::Inet6(ip) => Some(ip.into()),
        _ => None,
    }
}

fn hops(attributes: &[RouteAttribute]) -> Vec<Hop> {
    let hop = |interface, attributes: &[RouteAttribute]| Hop {
        interface,
        gateway: attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Gateway(address) => ip_of(address),
            _ => None,
        }),
    };
    let hops = attributes.iter().flat_map(|attribute| match attribute {
        RouteAttribute::Oif(interface) => vec![hop(*interface, attributes)],
        RouteAttribute::MultiPath(all) => Vec::from_iter(
            all.iter()
                .map(|next| hop(next.interface_index, &next.attributes)),
        ),
        _ => Vec::new(),
    });
    hops.collect()
}

impl Route {
    /// Returns a route that leaves this network to the main table.
    pub(super) fn to_main(to: VirtualAddress, metric: u32) -> Self {
        Self {
            to,
            metric,
            source: None,
            hops: Vec::new(),
            scope: RouteScope::Universe,
            flags: RouteFlags::empty(),
            attributes: Vec::new(),
        }
    }

    /// Whether one of the two routes would replace the other.
    pub(super) fn has_key_of(&self, other: &Self) -> bool {
        (self.to, self.metric) == (other.to, other.metric)
    }

    /// Skips cached routes, and those for only one source or type of service.
    fn parse(message: RouteMessage, family: Family, table: Table) -> Option<Self> {
        let RouteMessage {
            header, attributes, ..
        } = message;
        if header.address_family != family.into()
            || (header.source_prefix_length, header.tos) != (0, 0)
            || header.flags.contains(RouteFlags::Cloned)
            || !attributes.contains(&RouteAttribute::Table(table.0))
        {
            return None;
        }
        let ip = match family {
            Family::V4 => [0_u8; 4].into(),
            Family::V6 => [0_u8; 16].into(),
        };
        let prefix_bits = header.destination_prefix_length;
        let mut route = Self {
            hops: hops(&attributes),
            scope: header.scope,
            flags: header.flags & RouteFlags::Onlink,
            ..Self::to_main(VirtualAddress { ip, prefix_bits }, 0)
        };
        for attribute in attributes {
            match &attribute {
                RouteAttribute::Destination(address) => route.to.ip = ip_of(address)?,
                RouteAttribute::Priority(metric) => route.metric = *metric,
                RouteAttribute::PrefSource(address) => route.source = ip_of(address),
                RouteAttribute::Oif(_)
                | RouteAttribute::Gateway(_)
                | RouteAttribute::Via(_)
                | RouteAttribute::MultiPath(_)
                | RouteAttribute::Metrics(_) => route.attributes.push(attribute),
                _ => {}
            }
        }
        let forwards = header.kind == RouteType::Unicast && !route.hops.is_empty();
        Some(if forwards {
            route
        } else {
            Self::to_main(route.to, route.metric)
        })
    }

    fn message(&self, table: Table) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header = RouteHeader {
            address_family: Family::of(self.to.ip).into(),
            destination_prefix_length: self.to.prefix_bits,
            protocol: RouteProtocol::Static,
            scope: self.scope,
            kind: if self.hops.is_empty() {
                RouteType::Throw
            } else {
                RouteType::Unicast
            },
            flags: self.flags,
            ..RouteHeader::default()
        };
        message.attributes = vec![
            RouteAttribute::Table(table.0),
            RouteAttribute::Destination(self.to.ip.into()),
            RouteAttribute::Priority(self.metric),
        ];
        let source = self.source.map(|ip| RouteAttribute::PrefSource(ip.into()));
        message.attributes.extend(source);
        message.attributes.extend_from_slice(&self.attributes);
        message
    }
}

/// The number of a routing table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Table(pub(super) u32);

impl Table {
    pub(super) const MAIN: Self = Self(RouteHeader::RT_TABLE_MAIN as u32);

    pub(super) fn routes(self, family: Family) -> io::Result<Vec<Route>> {
        let mut request = RouteMessage::default();
        request.header.address_family = family.into();
        let answers = netlink::route(GetRoute(request), NLM_F_DUMP)?;
        let routes = answers.into_iter().filter_map(|answer| match answer {
            NewRoute(message) => Route::parse(message, family, self),
            _ => None,
        });
        Ok(routes.collect())
    }

    /// Makes these the table's only routes. One failure does not keep the other routes out.
    pub(super) fn set(self, family: Family, mut wanted: Vec<Route>) -> io::Result<()> {
        assert_ne!(
            self,
            Self::MAIN,
            "the host's own traffic must not depend on a virtual address"
        );
        let (present, mut result) = (self.routes(family)?, Ok(()));
        // A wide route must not take the packets of a narrower one that is still missing.
        wanted.sort_by_key(|route| std::cmp::Reverse(route.to.prefix_bits));
        for route in wanted.iter().filter(|route| !present.contains(route)) {
            let flags = NLM_F_CREATE | NLM_F_REPLACE;
            result = result.and(netlink::route(NewRoute(route.message(self)), flags).map(drop));
        }
        for route in present
            .iter()
            .filter(|old| !wanted.iter().any(|new| new.has_key_of(old)))
        {
            result = result.and(netlink::route(DelRoute(route.message(self)), 0).map(drop));
        }
        result
    }

    fn rule(self, family: Family) -> RuleMessage {
        let mut rule = RuleMessage::default();
        (rule.header.family, rule.header.action) = (family.into(), RuleAction::ToTable);
        rule.attributes = vec![
            RuleAttribute::Priority(RULE_PRIORITY),
            RuleAttribute::Table(self.0),
        ];
        rule
    }

    /// Routes the packets with this mark by this table, unless such a rule exists.
    pub(super) fn add_rule(self, family: Family, mark: u32) -> io::Result<()> {
        let mut rule = self.rule(family);
        rule.attributes.push(RuleAttribute::FwMark(mark));
        match netlink::route(NewRule(rule), NLM_F_CREATE | NLM_F_EXCL) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other.map(drop),
        }
    }

    /// Removes one rule of this table. Fails if there is none.
    pub(super) fn remove_rule(self, family: Family) -> io::Result<()> {
        netlink::route(DelRule(self.rule(family)), 0).map(drop)
    }
}
