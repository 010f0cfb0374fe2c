//! Tests of the decisions, on a pool with 200 MiB free and on the test's own file system.

use data_path::reactor::thin::{ThinPool, ThinVolume};

use super::*;
use crate::admin::room::Size;
use crate::fixtures::Site;

const MIB: u64 = 1 << 20;

/// Returns a thin store of 1 GiB. 300 MiB are used, and a snapshot shares some of those.
fn thin(name: &str, shared_mib: u64, data: Option<Data>) -> Store {
    let volume = ThinVolume {
        device: name.into(),
        pool: ThinPool {
            name: "vg/pool".into(),
            is_lvm: true,
            free_bytes: 200 * MIB,
            clears_chunks: true,
            takes_discards: true,
        },
        bytes: 1024 * MIB,
        used_bytes: 300 * MIB,
        shared_bytes: shared_mib * MIB,
        is_direct: true,
    };
    let place = Place {
        path: PathBuf::from("/dev/vg").join(name),
        bytes: 1024 * MIB,
        held_bytes: 0,
        storage: Storage {
            is_device: true,
            skips_zeroes: true,
            volumes: vec![volume],
            ..Storage::default()
        },
    };
    Store {
        volume: name.into(),
        old_bytes: place.bytes,
        place,
        data,
    }
}

fn outlook(stores: impl Into<Vec<Store>>) -> Outlook {
    let layout = Layout {
        stores: stores.into(),
        journal: Place::at("/dev/null".into(), 0),
        undo: None,
        sums: PathBuf::new(),
        stage: None,
    };
    layout.outlook()
}

#[track_caller]
fn assert_one(texts: &[String], words: &str) {
    assert!(matches!(texts, [text] if text.contains(words)), "{texts:?}");
}

#[test]
fn writes_need_room_for_new_places_and_for_shared_chunks() {
    let refusals = |shared_mib, mib: u64, new_mib: u64| {
        let (bytes, new_bytes) = (mib * MIB, new_mib * MIB);
        outlook([thin(
            "a",
            shared_mib,
            Some(Data::Writes { bytes, new_bytes }),
        )])
        .refusals
    };
    assert!(refusals(0, 400, 180).is_empty() && refusals(300, 180, 180).is_empty());
    assert_one(&refusals(0, 400, 190), "would take 190 MiB");
    assert_one(&refusals(100, 400, 90), "would take 190 MiB");
}

#[test]
fn contents_reuse_the_chunks_that_no_snapshot_has_and_share_their_pool() {
    let store = |name, shared_mib, mib: u64| {
        thin(name, shared_mib, Some(Data::Contents { bytes: mib * MIB }))
    };
    assert!(
        outlook([store("a", 0, 480), store("b", 0, 10)])
            .refusals
            .is_empty()
    );
    let both = outlook([store("a", 0, 400), store("b", 0, 390)]);
    assert_one(&both.refusals, "/dev/vg/a, /dev/vg/b would take 190 MiB");
    assert_one(&outlook([store("a", 300, 190)]).refusals, "snapshot");
}

#[test]
fn a_store_that_only_can_outgrow_its_pool_is_a_warning() {
    let found = outlook([thin("a", 0, None)]);
    assert!(found.refusals.is_empty() && found.used_bytes["a"] == 300 * MIB);
    assert_one(&found.warnings, "can take another 724 MiB");
}

#[test]
fn a_pool_that_cannot_be_read_is_named_and_a_plain_device_has_no_used_part() {
    let mut store = thin("a", 0, None);
    store.place.storage.volumes.clear();
    store.place.storage.unknown = Some("Permission denied".into());
    let found = outlook([store]);
    assert_one(&found.warnings, "not checked (Permission denied)");
    assert!(found.used_bytes.is_empty());
}

#[test]
fn a_sparse_file_may_exceed_its_disk_but_its_data_and_checksums_may_not() {
    let site = Site::new("a");
    let store = site.path("a/new.img");
    let free_bytes = space::file_system(&store).unwrap().1;
    let look = |bytes, data: Option<Data>| {
        let store = store.clone();
        let need = Need {
            sizes: [("new".into(), Size { bytes, store })].into(),
            data: data.map(|data| ("new".into(), data)).into_iter().collect(),
            ..Need::default()
        };
        look(&site.config, site.node(), &site.volumes(), &need)
    };
    let (bytes, small) = (4 * free_bytes, Some(Data::Contents { bytes: MIB }));
    assert_eq!(look(MIB, small).warnings, [""; 0]);
    assert_eq!(look(bytes, small).refusals, [""; 0]);
    assert_one(&look(bytes, None).warnings, "new.img has");
    assert_one(
        &look(bytes, Some(Data::Contents { bytes })).refusals,
        "the data needs",
    );
    if free_bytes < 1 << 40 {
        assert_one(&look(u64::MAX, None).refusals, "checksums");
    }
}

#[test]
fn a_staged_copy_needs_room_for_its_data_twice() {
    let site = Site::new("a");
    let store = site.path("new.img");
    let (_, free_bytes) = data_path::host::space::file_system(&store).unwrap();
    let bytes = free_bytes / 4 * 3;
    let refusals = |is_staged| {
        let store = store.clone();
        let need = Need {
            sizes: [("new".into(), Size { bytes, store })].into(),
            data: [("new".into(), Data::Contents { bytes })].into(),
            is_staged,
            undo_file: None,
        };
        look(&site.config, site.node(), &site.volumes(), &need).refusals
    };
    assert_eq!(refusals(false), [""; 0]);
    assert_one(&refusals(true), "the data needs");
}
