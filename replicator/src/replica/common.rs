//! Types that several mechanisms share. Nothing here calls a mechanism.

pub(super) mod acks;
pub(super) mod append;
pub(super) mod condition;
pub(super) mod configs;
pub(super) mod fault;
pub(super) mod lease;
pub(super) mod leave;
pub(super) mod local;
pub(super) mod node_set;
pub(super) mod peer;
pub(super) mod peers;
pub(super) mod repairs;
pub(super) mod resync_throttle;
pub(super) mod role;
pub(super) mod store_reads;
pub(super) mod text;
pub(super) mod unapplied;
