//! The table of faults.
//!
//! Each run has only some kinds of faults, so that they do not mask each other (Groce et al.,
//! "Swarm testing", 2012). Each kind has its own random stream, so adding one does not shift the
//! others.

use replicator::io::AdminCommand;

use super::corruption::*;
use super::disks::*;
use super::last_host::*;
use super::network::*;
use super::operators::*;
use super::owners::*;
use super::processes::*;
use super::restarts::*;
use super::targets::node;
use super::undo::*;
use super::volumes::*;
use super::witnesses::*;
use crate::rng::Rng;
use crate::world::Cluster;

/// One kind of fault.
pub(crate) struct Fault {
    /// The name also selects the fault's random stream, so changing it changes every run.
    pub(crate) name: &'static str,
    /// The percentage of runs that have this kind of fault.
    pub(super) percent: u64,
    /// The mean time between two injections, as a multiple of the run's interval.
    pub(super) mean: u64,
    /// The variation of the runs that introduced this kind of fault.
    pub(super) variation: usize,
    /// Injects the fault. Returns whether that counts as a fault, which it does not if there was no
    /// target or if the action is a recovery.
    pub(super) act: fn(&mut Cluster, &mut Rng) -> bool,
}

const fn fault(
    name: &'static str,
    percent: u64,
    mean: u64,
    act: fn(&mut Cluster, &mut Rng) -> bool,
) -> Fault {
    Fault {
        name,
        percent,
        mean,
        variation: 0,
        act,
    }
}

impl Fault {
    const fn since(self, variation: usize) -> Self {
        Self { variation, ..self }
    }
}

/// All kinds of faults.
pub(crate) const FAULTS: &[Fault] = &[
    // Processes and machines.
    fault("kill", 60, 12, |c, rng| crash(c, rng, false)),
    fault("power cut", 60, 12, |c, rng| crash(c, rng, true)),
    fault("long absence", 35, 18, stay_away),
    fault(
        "absence while a backup is restored",
        70,
        10,
        stay_away_during_restore,
    ),
    fault("absence while much is written", 100, 10, |c, rng| {
        c.clients.big_percent >= 30 && stay_away(c, rng)
    }),
    fault("blackout", 30, 40, blackout),
    fault("freeze", 50, 10, freeze),
    fault("restart with another config", 25, 25, reconfigure),
    fault("another config", 30, 12, adjust),
    fault("clean stop", 35, 15, shut_down).since(7),
    fault("revive", 100, 6, restart_stopped),
    // Networks.
    fault("isolate", 50, 12, isolate),
    fault("cut one way", 50, 14, cut),
    fault("split", 30, 20, split),
    fault("heal", 100, 7, heal),
    fault("reset", 50, 9, reset),
    fault("reset of all connections", 40, 12, reset_all).since(7),
    fault("slow link", 40, 15, slow_link),
    fault("damaged frame", 30, 15, damage_frame),
    fault("forged frame", 30, 12, forge_frame),
    // Disk faults that are reported.
    fault("slow disk", 50, 14, slow_disk),
    fault("hanging disk", 30, 20, hang_disk),
    fault("disks recover", 100, 16, restore_speeds),
    fault("failing write", 30, 25, failing_write),
    fault("no room to stage", 60, 6, fill_stage),
    fault("no room when it is flushed", 40, 8, fail_resync_flush),
    fault("no space for a flush", 15, 25, fail_flush).since(4),
    fault("no space for a flush in a merge", 40, 10, fail_merge_flush).since(4),
    fault(
        "one copy of the superblock rots",
        30,
        12,
        corrupt_superblock_copy,
    ),
    // Silent disk faults.
    fault("rot in the journal", 14, 20, corrupt_journal),
    fault(
        "unreadable sectors in the journal",
        10,
        20,
        make_journal_unreadable,
    ),
    fault("rot in a store", 40, 5, corrupt_store),
    fault(
        "writes to blocks that are mended",
        30,
        12,
        write_during_repair,
    ),
    fault("rot in the checksums", 15, 12, corrupt_sums),
    fault("lost write", 10, 25, lost_write),
    fault("stray write", 10, 25, stray_write),
    fault("lying journal", 8, 30, lie_about_durability),
    fault("wiped disks", 8, 40, wipe),
    fault("rolled back disks", 6, 40, roll_back),
    fault("rotten superblock", 4, 60, corrupt_superblock),
    // Clients.
    fault("a volume is read as a whole", 50, 10, read_all),
    // Operators.
    fault("promote", 100, 6, promote),
    fault("demote", 50, 18, |c, rng| {
        command(c, rng, AdminCommand::Demote)
    }),
    fault("promote everywhere", 25, 30, promote_everywhere),
    fault("loss while others are ready", 100, 10, lose_primary),
    fault("force", 16, 15, force),
    fault("disconnect", 30, 25, disconnect),
    fault("drop", 25, 25, drop_node),
    fault("return", 40, 15, return_node),
    fault("replace", 40, 12, replace_node),
    fault("invalidate", 35, 12, invalidate),
    fault("confirm a stop", 20, 15, confirm_stopped),
    fault("word that a term has ended", 40, 3, report_ended_term),
    fault("fence", 40, 8, fence),
    fault("unfence", 100, 12, unfence),
    fault("failover", 20, 18, failover),
    fault("connect", 100, 14, connect),
    fault("change of volumes", 30, 8, change_volumes),
    fault(
        "absence while a volume regrows",
        8,
        2,
        regrow_during_absence,
    )
    .since(4),
    fault("no room for larger volumes", 15, 12, |c, rng| {
        let node = node(c, rng);
        c.nodes[node].io.no_room = true;
        true
    }),
    fault("suspend-io", 30, 20, suspend),
    fault("resume-io", 100, 8, resume),
    fault("verify", 55, 8, verify),
    fault("drain", 20, 50, |c, rng| {
        command(c, rng, AdminCommand::Drain)
    }),
    // Write leases and reservations.
    fault("writes without a claim", 60, 6, write_without_claim).since(5),
    fault("move of the Primary", 50, 8, move_primary).since(5),
    fault("restart under a reservation", 25, 6, restart_primary).since(5),
    fault("contested restart", 100, 3, contest_restart).since(5),
    fault("drop under a reservation", 5, 12, drop_while_reserved).since(5),
    fault("late release", 8, 12, release_late).since(5),
    // Witnesses.
    fault("copy of a witness", 10, 20, copy_witness).since(6),
    fault("force while a host is off", 12, 10, force_survivor).since(6),
    fault("restored vote", 50, 10, restore_vote).since(6),
    fault("overruled witness", 20, 10, overrule_witness).since(6),
    // Undo.
    fault("bookmark", 60, 5, set_bookmark).since(8),
    fault("points are read", 100, 5, read_points).since(8),
    fault("slow reader of a point", 40, 12, race_reader).since(8),
    fault("crash in a write-back", 40, 10, crash_in_write_back).since(8),
    fault("step of the time of day", 25, 10, step_clock).since(8),
    fault("damaged undo file", 20, 8, damage_undo).since(8),
    fault("old copy of the undo file", 12, 8, restore_old_undo).since(8),
    fault("failing undo file", 20, 15, fail_undo).since(8),
    fault("slow undo file", 25, 12, delay_undo).since(8),
    fault("start without the undo file", 12, 25, start_without_undo).since(8),
    fault("change of the undo file", 15, 15, change_undo).since(8),
    fault("undo resumes", 100, 4, resume_undo).since(8),
    fault("upgrade", 100, 3, upgrade).since(10),
    // The last host.
    fault("Primary left alone", 60, 15, leave_primary_alone).since(9),
    fault("contested change", 50, 12, contest_change).since(9),
    fault("change of continue_alone", 20, 10, change_setting).since(9),
];
