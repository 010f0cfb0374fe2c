//! Tells the neighbours that an address is on this host, and asks whether another machine has it.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use nix::ifaddrs::getifaddrs;
use nix::libc;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{LinkAddr, MsgFlags, SockaddrIn6, bind, recv, sendto, setsockopt, sockopt};
use repl_base::system::step;
use repl_cluster::admin::hardware::HardwareAddress;
use socket2::Socket;

use super::interfaces::{self, Interface};
use super::{Permit, lock, log_fault};

type Mac = [u8; 6];

/// The pauses after the first announcements. A packet can be lost, and a switch port can be slow to
/// open.
const FIRST_PAUSES_MS: [u64; 5] = [200, 300, 500, 1000, 3000];
const PAUSE_MS: u64 = 5000;
/// The waits for answers in [`holders`]. Linux delays the answer of a proxy by up to 0.8 s.
const SURVEY_PAUSES_MS: [u64; 3] = [200, 300, 900];
/// The pause after another machine's claim, which the neighbours may have cached.
const DEFENCE_PAUSE: Duration = Duration::from_secs(1);
/// The number of rounds in a row that begin or end a conflict. A host that resumes has the address
/// for a moment, and an answer can be lost.
const CONFLICT_ROUNDS: usize = 2;

const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOURCE_MAC_OPTION: [u8; 2] = [1, 1];
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The prefix of the group in which the owner of an address listens.
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
/// Neighbours discard a message with a lower hop limit.
const HOP_LIMIT: i32 = 255;

/// Announces one address from a thread, until this value is dropped.
pub(super) struct Announcer(Arc<Mutex<Option<HardwareAddress>>>);

impl Announcer {
    pub(super) fn start(ip: IpAddr, interface: Interface, permit: Permit) -> Result<Self, String> {
        let rival = Arc::default();
        let wanted = Arc::downgrade(&rival);
        step::spawn("announce", move || {
            announce_while(&wanted, ip, &interface, &permit)
        })?;
        Ok(Self(rival))
    }

    /// Returns another machine that answers for the address.
    pub(super) fn rival(&self) -> Option<HardwareAddress> {
        *lock(&self.0)
    }
}

fn announce_while(
    wanted: &Weak<Mutex<Option<HardwareAddress>>>,
    ip: IpAddr,
    interface: &Interface,
    permit: &Permit,
) {
    let (mut recent, mut has_failed) = ([None; CONFLICT_ROUNDS], false);
    for pause_ms in FIRST_PAUSES_MS
        .into_iter()
        .chain(std::iter::repeat(PAUSE_MS))
    {
        let end = Instant::now() + Duration::from_millis(pause_ms);
        let result = round(ip, interface, end, Purpose::Announce(permit)).map(|mut all| all.next());
        let left = end.saturating_duration_since(Instant::now());
        std::thread::sleep(match result {
            Ok(Some(_)) => left.min(DEFENCE_PAUSE),
            _ => left,
        });
        let Some(rival) = wanted.upgrade() else {
            return;
        };
        if let (Err(error), false) = (&result, std::mem::replace(&mut has_failed, result.is_err()))
        {
            log_fault(format!(
                "cannot announce {ip} on {}: {error}",
                interface.name
            ));
        }
        recent.rotate_right(1);
        recent[0] = result.ok().flatten();
        if recent
            .iter()
            .all(|mac| mac.is_some() == recent[0].is_some())
        {
            *lock(&rival) = recent[0];
        }
    }
}

/// Returns another machine that has `ip`. Announces nothing.
pub fn holder(ip: IpAddr, interface: &Interface) -> Option<HardwareAddress> {
    let ask = |&pause_ms| {
        let end = Instant::now() + Duration::from_millis(pause_ms);
        round(ip, interface, end, Purpose::Probe).ok()?.next()
    };
    FIRST_PAUSES_MS[..CONFLICT_ROUNDS].iter().find_map(ask)
}

/// Returns all other machines that answer for `ip`, as a phone would see them. Announces nothing.
pub fn holders(ip: IpAddr, interface: &Interface) -> io::Result<BTreeSet<HardwareAddress>> {
    let own = interfaces::present()?
        .into_iter()
        .find_map(|(_, own)| match own.ip {
            IpAddr::V4(sender) if own.ip != ip && own.contains(ip) => Some(sender),
            _ => None,
        });
    let (purpose, mut found) = (
        own.map_or(Purpose::Probe, Purpose::Resolve),
        BTreeSet::new(),
    );
    for pause_ms in SURVEY_PAUSES_MS {
        let end = Instant::now() + Duration::from_millis(pause_ms);
        found.extend(round(ip, interface, end, purpose)?);
    }
    Ok(found)
}

/// The messages of one round.
#[derive(Clone, Copy)]
enum Purpose<'a> {
    /// Asks for the address.
    Probe,
    /// Also sends an ordinary ARP request from this address, because some switches drop probes.
    Resolve(Ipv4Addr),
    /// Also announces the address.
    Announce(&'a Permit),
}

/// Sends the messages, and yields another machine for each claim of the address before `end`. An
/// interface other than Ethernet needs no messages.
fn round(
    ip: IpAddr,
    interface: &Interface,
    end: Instant,
    purpose: Purpose<'_>,
) -> io::Result<impl Iterator<Item = HardwareAddress>> {
    let links =
        Vec::from_iter(getifaddrs()?.filter_map(|entry| entry.address?.as_link_addr().copied()));
    let link = links
        .iter()
        .find(|link| link.ifindex() == interface.index as usize);
    let link = link.filter(|link| link.hatype() == libc::ARPHRD_ETHER);
    // A host that resumes must not take the traffic from its successor.
    let is_late =
        matches!(purpose, Purpose::Announce(permit) if !permit.exposure().has_addresses());
    let socket = match (link.and_then(|link| Some((link, link.addr()?))), ip) {
        (Some((link, mac)), IpAddr::V4(ip)) if !is_late => Some(send_v4(ip, mac, link, purpose)?),
        (Some((_, mac)), IpAddr::V6(ip)) if !is_late => Some(send_v6(ip, mac, interface, purpose)?),
        _ => None,
    };
    Ok(std::iter::from_fn(move || {
        let (socket, mut packet) = (socket.as_ref()?, [0; 128]);
        loop {
            let left = end.checked_duration_since(Instant::now())?;
            let mut polled = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
            let _ = poll(&mut polled, left.as_millis() as u16 + 1);
            // Another interface of this host on the same switch answers too.
            if let Ok(length) = recv(socket.as_raw_fd(), &mut packet, MsgFlags::MSG_DONTWAIT)
                && let Some(mac) = claimant(ip, &packet[..length])
                && links.iter().all(|link| link.addr() != Some(mac))
            {
                return Some(HardwareAddress(mac));
            }
        }
    }))
}

fn raw_socket(family: i32, protocol: i32) -> io::Result<OwnedFd> {
    Socket::new(family.into(), libc::SOCK_RAW.into(), Some(protocol.into())).map(OwnedFd::from)
}

/// Sends a probe and a gratuitous ARP (RFC 5227). Returns the socket that gets the answers.
fn send_v4(ip: Ipv4Addr, mac: Mac, link: &LinkAddr, purpose: Purpose<'_>) -> io::Result<OwnedFd> {
    let socket = raw_socket(libc::AF_PACKET, (libc::ETH_P_ARP as u16).to_be().into())?;
    // The address of a link has no protocol, so the socket keeps its own.
    bind(socket.as_raw_fd(), link)?;
    let others = match purpose {
        Purpose::Probe => Vec::new(),
        Purpose::Resolve(own) => vec![(ARP_REQUEST, own)],
        // Some devices accept only one of the two forms of an announcement.
        Purpose::Announce(_) => vec![(ARP_REQUEST, ip), (ARP_REPLY, ip)],
    };
    for (operation, sender) in [(ARP_REQUEST, Ipv4Addr::UNSPECIFIED)]
        .into_iter()
        .chain(others)
    {
        let frame = arp(operation, mac, sender, ip);
        sendto(socket.as_raw_fd(), &frame, link, MsgFlags::MSG_DONTWAIT)?;
    }
    Ok(socket)
}

/// Sends a neighbour solicitation and an advertisement (RFC 4861), to which the kernel adds the
/// checksums. Returns the socket that gets the answers.
fn send_v6(
    ip: Ipv6Addr,
    mac: Mac,
    interface: &Interface,
    purpose: Purpose<'_>,
) -> io::Result<OwnedFd> {
    const OVERRIDE: u8 = 0x20;
    let here = |ip| SockaddrIn6::from(SocketAddrV6::new(ip, 0, 0, interface.index));
    let send = |socket: &OwnedFd, to, kind, flags, option: [u8; 2]| {
        let message = [
            &[kind, 0, 0, 0, flags, 0, 0, 0][..],
            &ip.octets(),
            &option,
            &mac,
        ]
        .concat();
        setsockopt(socket, sockopt::Ipv6MulticastHops, &HOP_LIMIT)?;
        sendto(
            socket.as_raw_fd(),
            &message,
            &here(to),
            MsgFlags::MSG_DONTWAIT,
        )
    };
    let open = || raw_socket(libc::AF_INET6, libc::IPPROTO_ICMPV6);
    let (announcing, asking) = (open()?, open()?);
    if let Purpose::Announce(_) = purpose {
        bind(announcing.as_raw_fd(), &here(ip))?;
        send(
            &announcing,
            ALL_NODES,
            ADVERTISEMENT,
            OVERRIDE,
            TARGET_MAC_OPTION,
        )?;
    }
    let group = SOLICITED_NODES | Ipv6Addr::from_bits(ip.to_bits() & 0xff_ffff);
    send(&asking, group, SOLICITATION, 0, SOURCE_MAC_OPTION)?;
    Ok(asking)
}

/// Returns a broadcast Ethernet frame.
fn arp(operation: u8, mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    const BROADCAST: Mac = [0xff; 6];
    const TYPE_ARP: [u8; 2] = [8, 6];
    const ETHERNET_AND_IPV4: [u8; 6] = [0, 1, 8, 0, 6, 4];
    let target_mac = if operation == ARP_REPLY { mac } else { [0; 6] };
    let header = [&BROADCAST[..], &mac, &TYPE_ARP, &ETHERNET_AND_IPV4].concat();
    let (sender, target) = (sender.octets(), target.octets());
    [
        &header[..],
        &[0, operation],
        &mac,
        &sender,
        &target_mac,
        &target,
    ]
    .concat()
}

/// Returns the machine that claims `ip` in an ARP frame or an ICMPv6 message.
fn claimant(ip: IpAddr, packet: &[u8]) -> Option<Mac> {
    let mac = match ip {
        IpAddr::V4(ip) => (packet.get(28..32)? == ip.octets()).then(|| &packet[22..])?,
        IpAddr::V6(ip) => {
            let target = packet.get(8..).filter(|_| packet[0] == ADVERTISEMENT)?;
            target
                .strip_prefix(&ip.octets())?
                .strip_prefix(&TARGET_MAC_OPTION)?
        }
    };
    mac.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_frame_from_the_address_claims_it() {
        let (ip, mac) = (Ipv4Addr::new(192, 0, 2, 10), [2; 6]);
        let probe = arp(ARP_REQUEST, mac, Ipv4Addr::UNSPECIFIED, ip);
        assert_eq!(claimant(ip.into(), &probe), None);
        let reply = arp(ARP_REPLY, mac, ip, Ipv4Addr::UNSPECIFIED);
        assert_eq!(claimant(ip.into(), &reply), Some(mac));
        for length in 0..32 {
            assert_eq!(claimant(ip.into(), &reply[..length]), None);
            assert_eq!(claimant(ALL_NODES.into(), &reply[..length]), None);
        }
    }
}
