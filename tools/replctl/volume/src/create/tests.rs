//! Tests of the files that `create` makes, and of those that it must leave unchanged.

mod late;

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;

use repl_base::nodes::on_disk::Disk;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::lock::DataDirLock;
use replicator::recover::read_superblock;
use replicator::store::sums::{BlockSum, STRIPE_BYTES, SumTable, Table};
use replicator::types::{Seq, VolumeId};
use tempfile::TempDir;

use super::{Contents, CreateError, create, report_wait};

fn config(dir: &Path, volume: &str) -> Config {
    let dir = dir.display();
    let text = format!(
        "resource = \"r\"\njournal = {{ size = \"17MiB\" }}\n[[node]]\nname = \"a\"\n\
         address = \"127.0.0.1:7001\"\ndata_dir = \"{dir}/x/d\"\nrun_dir = \"{dir}/run\"\n\
         [[volume]]\nname = \"db\"\nsize = \"64MiB\"\n{volume}"
    );
    Config::parse(Path::new("pbx.toml"), &text).unwrap()
}

/// Returns a node that has no files yet.
fn new_node() -> (TempDir, Config, Node) {
    let dir = TempDir::new().unwrap();
    let config = config(dir.path(), "");
    let node = config.nodes[0].clone();
    (dir, config, node)
}

#[test]
fn a_new_node_has_all_its_files_and_reads_as_zeroes() {
    let (_dir, config, node) = new_node();
    create(&config, &node, false, Contents::Zeroed).unwrap();
    assert_eq!(
        fs::metadata(&node.data_dir).unwrap().permissions().mode() & 0o777,
        0o700
    );
    assert_eq!(
        fs::metadata(&node.run_dir).unwrap().permissions().mode() & 0o777,
        0o700
    );
    let store = fs::metadata(node.store_path(&config.volumes[0])).unwrap();
    assert_eq!((store.len(), store.blocks()), (64 << 20, 0));
    assert_eq!(store.permissions().mode() & 0o777, 0o600);
    let journal = fs::metadata(node.journal_path()).unwrap();
    assert_eq!(journal.len(), 17 << 20);
    assert!(
        journal.blocks() * 512 >= 17 << 20,
        "the journal has to be written, not sparse"
    );
    let sums = fs::metadata(node.sums_path()).unwrap();
    assert_eq!(
        sums.len(),
        STRIPE_BYTES,
        "19 pages of 56 groups of 64 KiB: one stripe"
    );
    assert!(
        sums.blocks() * 512 >= sums.len(),
        "the checksum file must be preallocated"
    );
    let stage = fs::metadata(node.stage_path()).unwrap();
    assert_eq!((stage.len(), stage.blocks()), (64 << 20, 0));
    assert!(fs::metadata(node.meta_path()).unwrap().len() > 0);
    assert!(!node.meta_path().with_extension("new").exists());
}

#[test]
fn an_existing_node_is_left_alone_unless_wiped() {
    let (_dir, config, node) = new_node();
    create(&config, &node, false, Contents::Zeroed).unwrap();
    let store = node.store_path(&config.volumes[0]);
    let file = fs::OpenOptions::new().write(true).open(&store).unwrap();
    file.write_all_at(b"data", 8192).unwrap();
    let meta = fs::read(node.meta_path()).unwrap();

    let error = create(&config, &node, false, Contents::Zeroed).unwrap_err();
    assert!(
        matches!(&error, CreateError::Exists(path) if *path == node.meta_path()),
        "{error}"
    );
    assert_eq!(fs::read(node.meta_path()).unwrap(), meta);
    // The files of an interrupted `create` are not overwritten either.
    fs::remove_file(node.meta_path()).unwrap();
    let error = create(&config, &node, false, Contents::Zeroed).unwrap_err();
    assert!(error.to_string().contains("journal") && error.to_string().contains("--wipe"));
    assert_eq!(&fs::read(&store).unwrap()[8192..8196], b"data");
    for beside in [node.sums_path(), node.stage_path()] {
        let file = fs::OpenOptions::new().write(true).open(beside).unwrap();
        file.write_all_at(b"old", 4096).unwrap();
    }

    create(&config, &node, true, Contents::Zeroed).unwrap();
    for wiped in [&store, &node.sums_path(), &node.stage_path()] {
        assert!(fs::read(wiped).unwrap().iter().all(|&byte| byte == 0));
    }
    assert_ne!(
        fs::read(node.meta_path()).unwrap(),
        meta,
        "a wiped node is a new incarnation"
    );
}

#[test]
fn a_running_node_is_never_wiped() {
    let (_dir, config, node) = new_node();
    create(&config, &node, false, Contents::Zeroed).unwrap();
    let lock = DataDirLock::take(&node.data_dir, &report_wait).unwrap();
    let error = create(&config, &node, true, Contents::Zeroed).unwrap_err();
    assert!(matches!(error, CreateError::Lock(_)), "{error}");
    drop(lock);
    create(&config, &node, true, Contents::Zeroed).unwrap();
}

#[test]
fn a_store_path_below_a_file_is_refused_before_anything_is_created() {
    let dir = TempDir::new().unwrap();
    let store = format!(
        "[[volume]]\nname = \"ok\"\nsize = 4096\n[[volume]]\nname = \"z\"\nsize = 4096\n\
         store = \"{}/sub\"\n",
        dir.path().join("x/d/meta.new").display()
    );
    let config = config(dir.path(), &store);
    let node = &config.nodes[0];
    // The last store needs a directory of this name.
    fs::create_dir_all(&node.data_dir).unwrap();
    fs::write(node.data_dir.join("meta.new"), "x").unwrap();
    let error = create(&config, node, false, Contents::Zeroed).unwrap_err();
    assert!(matches!(error, CreateError::Io { .. }), "{error}");
    assert!(!node.store_path(&config.volumes[0]).exists());
    assert!(!node.journal_path().exists());
    assert!(!node.sums_path().exists());
    assert!(!node.stage_path().exists());
    assert!(!node.meta_path().exists());
}

#[test]
fn a_leftover_checksum_file_or_stage_needs_wipe() {
    let (_dir, config, node) = new_node();
    create(&config, &node, false, Contents::Zeroed).unwrap();
    for beside in [node.sums_path(), node.stage_path()] {
        for gone in [
            node.meta_path(),
            node.journal_path(),
            node.store_path(&config.volumes[0]),
            node.sums_path(),
            node.stage_path(),
        ] {
            if gone != beside {
                // The file may not exist.
                let _ = fs::remove_file(gone);
            }
        }
        let error = create(&config, &node, false, Contents::Zeroed).unwrap_err();
        assert!(
            matches!(&error, CreateError::Exists(path) if *path == beside),
            "{error}"
        );
        create(&config, &node, true, Contents::Zeroed).unwrap();
    }
}

#[test]
fn the_checksum_file_and_stage_must_be_distinct_regular_files() {
    let (_dir, config, node) = new_node();
    create(&config, &node, false, Contents::Zeroed).unwrap();
    let (sums, stage) = (node.sums_path(), node.stage_path());
    fs::remove_file(&stage).unwrap();
    fs::hard_link(&sums, &stage).unwrap();
    let error = create(&config, &node, true, Contents::Zeroed).unwrap_err();
    assert!(matches!(error, CreateError::SamePlace(..)), "{error}");
    fs::remove_file(&stage).unwrap();
    std::os::unix::fs::symlink("/dev/null", &stage).unwrap();
    let error = create(&config, &node, true, Contents::Zeroed).unwrap_err();
    assert!(matches!(error, CreateError::WrongType(_)), "{error}");
    assert!(
        node.meta_path().exists(),
        "a refused create must change nothing"
    );
}

#[test]
fn a_store_that_a_link_puts_on_another_disk_is_made_there() {
    let (dir, config, node) = new_node();
    let store = node.store_path(&config.volumes[0]);
    let disk = dir.path().join("disk");
    fs::create_dir_all(store.parent().unwrap()).unwrap();
    fs::create_dir(&disk).unwrap();
    std::os::unix::fs::symlink(disk.join("image"), &store).unwrap();
    // The link's target is missing in the first round, and exists in the second.
    for wipe in [false, true] {
        create(&config, &node, wipe, Contents::Zeroed).unwrap();
        assert!(fs::symlink_metadata(&store).unwrap().is_symlink());
        assert_eq!(fs::metadata(disk.join("image")).unwrap().len(), 64 << 20);
    }
}

#[test]
fn a_link_to_a_missing_device_creates_no_file_in_dev() {
    let (_dir, config, node) = new_node();
    let device = Path::new("/dev/no-such-group-of-volumes");
    fs::create_dir_all(&node.data_dir).unwrap();
    for link in [node.store_path(&config.volumes[0]), node.journal_path()] {
        std::os::unix::fs::symlink(device.join("db"), &link).unwrap();
        for (wipe, contents) in [(false, Contents::Zeroed), (true, Contents::Seed)] {
            let made = create(&config, &node, wipe, contents);
            let left = fs::remove_dir_all(device);
            assert!(
                matches!(&made, Err(CreateError::NoDevice(path)) if path.starts_with(device)),
                "{made:?}"
            );
            assert!(left.is_err(), "no directory may be created in /dev");
        }
        fs::remove_file(link).unwrap();
    }
}

#[test]
fn a_store_must_be_a_file_or_an_existing_block_device() {
    let dir = TempDir::new().unwrap();
    for (path, fragment) in [
        ("/dev/no-such-device", "there is no device"),
        ("/dev/null", "neither a regular file nor a block device"),
        ("/tmp", "neither a regular file nor a block device"),
    ] {
        let config = config(dir.path(), &format!("store = \"{path}\"\n"));
        let error = create(&config, &config.nodes[0], true, Contents::Zeroed)
            .unwrap_err()
            .to_string();
        assert!(error.contains(fragment) && error.contains(path), "{error}");
        assert!(!config.nodes[0].meta_path().exists());
    }
}

#[test]
fn a_seed_is_kept_and_every_block_gets_a_checksum() {
    let (_dir, config, node) = new_node();
    let store = node.store_path(&config.volumes[0]);
    fs::create_dir_all(store.parent().unwrap()).unwrap();
    // The seed is shorter than the volume. It has a hole, zeroes, and two blocks of data.
    let file = fs::File::create(&store).unwrap();
    file.set_len(3 << 20).unwrap();
    file.write_all_at(&[7; 8192], 1 << 20).unwrap();
    file.write_all_at(&[0; 4096], 2 << 20).unwrap();
    create(&config, &node, false, Contents::Seed).unwrap();
    assert_eq!(fs::metadata(&store).unwrap().len(), 64 << 20);
    let mut meta = Disk::open(&node.meta_path()).unwrap();
    let superblock = read_superblock(&mut meta).unwrap().superblock;
    assert!(superblock.fresh() && superblock.resync.is_some_and(|r| r.in_place));
    let mut sums = Disk::open(&node.sums_path()).unwrap();
    let sizes = [64u64 << 20].into_iter();
    let (table, found) = SumTable::load(Table::Stores, sizes, &mut sums, Seq(0));
    assert_eq!(found.lost, 0);
    let expected = |block| BlockSum::of(VolumeId(0), block, &[7; 4096]);
    for block in 0..64 << 8 {
        let sum = match block {
            256 | 257 => expected(block),
            _ => BlockSum::ZERO,
        };
        assert_eq!(table.sum(VolumeId(0), block), sum, "block {block}");
    }
    // A second `create --seed` needs `--wipe`, and still keeps the store.
    let again = create(&config, &node, false, Contents::Seed);
    assert!(matches!(again, Err(CreateError::BesideStores { .. })));
    create(&config, &node, true, Contents::Seed).unwrap();
    let mut kept = [0; 4096];
    fs::File::open(&store)
        .unwrap()
        .read_exact_at(&mut kept, 1 << 20)
        .unwrap();
    assert_eq!(kept, [7; 4096]);
}

#[test]
fn a_seed_that_is_larger_than_its_volume_is_refused() {
    let (_dir, config, node) = new_node();
    let store = node.store_path(&config.volumes[0]);
    fs::create_dir_all(store.parent().unwrap()).unwrap();
    fs::File::create(&store).unwrap().set_len(65 << 20).unwrap();
    let refused = create(&config, &node, false, Contents::Seed);
    assert!(matches!(refused, Err(CreateError::SeedTooLarge { .. })));
    assert_eq!(fs::metadata(&store).unwrap().len(), 65 << 20);
}

#[test]
fn the_data_of_another_node_is_not_wiped_by_a_wrong_name() {
    let (_dir, config, node) = new_node();
    create(&config, &node, false, Contents::Zeroed).unwrap();
    let meta = fs::read(node.meta_path()).unwrap();
    // All nodes use the same directories, as in the README.
    let mut other = config.clone();
    other.nodes[0].name = "y".into();
    let mut another = config.clone();
    another.resource = "another".into();
    for (config, name) in [(&other, "y of r"), (&another, "a of another")] {
        for wipe in [false, true] {
            let error = create(config, &config.nodes[0], wipe, Contents::Zeroed).unwrap_err();
            assert!(matches!(error, CreateError::OtherNode { .. }), "{error}");
            let text = error.to_string();
            assert!(
                text.contains("a of resource r") && text.contains(name),
                "{text}"
            );
        }
    }
    assert_eq!(fs::read(node.meta_path()).unwrap(), meta);
    fs::remove_file(node.meta_path()).unwrap();
    create(&other, &other.nodes[0], true, Contents::Zeroed).unwrap();
}

#[test]
fn an_adopted_image_is_kept_and_its_data_is_marked_for_resync() {
    let (_dir, config, node) = new_node();
    let store = node.store_path(&config.volumes[0]);
    let nothing = create(&config, &node, false, Contents::Image).unwrap_err();
    assert!(matches!(&nothing, CreateError::NoImage(path) if *path == store));
    fs::create_dir_all(store.parent().unwrap()).unwrap();
    let file = fs::File::create(&store).unwrap();
    file.write_all_at(&[7; 8192], 1 << 20).unwrap();
    file.write_all_at(&[8; 4096], 9 << 20).unwrap();
    file.set_len(65 << 20).unwrap();
    let refused = create(&config, &node, false, Contents::Image).unwrap_err();
    assert!(matches!(refused, CreateError::SeedTooLarge { .. }));
    file.set_len(63 << 20).unwrap();
    create(&config, &node, false, Contents::Image).unwrap();

    let mut sums = Disk::open(&node.sums_path()).unwrap();
    let sizes = [64u64 << 20].into_iter();
    let (table, found) = SumTable::load(Table::Stores, sizes, &mut sums, Seq(1));
    assert_eq!(found.lost, 0);
    for at in [1u64 << 20, 9 << 20] {
        assert_eq!(table.changed(VolumeId(0), at >> 16), Seq(1), "{at}");
        assert_ne!(table.sum(VolumeId(0), at >> 12), BlockSum::ZERO, "{at}");
    }
    assert_eq!(
        table.changed(VolumeId(0), (40 << 20) >> 16),
        Seq(0),
        "a hole"
    );
    let mut kept = [0; 8192];
    let file = fs::File::open(&store).unwrap();
    file.read_exact_at(&mut kept, 1 << 20).unwrap();
    assert_eq!(kept, [7; 8192]);
}

#[test]
fn a_store_with_files_is_offered_for_adoption_before_wiping() {
    let (_dir, config, node) = new_node();
    fs::create_dir_all(&node.data_dir).unwrap();
    fs::write(node.store_path(&config.volumes[0]), "files").unwrap();
    let error = create(&config, &node, false, Contents::Zeroed).unwrap_err();
    let text = error.to_string();
    let positions = ["--adopt", "--seed", "destroy", "--wipe"].map(|word| text.find(word).unwrap());
    assert!(positions.is_sorted(), "{text}");
}

#[test]
fn the_store_of_another_resource_is_named_and_not_wiped() {
    let dir = TempDir::new().unwrap();
    let root = dir.path().display();
    let written = |resource: &str, data_dir: &str, store: &str| {
        let file = dir.path().join(format!("{resource}.toml"));
        let text = format!(
            "resource = \"{resource}\"\njournal = {{ size = \"17MiB\" }}\n[[node]]\nname = \"a\"\n\
             address = \"127.0.0.1:7001\"\ndata_dir = \"{root}/{data_dir}\"\n\
             run_dir = \"{root}/run/{resource}\"\n\
             [[volume]]\nname = \"rec\"\nsize = \"4MiB\"\nstore = \"{root}/{store}\"\n"
        );
        fs::write(&file, text).unwrap();
        Config::load(&file).unwrap()
    };
    // The owner is found by its config file, or by its metadata beside the store.
    for (store, has_config) in [("disk.img", true), ("one/d/rec.img", false)] {
        let first = written("first", "one/d", store);
        create(&first, &first.nodes[0], true, Contents::Zeroed).unwrap();
        fs::write(dir.path().join(store), "calls").unwrap();
        if !has_config {
            fs::remove_file(&first.file).unwrap();
        }
        let second = written("second", "two/d", store);
        for (wipe, contents) in [
            (false, Contents::Zeroed),
            (true, Contents::Zeroed),
            (false, Contents::Image),
        ] {
            let error = create(&second, &second.nodes[0], wipe, contents).unwrap_err();
            let text = error.to_string();
            assert!(text.contains("volume rec of resource first"), "{text}");
            assert!(!text.contains("--wipe"), "{text}");
        }
        assert_eq!(fs::read(dir.path().join(store)).unwrap(), b"calls");
    }
    fs::remove_file(dir.path().join("one/d/meta")).unwrap();
    let second = written("second", "two/d", "one/d/rec.img");
    create(&second, &second.nodes[0], true, Contents::Zeroed).unwrap();
}

#[test]
fn a_node_that_does_not_fit_is_refused_before_the_old_one_is_wiped() {
    let dir = TempDir::new().unwrap();
    let mut config = config(dir.path(), "");
    create(&config, &config.nodes[0], false, Contents::Zeroed).unwrap();
    let meta = fs::read(config.nodes[0].meta_path()).unwrap();
    config.journal.size_bytes = 1 << 50;
    let error = create(&config, &config.nodes[0], true, Contents::Zeroed).unwrap_err();
    assert!(matches!(error, CreateError::NoSpace { .. }), "{error}");
    assert_eq!(fs::read(config.nodes[0].meta_path()).unwrap(), meta);
}

#[test]
fn a_failed_create_leaves_a_seed_as_long_as_it_was() {
    let (_dir, config, node) = new_node();
    // A directory of this name makes the write of the metadata fail.
    fs::create_dir_all(node.data_dir.join("meta.new")).unwrap();
    let store = node.store_path(&config.volumes[0]);
    fs::write(&store, "image").unwrap();
    create(&config, &node, false, Contents::Seed).unwrap_err();
    assert_eq!(fs::metadata(&store).unwrap().len(), 5);
}

#[test]
fn drbd_cannot_attach_a_seed_and_an_image_keeps_its_bytes() {
    const MAGIC_09: [u8; 4] = [0x83, 0x74, 0x02, 0x6d];
    for (contents, is_kept) in [(Contents::Seed, false), (Contents::Image, true)] {
        let (_dir, config, node) = new_node();
        let store = node.store_path(&config.volumes[0]);
        fs::create_dir_all(&node.data_dir).unwrap();
        let at = (64 << 20) - 4096 + 60;
        let disk = fs::File::create_new(&store).unwrap();
        disk.set_len(64 << 20).unwrap();
        disk.write_all_at(&MAGIC_09, at).unwrap();
        create(&config, &node, false, contents).unwrap();
        let mut magic = [0; 4];
        disk.read_exact_at(&mut magic, at).unwrap();
        assert_eq!(magic == MAGIC_09, is_kept, "{contents:?}");
    }
}
