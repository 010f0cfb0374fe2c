//! Reaches the nodes: the config in use, the files of this node, requests, and the secret.

pub(crate) mod enrolment;
pub(crate) mod idle;
pub(crate) mod in_use;
pub(crate) mod on_disk;
pub(crate) mod secret;
pub(crate) mod send;
pub(crate) mod ssh;
pub(crate) mod stopped;
pub(crate) mod survey;
