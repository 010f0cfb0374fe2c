use std::path::Path;

use repl_cluster::admin::{Code, DiskState, FindingKind};
use replicator::meta::config::Name;
use replicator::meta::volumes::VolumeRecord;
use replicator::types::{NodeId, VolumeId};
use replicator::view::{Diagnosis, Finding};
use tempfile::TempDir;

use super::*;
use crate::control::testing::Bench;

fn config(dir: &TempDir) -> Config {
    let text = format!(
        "resource = \"pbx\"\njournal = {{ size = \"16MiB\" }}\nvolume = [{{ name = \"aaa\", size = \"64MiB\" }}, {{ name = \"db\", size = \"64MiB\" }}]\n\
         [[node]]\nname = \"a\"\naddress = \"127.0.0.1:7000\"\ndata_dir = \"{0}\"\nrun_dir = \"{0}\"\n[scrub]\nevery = \"1d\"\n",
        dir.path().display()
    );
    Config::parse(Path::new("pbx.toml"), &text).unwrap()
}

#[test]
fn findings_name_volumes_by_the_table_and_not_by_the_config_file() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir);
    // A volume that was added later has the last slot.
    let names = ["db", "aaa"].map(|name| VolumeRecord {
        name: Name::from(name).unwrap(),
        bytes: 64 << 20,
    });
    let volumes: Volumes = names.into_iter().collect();
    let mut view = View::default();
    view.verify.ended = 1;
    view.verify.last = Some((NodeId(0), Verified::default()));
    view.verify.findings.push(Finding {
        node: NodeId(0),
        volume: VolumeId(0),
        block: 7,
        kind: FindingKind::Bad,
    });
    let mut dates = Dates::load(&config, 0);
    let last = dates.status(&config, &volumes, &view).last.unwrap();
    assert_eq!(
        (last.findings[0].volume.as_str(), last.findings[0].block),
        ("db", 7)
    );
}

#[test]
fn stopping_a_due_verification_starts_a_new_interval() {
    let dir = TempDir::new().unwrap();
    let mut dates = Dates::load(&config(&dir), 0);
    let day = 86_400;
    let began = now();
    // Stopping a verification that was not due does not move the date.
    dates.saved.counts_from = began - day + 3600;
    dates.skip();
    assert_eq!(dates.next(), Some(began + 3600));
    dates.saved.counts_from = began - day - 5;
    assert!(dates.next().unwrap() <= now());
    dates.skip();
    assert!(dates.next().unwrap() >= began + day);
}

#[test]
fn dates_from_a_clock_that_was_ahead_do_not_block_verifications() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir);
    let mut dates = Dates::load(&config, 0);
    let (day, ahead) = (86_400, now() + 1_000_000_000);
    dates.saved.counts_from = ahead;
    dates.saved.clean_at = Some(ahead);
    dates.record_result(&config, &Volumes::default(), &View::default());
    dates.reset_future_dates(Instant::now() + CLOCK_SETTLES);
    assert!(dates.next().unwrap() <= now() + day);
    assert!(dates.clean_at().unwrap() <= now());
}

#[test]
fn a_clock_that_is_behind_until_it_is_set_costs_no_date() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir);
    let mut dates = Dates::load(&config, 0);
    // These dates were saved before the host's clock was reset.
    let (counts_from, clean_at) = (now() + 1_000_000_000, now() + 900_000_000);
    dates.saved.counts_from = counts_from;
    dates.saved.clean_at = Some(clean_at);
    dates.record_result(&config, &Volumes::default(), &View::default());
    assert_eq!(dates.saved.counts_from, counts_from);
    assert_eq!(dates.clean_at(), Some(clean_at));
}

#[test]
fn of_several_dates_that_are_saved_at_once_the_newest_is_kept() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir);
    let mut dates = Dates::load(&config, 0);
    let newest = now();
    for back in (0..200).rev() {
        dates.saved.counts_from = newest - back;
        dates.save();
    }
    let bound = Instant::now() + Duration::from_secs(30);
    while dates.saver.lock().unwrap().is_running {
        assert!(Instant::now() < bound, "it is never written");
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(Dates::load(&config, 0).saved.counts_from, newest);
}

/// A node `a` that sees verifications end.
struct Verifying {
    bench: Bench,
    dates: Dates,
    view: View,
    status: Status,
    /// The lost blocks that the next verification finds.
    lost: u32,
}

impl Verifying {
    fn new() -> Self {
        let bench = Bench::new(2);
        let (dates, status) = (Dates::load(&bench.cx.config(), 0), bench.subject().status);
        Self {
            bench,
            dates,
            view: View::default(),
            status,
            lost: 0,
        }
    }

    /// Ends a verification. `missed` and `damaged` have one bit for each node.
    fn end(&mut self, finished: bool, missed: u8, damaged: u8) -> Vec<Code> {
        let findings = self.findings_after(finished, missed, damaged);
        findings.iter().map(|f| f.code).collect()
    }

    fn findings_after(&mut self, finished: bool, missed: u8, damaged: u8) -> Vec<super::Problem> {
        let verified = Verified {
            finished,
            missed,
            left: u64::from(damaged) + u64::from(self.lost),
            lost: self.lost,
            ..Verified::default()
        };
        self.view.verify.ended += 1;
        self.view.verify.last = Some((NodeId(0), verified));
        let mut diagnosis = Diagnosis::default();
        (diagnosis.verifications_ended, diagnosis.damaged_nodes) =
            (self.view.verify.ended, damaged);
        let config = self.bench.cx.config();
        self.dates
            .record_result(&config, &Volumes::default(), &self.view);
        self.dates
            .damage(&self.status, &config, &self.view, &diagnosis)
    }
}

#[test]
fn damage_stays_until_a_complete_verification_has_seen_that_node() {
    let mut node = Verifying::new();
    let damage = node.end(true, 0, 0b10);
    assert_eq!(Vec::from_iter(&node.dates.saved.damaged), ["b"]);
    assert_eq!(damage.len(), 1);
    assert_eq!(node.end(false, 0, 0), damage);
    assert_eq!(node.end(true, 0b10, 0), damage);
    assert_eq!(node.end(true, 0b01, 0), []);
}

#[test]
fn damage_ends_when_the_node_is_refilled_or_has_left() {
    let changes: [fn(&mut Status); 2] = [
        |status| status.peers[0].disk_state = DiskState::Inconsistent,
        |status| status.peers.clear(),
    ];
    for change in changes {
        let mut node = Verifying::new();
        node.end(true, 0, 0b11);
        change(&mut node.status);
        node.end(false, 0, 0);
        assert_eq!(Vec::from_iter(&node.dates.saved.damaged), ["a"]);
    }
}

#[test]
fn lost_blocks_count_until_this_node_is_found_intact() {
    let mut node = Verifying::new();
    node.lost = 1;
    assert_eq!(node.end(true, 0, 0), [Code::LostBlocks]);
    node.lost = 0;
    assert_eq!(node.end(false, 0, 0), [Code::LostBlocks]);
    assert_eq!(node.end(true, 0b01, 0), [Code::LostBlocks]);
    assert!(node.end(true, 0b10, 0b01).contains(&Code::LostBlocks));
    assert_eq!(node.end(true, 0, 0), []);
}

#[test]
fn lost_blocks_stay_lost_in_a_verification_that_misses_a_node() {
    let mut node = Verifying::new();
    node.lost = 1;
    node.end(true, 0, 0);
    node.lost = 0;
    assert_eq!(node.end(true, 0b10, 0b01), [Code::LostBlocks]);
}

#[test]
fn a_node_is_unfit_only_for_its_own_damage_that_others_may_lack() {
    for (verified_lost, read_lost, damaged, is_spared) in [
        (1, 0, 0, true),
        (0, 1, 0, true),
        (1, 1, 0b10, true),
        (1, 1, 0b01, false),
    ] {
        let mut node = Verifying::new();
        (node.lost, node.view.integrity.lost_blocks) = (verified_lost, read_lost);
        let findings = node.findings_after(true, 0, damaged);
        assert!(!findings.is_empty());
        assert_eq!(findings.iter().all(|f| f.spares_service), is_spared);
    }
}

#[test]
fn only_a_complete_verification_starts_an_interval_and_only_a_clean_one_delays_the_alert() {
    let mut node = Verifying::new();
    (node.dates.saved.counts_from, node.dates.saved.began_at) = (5, Some(5));
    node.dates.every = Some(OVERDUE_MIN);
    let overdue = 5 + 2 * OVERDUE_MIN.as_secs();
    node.end(false, 0, 0);
    assert_eq!(
        (node.dates.saved.counts_from, node.dates.overdue_at()),
        (5, overdue)
    );
    node.end(true, 0b10, 0);
    assert!(node.dates.saved.counts_from > 5 && node.dates.overdue_at() == overdue);
    node.end(true, 0, 0);
    assert!(node.dates.overdue_at() > now());

    // The same result must not move the dates again.
    node.dates.saved.counts_from = 5;
    node.dates
        .record_result(&node.bench.cx.config(), &Volumes::default(), &node.view);
    assert_eq!(node.dates.saved.counts_from, 5);
}

#[test]
fn a_verification_is_overdue_after_two_intervals_but_never_within_two_weeks() {
    let mut node = Verifying::new();
    (node.dates.saved.began_at, node.dates.saved.clean_at) = (Some(1), Some(5));
    for (every_days, days) in [(None, 14), (Some(6), 14), (Some(8), 16)] {
        node.dates.every = every_days.map(|days: u64| Duration::from_secs(days * 86_400));
        assert_eq!(node.dates.overdue_at(), 5 + days * 86_400);
    }
}

#[test]
fn a_witness_has_no_schedule_even_after_a_reload() {
    let site = crate::fixtures::Site::new("aw");
    let mut dates = Dates::load(&site.config, 1);
    assert_eq!(dates.next(), None);
    dates.adjust(&site.config, 1);
    assert_eq!(dates.next(), None);
}

#[test]
fn the_status_has_each_count_the_missed_nodes_and_the_share_that_is_done() {
    let mut node = Verifying::new();
    node.end(true, 0b10, 0);
    let verify = &mut node.view.verify;
    (verify.by, verify.left_bytes) = (Some(NodeId(1)), 3);
    verify.running = Some(Verified {
        bytes: 1,
        wire_bytes: 2,
        bad: 3,
        differing: 4,
        left: 5,
        ..Verified::default()
    });
    let status = node
        .dates
        .status(&node.bench.cx.config(), &Volumes::default(), &node.view);
    assert_eq!(status.last.unwrap().missed, ["b"]);
    let run = status.running.unwrap();
    assert_eq!((run.by.as_str(), run.percent), ("b", Some(25.0)));
    let c = run.counts.unwrap();
    assert_eq!(
        [
            c.bytes,
            c.wire_bytes,
            c.bad_blocks,
            c.differing_blocks,
            c.left_blocks
        ],
        [1, 2, 3, 4, 5]
    );
}

#[test]
fn lost_blocks_count_while_a_verification_leaves_any_block_damaged() {
    let mut node = Verifying::new();
    node.view.integrity.lost_blocks = 1;
    assert_eq!(
        node.end(true, 0, 0b10),
        [Code::DamagedBlocks, Code::LostBlocks]
    );
}
