//! This host's programs, systemd, processes and files. Knows nothing of the cluster's state.

pub mod anchor;
pub mod blkid;
pub mod confined;
pub mod descendants;
pub mod descriptors;
pub mod drbd;
pub mod host;
pub mod mounts;
pub mod mutex;
pub mod netlink;
pub mod owner;
pub mod paths;
pub mod port;
pub mod processes;
pub mod programs;
pub mod shortage;
pub mod signals;
pub mod socket;
pub mod step;
pub mod systemd;
pub mod tree;
pub mod watched;
