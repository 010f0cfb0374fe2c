//! Reads and writes routing tables and their rules through rtnetlink(7).

#![allow(
    clippy::host_endian_bytes,
    reason = "netlink uses the byte order of the host"
)]

use std::io;
use std::net::IpAddr;

use nbd_server::internal::config::VirtualAddress;
use nix::libc;
use nix::sys::socket::SockProtocol;

use super::interfaces::{call, octets};
use crate::system::netlink::{self, attribute, find, u16_at};

/// The most routes of a host that are read. The thread must stay free to remove the addresses.
const ROUTES_MAX: usize = 4096;
/// The size of `struct rtmsg`, and of `struct fib_rule_hdr`.
const HEADER_BYTES: usize = 12;
/// The size of `struct rtnexthop`.
const HOP_BYTES: usize = 8;
/// The last place before the main table's rule, so that the host's own rules stay in force.
const RULE_PRIORITY: u32 = 32765;

const RTA_VIA: u16 = 18;
const RTNH_F_ONLINK: u32 = 4;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FR_ACT_TO_TBL: u8 = 1;
/// The attributes that a copy of a route keeps.
const COPIED: [u16; 5] = [
    libc::RTA_OIF,
    libc::RTA_GATEWAY,
    RTA_VIA,
    libc::RTA_MULTIPATH,
    libc::RTA_METRICS,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Family {
    V4 = libc::AF_INET as isize,
    V6 = libc::AF_INET6 as isize,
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
    pub(super) scope: u8,
    pub(super) flags: u32,
    /// The attributes in [`COPIED`].
    pub(super) attributes: Vec<u8>,
}

fn number(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.first_chunk()?))
}

fn address(attributes: &[u8], kind: u16) -> Option<IpAddr> {
    let bytes = find(attributes, kind)?;
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn hops(attributes: &[u8]) -> Option<Vec<Hop>> {
    let hop = |interface, attributes| {
        Some(Hop {
            interface: number(interface)?,
            gateway: address(attributes, libc::RTA_GATEWAY),
        })
    };
    let Some(mut list) = find(attributes, libc::RTA_MULTIPATH) else {
        return Some(vec![hop(find(attributes, libc::RTA_OIF)?, attributes)?]);
    };
    let mut hops = Vec::new();
    while !list.is_empty() {
        let (first, rest) = list.split_at_checked(u16_at(list, 0)?.into())?;
        hops.push(hop(first.get(4..)?, first.get(HOP_BYTES..)?)?);
        list = rest;
    }
    Some(hops)
}

impl Route {
    /// Returns a route that leaves this network to the main table.
    pub(super) fn to_main(to: VirtualAddress, metric: u32) -> Self {
        Self {
            to,
            metric,
            source: None,
            hops: Vec::new(),
            scope: libc::RT_SCOPE_UNIVERSE,
            flags: 0,
            attributes: Vec::new(),
        }
    }

    /// Whether one of the two routes would replace the other.
    pub(super) fn has_key_of(&self, other: &Self) -> bool {
        (self.to, self.metric) == (other.to, other.metric)
    }

    /// Skips cached routes, and those for only one source or type of service.
    fn parse(message: &[u8], family: Family, table: Table) -> Option<Self> {
        let (header, attributes) = message.split_first_chunk::<HEADER_BYTES>()?;
        let [found, prefix_bits, 0, 0, _, _, scope, kind, ref flags @ ..] = *header else {
            return None;
        };
        let (flags, value) = (number(flags)?, |kind| {
            find(attributes, kind).and_then(number)
        });
        if found != family as u8
            || value(libc::RTA_TABLE)? != table.0
            || flags & libc::RTM_F_CLONED != 0
        {
            return None;
        }
        let ip = address(attributes, libc::RTA_DST).unwrap_or(match family {
            Family::V4 => [0_u8; 4].into(),
            Family::V6 => [0_u8; 16].into(),
        });
        let to = VirtualAddress { ip, prefix_bits };
        let metric = value(libc::RTA_PRIORITY).unwrap_or(0);
        let Some(hops) = hops(attributes).filter(|_| kind == libc::RTN_UNICAST) else {
            return Some(Self::to_main(to, metric));
        };
        let copied = COPIED
            .iter()
            .filter_map(|&kind| Some(attribute(kind, find(attributes, kind)?)));
        Some(Self {
            to,
            metric,
            hops,
            scope,
            source: address(attributes, libc::RTA_PREFSRC),
            flags: flags & RTNH_F_ONLINK,
            attributes: copied.flatten().collect(),
        })
    }

    fn message(&self, table: Table) -> Vec<u8> {
        let kind = if self.hops.is_empty() {
            libc::RTN_THROW
        } else {
            libc::RTN_UNICAST
        };
        let family = Family::of(self.to.ip) as u8;
        let header = [
            family,
            self.to.prefix_bits,
            0,
            0,
            0,
            libc::RTPROT_STATIC,
            self.scope,
            kind,
        ];
        [
            &header[..],
            &self.flags.to_ne_bytes(),
            &attribute(libc::RTA_TABLE, &table.0.to_ne_bytes()),
            &attribute(libc::RTA_DST, &octets(self.to.ip)),
            &attribute(libc::RTA_PRIORITY, &self.metric.to_ne_bytes()),
            &self
                .source
                .map_or(Vec::new(), |ip| attribute(libc::RTA_PREFSRC, &octets(ip))),
            &self.attributes,
        ]
        .concat()
    }
}

/// The number of a routing table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Table(pub(super) u32);

impl Table {
    pub(super) const MAIN: Self = Self(libc::RT_TABLE_MAIN as u32);

    pub(super) fn routes(self, family: Family) -> io::Result<Vec<Route>> {
        let mut header = [0; HEADER_BYTES];
        header[0] = family as u8;
        let socket = netlink::open(SockProtocol::NetlinkRoute)?;
        let messages = netlink::dump(&socket, libc::RTM_GETROUTE, &header, ROUTES_MAX)?;
        Ok(Vec::from_iter(
            messages
                .iter()
                .filter_map(|message| Route::parse(message, family, self)),
        ))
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
            let flags = libc::NLM_F_CREATE | libc::NLM_F_REPLACE;
            result = result.and(call(libc::RTM_NEWROUTE, flags, &route.message(self)));
        }
        for route in present
            .iter()
            .filter(|old| !wanted.iter().any(|new| new.has_key_of(old)))
        {
            result = result.and(call(libc::RTM_DELROUTE, 0, &route.message(self)));
        }
        result
    }

    fn rule(self, family: Family) -> Vec<u8> {
        let header: [u8; HEADER_BYTES] =
            [family as u8, 0, 0, 0, 0, 0, 0, FR_ACT_TO_TBL, 0, 0, 0, 0];
        [
            &header[..],
            &attribute(FRA_PRIORITY, &RULE_PRIORITY.to_ne_bytes()),
            &attribute(FRA_TABLE, &self.0.to_ne_bytes()),
        ]
        .concat()
    }

    /// Routes the packets with this mark by this table, unless such a rule exists.
    pub(super) fn add_rule(self, family: Family, mark: u32) -> io::Result<()> {
        let rule = [
            self.rule(family),
            attribute(FRA_FWMARK, &mark.to_ne_bytes()),
        ]
        .concat();
        match call(
            libc::RTM_NEWRULE,
            libc::NLM_F_CREATE | libc::NLM_F_EXCL,
            &rule,
        ) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    }

    /// Removes one rule of this table. Fails if there is none.
    pub(super) fn remove_rule(self, family: Family) -> io::Result<()> {
        call(libc::RTM_DELRULE, 0, &self.rule(family))
    }
}
