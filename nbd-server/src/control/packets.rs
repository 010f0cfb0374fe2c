//! Packet sizes for the MTU probe, and the limit for a network that also carries calls.
//!
//! If an interface has a larger MTU than the network behind it (a switch without jumbo frames, a
//! tunnel), only small packets arrive. The nodes then connect and look healthy, but replicate
//! nothing. So a node sends its peer a query that fills a packet, on a separate connection. If only
//! small queries are answered, it reconnects with a segment size that every network carries.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};

pub(super) use repl_cluster::host::net::{HELD_BYTES_MAX, SMALL_SEGMENT_BYTES};

/// The time-out of one probe. By then TCP has retransmitted a packet that was lost by chance.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// The receive buffer on a network with calls. The kernel allows the peer one to two times as much
/// data in flight.
const SHARED_BUFFER_BYTES: usize = 48 << 10;

/// Keeps the peer from filling the queue of a switch or an interface, however slow the link is.
/// The audio then waits for at most 7 ms at 100 Mbit/s, and the copy gets the remaining bandwidth.
/// A fixed rate would need the speed of the slowest link, which a host does not know.
pub(super) fn limit_data_in_flight(stream: &TcpStream) -> io::Result<()> {
    Ok(setsockopt(stream, sockopt::RcvBuf, &SHARED_BUFFER_BYTES)?)
}
