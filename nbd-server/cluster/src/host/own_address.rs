//! Finds this host's address in the network of a neighbour, without netlink, which `repld` may not
//! use.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use crate::host::bounded;

use nix::libc::{IFA_F_DADFAILED, IFA_F_DEPRECATED, IFA_F_PERMANENT, IFA_F_TEMPORARY};

/// Any port will do, because no packet is sent.
const DISCARD_PORT: u16 = 9;

/// Returns the address from which this host would answer `neighbour`, but never a temporary one of
/// IPv6. The caller must check that both are in one network.
pub(crate) fn near(neighbour: IpAddr) -> Option<IpAddr> {
    match neighbour {
        IpAddr::V4(_) => {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
            socket.connect((neighbour, DISCARD_PORT)).ok()?;
            Some(socket.local_addr().ok()?.ip())
        }
        IpAddr::V6(neighbour) => {
            let table = bounded::text("/proc/self/net/if_inet6").ok()?;
            lasting_v6(&table, neighbour).map(IpAddr::V6)
        }
    }
}

/// Chooses from the kernel's table, and prefers an address without a lifetime.
fn lasting_v6(table: &str, neighbour: Ipv6Addr) -> Option<Ipv6Addr> {
    let entry = |line: &str| {
        let [ip, _, prefix_bits, _, flags, _] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        let ip = u128::from_str_radix(ip, 16).ok()?;
        let [prefix_bits, flags] = [prefix_bits, flags].map(|n| u32::from_str_radix(n, 16).ok());
        let is_usable = flags? & (IFA_F_TEMPORARY | IFA_F_DEPRECATED | IFA_F_DADFAILED) == 0;
        (is_usable && (ip ^ neighbour.to_bits()).leading_zeros() >= prefix_bits?)
            .then_some((flags? & IFA_F_PERMANENT == 0, ip))
    };
    let (_, ip) = table.lines().filter_map(entry).min()?;
    Some(Ipv6Addr::from_bits(ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permanent_address_comes_first_and_a_temporary_one_never() {
        let lines = [
            "20010db8000100000000000000000001 02 40 00 80 other",
            "20010db8000000000000000000000002 03 40 00 01 temporary",
            "20010db8000000000000000000000003 03 40 00 20 deprecated",
            "20010db8000000000000000000000004 03 40 00 00 autoconf",
            "20010db8000000000000000000000005 03 40 00 80 permanent",
        ];
        let ip = |text: &str| text.parse::<Ipv6Addr>().unwrap();
        let chosen = |count| lasting_v6(&lines[..count].join("\n"), ip("2001:db8::11"));
        assert_eq!(chosen(3), None);
        assert_eq!(chosen(4), Some(ip("2001:db8::4")));
        assert_eq!(chosen(5), Some(ip("2001:db8::5")));
    }
}
