//! The arithmetic of the lease (L1, L2). A Primary counts its lease a little shorter than a voter
//! does, so clock drift cannot make two leases overlap.

use arrayvec::ArrayVec;

use super::acks::reached_by;
use super::configs::Configs;
use super::peer::Peer;
use super::peers::Peers;
use crate::config::ReplicaConfig;
use crate::disk::Disk;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, majority};
use crate::types::*;

/// The largest drift between two clocks that the lease tolerates.
const DRIFT_PERCENT: u64 = 1;

/// The preferred pause between two heartbeats, and the most heartbeats in one lease.
const RENEWAL_NS: u64 = 250_000_000;
const RENEWALS_MAX: u64 = 20;

/// A time span as the node that relies on it counts it.
pub(crate) fn shortened_ns(span_ns: u64) -> u64 {
    span_ns * (100 - DRIFT_PERCENT) / 100
}

/// A time span as the voter that guarantees it counts it.
pub(crate) fn lengthened_ns(span_ns: u64) -> u64 {
    span_ns * (100 + DRIFT_PERCENT) / 100
}

/// How long after sending a heartbeat the Primary may rely on the answers to it.
pub(crate) fn support_ns(config: &ReplicaConfig) -> u64 {
    shortened_ns(config.lease_ns())
}

/// The pause between two heartbeats. An outage may begin at the end of that pause, so a long lease
/// gets more than five heartbeats, and outlasts an outage of nearly its own length.
pub(crate) fn renewal_ns(config: &ReplicaConfig) -> u64 {
    RENEWAL_NS.clamp(config.lease_ns() / RENEWALS_MAX, config.heartbeat_ns())
}

/// The longest time that an answer from memory may take. The manual allows a round trip of a third
/// of the lease, and the rest is a margin.
pub(crate) fn round_trip_ns_max(config: &ReplicaConfig) -> u64 {
    config.lease_ns() / 2
}

/// The longest lease that any Primary has announced to this node.
pub(crate) fn longest_ns<M: Memory>(disk: &Disk<M>) -> u64 {
    u64::from(disk.superblock().lease_ms) * 1_000_000
}

/// How long after receiving a heartbeat a voter must refuse to promise a newer epoch.
pub(crate) fn voter_wait_ns<M: Memory>(disk: &Disk<M>) -> u64 {
    lengthened_ns(longest_ns(disk))
}

/// When this Primary's lease ends. It needs a majority of the voters of every config in force.
#[inline]
pub(crate) fn expiry(configs: Configs<'_>, peers: &Peers) -> Time {
    let mut in_force = configs.in_force();
    if planted!(LeaseOfNewAlone) {
        in_force = &in_force[in_force.len().saturating_sub(1)..];
    }
    let times = in_force
        .iter()
        .map(|c| expiry_under(&c.config, configs, peers));
    times.min().unwrap_or(Time(0))
}

#[inline]
fn expiry_under(config: &ClusterConfig, configs: Configs<'_>, peers: &Peers) -> Time {
    let mut supported_until = ArrayVec::<Time, NODES_MAX>::new();
    for voter in config.nodes.iter().filter(|n| n.voter) {
        let mut supports = peers.iter().filter_map(Peer::support);
        supported_until.push(match voter.incarnation {
            own if own == configs.own() => Time(u64::MAX),
            other => supports
                .find(|support| support.incarnation == other)
                .map_or(Time(0), |support| support.until),
        });
    }
    reached_by(majority(supported_until.len()), &mut supported_until).unwrap_or(Time(0))
}
