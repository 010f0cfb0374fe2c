//! Monotonic counters and histograms that the data thread keeps for metrics and status.
//!
//! The data thread is the only writer and never waits for a reader. An update is one load and one
//! store, without a lock, an atomic read-modify-write or an allocation. Readers see each counter
//! atomically, but the counters of one histogram may be one update apart. The values stay readable
//! while the data thread hangs.

use std::sync::atomic::{AtomicU64, Ordering};

use replicator::io::SideFile;
use replicator::types::{NODES_MAX, VOLUMES_MAX};

/// The inclusive upper bounds of a [`Histogram`]'s buckets, in nanoseconds. One more bucket holds
/// all longer durations.
pub const BUCKET_NANOS: [u64; 18] = [
    20_000,
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    10_000_000,
    20_000_000,
    50_000_000,
    100_000_000,
    200_000_000,
    500_000_000,
    1_000_000_000,
    2_000_000_000,
    5_000_000_000,
    10_000_000_000,
];

/// A monotonic counter that wraps on overflow.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds to the counter. Only one thread may call this.
    pub fn add(&self, more: u64) {
        let now = self.0.load(Ordering::Relaxed).wrapping_add(more);
        self.0.store(now, Ordering::Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    /// The last bucket counts durations above all of [`BUCKET_NANOS`].
    buckets: [Counter; BUCKET_NANOS.len() + 1],
    sum_nanos: Counter,
}

impl Histogram {
    /// Records one duration. Only one thread may call this.
    pub fn observe(&self, nanos: u64) {
        let bucket = BUCKET_NANOS.partition_point(|end| *end < nanos);
        self.buckets[bucket].add(1);
        self.sum_nanos.add(nanos);
    }

    /// Returns the count of each bucket.
    pub fn buckets(&self) -> [u64; BUCKET_NANOS.len() + 1] {
        std::array::from_fn(|bucket| self.buckets[bucket].get())
    }

    /// Returns the sum of all recorded durations.
    pub fn sum_nanos(&self) -> u64 {
        self.sum_nanos.get()
    }
}

/// The durations, bytes and failures of one kind of operation.
#[derive(Debug, Default)]
pub struct Work {
    /// The durations of all operations, including failed ones.
    pub duration: Histogram,
    /// The bytes of the successful operations.
    pub bytes: Counter,
    /// The number of failed operations.
    pub failed: Counter,
}

macro_rules! kinds {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl $name {
            /// All variants, in discriminant order.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the name that operators see.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }
    };
}

kinds! {
    /// The kind of a client request.
    RequestKind {
        /// A read.
        Read = "read",
        /// A write.
        Write = "write",
        /// A trim or write-zeroes.
        Zero = "zero",
        /// A flush.
        Flush = "flush",
    }
}

kinds! {
    /// The kind of a disk operation.
    DiskKind {
        /// A read.
        Read = "read",
        /// A write. Journal and metadata writes are durable when they complete.
        Write = "write",
        /// Writing zeroes or punching a hole.
        Zero = "zero",
        /// A flush, which makes all earlier writes durable.
        Flush = "flush",
    }
}

/// A file of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFile {
    /// The journal.
    Journal,
    /// The metadata.
    Meta,
    /// The store of the volume with this index.
    Store(usize),
    /// The checksum file or the stage.
    Side(SideFile),
}

const REQUEST_KINDS: usize = RequestKind::ALL.len();
const DISK_KINDS: usize = DiskKind::ALL.len();

/// The meters of one peer.
#[derive(Debug, Default)]
pub struct PeerMeters {
    /// The time from the end of the turn in which the Primary admitted a record to the turn in
    /// which the peer's acknowledgement arrived.
    pub acknowledgement: Histogram,
    /// Bytes sent.
    pub sent_bytes: Counter,
    /// Bytes received.
    pub received_bytes: Counter,
    /// The number of connections that were established.
    pub connections: Counter,
}

/// All meters of the data thread.
#[derive(Debug, Default)]
pub struct Meters {
    requests: [[Work; REQUEST_KINDS]; VOLUMES_MAX],
    journal: [Work; DISK_KINDS],
    meta: [Work; DISK_KINDS],
    stores: [[Work; DISK_KINDS]; VOLUMES_MAX],
    sums: [Work; DISK_KINDS],
    stage: [Work; DISK_KINDS],
    peers: [PeerMeters; NODES_MAX],
    /// The number of turns of the data thread.
    pub turns: Counter,
    /// The time that the data thread was idle.
    pub idle_nanos: Counter,
    /// The time for which some writes had to wait for the stores.
    pub slowed_nanos: Counter,
}

impl Meters {
    /// Returns the meters for one kind of request to a volume.
    pub fn requests(&self, volume: usize, kind: RequestKind) -> &Work {
        &self.requests[volume][kind as usize]
    }

    /// Returns the meters for one kind of operation on a file.
    pub fn disk(&self, file: DiskFile, kind: DiskKind) -> &Work {
        let work = match file {
            DiskFile::Journal => &self.journal,
            DiskFile::Meta => &self.meta,
            DiskFile::Store(volume) => &self.stores[volume],
            DiskFile::Side(SideFile::Sums) => &self.sums,
            DiskFile::Side(SideFile::Stage) => &self.stage,
        };
        &work[kind as usize]
    }

    /// Returns the meters of the peer with this node index.
    pub fn peer(&self, node: usize) -> &PeerMeters {
        &self.peers[node]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_is_in_the_bucket_that_ends_at_or_after_it() {
        let histogram = Histogram::default();
        for nanos in [0, 20_000, 20_001, 10_000_000_000, 10_000_000_001, u64::MAX] {
            histogram.observe(nanos);
        }
        let buckets = histogram.buckets();
        assert_eq!((buckets[0], buckets[1]), (2, 1));
        assert_eq!((buckets[17], buckets[18]), (1, 2));
        assert_eq!(buckets.iter().sum::<u64>(), 6);
    }

    #[test]
    fn readers_on_other_threads_see_what_was_counted() {
        let meters = std::sync::Arc::new(Meters::default());
        let reader = std::sync::Arc::clone(&meters);
        for _ in 0..1000 {
            let work = meters.disk(DiskFile::Store(15), DiskKind::Write);
            work.duration.observe(1);
            work.bytes.add(4096);
        }
        let seen = std::thread::spawn(move || {
            let work = reader.disk(DiskFile::Store(15), DiskKind::Write);
            (work.duration.buckets()[0], work.bytes.get())
        });
        assert_eq!(seen.join().unwrap(), (1000, 4_096_000));
    }
}
