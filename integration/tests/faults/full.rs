//! File systems that run out of space for a sparse store.

use std::io::Write;
use std::os::unix::fs::{MetadataExt, symlink};
use std::process::Command;

use integration::{BOUND, MIB, Scene, small};
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::Request;
use repl_cluster::manager::node::service_run;
use tempfile::TempDir;
use tools::cluster::{Spec, exit};
use tools::demo::workload::{Job, Pace, Stream};

pub(crate) fn a_node_with_a_full_disk_stops_serving_until_there_is_space() {
    let spec = Spec {
        volumes: vec![("db".into(), 32 * MIB)],
        // The journal must hold everything that is written while the node is away.
        journal_bytes: 64 * MIB,
        ..small()
    };
    // The journal is allocated in full at creation. The store is sparse, and will not fit.
    let disk = SmallDisk::new("72m");
    let mut scene = Scene::configured(spec);
    let dir = scene.cluster.data_dir(1).to_owned();
    std::fs::create_dir_all(dir.parent().expect("a node's")).expect("made");
    symlink(disk.0.path(), &dir).expect("in place of the directory");
    for node in 0..3 {
        scene.cluster.create(node).expect("created");
    }
    scene.cluster.start_all().expect("all start");
    scene.promote(0);

    let write = Job::Append {
        least: 64 << 10,
        most: 256 << 10,
        flush_every: 8,
    };
    let stream = Stream::new(1, &scene.volumes[0], 0..32 * MIB, write, Pace::unbounded(4));
    let load = scene.start_load(0, vec![stream]);
    while scene.tally.write_bytes() < 20 * MIB {
        scene.await_writes(&load, 10);
    }
    let path = dir.join("db.img").display().to_string();
    let told = scene
        .cluster
        .wait_status(1, "status says so", BOUND, |status| {
            status.health == "down" && status.health_reason.contains(&path)
        });
    let reason = told.expect("it does").health_reason;
    assert!(reason.contains("No space left"), "{reason}");
    assert!(reason.contains("free space"), "{reason}");
    // The other nodes keep serving.
    scene.await_writes(&load, 20);
    scene.stop_load(load);
    scene.verify(0);

    // A restart without more space neither helps nor does harm.
    scene.cluster.kill(1).expect("killed");
    scene.cluster.start(1).expect("started again");
    let told = scene
        .cluster
        .wait_status(1, "status says so", BOUND, |status| {
            status.health == "down" && status.health_reason.contains("No space left")
        });
    told.expect("it is still full");
    disk.mount("remount,size=160m");
    scene.cluster.kill(1).expect("killed");
    scene.cluster.start(1).expect("started again");
    scene.await_caught_up(1, 0);
    let done = scene.cluster.ctl(0, &["demote"], BOUND).expect("answers");
    assert_eq!(done.code, exit::DONE, "{}", done.message());
    scene.promote(1);
    scene.verify(1);
    scene.stop_and_compare(1);
}

pub(crate) fn a_primary_with_a_service_waits_for_space() {
    let disk = SmallDisk::new("72m");
    let mut scene = Scene::configured(Spec {
        volumes: vec![("db".into(), 32 * MIB)],
        journal_bytes: 64 * MIB,
        ..small()
    });
    let dir = scene.cluster.data_dir(0).to_owned();
    std::fs::create_dir_all(dir.parent().expect("a node's")).expect("made");
    symlink(disk.0.path(), &dir).expect("in place of the directory");
    scene.cluster.create_and_start().expect("all start");
    scene.promote(0);
    let socket = scene.cluster.nbd_socket(0);
    std::fs::write(service_run::path(socket.parent().expect("run_dir")), "{}").expect("written");

    let write = Job::Commit { page: 128 << 10 };
    let stream = Stream::new(1, &scene.volumes[0], 0..32 * MIB, write, Pace::unbounded(4));
    let load = scene.start_load(0, vec![stream]);
    scene.await_logged(0, "No space left");
    disk.mount("remount,size=160m");
    scene.await_writes(&load, 20);
    scene.stop_load(load);
    scene.verify(0);
    scene.stop_and_compare(0);
}

pub(crate) fn a_refused_resize_leaves_every_disk_as_free_as_before() {
    let disks = ["512m", "512m", "96m"].map(SmallDisk::new);
    let mut scene = Scene::configured(small());
    for (node, disk) in disks.iter().enumerate() {
        let dir = scene.cluster.data_dir(node).to_owned();
        std::fs::create_dir_all(dir.parent().expect("a node's")).expect("made");
        symlink(disk.0.path(), &dir).expect("in place of the directory");
        scene.cluster.create(node).expect("created");
    }
    scene.cluster.start_all().expect("all start");
    scene.promote(0);
    let files = |scene: &Scene| {
        let dirs = (0..3).map(|node| scene.cluster.data_dir(node).to_owned());
        dirs.flat_map(|dir| ["sums", "stage", "db.img"].map(|name| dir.join(name)))
            .collect::<Vec<_>>()
    };
    let files = files(&scene);
    let sizes = || {
        let files = files.iter().map(|file| file.metadata().expect("there"));
        files.map(|m| (m.len(), m.blocks())).collect::<Vec<_>>()
    };
    let before = sizes();
    // No node has space for the first size. Only the third node lacks space for the second.
    for (size, host) in [(1 << 40, "pbx-a"), (20 << 30, "pbx-c")] {
        let refused = scene
            .cluster
            .ctl(0, &["resize", "db", &u64::to_string(&size)], BOUND);
        let text = refused.expect("it runs").stderr;
        assert!(text.contains(&format!("no space on {host}: ")), "{text}");
        // The nodes must also refuse a client that has not looked, such as an older `replctl`.
        let request = Request::Resize {
            volume: "db".into(),
            size,
            force: false,
            timeout_ms: 60_000,
        };
        let socket = scene.cluster.nbd_socket(0).with_file_name("admin.sock");
        let answer = Client::connect(&socket).and_then(|mut client| client.request(&request));
        assert!(format!("{answer:?}").contains("no space"), "{answer:?}");
        let given_back = scene.cluster.wait("the room is given back", BOUND, |_| {
            let now = sizes();
            Ok((now == before).then_some(()).ok_or(format!("{now:?}")))
        });
        given_back.unwrap_or_else(|error| panic!("{error}"));
    }
    // A sparse store may be larger than its disk, with a warning.
    let grown = scene.cluster.expect_done(0, &["resize", "db", "1GiB"]);
    let message = grown.expect("it fits").stderr;
    assert!(message.contains("full stores need"), "{message}");
    let check = scene.cluster.ctl(0, &["check"], BOUND).expect("it runs");
    assert!(check.stdout.contains("[little-space]"), "{}", check.stdout);
    scene.await_logged(2, "full stores need");
}

pub(crate) fn a_full_data_dir_is_reported_before_a_write_fails() {
    let disk = SmallDisk::new("200m");
    let mut scene = Scene::configured(small());
    let dir = scene.cluster.data_dir(1).to_owned();
    std::fs::create_dir_all(dir.parent().expect("a node's")).expect("made");
    symlink(disk.0.path(), &dir).expect("in place of the directory");
    scene.cluster.create_and_start().expect("all start");
    scene.promote(0);
    scene.await_status(1, "it is ok", |status| status.health == "ok");
    let log = std::fs::File::create(dir.join("other.log")).expect("made");
    while (&log).write_all(&[1; 1 << 16]).is_ok() {}
    log.set_len(log.metadata().expect("a length").len() - MIB)
        .expect("nearly full");
    scene.await_status(1, "the full disk is named", |status| {
        status.health != "ok" && status.health_reason.contains("on pbx-b is full")
    });
    log.set_len(0).expect("emptied");
    scene.await_status(1, "it is ok again", |status| status.health == "ok");
}

pub(crate) fn check_warns_when_other_files_have_taken_the_room_for_a_resync() {
    let disk = SmallDisk::new("112m");
    let mut scene = Scene::configured(Spec {
        volumes: vec![("db".into(), 32 * MIB)],
        journal_bytes: 16 * MIB,
        ..small()
    });
    let dir = scene.cluster.data_dir(1).to_owned();
    std::fs::create_dir_all(dir.parent().expect("a node's")).expect("made");
    symlink(disk.path(), &dir).expect("in place of the directory");
    scene.cluster.create_and_start().expect("all start");
    let warns = || {
        let said = scene.cluster.ctl(1, &["check"], BOUND).expect("it runs");
        let words: Vec<_> = said.stdout.split_whitespace().collect();
        words.join(" ").contains("a resync of all volumes may need")
    };
    assert!(!warns());
    std::fs::write(dir.join("other.log"), vec![1; 48 << 20]).expect("written");
    assert!(warns());
}

/// A tmpfs of a fixed size. Dropping it unmounts the file system.
pub(crate) struct SmallDisk(TempDir);

impl SmallDisk {
    pub(crate) fn new(bytes: &str) -> Self {
        let disk = Self(tempfile::tempdir().expect("a mount point"));
        disk.mount(&format!("size={bytes}"));
        disk
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        self.0.path()
    }

    pub(crate) fn mount(&self, options: &str) {
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", options, "none"]);
        let done = command.arg(self.0.path()).status();
        assert!(done.expect("mount starts").success(), "mount -o {options}");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Cleanup is best effort.
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}
