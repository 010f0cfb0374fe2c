//! Tests of the decisions, on a pool with 200 MiB free.

use data_path::reactor::thin::{Storage, ThinPool};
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
            takes_discards: true,
        },
        bytes: mib * MIB,
        used_bytes: used_mib * MIB,
        shared_bytes: 0,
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
    let found = judge(Some(&file(64, true)), &stores, &[], &[]);
    assert_eq!((found[0].is_failure(), found.len()), (false, 1));
    let words = ["vg/pool has 200 MiB free", "/dev/vg/data, /var/file"];
    assert_contains(&found[0].to_string(), &words);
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
    let found = judge(Some(&file(64, false)), &stores, &[], &[]);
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
        assert_eq!(judge(None, &[], &kept, &[]).is_empty(), is_stable);
    }
}

#[test]
fn a_created_node_needs_room_for_the_rest_of_its_stores_and_its_undo_file() {
    let stores = [device("data", 1024, 900, true)];
    assert_eq!(judge(None, &[], &stores, &[]), []);
    let found = judge(None, &[], &stores, &[file(100, true)]);
    assert_contains(&found[0].to_string(), &["can take another 224 MiB"]);
}

#[test]
fn storage_that_cannot_be_judged_is_named() {
    let mut store = device("data", 64, 0, false);
    store.storage.volumes.clear();
    store.storage.has_undefined_holes = true;
    let found = judge(Some(&file(16, true)), &[store.clone()], &[], &[]);
    assert_contains(&found[0].to_string(), &["zeroes all 64 MiB"]);
    store.storage.unknown = Some("Permission denied".into());
    let found = judge(None, &[], &[store], &[]);
    assert_eq!(found.len(), 1);
    assert_contains(&found[0].to_string(), &["not checked (Permission denied)"]);
}

#[test]
fn a_snapshot_makes_a_written_store_and_journal_need_their_room_again() {
    let snapped = |name, mib| {
        let mut place = device(name, mib, mib, false);
        place.storage.volumes[0].shared_bytes = mib * MIB;
        place
    };
    let (store, small) = ([snapped("data", 190)], file(1, true));
    let text = refusal(&small, &store, &[]).unwrap_err();
    assert_contains(&text, &["would take 191 MiB", "snapshot"]);
    assert_eq!(
        refusal(&small, &[], &store),
        Ok(()),
        "a seed is not written"
    );
    assert!(refusal(&snapped("journal", 190), &[], &[]).is_err());
    let found = judge(None, &[], &[], &[snapped("journal", 190).into_written()]);
    assert_contains(&found[0].to_string(), &["can take another 190 MiB"]);
}
