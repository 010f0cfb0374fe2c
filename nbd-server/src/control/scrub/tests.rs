use std::path::Path;

use replicator::meta::config::Name;
use replicator::meta::volumes::VolumeRecord;
use replicator::types::{NodeId, VolumeId};
use replicator::view::Finding;
use tempfile::TempDir;

use super::*;
use crate::admin::FindingKind;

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
