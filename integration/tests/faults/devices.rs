//! Stores on block devices: writes in flight from a killed process, and exclusive access.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use integration::{BOUND, Device, MIB, Scene, small};
use nix::errno::Errno;
use tools::cluster::{Finished, Spec, exit};

/// Starts a cluster with node 0 as Primary. Node 1 stores `db` on a loop device.
fn with_device(spec: Spec) -> (Scene, Device) {
    let mut scene = Scene::configured(spec);
    for node in 0..scene.cluster.len() {
        scene.cluster.create(node).expect("created");
    }
    let device = Device::replace_file(&scene.cluster.store(1, "db"));
    scene.cluster.start_all().expect("all start");
    scene.promote(0);
    (scene, device)
}

pub(crate) fn a_restart_waits_for_the_writes_of_the_killed_process() {
    let (mut scene, mut device) = with_device(Spec {
        disk_timeout_ms: Some(1000),
        ..small()
    });
    device.hold_writes_of(scene.cluster.pid(1).expect("it runs"));
    let mut client = scene.open(0, "db");
    client.write_at(MIB, &[1; 4096], true).expect("written");
    scene.await_status(1, "its store does not answer", |status| {
        status.health_reason.contains("is not answered")
    });
    let overwrite = || client.write_at(MIB, &[2; 4096], true).expect("written");
    let waits = if scene.cluster.log(1).contains("the I/O engine is plain") {
        restart_after_the_exit(&mut scene, &device, overwrite)
    } else {
        restart_at_once(&mut scene, &device, overwrite)
    };
    scene.await_caught_up(1, 0);
    client.disconnect().expect("detached");
    let mut stored = vec![0; 4096];
    tools::demo::stop_cleanly(&mut scene.cluster, 0).unwrap_or_else(|error| panic!("{error}"));
    let store = std::fs::File::open(device.path()).expect("the device");
    std::os::unix::fs::FileExt::read_exact_at(&store, &mut stored, MIB).expect("read");
    assert_eq!(stored, [2; 4096], "an old write covers a newer one");
    assert!(waits, "it did not wait");
}

/// With io_uring the process exits before its write ends. Returns whether its successor waits.
fn restart_at_once(scene: &mut Scene, device: &Device, overwrite: impl FnOnce()) -> bool {
    scene.cluster.kill(1).expect("killed");
    overwrite();
    scene.cluster.spawn(1).expect("started again");
    // The first write has not reached the device yet. A node that did not wait for it would apply
    // the second write now, and the first would later overwrite it.
    let path = device.path().display().to_string();
    let waits = scene
        .cluster
        .wait("it waits, or has caught up", BOUND, |cluster| {
            if cluster.log(1).contains(&format!("waiting for {path}")) {
                return Ok(Ok(true));
            }
            let status = cluster.ctl(1, &["status", "--json"], Duration::from_secs(5))?;
            let status = serde_json::from_str::<tools::cluster::Status>(&status.stdout);
            let applied = status.is_ok_and(|s| {
                s.seq.applied.is_some_and(|seq| seq > 0) && s.seq.applied == s.seq.committed
            });
            Ok(applied.then_some(false).ok_or_else(|| "neither".into()))
        });
    let waits = waits.unwrap_or_else(|error| panic!("{error}"));
    // `dump` still works while the node waits for the device.
    if waits {
        let dump = scene.cluster.ctl(1, &["dump", "--meta"], BOUND);
        assert_eq!(dump.expect("runs").code, exit::DONE);
    }
    device.release();
    waits
}

/// On the plain engine the process exits only after its write. Returns whether it keeps its claim on
/// the device until then.
fn restart_after_the_exit(scene: &mut Scene, device: &Device, overwrite: impl FnOnce()) -> bool {
    let pid = nix::unistd::Pid::from_raw(scene.cluster.pid(1).expect("it runs").cast_signed());
    nix::sys::signal::kill(pid, nix::sys::signal::SIGKILL).expect("killed");
    overwrite();
    scene.await_peer_down(0, 1);
    let is_claimed = repl_cluster::host::lock::user(device.path()).is_some();
    device.release();
    scene.cluster.kill(1).expect("it has exited");
    scene.cluster.start(1).expect("started again");
    is_claimed
}

pub(crate) fn a_running_node_holds_its_device_exclusively() {
    let (mut scene, device) = with_device(small());
    // Open with O_EXCL, as mkfs, mount, pvcreate and mdadm do.
    let exclusively = || {
        let mut options = OpenOptions::new();
        options.read(true).custom_flags(nix::libc::O_EXCL);
        let opened = options.open(device.path());
        opened.map(drop).map_err(|error| error.raw_os_error())
    };
    let busy = Err(Some(Errno::EBUSY as i32));
    assert_eq!(exclusively(), busy);
    // A resize reopens the backing files, and must keep the exclusive claim.
    let resize = ["resize", "recordings", "40MiB"];
    let resized = scene.cluster.ctl(0, &resize, BOUND).expect("answers");
    assert_eq!(resized.code, exit::DONE, "{}", resized.message());
    assert_eq!(exclusively(), busy);
    for verb in [&["check"][..], &["dump"]] {
        let looked = scene.cluster.ctl(1, verb, BOUND).expect("runs");
        assert!(!looked.stdout.contains("in use"), "{}", looked.stdout);
        assert!(looked.code >= 0, "{}", looked.message());
    }
    let mut client = scene.open(0, "db");
    client.write_at(MIB, &[3; 4096], true).expect("written");
    client.disconnect().expect("detached");
    scene.await_caught_up(1, 0);

    // Another node is configured with the same device by mistake.
    let refused = create_elsewhere(&scene, device.path());
    assert_eq!(refused.code, exit::FAILED, "{}", refused.message());
    assert!(
        refused.message().contains("(repld)"),
        "{}",
        refused.message()
    );
    scene.await_caught_up(1, 0);
    scene.cluster.kill(1).expect("killed");
    let free = scene.cluster.wait("it is free", BOUND, |_| {
        Ok(exclusively().map_err(|error| format!("{error:?}")))
    });
    free.unwrap_or_else(|error| panic!("{error}"));
}

/// Runs `replctl create --wipe` for a node of another resource that uses `store`.
fn create_elsewhere(scene: &Scene, store: &Path) -> Finished {
    let dir = scene.cluster.dir().join("other");
    std::fs::create_dir(&dir).expect("made");
    let node = |n: u32| {
        let dir = dir.display();
        format!(
            "[[node]]\nname = \"n{n}\"\naddress = \"127.0.0.1:{n}\"\ndata_dir = \"{dir}/{n}\"\nrun_dir = \"{dir}/{n}\"\n"
        )
    };
    let text = format!(
        "resource = \"other\"\n{}{}{}[[volume]]\nname = \"db\"\nsize = \"16MiB\"\nstore = \"{}\"\n[journal]\nsize = \"16MiB\"\n",
        node(1),
        node(2),
        node(3),
        store.display()
    );
    let config = dir.join("other.toml");
    std::fs::write(&config, text).expect("written");
    let mut command = Command::new(&scene.cluster.programs().replctl);
    command.arg("--config").arg(config);
    command.args(["--node", "n1", "create", "--wipe"]);
    tools::demo::finish(&mut command, BOUND, &AtomicBool::new(false)).expect("it runs")
}
