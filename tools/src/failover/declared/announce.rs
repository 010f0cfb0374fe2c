//! Tells the neighbours that an address is now on this host, so that they update their caches.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;

use nix::ifaddrs::getifaddrs;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, bind, sendto,
    setsockopt, socket, sockopt,
};

use super::interfaces::Interface;

type Mac = [u8; 6];

const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Neighbours discard an advertisement with a lower hop limit.
const HOP_LIMIT: i32 = 255;

/// Sends one announcement. An interface other than Ethernet needs none.
pub(super) fn announce(ip: IpAddr, interface: &Interface) -> io::Result<()> {
    let mut links = getifaddrs()?.filter_map(|entry| entry.address?.as_link_addr().copied());
    let link = links.find(|link| link.ifindex() == interface.index as usize);
    let link = link.filter(|link| link.hatype() == libc::ARPHRD_ETHER);
    let Some((link, mac)) = link.and_then(|link| Some((link, link.addr()?))) else {
        return Ok(());
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    match ip {
        IpAddr::V4(ip) => {
            let socket = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
            // Some devices accept only one of the two forms.
            for operation in [ARP_REQUEST, ARP_REPLY] {
                sendto(
                    socket.as_raw_fd(),
                    &arp(operation, mac, ip),
                    &link,
                    MsgFlags::empty(),
                )?;
            }
        }
        IpAddr::V6(ip) => {
            let socket = socket(
                AddressFamily::Inet6,
                SockType::Raw,
                flags,
                SockProtocol::IcmpV6,
            )?;
            let here = |ip| SockaddrIn6::from(SocketAddrV6::new(ip, 0, 0, interface.index));
            setsockopt(&socket, sockopt::Ipv6MulticastHops, &HOP_LIMIT)?;
            bind(socket.as_raw_fd(), &here(ip))?;
            sendto(
                socket.as_raw_fd(),
                &advertisement(mac, ip),
                &here(ALL_NODES),
                MsgFlags::empty(),
            )?;
        }
    }
    Ok(())
}

/// Returns the Ethernet frame of a gratuitous ARP (RFC 5227).
fn arp(operation: u8, mac: Mac, ip: Ipv4Addr) -> Vec<u8> {
    const BROADCAST: Mac = [0xff; 6];
    const TYPE_ARP: [u8; 2] = [8, 6];
    const ETHERNET_AND_IPV4: [u8; 6] = [0, 1, 8, 0, 6, 4];
    let (ip, target) = (
        ip.octets(),
        if operation == ARP_REPLY { mac } else { [0; 6] },
    );
    let header = [&BROADCAST[..], &mac, &TYPE_ARP, &ETHERNET_AND_IPV4].concat();
    [&header[..], &[0, operation], &mac, &ip, &target, &ip].concat()
}

/// Returns an unsolicited neighbour advertisement (RFC 4861). The kernel adds the checksum.
fn advertisement(mac: Mac, ip: Ipv6Addr) -> Vec<u8> {
    const TYPE: u8 = 136;
    const OVERRIDE: u8 = 0x20;
    const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
    [
        &[TYPE, 0, 0, 0, OVERRIDE, 0, 0, 0][..],
        &ip.octets(),
        &TARGET_MAC_OPTION,
        &mac,
    ]
    .concat()
}
