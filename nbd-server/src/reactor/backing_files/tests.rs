use replicator::meta::config::Name;
use replicator::types::BLOCK_BYTES_U64;
use tempfile::TempDir;

use super::*;

const MIB: u64 = 1 << 20;

fn places(dir: &TempDir, volumes: &Volumes) -> BackingFiles {
    let path = |name: &str| dir.path().join(name);
    let file = |name: &str| File::create(path(name)).unwrap();
    file("sums")
        .set_len(sums::file_bytes(volumes.sizes()))
        .unwrap();
    file("stage").set_len(volumes.sizes().sum()).unwrap();
    let stores = volumes.slots().map(|v| {
        let name = format!("{}.img", v.name);
        if v.bytes == 0 {
            return None;
        }
        file(&name).set_len(v.bytes).unwrap();
        Some(Store {
            name: v.name,
            bytes: v.bytes,
            path: path(&name),
        })
    });
    let root = dir.path().to_owned();
    BackingFiles {
        stores: stores.collect(),
        sums: Some(path("sums")),
        stage: Some(path("stage")),
        finder: Arc::new(move |name| match name {
            "nowhere" => None,
            _ => Some((root.join(format!("{name}.img")), MIB)),
        }),
    }
}

impl BackingFiles {
    fn room(&mut self, own: &Volumes, volumes: &Volumes) -> Result<(), DiskError> {
        self.make_room(own, volumes, &mut Vec::new())
    }
}

fn name(text: &str) -> Name {
    Name::from(text).unwrap()
}

fn one() -> Volumes {
    Volumes::default().with(name("db"), MIB).unwrap()
}

fn length(dir: &TempDir, name: &str) -> u64 {
    std::fs::metadata(dir.path().join(name)).unwrap().len()
}

/// Returns the store path for each name. An empty name is an empty slot.
fn paths(dir: &TempDir, names: &[&str]) -> Vec<Option<PathBuf>> {
    let path = |name: &&str| (!name.is_empty()).then(|| dir.path().join(format!("{name}.img")));
    names.iter().map(path).collect()
}

/// Returns a table of 1 MiB volumes. An empty name is an empty slot.
fn table(names: &[&str]) -> Volumes {
    let record = |text: &&str| VolumeRecord {
        name: name(text),
        bytes: if text.is_empty() { 0 } else { MIB },
    };
    names.iter().map(record).collect()
}

fn has(dir: &TempDir, file: &str) -> u8 {
    std::fs::read(dir.path().join(file)).unwrap()[0]
}

#[test]
fn room_is_made_and_made_again_and_given_back() {
    let dir = TempDir::new().unwrap();
    let grown = one().resized("db", 300 * MIB).unwrap();
    for _ in 0..2 {
        let mut places = places(&dir, &one());
        places.room(&one(), &grown).unwrap();
        assert_eq!(length(&dir, "db.img"), 300 * MIB);
        assert_eq!(length(&dir, "stage"), 300 * MIB);
        assert_eq!(length(&dir, "sums"), sums::file_bytes(grown.sizes()));
        places.fit(&one()).unwrap();
        assert_eq!(length(&dir, "db.img"), MIB);
        assert!(places.sizes().eq([MIB]));
    }
}

#[test]
fn what_an_ended_resync_left_is_given_back() {
    let dir = TempDir::new().unwrap();
    let stage = dir.path().join("stage");
    std::fs::write(&stage, vec![7; 1 << 20]).unwrap();
    for _ in 0..2 {
        places(&dir, &one()).empty_stage().unwrap();
        assert_eq!(std::fs::read(&stage).unwrap(), vec![0; 1 << 20]);
        assert_eq!(std::fs::metadata(&stage).unwrap().blocks(), 0);
    }
}

#[test]
fn a_new_volume_goes_where_the_config_file_says_if_nothing_is_there() {
    let dir = TempDir::new().unwrap();
    let two = one().with(name("mail"), MIB).unwrap();
    let mut made = places(&dir, &one());
    made.room(&one(), &two).unwrap();
    assert_eq!(made.paths(), paths(&dir, &["db", "mail"]));
    // The sparse file from the abandoned first attempt counts as blank.
    places(&dir, &one()).room(&one(), &two).unwrap();
    std::fs::write(dir.path().join("mail.img"), [1; 4096]).unwrap();
    let refused = |volumes: &Volumes| {
        let mut places = places(&dir, &one());
        places.room(&one(), volumes).unwrap_err()
    };
    assert_eq!(refused(&two), VolumeTrouble::NotBlank.into());
    let nowhere = one().with(name("nowhere"), MIB).unwrap();
    assert_eq!(refused(&nowhere), VolumeTrouble::NotInConfig.into());
    let larger = one().with(name("other"), MIB + BLOCK_BYTES_U64).unwrap();
    let other = VolumeTrouble::OtherSize { bytes: MIB };
    assert_eq!(refused(&larger), other.into());
}

#[test]
fn a_place_that_was_made_for_a_change_that_did_not_come_is_given_to_the_next_one() {
    let dir = TempDir::new().unwrap();
    let mut places = places(&dir, &one());
    places.room(&one(), &table(&["db", "mail"])).unwrap();
    places.room(&one(), &table(&["db", "fax"])).unwrap();
    assert_eq!(places.paths(), paths(&dir, &["db", "fax"]));
}

#[test]
fn what_a_node_has_stays_until_others_are_its_volumes() {
    let own = table(&["db", "mail", "", "voice"]);
    // While this node was away, volumes were removed and added again. In the three cases they swap
    // slots, take the slot of a removed volume, or move to an empty slot.
    for (volumes, names) in [
        (
            table(&["mail", "db", "", "voice"]),
            ["mail", "db", "", "voice"],
        ),
        (table(&["mail", "", "", "voice"]), ["mail", "", "", "voice"]),
        (
            table(&["fax", "", "db", "voice"]),
            ["fax", "", "db", "voice"],
        ),
    ] {
        let dir = TempDir::new().unwrap();
        let mut places = places(&dir, &own);
        for (file, byte) in [("db.img", 1), ("mail.img", 2), ("voice.img", 3)] {
            std::fs::write(dir.path().join(file), [byte; 4096]).unwrap();
        }
        places.room(&own, &volumes).unwrap();
        assert_eq!(places.paths(), paths(&dir, &["db", "mail", "", "voice"]));
        assert_eq!((has(&dir, "db.img"), has(&dir, "mail.img")), (1, 2));
        places.fit(&volumes).unwrap();
        assert_eq!(places.paths(), paths(&dir, &names));
        for (_, volume) in volumes.iter().filter(|(_, v)| v.name.as_str() != "voice") {
            let file = format!("{}.img", volume.name);
            assert_eq!((length(&dir, &file), has(&dir, &file)), (MIB, 0), "{file}");
        }
        let aside = ["db.img.removed", "mail.img.removed", "voice.img"];
        assert_eq!(aside.map(|file| has(&dir, file)), [1, 2, 3]);
        // A repeat, as after a crash, changes nothing.
        places.fit(&volumes).unwrap();
        assert_eq!(places.paths(), paths(&dir, &names));
    }
}

#[test]
fn whoever_gets_a_place_later_is_looked_for_before() {
    let dir = TempDir::new().unwrap();
    let mut places = places(&dir, &one());
    let nowhere = places.room(&one(), &table(&["nowhere"]));
    assert_eq!(nowhere, Err(VolumeTrouble::NotInConfig.into()));
    std::fs::write(dir.path().join("fax.img"), [1; 4096]).unwrap();
    let full = places.room(&one(), &table(&["fax"]));
    assert_eq!(full, Err(VolumeTrouble::NotBlank.into()));
    assert_eq!(places.paths(), paths(&dir, &["db"]));
}

#[test]
fn what_was_done_is_known_also_if_the_rest_can_not_be() {
    let dir = TempDir::new().unwrap();
    let places = places(&dir, &one());
    let wanted = Wanted::Fit {
        volumes: Box::new(table(&["nowhere"])),
    };
    let moved = places.changed(Ticket(1), &wanted, Vec::new(), &mut Vec::new());
    assert_eq!(moved.result.err(), Some(VolumeTrouble::NotInConfig.into()));
    assert_eq!(moved.places.paths(), [None]);
    assert_eq!(length(&dir, "db.img.removed"), MIB);
}

#[test]
fn only_a_store_that_was_to_be_made_is_made_at_the_start() {
    let dir = TempDir::new().unwrap();
    let places = places(&dir, &table(&["db", "mail"]));
    for file in ["db.img", "mail.img"] {
        std::fs::remove_file(dir.path().join(file)).unwrap();
    }
    places.complete(0b10).unwrap();
    assert_eq!(length(&dir, "mail.img"), MIB);
    assert!(!dir.path().join("db.img").exists(), "it may be elsewhere");
}

#[test]
fn the_store_of_a_volume_that_is_gone_is_kept_under_another_name() {
    let dir = TempDir::new().unwrap();
    for kept in ["db.img.removed", "db.img.removed.1"] {
        let mut places = places(&dir, &one());
        places.fit(&one().without("db").unwrap()).unwrap();
        assert_eq!(places.stores, [None]);
        assert!(!dir.path().join("db.img").exists());
        assert_eq!(length(&dir, kept), MIB);
    }
}

#[test]
fn a_store_of_a_change_that_did_not_come_is_looked_at_like_any_other_place() {
    let dir = TempDir::new().unwrap();
    let (before, after) = (table(&["db"]), table(&["db", "v2"]));
    let mut places = places(&dir, &before);
    let store = dir.path().join("v2.img");
    places.room(&before, &after).unwrap();
    assert_eq!(length(&dir, "v2.img"), MIB);
    // The leftover store is still blank, so it is reused.
    places.room(&before, &after).unwrap();
    // An operator deletes the leftover store after the change has failed.
    std::fs::remove_file(&store).unwrap();
    places.room(&before, &after).unwrap();
    assert_eq!(length(&dir, "v2.img"), MIB);
    // The path now holds unrelated data.
    std::fs::write(&store, [7; 4096]).unwrap();
    let refused = places.room(&before, &after);
    assert_eq!(refused, Err(VolumeTrouble::NotBlank.into()));
    assert_eq!(has(&dir, "v2.img"), 7);
    // Once the volume exists, the data is the node's own.
    places.room(&after, &after).unwrap();
}

#[test]
fn a_volume_whose_blocks_nobody_could_remember_gets_no_room() {
    let dir = TempDir::new().unwrap();
    let before = table(&["db"]);
    let mut places = places(&dir, &before);
    // The checksum pages of each of these volumes need 10 GB of memory.
    let names = (1..16).map(|n| name(&format!("v{n}")));
    let after = names.fold(before.resized("db", 1 << 50).unwrap(), |volumes, name| {
        volumes.with(name, 1 << 50).unwrap()
    });
    let refused = places.room(&before, &after);
    assert_eq!(refused, Err(DiskError::Os(Errno::ENOMEM as i32)));
    assert_eq!(length(&dir, "db.img"), MIB, "nothing was changed");
}

#[test]
fn a_link_to_a_device_that_is_not_there_makes_no_file_in_memory() {
    let dir = TempDir::new().unwrap();
    let mut places = places(&dir, &one());
    let device = Path::new("/dev/no-such-device-of-a-volume");
    std::os::unix::fs::symlink(device, dir.path().join("new.img")).unwrap();
    let made = places.room(&one(), &one().with(name("new"), MIB).unwrap());
    let left = std::fs::remove_file(device);
    assert_eq!(made, Err(DiskError::Os(Errno::ENOENT as i32)));
    assert!(left.is_err(), "nothing was made there");
}

#[test]
fn the_room_of_a_change_that_did_not_happen_is_given_back() {
    use std::os::unix::fs::FileExt;

    let dir = TempDir::new().unwrap();
    let own = table(&["db", "mail"]);
    let mut places = places(&dir, &own);
    let sums = dir.path().join("sums");
    let file = File::options().read(true).write(true).open(&sums).unwrap();
    for (offset, bytes) in sums::used(own.sizes()) {
        file.write_all_at(&[7], offset + bytes - 1).unwrap();
    }
    // The operator prepared one of the two new files.
    File::create(dir.path().join("fax.img")).unwrap();
    let wanted = table(&["db", "mail", "voice", "fax"]);
    let wanted = wanted.resized("db", 8192 * MIB).unwrap();
    let mut created = Vec::new();
    places.make_room(&own, &wanted, &mut created).unwrap();
    let allocated = || crate::stores::space::allocated_bytes(&sums);
    assert!(allocated() > 30 * MIB);

    places.give_back(&own, &mut created);
    assert!(allocated() < 3 * MIB);
    assert_eq!(length(&dir, "sums"), sums::file_bytes(own.sizes()));
    assert_eq!(length(&dir, "db.img"), MIB);
    assert_eq!(length(&dir, "stage"), 2 * MIB);
    assert!(!dir.path().join("voice.img").exists());
    assert!(dir.path().join("fax.img").exists());
    assert!(places.sizes().eq([MIB, MIB, 0, 0]));

    // After a crash the next start frees the checksums.
    places.clone().room(&own, &wanted).unwrap();
    places.free_unused_sums();
    assert!(allocated() < 3 * MIB);
    for (offset, bytes) in sums::used(own.sizes()) {
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset + bytes - 1).unwrap();
        assert_eq!(byte, [7], "checksums in use stay");
    }
}

#[test]
fn a_new_volume_does_not_get_the_blank_store_of_another_volume() {
    let dir = TempDir::new().unwrap();
    let mut places = places(&dir, &one());
    std::os::unix::fs::symlink(dir.path().join("db.img"), dir.path().join("new.img")).unwrap();
    let refused = places.room(&one(), &table(&["db", "new"]));
    assert_eq!(refused, Err(VolumeTrouble::NotBlank.into()));
}
