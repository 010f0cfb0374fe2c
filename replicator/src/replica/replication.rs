//! Copies the log from the Primary to its followers: rules N1 to N6, L1, C1 and D1.

pub(super) mod feed;
pub(super) mod follower;
pub(super) mod leader;
