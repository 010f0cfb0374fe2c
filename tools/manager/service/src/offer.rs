//! The service's *offer*: the ports, certificates, trunks and modules that phones and carriers get.
//! `docs/reference/offer.md` has the symptoms and the limits for admins.
//!
//! An item that has worked on the previous host, and does not work on this one, is *lost*. The host
//! then becomes the last choice, until a run there has the item or the operator accepts the loss.
//! An item that has never worked, or that was deleted from the settings, is no loss.
//!
//! The active host passes each [`Look`] to [`compare`], which keeps the [`Record`] current.
//! [`findings`] has the texts. Nothing here has I/O or a clock; `declared/offer.rs` observes.

pub mod compare;
pub mod findings;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use repl_cluster::manager::admin::offer::{Drills, Port, Standing, Transport};
use repl_cluster::tls::served::Certificate;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// One part of the offer. A port sorts before the items that depend on it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Item {
    /// The service listens on the port.
    Port(Port),
    /// A packet from another data host reaches the port.
    Reach(Port),
    /// Such a packet reaches this sample of the audio ports.
    Audio(SocketAddr),
    /// The TCP port presents a certificate.
    Certificate(SocketAddr),
    Trunk(String),
    /// A peer of `chan_sip` or IAX exists, and is never tested. An older version cannot see such a
    /// peer, and ignores this kind.
    UntestedTrunk(String),
    /// The server is registered at a carrier.
    Registration(String),
    /// At least this many registrations work that the server shows under one name, from two on.
    Registrations(String, usize),
    /// At least one phone is configured.
    Phones,
    Module(String),
}

pub fn udp(at: SocketAddr) -> Port {
    let transport = Transport::Udp;
    Port { at, transport }
}

pub fn tcp(at: SocketAddr) -> Port {
    let transport = Transport::Tcp;
    Port { at, transport }
}

impl Item {
    /// Whether only a packet from another host can test the item.
    pub(crate) fn needs_knock(&self) -> bool {
        matches!(self, Self::Reach(_) | Self::Audio(_))
    }

    /// Returns the port without which the item cannot be tested.
    fn parent(&self) -> Option<Self> {
        match self {
            Self::Reach(port) => Some(Self::Port(*port)),
            Self::Certificate(at) => Some(Self::Port(tcp(*at))),
            _ => None,
        }
    }

    fn address(&self) -> Option<IpAddr> {
        match self {
            Self::Port(port) | Self::Reach(port) => Some(port.at.ip()),
            Self::Audio(at) | Self::Certificate(at) => Some(at.ip()),
            _ => None,
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(port) | Self::Reach(port) => write!(f, "{port}"),
            Self::Audio(at) => write!(f, "audio port {at}"),
            Self::Certificate(at) => write!(f, "the certificate on TLS port {at}"),
            Self::Trunk(name) | Self::UntestedTrunk(name) => write!(f, "the trunk {name:?}"),
            Self::Registration(name) => write!(f, "the registration of the trunk {name:?}"),
            Self::Registrations(name, count) => {
                write!(f, "one of {count} registrations of the trunk {name:?}")
            }
            Self::Phones => f.write_str("all configured phones"),
            Self::Module(name) => write!(f, "the module {name:?}"),
        }
    }
}

/// The result of one test of an item, from the worst to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The settings turn the item off.
    Disabled,
    Absent,
    Fails,
    /// The server has yet to test the trunk, which it does at this interval.
    Due(Duration),
    /// The port is open, but perhaps only for one call or query. That adds no entry to the record.
    Transient,
    Works,
}

/// The answers and the settings of the phone servers.
#[derive(Debug, Clone, Default)]
pub struct Answers {
    pub(crate) states: BTreeMap<Item, State>,
    /// The trunks and modules that the settings name.
    pub(crate) configured: BTreeSet<Item>,
    /// The ports that the settings name, at the addresses to which they bind.
    pub ports: BTreeSet<Port>,
    /// The numbers of those that have TLS.
    pub tls_ports: BTreeSet<u16>,
    /// Further TLS ports, which the server lists only while they work.
    pub seen_tls_ports: BTreeSet<u16>,
    pub audio_ports: Option<RangeInclusive<u16>>,
    pub(crate) side: SideSettings,
}

/// The items that the files beside those of the main SIP stack name, such as `manager.conf`.
#[derive(Debug, Clone, Default)]
pub(crate) struct SideSettings {
    /// The ports, at the addresses to which they bind.
    pub(crate) ports: BTreeSet<Port>,
    /// The fixed peers, as `DRIVER/NAME`. A trunk's name can go on with `/USER`.
    pub(crate) peers: BTreeSet<String>,
    /// The number of registrations with each name.
    pub(crate) registrations: BTreeMap<String, usize>,
}

impl SideSettings {
    pub(crate) fn names(&self, item: &Item) -> bool {
        match item {
            Item::Port(port) => covers(&self.ports, *port),
            Item::Trunk(name) | Item::UntestedTrunk(name) => self
                .peers
                .contains(&Vec::from_iter(name.split('/').take(2)).join("/")),
            Item::Registration(name) => self.registrations.contains_key(name),
            Item::Registrations(name, count) => self.registrations.get(name) >= Some(count),
            _ => false,
        }
    }
}

/// Whether a socket with one of these `binds` would have the port.
fn covers(binds: &BTreeSet<Port>, port: Port) -> bool {
    binds.iter().any(|own| {
        let has_ip = own.at.ip().is_unspecified() || own.at.ip() == port.at.ip();
        let key = |port: &Port| (port.transport, port.at.port(), port.at.is_ipv4());
        has_ip && key(own) == key(&port)
    })
}

impl Answers {
    /// Keeps an item's best state, because a trunk needs only one of its addresses.
    pub(crate) fn note(&mut self, item: Item, state: State) {
        let known = self.states.entry(item).or_insert(state);
        *known = state.max(*known);
    }

    pub fn names_port(&self, port: Port) -> bool {
        covers(&self.ports, port)
    }

    fn names(&self, item: &Item) -> bool {
        match item {
            Item::Port(port) => self.names_port(*port),
            Item::Certificate(at) => self.tls_ports.contains(&at.port()),
            _ => self.configured.contains(item),
        }
    }

    /// Returns the first, the middle and the last audio port.
    pub fn audio_sample(&self) -> Option<[u16; 3]> {
        let (first, last) = self.audio_ports.clone()?.into_inner();
        Some([first, first.midpoint(last), last])
    }
}

/// One observation of the running service.
#[derive(Debug, Clone, Default)]
pub struct Look {
    pub addresses: Vec<IpAddr>,
    pub units: Vec<String>,
    /// All open ports, and the results of this look's knocks and handshakes.
    pub states: BTreeMap<Item, State>,
    pub certificates: BTreeMap<Item, Certificate>,
    /// The binds of the SIP transports, and the port of a SIP probe.
    pub phone_ports: BTreeSet<Port>,
    /// Whether a drill or a hand-over waits for the result about those ports.
    pub is_urgent: bool,
    /// `None` if a server could not be asked.
    pub answers: Option<Answers>,
}

impl Look {
    fn is_phone_port(&self, item: &Item) -> bool {
        matches!(item, Item::Port(port) | Item::Reach(port) if covers(&self.phone_ports, *port))
    }

    /// Returns `None` for an item that was not tested.
    fn state(&self, item: &Item) -> Option<State> {
        let complete = match item {
            Item::Reach(_) | Item::Audio(_) | Item::Certificate(_) => {
                return self.states.get(item).copied();
            }
            Item::Port(_) => &self.states,
            _ => &self.answers.as_ref()?.states,
        };
        Some(complete.get(item).copied().unwrap_or(State::Absent))
    }
}

/// An item that has worked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    /// The host on which the item worked last.
    host: String,
    /// Whether the settings have named the item there. A database or a cache can also provide one.
    is_configured: bool,
    /// Whether the [`SideSettings`] have. An older version does not read those, and would take a
    /// configured item for a deleted one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_side_setting: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_phone_port: bool,
    /// The host on which the item has not returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost_on: Option<String>,
    /// The hosts on which the item was lost, and has not worked since.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    lacking_hosts: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<Certificate>,
}

/// The record, of which each data host has a copy. Later versions must be able to read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    #[serde(serialize_with = "write_pairs", deserialize_with = "read_pairs")]
    pub entries: BTreeMap<Item, Entry>,
    /// The hosts on which the admin has accepted the loss of each item.
    #[serde(serialize_with = "write_pairs", deserialize_with = "read_pairs")]
    accepted: BTreeMap<Item, BTreeSet<String>>,
    /// The `lacking_hosts` of the items that have left the record. They count again when the item
    /// returns, because a carrier's outage repairs no standby.
    #[serde(serialize_with = "write_pairs", deserialize_with = "read_pairs")]
    dormant: BTreeMap<Item, BTreeSet<String>>,
    units: Vec<String>,
    pub drills: Drills,
    /// Grows with each change. As the last field, it reveals a change during a fetch.
    pub version: u64,
}

fn write_pairs<S: Serializer>(
    map: &BTreeMap<Item, impl Serialize>,
    to: S,
) -> Result<S::Ok, S::Error> {
    to.collect_seq(map)
}

/// Leaves out the kinds of item that only a later version has.
fn read_pairs<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<BTreeMap<Item, T>, D::Error> {
    let pairs = Vec::<(serde_json::Value, T)>::deserialize(from)?.into_iter();
    let known = pairs.filter_map(|(item, value)| Some((serde_json::from_value(item).ok()?, value)));
    Ok(known.collect())
}

impl Record {
    pub(crate) fn is_lost(&self, item: &Item, host: &str) -> bool {
        let entry = self.entries.get(item);
        entry.is_some_and(|entry| entry.lost_on.as_deref() == Some(host))
    }

    pub fn losses(&self, host: &str) -> impl Iterator<Item = (&Item, &Entry)> {
        let entries = self.entries.iter();
        entries.filter(move |(_, entry)| entry.lost_on.as_deref() == Some(host))
    }

    /// Whether the absence of the item on `host` would be a loss.
    pub(crate) fn awaits(&self, item: &Item, host: &str) -> bool {
        // If the former host blocks a port too, the firewalls do not differ.
        self.entries.get(item).is_some_and(|entry| {
            entry.host != host || entry.lost_on.is_some() && !item.needs_knock()
        })
    }

    /// Returns the items that have neither returned on `host`, nor count as lost there.
    pub fn undecided(&self, host: &str) -> impl Iterator<Item = &Item> {
        self.entries.keys().filter(move |item| {
            self.awaits(item, host)
                && !self.is_lost(item, host)
                && !item.parent().is_some_and(|port| self.awaits(&port, host))
        })
    }

    /// Returns the items that were lost on `host`, and have not worked there since.
    fn lacks(&self, host: &str) -> impl Iterator<Item = (&Item, &Entry)> {
        let entries = self.entries.iter();
        entries.filter(move |(_, entry)| entry.lacking_hosts.contains(host))
    }

    /// `has_failed_drill` tells whether `host` has failed a drill without losing an item.
    pub fn standing(&self, host: &str, has_failed_drill: bool) -> Standing {
        match self.lacks(host).map(|(_, entry)| entry.is_phone_port).max() {
            Some(true) => Standing::LackedPhonePort,
            None if !has_failed_drill => Standing::Clear,
            _ => Standing::Failed,
        }
    }

    /// Removes an item that may return.
    fn set_aside(&mut self, item: &Item) {
        if let Some(entry) = self.entries.remove(item)
            && !entry.lacking_hosts.is_empty()
        {
            self.dormant.insert(item.clone(), entry.lacking_hosts);
        }
    }

    /// Ends the findings about the losses on `host`, also for later starts there.
    pub fn accept(&mut self, host: &str) {
        let all = self.lacks(host).chain(self.losses(host));
        for item in BTreeSet::from_iter(all.map(|(item, _)| item.clone())) {
            if let Some(entry) = self.entries.get_mut(&item) {
                entry.lacking_hosts.remove(host);
            }
            if self.is_lost(&item, host) {
                self.set_aside(&item);
            }
            self.accepted.entry(item).or_default().insert(host.into());
        }
    }
}
