//! The simulated hardware and drivers. Nothing here depends on a checker or on the cluster.

pub(crate) mod block;
pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod content;
pub(crate) mod device;
pub(crate) mod disk;
pub(crate) mod disk_queue;
pub(crate) mod disks;
pub(crate) mod events;
pub(crate) mod forgery;
pub(crate) mod garble;
pub(crate) mod ids;
pub(crate) mod image;
pub(crate) mod memory;
pub(crate) mod net;
pub(crate) mod node;
pub(crate) mod numbering;
pub(crate) mod owners;
pub(crate) mod restarts;
pub(crate) mod submit;
pub(crate) mod summary;
pub(crate) mod undo;
pub(crate) mod writers;
