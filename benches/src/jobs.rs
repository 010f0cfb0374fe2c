//! The workloads that the systems run.

/// The access pattern of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pattern {
    /// Writes blocks at random.
    RandomWrite,
    /// Reads blocks at random.
    RandomRead,
    /// Writes blocks sequentially.
    SequentialWrite,
    /// Commits database transactions on a file system on the volume. pgbench runs this instead of
    /// fio.
    Database,
}

/// A workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Job {
    /// The job's name in JSON and on the command line.
    pub name: &'static str,
    /// The job's title in tables and charts.
    pub title: &'static str,
    /// The access pattern.
    pub pattern: Pattern,
    /// The size of a request.
    pub block_bytes: u32,
    /// The number of requests in flight, or of database clients.
    pub depth: u32,
    /// Whether each write is followed by a flush.
    pub flush: bool,
    /// The fixed duration of a long job, which exposes the cost of deferred work. Only [`HEALTHY`]
    /// and [`BASELINE`] run a long job, and only once.
    pub seconds: Option<u64>,
}

/// The name of the system that all others are compared with.
pub const BASELINE: &str = "qemu-quorum";

/// The name of the healthy `repld` cluster, which the clusters with a fault are compared with.
pub const HEALTHY: &str = "repld-3";

/// All jobs, in the order of the table.
pub const JOBS: &[Job] = &[
    Job {
        name: "randwrite-4k-qd1-flush",
        title: "4 KiB random write, depth 1, a flush after each",
        pattern: Pattern::RandomWrite,
        block_bytes: 4096,
        depth: 1,
        flush: true,
        seconds: None,
    },
    Job {
        name: "randwrite-4k-qd32-flush",
        title: "4 KiB random write, depth 32, a flush after each",
        pattern: Pattern::RandomWrite,
        block_bytes: 4096,
        depth: 32,
        flush: true,
        seconds: None,
    },
    Job {
        name: "randwrite-4k-qd1",
        title: "4 KiB random write, depth 1",
        pattern: Pattern::RandomWrite,
        block_bytes: 4096,
        depth: 1,
        flush: false,
        seconds: None,
    },
    Job {
        name: "randwrite-4k-qd32",
        title: "4 KiB random write, depth 32",
        pattern: Pattern::RandomWrite,
        block_bytes: 4096,
        depth: 32,
        flush: false,
        seconds: None,
    },
    Job {
        name: "randwrite-4k-qd32-minute",
        title: "4 KiB random write, depth 32, for a minute",
        pattern: Pattern::RandomWrite,
        block_bytes: 4096,
        depth: 32,
        flush: false,
        seconds: Some(60),
    },
    Job {
        name: "seqwrite-128k-qd8",
        title: "128 KiB sequential write, depth 8",
        pattern: Pattern::SequentialWrite,
        block_bytes: 128 << 10,
        depth: 8,
        flush: false,
        seconds: None,
    },
    Job {
        name: "randread-4k-qd32",
        title: "4 KiB random read, depth 32",
        pattern: Pattern::RandomRead,
        block_bytes: 4096,
        depth: 32,
        flush: false,
        seconds: None,
    },
    Job {
        name: "pgbench-ext4",
        title: "pgbench on ext4, 4 clients, transactions",
        pattern: Pattern::Database,
        block_bytes: 8192,
        depth: 4,
        flush: true,
        seconds: None,
    },
];

impl Job {
    /// Returns the job with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        JOBS.iter().find(|job| job.name == name)
    }

    /// Whether the cost per operation is measured, which is the case for short fio jobs.
    #[must_use]
    pub fn has_costs(&self) -> bool {
        self.seconds.is_none() && self.pattern != Pattern::Database
    }
}
