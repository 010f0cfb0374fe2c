//! Creates, attaches and mounts volumes, and reads their undo points.

pub(crate) mod attach;
pub mod create;
pub(crate) mod mount;
pub(crate) mod undo;
