//! The speed of a device: its latency, its bandwidth and its write cache. By default it adds no
//! time to an operation.

use replicator::types::BLOCK_BYTES_U64;

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Device {
    /// A fixed time that every operation takes.
    pub(crate) latency_ns: u64,
    /// The bandwidth that all reads and writes share, in MB/s. They take turns in the order of their
    /// starts.
    pub(crate) mb_per_second: Option<u64>,
    /// The least time for which a transfer takes that bandwidth. It limits the operations per second.
    pub(crate) transfer_ns_min: u64,
    /// The time at which the started transfers have used up that bandwidth.
    pub(crate) busy_until: u64,
    /// The time of a flush of the cache. One runs at a time, and serves all that wait at its start.
    pub(crate) flush_ns: u64,
    /// The start of the last flush that was planned.
    pub(crate) flush_began: u64,
}

impl Device {
    /// Starts an operation that moves `blocks`, and returns its duration.
    pub(super) fn start(&mut self, blocks: u32, is_durable: bool, now: u64) -> u64 {
        let mut end = now;
        if let Some(mb_per_second) = self.mb_per_second {
            let own_ns = u64::from(blocks) * BLOCK_BYTES_U64 * 1000 / mb_per_second;
            self.busy_until = self.busy_until.max(now) + own_ns.max(self.transfer_ns_min);
            end = self.busy_until;
        }
        end += self.latency_ns;
        if is_durable && self.flush_ns > 0 {
            if self.flush_began < end {
                self.flush_began = end.max(self.flush_began + self.flush_ns);
            }
            end = self.flush_began + self.flush_ns;
        }
        end - now
    }
}
