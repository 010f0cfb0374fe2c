//! The released paths of the data thread, whose code is in [`data_path::reactor`].

pub use data_path::reactor::{
    CLIENTS_MAX, Ground, MEMORY_BYTES_MIN, OPERATIONS_MAX, PEERS_MAX, REQUESTS_MAX, ReactorError,
    acks, available_bytes, backing_files, client, data_path_bytes, disk, engine, file, flusher,
    holes, link, peer, pool, queues, replies, ring, runs, sealed, sizes, slab, stage, summary, tag,
    trouble,
};
pub(crate) use data_path::reactor::{event_loop, exec, launch, priority, publisher, tcp_info};

#[allow(deprecated)]
pub use crate::compat::reactor::*;

/// Tracks operators' commands while the core works on them.
pub mod admin {
    pub use data_path::reactor::admin::PendingCommands;

    #[allow(deprecated)]
    pub use crate::compat::commands::{AnswerSender, Commands, refusal};
}

/// Records the I/O trace for power-cut tests.
pub mod record {
    #[cfg(feature = "record")]
    pub use data_path::reactor::record::io_trace;
    pub use data_path::reactor::record::{Event, RECORD_DIR, Recorder};

    #[cfg(feature = "record")]
    #[allow(deprecated)]
    pub use crate::compat::tape;
}
