//! Reads the send queues of this host's TCP sockets from `/proc/net`.

use std::collections::BTreeMap;
use std::os::fd::AsFd;

use serde::{Deserialize, Serialize};

use crate::host::lossy;

/// The inode of a socket. Unlike a descriptor, it does not keep the socket open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SocketId(pub(crate) u64);

impl SocketId {
    pub fn of(socket: impl AsFd) -> Option<Self> {
        Some(Self(nix::sys::stat::fstat(socket).ok()?.st_ino))
    }
}

/// Returns the queued bytes of each socket that waits for a working network. A socket is left out
/// if its receiver has stopped reading, or if its retransmissions get no answer.
pub fn in_transit() -> BTreeMap<SocketId, u64> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|f| lossy::read(f).unwrap_or_default());
    tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(parse)
        .collect()
}

fn parse(line: &str) -> Option<(SocketId, u64)> {
    let fields = Vec::from_iter(line.split_whitespace());
    let [_, _, _, _, queues, timer, timeouts, _, _, inode, ..] = fields[..] else {
        return None;
    };
    let number = |field: &str| u64::from_str_radix(field.split(':').next()?, 16).ok();
    // Timer 1 runs while segments are in flight. Timer 4 probes a closed window.
    let is_in_transit = number(timer)? == 1 && number(timeouts)? == 0;
    is_in_transit.then_some((SocketId(inode.parse().ok()?), number(queues)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_window_and_a_cut_link_are_not_in_transit() {
        let queued = |timer, timeouts| {
            parse(&format!(
                " 3: 0100007F:1E6D 0200007F:9C40 01 00010000:00000000 0{timer}:00000014 0000000{timeouts} 0 0 77 2"
            ))
        };
        assert_eq!(queued(1, 0), Some((SocketId(77), 65_536)));
        assert_eq!([queued(4, 0), queued(1, 2)], [None, None]);
    }
}
