//! Scenarios: short scripted runs of a simulated cluster, each of which checks one property.
//!
//! `rules` and `witness_rules` cover the protocol rules one by one. Scenarios that correspond to a
//! test of DRBD's suite have that test's name, and `integration/drbd-tests.md` lists them.

mod bad_sector;
mod bit_rot;
mod blank_nodes;
mod block_server;
mod bounds;
mod catch_up;
mod clean_stops;
mod config;
mod damage;
mod disk_faults;
mod disk_stalls;
mod empty_space;
mod existing_image;
mod failed_repair;
mod fairness;
mod far_witness;
mod fencing;
mod flushes;
mod forced_promotion;
mod foreign_store;
mod forked_history;
mod handed_vote;
mod helpers;
mod hiccups;
mod hold;
mod hole_maps;
mod interruptions;
mod invalidate;
mod kept_lease;
mod last_host;
mod lifecycle;
mod limited_disks;
mod membership;
mod metadata_corruption;
mod outdated;
mod pending_changes;
mod power_fence;
mod predictions;
mod promotion;
mod protocol_levels;
mod quorum;
mod quorum_lost;
mod random_runs;
mod regrowth;
mod rejoin;
mod reservations;
mod restored_cluster;
mod resync;
mod resync_bad_blocks;
mod resync_sources;
mod rewinds;
mod rules;
pub(crate) mod shard;
mod shared_flush;
mod status;
mod sync_direction;
mod undo;
mod verify;
mod volume_slots;
mod volumes;
mod witness_rules;
mod witness_votes;
mod write_leases;

use replicator::io::{AdminCommand, AdminError, AdminResult};
use replicator::next_step::NextStep;
use replicator::view::{ConnectionState, DiskState};

use self::helpers::*;
use self::shard::in_shard;
use crate::model::disk_queue::JOURNAL;
use crate::world::*;

/// The lease length of the default options.
const LEASE: u64 = 1000 * MS;
