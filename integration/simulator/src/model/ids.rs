//! Conversions from the simulator's indices and strings to the core's identifiers.

use replicator::meta::config::Name;
use replicator::types::{NodeId, VolumeId};

pub(crate) fn name(text: &str) -> Name {
    Name::from(text).expect("a short name")
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId(u8::try_from(node).expect("at most 8 nodes"))
}

pub(crate) fn volume_id(volume: usize) -> VolumeId {
    VolumeId(u16::try_from(volume).expect("at most 16 volumes"))
}
