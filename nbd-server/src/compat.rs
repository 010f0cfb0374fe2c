//! Deprecated names of public items. Each is re-exported at the path that it had in version 0.1, so
//! that code written for that version still compiles. Nothing in this workspace uses them.

/// The former name of [`crate::atomic_file`].
#[deprecated(note = "renamed to `atomic_file`")]
pub mod whole {
    pub use crate::atomic_file::write;
}

/// The former name of [`crate::reactor::backing_files`].
#[deprecated(note = "renamed to `backing_files`")]
pub mod places {
    pub use crate::inspect::device_is_blank;
    use crate::reactor::backing_files::BackingFiles;
    pub use crate::reactor::backing_files::{Finder, Moved, Movers, Opened, Store, Wanted};

    /// The former name of [`BackingFiles`].
    #[deprecated(note = "renamed to `backing_files::BackingFiles`")]
    pub type Places = BackingFiles;
}

/// The former name of [`crate::reactor::record::io_trace`].
#[cfg(feature = "record")]
#[deprecated(note = "renamed to `io_trace`")]
pub mod tape {
    pub use crate::reactor::record::io_trace::{
        Change, Entry, Noted, Part, TraceError as TapeError, TraceWriter as Tape, read,
    };
}

pub(crate) mod commands;
