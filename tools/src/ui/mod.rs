//! Text for people: tables, times, progress bars and help. Knows nothing of this host.

pub(crate) mod bar;
pub(crate) mod explain;
pub(crate) mod help;
pub(crate) mod output;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod when;
