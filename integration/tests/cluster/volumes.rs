//! Volumes are resized, added and removed in a running resource, on all nodes or on none. P1
//! (acknowledged writes are durable) and P10 (a store is the raw image).

use integration::{BOUND, MIB, Scene, small};
use repl_cluster::nbd_client::Client;
use tools::cluster::exit;
use tools::demo::stop_cleanly;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

fn ctl(scene: &Scene, node: usize, verb: &[&str]) -> (i32, String) {
    let finished = scene.cluster.ctl(node, verb, BOUND).expect("replctl runs");
    (finished.code, finished.stderr)
}

/// Waits until a node reports this size for a volume. A size of 0 means that the volume is absent.
fn await_size(scene: &mut Scene, node: usize, volume: &str, bytes: u64) {
    let what = format!("{volume} has {bytes} bytes");
    let result = scene.cluster.wait_status(node, &what, BOUND, |status| {
        let found = status.volumes.iter().find(|v| v.name == volume);
        found.map_or(0, |v| v.size) == bytes
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

/// Writes `config` to the config file, followed by a 4 MiB volume for each name in `volumes`.
fn write_config(scene: &Scene, config: &str, volumes: &[&str]) {
    let volume = |name: &&str| format!("\n[[volume]]\nname = \"{name}\"\nsize = \"4MiB\"\n");
    let volumes: String = volumes.iter().map(volume).collect();
    let path = scene.cluster.config();
    std::fs::write(path, format!("{config}{volumes}")).expect("written");
}

fn add_volume(scene: &Scene, volume: &str, byte: u8) {
    let (code, text) = ctl(scene, A, &["add-volume", volume]);
    assert_eq!(code, exit::DONE, "{text}");
    fill_block(scene, volume, byte);
}

/// Fills the block at 1 MiB with `byte`.
fn fill_block(scene: &Scene, volume: &str, byte: u8) {
    let mut client = scene.open(A, volume);
    client.write_at(MIB, &[byte; 4096], true).expect("written");
    client.disconnect().expect("detached");
}

fn remove_volume(scene: &mut Scene, volume: &str) {
    let detached = scene.cluster.wait_status(A, "nobody is there", BOUND, |s| {
        s.volumes.iter().all(|v| v.nbd_clients == Some(0))
    });
    detached.unwrap_or_else(|error| panic!("{error}"));
    let (code, text) = scene.ctl_with_input(A, &["remove-volume", volume], &format!("{volume}\n"));
    assert_eq!(code, exit::DONE, "{text}");
}

/// Returns one byte of a store that no node has open.
fn stored(path: &std::path::Path, offset: u64) -> u8 {
    let bytes = std::fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    bytes[usize::try_from(offset).expect("small")]
}

fn read(client: &mut Client, offset: u64) -> [u8; 4096] {
    let mut block = [1; 4096];
    client.read_at(offset, &mut block).expect("read");
    block
}

#[test]
fn a_volume_grows_under_load() {
    let mut scene = Scene::serving(small());
    // All nodes and clients share this machine. Under full load, a restarted node might never catch
    // up.
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 300);
    let mut before = scene.open(A, "db");
    assert_eq!(before.size(), 16 * MIB);
    // Give one store old data beyond the volume's end, as a reused device may have.
    let store = scene.cluster.store(C, "db");
    let file = std::fs::OpenOptions::new().write(true).open(&store);
    let file = file.expect("the store is a file");
    file.set_len(20 * MIB).expect("longer");
    std::os::unix::fs::FileExt::write_all_at(&file, &[9; 4096], 18 * MIB).expect("written");

    // A resize needs every node, and the error names the absent one.
    scene.cluster.kill(B).expect("killed");
    let (code, text) = ctl(&scene, A, &["resize", "db", "24MiB", "--timeout", "3"]);
    assert_eq!(code, exit::FAILED, "{text}");
    assert!(text.contains("pbx-b"), "{text}");
    scene.cluster.start(B).expect("started");
    scene.await_caught_up(B, A);

    let (code, text) = ctl(&scene, A, &["resize", "db", "24MiB"]);
    assert_eq!(code, exit::DONE, "{text}");
    assert!(text.contains("config file on every node"), "{text}");
    // An attached client can use the new space, and a new client sees the new size.
    before
        .write_at(24 * MIB - 4096, &[5; 4096], false)
        .expect("behind the former end");
    let mut after = scene.open(A, "db");
    assert_eq!(after.size(), 24 * MIB);
    assert_eq!(read(&mut after, 18 * MIB), [0; 4096]);
    assert_eq!(read(&mut after, 24 * MIB - 4096), [5; 4096]);
    scene.await_writes(&load, 200);

    // The Primary dies. The config file still has the old size, and the size in the log overrides
    // it.
    let streams = scene.kill_under_load(A, load);
    scene.promote(B);
    let mut after = scene.open(B, "db");
    assert_eq!(after.size(), 24 * MIB);
    assert_eq!(read(&mut after, 24 * MIB - 4096), [5; 4096]);
    scene.cluster.start(A).expect("it starts with the old file");
    scene.await_logged(A, "set size = \"24MiB\" there on every node");
    let check = scene.cluster.ctl(A, &["check"], BOUND).expect("runs");
    assert!(
        check
            .stdout
            .contains("volume db was resized to 24 MiB: set size = \"24MiB\""),
        "{}",
        check.stdout
    );
    let load = scene.start_load(B, streams);
    scene.await_writes(&load, 200);
    scene.await_caught_up(A, B);
    for node in [A, B, C] {
        await_size(&mut scene, node, "db", 24 * MIB);
    }
    scene.stop_load(load);
    drop((before, after));
    scene.verify(B);
    stop_cleanly(&mut scene.cluster, B).unwrap_or_else(|error| panic!("{error}"));
    let image = |node| std::fs::read(scene.cluster.store(node, "db")).expect("the store is a file");
    let images = [A, B, C].map(image);
    assert!(
        images
            .iter()
            .all(|i| i.len() as u64 == 24 * MIB && *i == images[0])
    );
}

#[test]
fn a_resize_fails_on_all_nodes_while_one_store_is_moved_away() {
    let mut scene = Scene::serving(small());
    let store = scene.cluster.store(C, "db");
    let elsewhere = store.with_extension("moved");
    std::fs::rename(&store, &elsewhere).expect("moved");
    let (code, text) = ctl(&scene, A, &["resize", "db", "24MiB"]);
    assert_eq!(code, exit::FAILED, "{text}");
    assert!(text.contains("pbx-c"), "{text}");
    await_size(&mut scene, A, "db", 16 * MIB);
    // The node has kept the store open, so moving the file back is enough.
    std::fs::rename(&elsewhere, &store).expect("moved back");
    let (code, text) = ctl(&scene, A, &["resize", "db", "24MiB"]);
    assert_eq!(code, exit::DONE, "{text}");
    for node in [A, B, C] {
        await_size(&mut scene, node, "db", 24 * MIB);
    }
    let bytes = std::fs::metadata(&store).expect("it is there").len();
    assert_eq!(bytes, 24 * MIB);
}

#[test]
fn shrinking_a_volume_needs_force_and_a_confirmation() {
    let mut scene = Scene::serving(small());
    let mut client = scene.open(A, "db");
    client
        .write_at(12 * MIB, &[7; 4096], true)
        .expect("written");
    let (code, text) = ctl(&scene, A, &["resize", "db", "8MiB"]);
    assert_eq!(code, exit::FAILED, "{text}");
    let forced = ["resize", "db", "8MiB", "--force"];
    let (code, text) = scene.ctl_with_input(A, &forced, "yes\n");
    assert_eq!(code, exit::USAGE, "{text}");
    let (code, text) = scene.ctl_with_input(A, &forced, "db\n");
    assert_eq!(code, exit::IN_USE, "{text}");
    client.disconnect().expect("detached");
    let detached = scene.cluster.wait_status(A, "nobody is there", BOUND, |s| {
        s.volumes.iter().all(|v| v.nbd_clients == Some(0))
    });
    detached.unwrap_or_else(|error| panic!("{error}"));
    let (code, text) = scene.ctl_with_input(A, &forced, "db\n");
    assert_eq!(code, exit::DONE, "{text}");
    assert_eq!(scene.open(A, "db").size(), 8 * MIB);
    for node in [A, B, C] {
        await_size(&mut scene, node, "db", 8 * MIB);
    }
    // The truncated range reads as zeroes after the volume grows again.
    assert_eq!(ctl(&scene, A, &["resize", "db", "16MiB"]).0, exit::DONE);
    assert_eq!(read(&mut scene.open(A, "db"), 12 * MIB), [0; 4096]);
}

#[test]
fn a_volume_is_added_and_removed_under_load() {
    let mut scene = Scene::serving(small());
    let load = scene.start_load(A, scene.busy_streams());
    // The volume must be in every node's config file first.
    let (code, text) = ctl(&scene, A, &["add-volume", "mail"]);
    assert_eq!(code, exit::USAGE, "{text}");
    let config = scene.cluster.config().to_owned();
    let good = std::fs::read_to_string(&config).expect("readable");
    write_config(&scene, &good, &["mail"]);
    // A file with data already exists at the store's path.
    let place = scene.cluster.data_dir(C).join("mail.img");
    std::fs::write(&place, [1; 4096]).expect("written");
    let (code, text) = ctl(&scene, A, &["add-volume", "mail"]);
    assert_eq!(code, exit::FAILED, "{text}");
    assert!(
        text.contains("pbx-c: the new volume's store already contains data"),
        "{text}"
    );
    std::fs::remove_file(&place).expect("removed");
    let (code, text) = ctl(&scene, A, &["add-volume", "mail"]);
    assert_eq!(code, exit::DONE, "{text}");
    let mut client = scene.open(A, "mail");
    client.write_at(MIB, &[3; 4096], true).expect("written");
    scene.await_writes(&load, 200);
    let streams = scene.kill_under_load(A, load);
    scene.promote(B);
    let mut client = scene.open(B, "mail");
    assert_eq!(read(&mut client, MIB), [3; 4096]);
    scene.cluster.start(A).expect("started");
    scene.await_caught_up(A, B);
    let load = scene.start_load(B, streams);
    let (code, text) = scene.ctl_with_input(B, &["remove-volume", "mail"], "mail\n");
    assert_eq!(code, exit::IN_USE, "{text}");
    client.disconnect().expect("detached");
    let detached = scene.cluster.wait_status(B, "nobody is there", BOUND, |s| {
        let mail = s.volumes.iter().find(|v| v.name == "mail");
        mail.is_some_and(|v| v.nbd_clients == Some(0))
    });
    detached.unwrap_or_else(|error| panic!("{error}"));
    let (code, text) = scene.ctl_with_input(B, &["remove-volume", "mail"], "mail\n");
    assert_eq!(code, exit::DONE, "{text}");
    std::fs::write(&config, &good).expect("restored");
    for node in [A, B, C] {
        await_size(&mut scene, node, "mail", 0);
        let kept = scene.cluster.data_dir(node).join("mail.img.removed");
        let result = scene.cluster.wait("its store is put aside", BOUND, |_| {
            Ok(if kept.exists() {
                Ok(())
            } else {
                Err("not yet".into())
            })
        });
        result.unwrap_or_else(|error| panic!("{error}"));
    }
    scene.await_writes(&load, 200);
    scene.stop_load(load);
    scene.verify(B);
    scene.stop_and_compare(B);
}

#[test]
fn a_resync_puts_new_volumes_in_the_slots_of_removed_ones() {
    let mut scene = Scene::serving(small());
    let good = std::fs::read_to_string(scene.cluster.config()).expect("readable");
    write_config(&scene, &good, &["mail", "fax"]);
    add_volume(&scene, "mail", 1);
    add_volume(&scene, "fax", 2);
    scene.await_caught_up(C, A);
    await_size(&mut scene, C, "fax", 4 * MIB);
    assert_eq!(ctl(&scene, A, &["drop", "pbx-c"]).0, exit::DONE);
    scene.cluster.kill(C).expect("killed");

    // While C is away, `fax` moves to another slot, and a new volume takes its old slot.
    remove_volume(&mut scene, "mail");
    remove_volume(&mut scene, "fax");
    write_config(&scene, &good, &["fax", "voice"]);
    add_volume(&scene, "fax", 3);
    add_volume(&scene, "voice", 4);
    let mut client = scene.open(A, "db");
    for n in 0..2 * small().journal_bytes / MIB {
        let bytes = vec![9; MIB as usize];
        client.write_at(n % 8 * MIB, &bytes, true).expect("written");
    }
    client.disconnect().expect("detached");

    scene.cluster.start(C).expect("it starts with what it has");
    assert_eq!(ctl(&scene, A, &["return", "pbx-c"]).0, exit::DONE);
    scene.await_membership(A, C, "member");
    scene.await_caught_up(C, A);
    scene.await_logged(C, "the resync is complete");
    let dir = scene.cluster.data_dir(C).to_owned();
    let was = ["mail.img.removed", "fax.img.removed"].map(|name| stored(&dir.join(name), MIB));
    assert_eq!(was, [1, 2], "what it had is kept");

    scene.cluster.kill(A).expect("killed");
    scene.promote(C);
    for (volume, byte) in [("fax", 3), ("voice", 4)] {
        assert_eq!(read(&mut scene.open(C, volume), MIB), [byte; 4096]);
    }
    scene.cluster.start(A).expect("started");
    scene.await_caught_up(A, C);
    stop_cleanly(&mut scene.cluster, C).unwrap_or_else(|error| panic!("{error}"));
    for (volume, byte) in [("fax", 3), ("voice", 4)] {
        let stores = [A, B, C].map(|node| stored(&scene.cluster.store(node, volume), MIB));
        assert_eq!(stores, [byte; 3], "{volume}");
    }
}

#[test]
fn a_retried_add_volume_does_not_write_to_deleted_files() {
    let mut scene = Scene::serving(small());
    let config = std::fs::read_to_string(scene.cluster.config()).expect("the config");
    write_config(&scene, &config, &["mail"]);
    let stores = [A, B, C].map(|node| scene.cluster.store(node, "mail"));
    std::fs::write(&stores[C], [7; 4096]).expect("something is there");
    let (code, text) = ctl(&scene, A, &["add-volume", "mail", "--timeout", "10"]);
    assert_eq!(code, exit::FAILED, "{text}");
    assert!(text.contains("nothing is changed"), "{text}");
    // The operator removes the file on every host, while the nodes delete their own new files.
    for store in &stores {
        if let Err(error) = std::fs::remove_file(store) {
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
        }
    }
    // The command fails if a file was removed while a node was still creating it, so retry.
    let added = scene.cluster.wait("it is added", BOUND, |cluster| {
        let done = cluster.ctl(A, &["add-volume", "mail"], BOUND)?;
        Ok((done.code == exit::DONE).then_some(()).ok_or(done.stderr))
    });
    added.unwrap_or_else(|error| panic!("{error}"));
    fill_block(&scene, "mail", 8);
    stop_cleanly(&mut scene.cluster, A).expect("stopped");
    for store in &stores {
        assert_eq!(stored(store, MIB), 8, "{}", store.display());
    }
}

#[test]
fn nodes_created_with_other_volumes_are_found_before_the_first_promotion() {
    let mut scene = Scene::configured(small());
    let file = scene.cluster.config().to_owned();
    let right = std::fs::read_to_string(&file).expect("readable");
    let extra = "\n[[volume]]\nname = \"fax\"\nsize = \"1MiB\"\n";
    scene.cluster.create(A).expect("created");
    scene.cluster.start(A).expect("it starts");
    // Create B as if its host had a different config file.
    std::fs::write(&file, right.clone() + extra).expect("written");
    scene.cluster.create(B).expect("created");
    scene.cluster.start(B).expect("it starts");
    std::fs::write(&file, right).expect("written");
    let check = |scene: &Scene, node| scene.cluster.ctl(node, &["check"], BOUND).expect("runs");
    for node in [A, B] {
        let found = check(&scene, node).stdout;
        assert!(found.contains("differ from this node's ("), "{found}");
    }

    // Following the advice, to create the node again, must be enough.
    scene.cluster.terminate(B).expect("it ends");
    scene
        .cluster
        .expect_done(B, &["create", "--wipe"])
        .expect("created anew");
    scene.cluster.start(B).expect("it starts");
    scene.cluster.create(C).expect("created");
    scene.cluster.start(C).expect("it starts");
    scene.promote(A);
    let found = check(&scene, B);
    assert_eq!(found.code, exit::DONE, "{}", found.stdout);
}
