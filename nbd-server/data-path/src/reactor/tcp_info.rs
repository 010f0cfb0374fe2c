//! Reads the kernel's state of a TCP connection. `nix` has no wrapper for `TCP_INFO`.

#![allow(unsafe_code)]

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The facts that show whether a connection carries data.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpInfo {
    /// How often in a row the kernel has timed out waiting for an acknowledgement.
    pub timeouts: u8,
    /// The time since data last arrived, whether or not this process has read it.
    pub silence: Duration,
    /// Whether a read would return at once.
    pub has_unread_data: bool,
    /// The smoothed round-trip time.
    pub round_trip: Duration,
    /// The shortest recent round-trip time.
    pub shortest_round_trip: Duration,
    /// The totals since the start of the connection.
    pub counters: TcpCounters,
}

/// The counters of a connection, or their growth.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpCounters {
    /// The bytes that the other side's kernel has acknowledged.
    pub acknowledged_bytes: u64,
    /// The bytes that have arrived.
    pub received_bytes: u64,
    /// The packets with data that were sent.
    pub sent_packets: u32,
    /// The packets that were sent again.
    pub repeated_packets: u32,
    /// The repeated packets that have arrived twice.
    pub duplicate_packets: u32,
    /// The time in which data was unsent or unacknowledged.
    pub in_transit: Duration,
    /// The part of that time in which the receiver's window was full.
    pub window_full: Duration,
}

impl TcpCounters {
    /// Returns the growth since `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self {
            acknowledged_bytes: self
                .acknowledged_bytes
                .wrapping_sub(before.acknowledged_bytes),
            received_bytes: self.received_bytes.wrapping_sub(before.received_bytes),
            sent_packets: self.sent_packets.wrapping_sub(before.sent_packets),
            repeated_packets: self.repeated_packets.wrapping_sub(before.repeated_packets),
            duplicate_packets: self
                .duplicate_packets
                .wrapping_sub(before.duplicate_packets),
            in_transit: self.in_transit.saturating_sub(before.in_transit),
            window_full: self.window_full.saturating_sub(before.window_full),
        }
    }

    /// Returns the packets that were lost, and not only late.
    #[must_use]
    pub fn lost_packets(&self) -> u32 {
        self.repeated_packets.saturating_sub(self.duplicate_packets)
    }
}

/// The kernel's `struct tcp_info` of Linux 4.19. The one in `libc` depends on the C library.
#[repr(C)]
#[derive(Default)]
struct Raw {
    _states: [u8; 2],
    retransmits: u8,
    probes: u8,
    _backoff_to_last_ack_sent: [u32; 12],
    last_data_recv: u32,
    _last_ack_recv_to_rcv_ssthresh: [u32; 3],
    rtt: u32,
    _rttvar_to_rcv_space: [u32; 7],
    total_retrans: u32,
    _pacing_rates: [u64; 2],
    bytes_acked: u64,
    bytes_received: u64,
    _segs_out_to_notsent_bytes: [u32; 3],
    min_rtt: u32,
    _data_segs_in: u32,
    data_segs_out: u32,
    _delivery_rate: u64,
    busy_time: u64,
    rwnd_limited: u64,
    _sndbuf_limited_to_bytes_retrans: [u64; 4],
    dsack_dups: u32,
    _reord_seen: u32,
}

const _: () = assert!(size_of::<Raw>() == 224);

impl TcpInfo {
    /// Asks the kernel about `socket`.
    pub fn of(socket: &TcpStream) -> io::Result<Self> {
        let mut info = Raw::default();
        let mut bytes = libc::socklen_t::try_from(size_of_val(&info)).expect("a small struct");
        let (fd, into) = (socket.as_raw_fd(), (&raw mut info).cast());
        // SAFETY: the kernel writes at most `bytes` bytes to `into`, which has that size.
        let result = unsafe {
            libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut bytes)
        };
        Errno::result(result)?;
        let readable = PollFd::new(socket.as_fd(), PollFlags::POLLIN);
        Ok(Self {
            // Without a route, the kernel counts probes in place of retransmissions.
            timeouts: info.retransmits.max(info.probes),
            silence: Duration::from_millis(info.last_data_recv.into()),
            has_unread_data: poll(&mut [readable], PollTimeout::ZERO)? > 0,
            round_trip: Duration::from_micros(info.rtt.into()),
            // Without a sample, the minimum is the largest number.
            shortest_round_trip: Duration::from_micros(info.min_rtt.min(info.rtt).into()),
            counters: TcpCounters {
                acknowledged_bytes: info.bytes_acked,
                received_bytes: info.bytes_received,
                sent_packets: info.data_segs_out,
                repeated_packets: info.total_retrans,
                duplicate_packets: info.dsack_dups,
                in_transit: Duration::from_micros(info.busy_time),
                window_full: Duration::from_micros(info.rwnd_limited),
            },
        })
    }
}
