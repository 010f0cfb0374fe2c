//! Builds a node from its recovered disks.

use super::*;
use crate::config::ReplicaConfig;
use crate::recover::Recovered;
use crate::replica::common::local::{durable_record, is_damaged};

impl<M: Memory> Replica<M> {
    /// Starts a node as Secondary. `seed` must be random; it is the source of identities and retry
    /// pauses.
    ///
    /// # Panics
    /// If `memory` cannot hold the superblock, or if the config lacks this node.
    pub fn open(
        config: ReplicaConfig,
        mut recovered: Recovered,
        memory: M,
        now: Time,
        seed: [u8; 32],
    ) -> Self {
        assert!(usize::from(config.me.0) < config.nodes.len());
        let Recovered {
            sums_found,
            sums_forgotten,
            staged_forgotten,
            ..
        } = recovered;
        let (staged, scanned) = (recovered.staged.take(), &recovered.scanned);
        let (ends_with_demote, end, seen) = (scanned.demoted, scanned.end, scanned.seen);
        let last_epoch = scanned.parts.epochs.last().map(|e| e.epoch);
        let config_epoch = scanned.parts.configs.last().map(|c| c.at.epoch);
        let primary_epoch = last_epoch.max(config_epoch).unwrap_or_default();

        let mut env = Env::new(config, memory, now, seed);
        let mut disk = Disk::open(&mut env, recovered);
        if planted!(ForgottenPromise) {
            disk.update_superblock(|sb| sb.promised = primary_epoch);
        }
        let (superblock, tail) = (disk.superblock(), disk.log().tail().id);
        // A demote record says nothing about a later epoch, whose Primary may still have its lease.
        let is_term_over =
            ends_with_demote && superblock.promised <= tail.epoch || planted!(RestartForgetsLease);
        let tracker = PrimaryTracker::new(now, primary_epoch, superblock.promised, is_term_over);
        let resync = Resync::recover(&disk, staged);
        if superblock.resync.is_some_and(|r| r.in_place) && superblock.replaced != 0 {
            // An unapplied record may have reached the checksum table and not the store, or the
            // reverse.
            disk.doubt_unapplied();
        }
        resync.resume(&mut disk, staged_forgotten);

        env.info(if env.is_witness() {
            format!(
                "started as a witness, with the membership of record {}",
                durable_record(&env, &disk)
            )
        } else {
            format!(
                "the log was recovered up to record {tail} (committed {}, applied {}); recovery \
                 case {}: {:?} at the end, {:?}",
                disk.committed(),
                disk.log().applied_id().seq,
                end.label,
                seen,
                end.decision,
            )
        });
        log_damage(
            &mut env,
            &disk,
            sums_forgotten,
            staged_forgotten,
            sums_found.lost,
        );

        let mut peers = Peers::default();
        peers.add_configured(&env);
        let requests_max = env.config().requests_max;
        let reservations = Reservations::recover(&env, &disk);
        Self {
            env,
            disk,
            lifecycle: Lifecycle {
                was_blank: true,
                sums_pages_lost: sums_found.lost,
                ..Lifecycle::default()
            },
            peers,
            // Each request may read both of its edges. The block server and the verifier read too.
            reads: StoreReads::with_capacity(2 * requests_max as usize + 16),
            gate: AppendGate::default(),
            throttle: ResyncThrottle::new(),
            role: Role::Idle,
            ballots: Ballots::default(),
            voter: Voter::new(),
            tracker,
            contact: ContactMeter::default(),
            relief: None,
            routine: Routine::default(),
            confirmation: Confirmation::default(),
            membership: Membership::default(),
            departure: Departure::default(),
            exemption: Exemption::default(),
            reservations,
            clients: Clients::new(requests_max),
            hold: Hold::default(),
            bookmarks: Bookmarks::default(),
            zeroer: Default::default(),
            volume_changes: VolumeChanges::default(),
            resync,
            block_server: BlockServer::new(),
            read_repair: ReadRepair::new(),
            verifier: Verifier::default(),
            invalidation: Invalidation::default(),
        }
    }
}

fn log_damage<M: Memory>(
    env: &mut Env<M>,
    disk: &Disk<M>,
    are_sums_old: bool,
    is_stage_lost: bool,
    lost_pages: u32,
) {
    if is_damaged(disk) {
        let text = "acknowledged records are damaged or missing on this node: it does not count \
                    until it has caught up";
        env.error(text);
    }
    if disk.foreign_stores().any() {
        let text = "a store is not the one that this node wrote: this node is Inconsistent, and \
                    writes nothing to its stores";
        env.error(text);
    }
    if are_sums_old {
        let text = "the checksum file is older than the metadata: its disk lost writes, or an old \
                    file was restored. Blocks that do not match it are compared with the peers' \
                    copies";
        env.error(text);
    }
    if is_stage_lost {
        env.warn("the index of the staged resync data is incomplete: restarting the resync");
    }
    if lost_pages > 0 {
        env.error(format!(
            "{lost_pages} checksum pages are damaged beyond repair: their blocks are not checked \
             until they are rewritten or verified against a peer"
        ));
    }
}
