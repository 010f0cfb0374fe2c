//! Disk, network and file system faults under real processes.
//!
//! The tests check P1 (acknowledged writes are durable), P2 (one order of writes), P4 (one writer),
//! P5 (no stale reads) and P7 (one faulty node stalls no client). They also check that log and
//! status name the fault and its location.
//!
//! These tests need root, FUSE or namespaces. A test that cannot run is listed as ignored, with the
//! reason before its name. Tests that only kill or freeze nodes are in `tests/cluster`.

mod devices;
mod disks;
mod failed_tools;
mod full;
mod idle;
mod links;
mod loops;
mod lost_blocks;
mod mounts;
mod patience;
mod room;
mod stage;

use integration::{Device, Disk, Network};
use libtest_mimic::{Arguments, Failed, Trial};

/// The facility that a test requires from the machine.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    /// A [`Disk`].
    Disk,
    /// A [`Device`].
    Device,
    /// A private network namespace.
    Network,
    /// A private mount namespace, for a small file system.
    Mount,
    /// A file system on a loop device, in such a namespace.
    LoopMount,
}

struct Case {
    name: &'static str,
    needs: Needs,
    run: fn(),
}

macro_rules! cases {
    ($needs:ident: $($module:ident::$name:ident,)*) => {
        [$(Case { name: concat!(stringify!($module), "::", stringify!($name)), needs: Needs::$needs, run: $module::$name },)*]
    };
}

fn main() {
    let on_disks = cases!(Disk:
        disks::a_journal_that_fails_on_the_primary_ends_its_term,
        disks::a_journal_that_fails_on_a_secondary_fails_no_client,
        disks::a_store_that_fails_on_the_primary_ends_its_term,
        disks::a_checksum_file_that_fails_on_the_primary_ends_its_term,
        disks::metadata_that_fails_on_the_primary_ends_its_term,
        disks::an_unreadable_store_is_reported_and_reads_come_from_the_peers,
        disks::a_journal_that_hangs_on_the_primary_stops_nobody,
        disks::a_store_that_hangs_on_the_primary_moves_the_service,
        disks::a_journal_that_hangs_until_memory_is_full_moves_the_service,
        disks::metadata_that_hangs_on_the_primary_moves_the_service,
        disks::a_journal_that_hangs_on_a_secondary_stops_nobody_even_with_ack_all,
        disks::a_node_whose_store_hangs_does_not_take_over_from_a_frozen_primary,
        disks::a_store_that_hangs_while_volumes_change_stops_no_node,
        disks::a_full_journal_slows_clients_down_without_errors,
        stage::a_stage_that_cannot_be_written_ends_only_the_resync,
        stage::blocks_of_an_unreadable_stage_come_from_the_peers,
        stage::a_stage_that_hangs_stops_nobody,
    );
    let on_devices = cases!(Device:
        failed_tools::create_leaves_a_journal_device_blank_and_an_adopted_device_unchanged,
        devices::a_restart_waits_for_the_writes_of_the_killed_process,
        devices::a_running_node_holds_its_device_exclusively,
        loops::a_writable_loop_device_on_a_store_is_reported_and_stops_a_start,
    );
    let on_links = cases!(Network:
        links::a_primary_cut_off_answers_nothing_once_another_one_serves,
        links::a_secondary_cut_off_cannot_be_promoted_and_disturbs_nobody,
        patience::a_connection_that_an_outage_has_left_stuck_is_replaced,
        patience::a_service_keeps_the_lease_through_a_demotion_and_a_restart,
        links::a_link_that_loses_one_direction_harms_nothing,
        links::a_network_that_drops_large_packets_is_tolerated_and_reported,
    );
    let on_mounts = cases!(Mount:
        failed_tools::create_leaves_nothing_whichever_file_cannot_be_made,
        failed_tools::create_leaves_nothing_whichever_file_cannot_grow,
        failed_tools::init_leaves_no_secret_without_its_config,
        failed_tools::certs_client_writes_all_files_or_none,
        failed_tools::certs_nodes_renews_all_certificates_or_none,
        full::a_node_with_a_full_disk_stops_serving_until_there_is_space,
        full::a_primary_with_a_service_waits_for_space,
        full::a_refused_resize_leaves_every_disk_as_free_as_before,
        full::a_full_data_dir_is_reported_before_a_write_fails,
        full::check_warns_when_other_files_have_taken_the_room_for_a_resync,
        room::growth_names_each_host_that_is_too_small_or_silent,
        room::a_rewind_that_would_fill_another_host_locks_nothing,
        room::a_copy_that_would_fill_its_target_needs_a_confirmation_of_its_own,
        mounts::a_directory_that_the_unit_denies_is_blamed_on_the_unit,
        mounts::an_unmounted_disk_is_not_mistaken_for_a_new_node,
        mounts::a_new_volume_is_not_made_where_its_disk_is_not_mounted,
    );
    let on_loops = cases!(LoopMount:
        patience::a_frozen_file_system_under_all_nodes_costs_no_term_or_request,
        lost_blocks::lost_blocks_of_ext4_are_named_and_zeroed,
        lost_blocks::lost_blocks_of_xfs_are_named_and_zeroed,
        idle::a_disk_that_stops_taking_writes_is_reported_without_a_write,
    );
    let (disk, device) = (Disk::missing(), Device::missing());
    let (network, mount) = (Network::missing(), Network::missing_for_mounts());
    let cases = on_disks.into_iter().chain(on_devices);
    let cases = cases.chain(on_links).chain(on_mounts).chain(on_loops);
    let trials = cases.map(|case| {
        let missing = match case.needs {
            Needs::Disk => &disk,
            Needs::Device => &device,
            Needs::Network => &network,
            Needs::LoopMount if device.is_some() => &device,
            Needs::Mount | Needs::LoopMount => &mount,
        };
        let trial = Trial::test(case.name, move || run(&case));
        match missing {
            Some(reason) => trial.with_kind(reason).with_ignored_flag(true),
            None => trial,
        }
    });
    libtest_mimic::run(&Arguments::from_args(), trials.collect()).exit();
}

fn run(case: &Case) -> Result<(), Failed> {
    if !matches!(case.needs, Needs::Disk | Needs::Device) && !Network::is_private() {
        return if Network::rerun_in_namespaces(case.needs == Needs::Network, case.name) {
            Ok(())
        } else {
            Err("it failed in namespaces of its own; see above".into())
        };
    }
    (case.run)();
    Ok(())
}
