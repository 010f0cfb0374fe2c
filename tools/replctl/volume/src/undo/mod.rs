//! Lists, selects, reads, attaches and marks the undo points of a node.

pub mod attach;
pub mod list;
pub mod local;
pub mod mark;
pub mod mounting;
pub mod others;
pub mod reader;
pub mod select;
pub mod serve;
pub mod sizing;
