//! Reaches the nodes: the config in use, the files of this node, requests, and the secret.

pub mod enrolment;
pub mod events;
pub mod idle;
pub mod in_use;
pub mod on_disk;
pub mod only_config;
pub mod private_files;
pub mod queries;
pub mod room;
pub mod secret;
pub mod send;
pub mod ssh;
pub mod stopped;
pub mod witness_secret;
