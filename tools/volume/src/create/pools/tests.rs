//! Tests of the decisions, on a pool with 200 MiB free.

use repl_testing::assert_contains;

use super::*;

const MIB: u64 = 1 << 20;

/// Returns a thin volume with a size and a used part in MiB.
fn device(name: &str, mib: u64, used_mib: u64, clears_chunks: bool) -> Place {
    let volume = ThinVolume {
        device: name.into(),
        pool: ThinPool {
            name: "vg/pool".into(),
            is_lvm: true,
            free_bytes: 200 * MIB,
            clears_chunks,
        },
        bytes: mib * MIB,
        used_bytes: used_mib * MIB,
        is_direct: true,
    };
    Place {
        path: Path::new("/dev/vg").join(name),
        bytes: mib * MIB,
        held_bytes: 0,
        storage: Storage {
            is_device: true,
            skips_zeroes: clears_chunks,
            volumes: vec![volume],
            ..Storage::default()
        },
    }
}

/// Returns a new file in a file system on a thin volume.
fn file(mib: u64, clears_chunks: bool) -> Place {
    let mut place = device("root", 4096, 100, clears_chunks);
    (place.path, place.bytes) = ("/var/file".into(), mib * MIB);
    (place.storage.is_device, place.storage.skips_zeroes) = (false, false);
    place.storage.volumes[0].is_direct = false;
    place
}

#[test]
fn a_large_thin_store_is_created_with_a_warning() {
    let stores = [device("data", 1024, 0, true)];
    let found = judge(Some(&file(64, true)), &stores, &[], None);
    assert_eq!((found[0].is_failure(), found.len()), (false, 1));
    let words = ["vg/pool has 200 MiB free", "/dev/vg/data, /var/file"];
    assert_contains(&found[0].to_string(), &words);
}

/// Returns that many MiB of data for a thin store of 1 GiB, of which 300 MiB are used.
fn data(name: &str, mib: u64) -> Place {
    Place {
        bytes: mib * MIB,
        ..device(name, 1024, 300, true)
    }
}

#[test]
fn a_copy_by_protect_must_fit_beside_the_used_part_of_its_store() {
    assert_eq!(copy_refusal(&data("a", 180)), Ok(()));
    let text = copy_refusal(&data("a", 190)).unwrap_err();
    assert_contains(&text, &["thin pool vg/pool", "would take 190 MiB"]);
}

#[test]
fn restored_contents_reuse_the_used_parts_and_share_their_pool() {
    let restore = |a, b| contents_refusal([data("a", a), data("b", b)].into_iter());
    assert_eq!(restore(480, 10), Ok(()));
    let text = restore(400, 390).unwrap_err();
    assert_contains(&text, &["/dev/vg/a, /dev/vg/b would take 190 MiB"]);
}

#[test]
fn the_journal_must_fit_as_a_device_and_as_a_file() {
    for journal in [device("journal", 190, 0, true), file(190, true)] {
        let text = refusal(&journal, &[], &[]).unwrap_err();
        assert_contains(
            &text,
            &["would take 190 MiB", "lvextend --size +9M vg/pool"],
        );
    }
    assert_eq!(
        refusal(&device("journal", 190, 190, true), &[], &[]),
        Ok(())
    );
}

#[test]
fn the_journal_and_the_zeroes_share_a_pool_that_does_not_clear() {
    let stores = [device("data", 128, 0, false)];
    assert_eq!(refusal(&file(32, false), &stores, &[]), Ok(()));
    let found = judge(Some(&file(64, false)), &stores, &[], None);
    assert_contains(&found[0].to_string(), &["192 MiB", "--zero y vg/pool"]);
    assert_eq!((found[0].is_failure(), found.len()), (true, 1));
}

#[test]
fn a_kept_store_must_not_have_chunks_that_would_show_old_data() {
    for (store, is_stable) in [
        (device("data", 64, 63, false), false),
        (device("data", 64, 64, false), true),
        (device("data", 64, 0, true), true),
        (file(64, false), true),
    ] {
        let kept = [store];
        assert_eq!(refusal(&file(16, true), &[], &kept).is_ok(), is_stable);
        assert_eq!(judge(None, &[], &kept, None).is_empty(), is_stable);
    }
}

#[test]
fn a_created_node_needs_room_for_the_rest_of_its_stores_and_its_undo_file() {
    let stores = [device("data", 1024, 900, true)];
    assert_eq!(judge(None, &[], &stores, None), []);
    let found = judge(None, &[], &stores, Some(&file(100, true)));
    assert_contains(&found[0].to_string(), &["can take another 224 MiB"]);
}

#[test]
fn storage_that_cannot_be_judged_is_named() {
    let mut store = device("data", 64, 0, false);
    store.storage.volumes.clear();
    store.storage.has_undefined_holes = true;
    let found = judge(Some(&file(16, true)), &[store.clone()], &[], None);
    assert_contains(&found[0].to_string(), &["zeroes all 64 MiB"]);
    store.storage.unknown = Some("Permission denied".into());
    let found = judge(None, &[], &[store], None);
    assert_eq!(found.len(), 1);
    assert_contains(&found[0].to_string(), &["not checked (Permission denied)"]);
}

#[test]
fn a_zvol_has_the_space_that_zfs_makes_available_to_it() {
    let examine = |device: &str, list: Result<&str, &str>| {
        let mut storage = Storage {
            zvols: vec![(device.into(), true)],
            ..Storage::default()
        };
        let device_of = |name: &str| Some(Path::new("/dev").join(name.replace("tank/", "zd")));
        let list = list.map(String::from).map_err(String::from);
        add_zvols(&mut storage, list, device_of);
        storage
    };
    let list = Ok("tank/0\t1\t1\t1\ntank/16\t1073741824\t25165824\t104857600\n");
    let demands = examine("zd16", list).filling(Path::new("/dev/zd16"), 1024 * MIB, 0);
    let words = ["pool of the zvol tank/16 has 100 MiB", "1000 MiB"];
    assert_contains(&thin::shortages(&demands)[0].warning(), &words);
    assert!(examine("zd32", list).unknown.is_some());
    assert_eq!(examine("zd0", Err("no zfs")).unknown.unwrap(), "no zfs");
}
