//! Packet sizes for the MTU probe, and the limit for a network that also carries calls.
//!
//! If an interface has a larger MTU than the network behind it (a switch without jumbo frames, a
//! tunnel), only small packets arrive. The nodes then connect and look healthy, but replicate
//! nothing. So a node sends its peer a query that fills a packet, on a separate connection. If only
//! small queries are answered, it reconnects with a segment size that every network carries.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use nix::sys::socket::{getsockopt, setsockopt, sockopt};

pub(super) use crate::host::net::SMALL_SEGMENT_BYTES;

/// The time-out of one probe. By then TCP has retransmitted a packet that was lost by chance.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// The IPv6 and TCP headers, with the timestamp option that Linux adds.
const HEADER_BYTES: u32 = 40 + 20 + 12;

/// The largest segment on a real network. Only loopback has larger ones.
pub(super) const HELD_BYTES_MAX: u32 = 16 << 10;

/// The receive buffer on a network with calls. The kernel allows the peer one to two times as much
/// data in flight.
const SHARED_BUFFER_BYTES: usize = 48 << 10;

/// Keeps the peer from filling the queue of a switch or an interface, however slow the link is.
/// The audio then waits for at most 7 ms at 100 Mbit/s, and the copy gets the remaining bandwidth.
/// A fixed rate would need the speed of the slowest link, which a host does not know.
pub(super) fn limit_data_in_flight(stream: &TcpStream) -> io::Result<()> {
    Ok(setsockopt(stream, sockopt::RcvBuf, &SHARED_BUFFER_BYTES)?)
}

/// Returns the size of a full packet of this connection, headers included, and the size of its
/// payload.
///
/// # Errors
/// Fails if the socket options cannot be read.
pub fn packet_bytes(stream: &TcpStream) -> io::Result<(u32, usize)> {
    let held = getsockopt(stream, sockopt::TcpMaxSeg)?;
    let packet = if stream.peer_addr()?.is_ipv4() {
        u32::try_from(getsockopt(stream, sockopt::IpMtu)?).unwrap_or(0)
    } else {
        held + HEADER_BYTES
    };
    Ok((packet, held.min(HELD_BYTES_MAX) as usize))
}
