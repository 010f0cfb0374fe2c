//! This host's programs, systemd, processes and files. Knows nothing of the cluster's state.

pub(crate) mod anchor;
pub(crate) mod blkid;
pub(crate) mod confined;
pub(crate) mod descendants;
pub(crate) mod drbd;
pub(crate) mod host;
pub(crate) mod mounts;
pub(crate) mod mutex;
pub(crate) mod netlink;
pub(crate) mod owner;
pub(crate) mod paths;
pub(crate) mod processes;
pub(crate) mod programs;
pub(crate) mod signals;
pub(crate) mod socket;
pub(crate) mod step;
pub(crate) mod systemd;
pub(crate) mod tree;
pub(crate) mod watched;
