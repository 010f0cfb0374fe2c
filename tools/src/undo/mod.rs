//! The verbs of undo: they list, attach, mark and rewind to the points of a node.

pub(crate) mod attach;
pub(crate) mod list;
pub(crate) mod local;
pub(crate) mod mark;
pub(crate) mod mounting;
pub(crate) mod others;
pub(crate) mod rewind;
mod select;
pub(crate) mod serve;
pub(crate) mod sizing;
pub(crate) mod when;
