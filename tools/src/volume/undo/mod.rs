//! Lists, selects, reads, attaches and marks the undo points of a node.

pub(crate) mod attach;
pub(crate) mod list;
pub(crate) mod local;
pub(crate) mod mark;
pub(crate) mod mounting;
pub(crate) mod others;
pub(crate) mod reader;
pub(crate) mod select;
pub(crate) mod serve;
pub(crate) mod sizing;
