//! Text for people: tables, times, progress bars and help. Knows nothing of this host.

pub mod advice;
pub mod bar;
pub mod explain;
pub mod help;
pub mod hidden;
pub mod output;
pub mod status;
pub mod table;
pub mod top;
pub mod when;
