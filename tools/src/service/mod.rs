//! The protected service: its supervisor and drivers, its moves, its backups and its checks.

pub(crate) mod backups;
pub(crate) mod check;
pub(crate) mod failover;
pub(crate) mod files;
pub(crate) mod freeswitch;
pub(crate) mod hosts;
pub(crate) mod local;
pub(crate) mod outdated;
pub(crate) mod patience;
pub(crate) mod relocate;
pub(crate) mod rollout;
pub(crate) mod shares;
pub(crate) mod systems;
pub(crate) mod transports;
