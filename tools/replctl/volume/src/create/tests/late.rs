//! A `create` that fails at its last steps, and nodes that differ from an older one in one respect.

use std::io;

use repl_cluster::node::migration::record_path;
use repl_testing::Site;

use super::*;
use crate::create::backing_file::BackingFile;
use crate::create::{refuse_drbd_metadata, refuse_foreign, refuse_stale, take_over};

/// The size of the volume.
const BYTES: u64 = 4 << 20;

/// Writes a store that ends with DRBD's metadata, and returns its contents.
fn drbd_disk(site: &Site, flags: u8) -> Vec<u8> {
    let mut disk = vec![0; BYTES as usize];
    let superblock = disk.len() - 4096;
    disk[superblock + 59..][..5].copy_from_slice(&[flags, 0x83, 0x74, 0x02, 0x6d]);
    fs::write(site.path("a/db.img"), &disk).unwrap();
    disk
}

#[test]
fn a_late_failure_leaves_no_file_of_the_node_and_gives_a_seed_back_to_drbd() {
    for contents in [Contents::Zeroed, Contents::Seed] {
        let site = Site::new("a");
        let disk = (contents == Contents::Seed).then(|| drbd_disk(&site, 0x91));
        fs::create_dir(site.path("a/meta.new")).unwrap();
        create(&site.config, site.node(), false, contents).unwrap_err();
        assert!(fs::read(site.path("a/db.img")).ok() == disk, "{contents:?}");
        let mut left = site.names_in("a");
        left.retain(|name| name != "db.img");
        assert_eq!(left, ["lock", "meta.new"]);
    }
}

#[test]
fn a_node_exists_only_after_drbd_has_released_the_disks() {
    let site = Site::new("a");
    let disk = drbd_disk(&site, 0x91);
    fs::write(record_path(site.node()), "{}").unwrap();
    for is_released in [false, true] {
        let release = || {
            assert!(site.node().journal_path().exists() && !site.node().meta_path().exists());
            is_released.then_some(()).ok_or(io::Error::other("busy"))
        };
        let taken = take_over(&site.config, site.node(), false, Contents::Seed, &release);
        assert_eq!(taken.is_ok(), is_released);
        assert_eq!(site.node().meta_path().exists(), is_released);
        assert_eq!(site.node().journal_path().exists(), is_released);
        assert!(record_path(site.node()).exists());
        assert!(
            fs::read(site.path("a/db.img")).unwrap() == disk,
            "only DRBD's tools erase it"
        );
    }
}

#[test]
fn a_wiped_node_keeps_no_record_of_its_former_data() {
    let site = Site::new("a");
    let summary = site
        .node()
        .data_dir
        .join(replicator::store::sums::SUMMARY_FILE);
    let records = [record_path(site.node()), site.node().verify_file(), summary];
    records
        .iter()
        .for_each(|file| fs::write(file, "{}").unwrap());
    create(&site.config, site.node(), true, Contents::Zeroed).unwrap();
    assert_eq!(records.map(|file| file.exists()), [false; 3]);
}

#[test]
fn a_stale_drbd_disk_is_refused_even_after_an_earlier_attempt_has_disowned_it() {
    let site = Site::new("a");
    drbd_disk(&site, 0x91);
    assert!(refuse_stale(&site.config, site.node()).is_ok());
    drbd_disk(&site, 0x81);
    assert!(refuse_drbd_metadata(&site.config, site.node()).is_err());
    create(&site.config, site.node(), false, Contents::Seed).unwrap();
    assert!(refuse_drbd_metadata(&site.config, site.node()).is_ok());
    assert!(refuse_stale(&site.config, site.node()).is_err());
}

#[test]
fn an_adopted_device_must_have_exactly_the_size_of_its_volume() {
    let file = tempfile::tempfile().unwrap();
    // A part of a block at the end is no data.
    let bytes = BYTES + 512;
    file.set_len(bytes).unwrap();
    let device = BackingFile::Device {
        path: "/dev/sdb".into(),
        file,
        bytes,
    };
    let volumes = [BYTES - 4096, BYTES, BYTES + 4096];
    assert_eq!(
        volumes.map(|volume| device.check_image(volume).is_ok()),
        [false, true, false]
    );
}

#[test]
fn a_file_that_is_one_byte_larger_than_its_volume_is_not_cut() {
    let site = Site::new("a");
    let store = fs::File::create(site.path("a/db.img")).unwrap();
    store.set_len(BYTES + 1).unwrap();
    for contents in [Contents::Seed, Contents::Image] {
        let refused = create(&site.config, site.node(), true, contents);
        assert!(
            matches!(refused, Err(CreateError::SeedTooLarge { .. })),
            "{contents:?}"
        );
    }
    assert_eq!(store.metadata().unwrap().len(), BYTES + 1);
}

#[test]
fn the_journal_of_another_resource_is_no_store_but_an_unused_file_beside_it_is() {
    let (other, site) = (Site::new("a"), Site::new("a"));
    let mut config = other.config.clone();
    config.resource = "pbx2".into();
    create(&config, other.node(), false, Contents::Zeroed).unwrap();
    fs::write(other.path("a/rec.img"), "").unwrap();
    for (name, is_free) in [
        ("a/journal", false),
        ("a/db.img", false),
        ("a/rec.img", true),
    ] {
        std::os::unix::fs::symlink(other.path(name), site.path("a/db.img")).unwrap();
        assert_eq!(
            refuse_foreign(&site.config, site.node()).is_ok(),
            is_free,
            "{name}"
        );
        fs::remove_file(site.path("a/db.img")).unwrap();
    }
}

/// Returns a site whose first volume is `rec`, of 8 MiB.
fn two_volumes() -> Site {
    let mut site = Site::new("a");
    site.config
        .volumes
        .insert(0, repl_cluster::config::Volume::named("rec", 2 * BYTES));
    site
}

#[test]
fn one_existing_store_is_enough_to_adopt_and_the_stage_has_room_for_all() {
    let site = two_volumes();
    fs::write(site.path("a/db.img"), "calls").unwrap();
    create(&site.config, site.node(), false, Contents::Image).unwrap();
    let files = [
        site.path("a/db.img"),
        site.path("a/rec.img"),
        site.node().stage_path(),
    ];
    assert_eq!(
        files.map(|file| fs::metadata(file).unwrap().len()),
        [BYTES, 2 * BYTES, 3 * BYTES]
    );
    assert!(
        fs::read(site.path("a/db.img"))
            .unwrap()
            .starts_with(b"calls")
    );
}

#[test]
fn the_disks_of_later_volumes_are_checked_too() {
    let site = two_volumes();
    drbd_disk(&site, 0x81);
    assert!(refuse_stale(&site.config, site.node()).is_err());
    fs::write(site.path("a/rec.img"), "").unwrap();
    assert!(refuse_stale(&site.config, site.node()).is_err());
    assert!(refuse_drbd_metadata(&site.config, site.node()).is_err());
}

#[test]
fn two_volumes_cannot_share_a_store_that_does_not_exist_yet() {
    let site = two_volumes();
    for link in ["a/db.img", "a/rec.img"] {
        std::os::unix::fs::symlink(site.path("shared"), site.path(link)).unwrap();
    }
    let refused = create(&site.config, site.node(), true, Contents::Zeroed);
    assert!(
        matches!(refused, Err(CreateError::SamePlace(..))),
        "{refused:?}"
    );
}

#[test]
fn a_witness_gets_only_metadata_and_takes_no_data() {
    let site = Site::new("abw");
    let witness = &site.config.nodes[2];
    for (contents, option) in [(Contents::Seed, "--seed"), (Contents::Image, "--adopt")] {
        let refused = create(&site.config, witness, false, contents);
        assert!(matches!(refused, Err(CreateError::NoStores(named)) if named == option));
    }
    create(&site.config, witness, false, Contents::Zeroed).unwrap();
    assert_eq!(site.names_in("w"), ["lock", "meta"]);
}

#[test]
fn each_leftover_file_but_the_store_stops_a_take_over_without_wipe() {
    let site = Site::new("a");
    let node = site.node();
    let passes = |wipe| crate::create::check_take_over(&site.config, node, wipe).is_ok();
    drbd_disk(&site, 0x91);
    assert!(passes(false));
    for file in [node.journal_path(), node.sums_path(), node.stage_path()] {
        fs::write(&file, "old").unwrap();
        assert_eq!([false, true].map(passes), [false, true], "{file:?}");
        fs::remove_file(file).unwrap();
    }
}

#[test]
fn only_an_adopted_image_begins_a_resource_and_only_a_seed_awaits_a_resync() {
    let site = Site::new("a");
    for contents in [Contents::Zeroed, Contents::Seed, Contents::Image] {
        let format =
            crate::create::format::node_format(&site.config, site.node(), contents).unwrap();
        fs::write(site.path("meta"), format.meta).unwrap();
        let read = read_superblock(&mut Disk::open(&site.path("meta")).unwrap()).unwrap();
        assert_eq!(read.superblock.uuid.0 != 0, contents == Contents::Image);
        assert_eq!(read.superblock.resync.is_some(), contents == Contents::Seed);
    }
}
