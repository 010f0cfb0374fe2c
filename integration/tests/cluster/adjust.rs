//! Changes to the config file while the nodes run.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use integration::{BOUND, MEMORY, Scene, small};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tools::cluster::{Spec, exit};

use crate::add_node::without;
use crate::fencing::fence;

/// Runs `replctl adjust` on a node. Returns the exit code and all output.
fn adjust(scene: &Scene, node: usize, options: &[&str]) -> (i32, String) {
    let verb = [&["adjust"], options].concat();
    let done = scene.cluster.ctl(node, &verb, BOUND).expect("it answers");
    (done.code, done.stdout + &done.stderr)
}

fn edit(scene: &Scene, from: &str, to: &str) {
    let file = scene.cluster.config();
    let text = fs::read_to_string(file).expect("readable");
    assert!(text.contains(from), "{text}");
    fs::write(file, text.replace(from, to)).expect("written");
}

#[test]
fn sighup_reloads_the_config_under_load() {
    let mut scene = Scene::serving(small());
    let load = scene.start_load(0, scene.calm_streams());
    let mut file = fs::read_to_string(scene.cluster.config()).expect("readable");
    // The last table is [policy].
    file += "lease_ms = 1500\n";
    fs::write(scene.cluster.config(), file).expect("written");
    let pid = scene.cluster.pid(0).expect("it runs");
    let pid = Pid::from_raw(i32::try_from(pid).expect("a number"));
    kill(pid, Signal::SIGHUP).expect("it is ours");
    let taken_up = scene.cluster.wait("it is taken up", BOUND, |cluster| {
        let log = cluster.log(0);
        let message = log.contains("reloaded the config file: changed: lease_ms");
        Ok(if message { Ok(()) } else { Err(log) })
    });
    taken_up.expect("it is");
    scene.await_writes(&load, 50);
    scene.stop_load(load);
    scene.stop_and_compare(0);
}

#[test]
fn sighup_while_a_node_starts_waits_until_it_runs() {
    let mut scene = Scene::configured(small());
    scene.cluster.create(0).expect("created");
    let lock = fs::File::open(scene.cluster.data_dir(0).join("lock")).expect("it is there");
    lock.lock_shared().expect("nobody has it");
    scene.cluster.spawn(0).expect("it starts");
    let started = scene.cluster.wait("it waits", BOUND, |cluster| {
        cluster.ensure_running(0)?;
        let log = cluster.log(0);
        let waits = log.contains("another process is checking the lock");
        Ok(if waits { Ok(()) } else { Err(log) })
    });
    started.expect("it has read its config");
    let file = fs::read_to_string(scene.cluster.config()).expect("readable");
    // The last table is [policy].
    fs::write(scene.cluster.config(), file + "lease_ms = 1500\n").expect("written");
    let pid = scene.cluster.pid(0).expect("it runs");
    let pid = Pid::from_raw(i32::try_from(pid).expect("a number"));
    kill(pid, Signal::SIGHUP).expect("it is ours");
    drop(lock);
    let taken_up = scene.cluster.wait("it is taken up", BOUND, |cluster| {
        cluster.ensure_running(0)?;
        let log = cluster.log(0);
        let message = log.contains("reloaded the config file: changed: lease_ms");
        Ok(if message { Ok(()) } else { Err(log) })
    });
    taken_up.expect("it is");
}

#[test]
fn a_new_run_dir_takes_effect_only_after_a_restart() {
    let mut scene = Scene::serving(small());
    let former = scene.cluster.nbd_socket(0);
    let former = former.parent().expect("run_dir").display().to_string();
    let new = format!("{former}-new");
    edit(&scene, &format!("\"{former}\""), &format!("\"{new}\""));
    let restart = (exit::DONE, "by a restart of repld: run_dir\n".to_owned());
    assert_eq!(adjust(&scene, 0, &["--dry-run"]), restart);
    assert_eq!(adjust(&scene, 0, &[]), restart);
    let status = scene.cluster.status(0).expect("it answers");
    assert_eq!(status.role, "Primary");
    let (code, message) = fence(&scene, 0, &["fence", "pbx-b"]);
    assert_eq!(code, 0, "{message}");

    scene.cluster.terminate(0).expect("it ends");
    scene.cluster.start(0).expect("it starts, and answers");
    assert!(Path::new(&new).join("admin.sock").exists());
    assert_eq!(adjust(&scene, 0, &[]).1, "nothing has changed\n");
}

#[test]
fn settings_addresses_and_volumes_change_while_clients_write() {
    let mut scene = Scene::serving(small());
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 50);
    for node in [0, 1] {
        scene.await_status(node, "pbx-c is connected", |status| {
            let peer = status.peer("pbx-c");
            peer.is_some_and(|p| p.connection.as_deref() == Some("Connected"))
        });
    }
    let all = fs::read_to_string(scene.cluster.config()).expect("readable");

    // The last table is [policy]. One invalid value must block all changes in the file.
    let text = format!("{all}ack = \"all\"\nlease_ms = \"soon\"\n");
    fs::write(scene.cluster.config(), text).expect("written");
    let (code, message) = adjust(&scene, 0, &[]);
    assert!(
        code == exit::USAGE && message.contains("lease_ms"),
        "{message}"
    );

    // Change the address of node 2 and the lease, and add metrics and a volume.
    let address = {
        let text = all.split("[[node]]").nth(3).expect("three nodes");
        let from = text.find("address = \"").expect("one") + 11;
        text[from..from + text[from..].find('"').expect("its end")].to_owned()
    };
    let free = TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr());
    let free = free.expect("a free port").to_string();
    let more = "lease_ms = 1500\n[metrics]\nlisten = \"/%n\"\n[[volume]]\nname = \"logs\"\nsize = \"8MiB\"\n";
    let metrics = scene.cluster.dir().join("metrics");
    let more = more.replace("/%n", &format!("{}/%n", metrics.display()));
    fs::write(scene.cluster.config(), all + &more).expect("written");
    edit(&scene, MEMORY, "memory = \"128MiB\"\n");
    edit(&scene, &address, &free);
    let changed = format!("pbx-c has the address {free}\nchanged: [metrics]\nchanged: lease_ms\n");
    let (code, message) = adjust(&scene, 0, &["--dry-run"]);
    let expected = format!(
        "would change: {}would change: volume logs is new\nby a restart of repld: memory\n\
         left to do: pbx-c does not answer at {free}: correct the addresses of pbx-c. If they are \
         right, run replctl adjust there first, or replctl adjust --all\n",
        changed.replace("changed:", "would change:")
    );
    assert_eq!((code, message), (exit::DONE, expected));
    let first =
        "left to do: apply this file on pbx-a and pbx-b too, or no new connection reaches pbx-c\n";
    for (node, step) in [(2, first), (1, "")] {
        let (code, message) = adjust(&scene, node, &[]);
        let left = "left to do: volume logs is new: once all nodes have the file, run replctl adjust on the Primary, pbx-a\n";
        let expected = format!("changed: {changed}by a restart of repld: memory\n{step}{left}");
        assert_eq!((code, message), (exit::DONE, expected));
    }
    let (code, message) = adjust(&scene, 0, &[]);
    let expected =
        format!("changed: {changed}changed: volume logs is new\nby a restart of repld: memory\n");
    assert_eq!((code, message), (exit::DONE, expected));
    assert_eq!(
        adjust(&scene, 0, &[]),
        (exit::DONE, "by a restart of repld: memory\n".to_owned())
    );
    for name in ["pbx-a", "pbx-b", "pbx-c"] {
        assert!(metrics.join(name).exists());
    }

    // A restarted peer must find node 2 at its new address.
    scene.cluster.kill(1).expect("killed");
    scene.cluster.start(1).expect("it starts");
    scene.await_status(1, "pbx-c is connected", |status| {
        let peer = status.peer("pbx-c");
        peer.is_some_and(|p| p.connection.as_deref() == Some("Connected"))
    });
    scene.await_writes(&load, 50);
    scene.stop_load(load);
    drop(scene.open(0, "logs"));
    // Failover still works with the longer lease.
    scene.cluster.kill(0).expect("killed");
    scene.fail_over_and_compare(2);
}

#[test]
fn a_host_gets_another_name_and_keeps_its_stores() {
    let names = ["pbx-a", "pbx-b", "pbx-c", "pbx-x"];
    let mut scene = Scene::configured(Spec {
        nodes: names.map(String::from).to_vec(),
        ..small()
    });
    let both = fs::read_to_string(scene.cluster.config()).expect("readable");
    fs::write(scene.cluster.config(), without(&both, "pbx-x")).expect("written");
    for node in [0, 1, 2] {
        scene.cluster.create(node).expect("created");
        scene.cluster.start(node).expect("it starts");
    }
    scene.promote(0);
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 100);
    scene.cluster.terminate(2).expect("it ends");

    fs::write(scene.cluster.config(), without(&both, "pbx-c")).expect("written");
    for node in [0, 1] {
        let changed = "changed: pbx-c is gone\nchanged: pbx-x is new\n";
        assert_eq!(adjust(&scene, node, &[]), (exit::DONE, changed.to_owned()));
    }
    // The renamed host keeps its data directory.
    let data_dir = scene.cluster.data_dir(3).to_owned();
    fs::create_dir_all(data_dir.parent().expect("one")).expect("made");
    fs::rename(scene.cluster.data_dir(2), &data_dir).expect("moved");
    let create = ["create", "--wipe", "--seed"];
    let refused = scene.cluster.ctl(3, &create, BOUND).expect("it answers");
    assert_eq!(refused.code, exit::USAGE, "{}", refused.stderr);
    assert!(
        refused.stderr.contains("pbx-c of resource pbx"),
        "{}",
        refused.stderr
    );
    fs::remove_file(data_dir.join("meta")).expect("removed");
    scene.cluster.expect_done(3, &create).expect("created");
    scene.cluster.start(3).expect("it starts");
    scene.await_status(0, "pbx-x is connected", |status| {
        let peer = status.peer("pbx-x");
        status.peer("pbx-c").is_none()
            && peer.is_some_and(|p| p.connection.as_deref() == Some("Connected"))
    });
    let answer = scene.ctl_with_input(0, &["replace", "pbx-x"], "pbx-x\n");
    assert_eq!(answer, (exit::DONE, String::new()));
    scene.await_caught_up(3, 0);
    scene.await_writes(&load, 50);
    drop(scene.kill_under_load(0, load));
    scene.promote(3);
    scene.verify(3);
    scene.expect_no_loss();
}
