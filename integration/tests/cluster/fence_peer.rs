//! DRBD-style fence-peer handlers with real processes: P1 (acknowledged writes are durable) and P4
//! (one writer).
//!
//! The tests call `repl-fence fence-peer` as a handler, and let `repld` call a handler that kills
//! the other node. The last tests cover a Primary's self-fencing and its watchdog.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use integration::{BOUND, MEMORY, Scene, await_disconnect, roomy, small};
use tempfile::TempDir;
use tools::cluster::{Spec, exit};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Runs `repl-fence fence-peer` for `peer` on a node, as DRBD would. Returns the exit code and
/// stderr.
///
/// Pass a long timeout if the call should succeed, to allow for a slow machine. Pass a short one if
/// it should fail, because the whole timeout is then spent.
fn fence_peer(scene: &Scene, node: usize, peer: usize, seconds: &str) -> (i32, String) {
    let mut command = Command::new(scene.cluster.programs().repld.with_file_name("repl-fence"));
    command.arg("--config").arg(scene.cluster.config());
    command
        .args(["fence-peer", "--timeout", seconds])
        .env_clear();
    command.env("DRBD_RESOURCE", "pbx");
    command.env("DRBD_MY_NODE_ID", node.to_string());
    command.env("DRBD_PEER_NODE_ID", peer.to_string());
    for id in [A, B, C] {
        command.env(format!("DRBD_NODE_ID_{id}"), scene.cluster.name(id));
    }
    let output = command.output().expect("repl-fence runs");
    assert!(output.stdout.is_empty());
    let message = String::from_utf8(output.stderr).expect("text");
    (output.status.code().expect("an exit code"), message)
}

#[test]
fn fence_peer_reports_success_only_for_a_verified_fence() {
    let mut scene = Scene::serving(roomy());
    let load = scene.start_load(A, scene.busy_streams());
    scene.await_writes(&load, 200);
    // The handler does not fence a live Primary (exit code 6). It fences a connected Secondary (4),
    // which then reports the fence.
    assert_eq!(fence_peer(&scene, B, A, "20").0, 6);
    assert_eq!(fence_peer(&scene, A, C, "20").0, 4);
    scene.await_status(C, "it is fenced", |status| {
        status.health_reason.contains("this node is fenced")
    });
    scene.await_writes(&load, 100);
    let (code, message) = fence_peer(&scene, A, A, "3");
    assert_eq!(code, 1, "{message}");

    // A frozen Primary is fenced without its cooperation.
    scene.cluster.freeze(A).expect("frozen");
    let (code, message) = fence_peer(&scene, B, A, "20");
    assert!(
        code == 5 && message.contains("is unreachable"),
        "{code}: {message}"
    );
    let before = scene.tally.writes();
    scene.cluster.thaw(A).expect("thawed");
    scene.await_disconnect_since(before, load);
    scene.promote(B);
    scene.verify(B);

    // A node without peers cannot verify a fence, so the handler fails.
    scene.cluster.kill(A).expect("killed");
    scene.cluster.kill(C).expect("killed");
    scene.await_peer_down(B, C);
    let (code, message) = fence_peer(&scene, B, C, "3");
    assert_eq!(code, 1, "{message}");
    scene.cluster.kill(B).expect("killed");
    assert_eq!(fence_peer(&scene, B, C, "3").0, 1);
}

/// Returns a spec of two nodes with a fence-peer handler in `dir`. The handler exits with the code
/// in the file `code`. If that code is 7, it first kills the pid in the file that is named after
/// the peer.
fn two_nodes(dir: &Path) -> Spec {
    let handler = dir.join("handler");
    let script = format!(
        "#!/bin/sh\ncd {}\neval name=\\$DRBD_NODE_ID_$DRBD_PEER_NODE_ID\necho \"$name\" >> calls\n\
         if [ \"$(cat code)\" = 7 ]; then kill -9 \"$(cat \"$name\")\" || exit 1; fi\nexit \"$(cat code)\"\n",
        dir.display()
    );
    std::fs::write(&handler, script).expect("written");
    let mode = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(&handler, mode).expect("a program");
    Spec {
        nodes: ["pbx-a", "pbx-b"].map(String::from).to_vec(),
        more: format!("\n[fencing]\nhandler = \"{}\"\n", handler.display()),
        ..roomy()
    }
}

/// Sets the handler's exit code, and writes the pid files of the nodes.
fn set_handler_exit_code(scene: &Scene, dir: &Path, code: i32) {
    std::fs::write(dir.join("code"), code.to_string()).expect("written");
    for node in [A, B] {
        let pid = scene.cluster.pid(node).unwrap_or(0).to_string();
        std::fs::write(dir.join(scene.cluster.name(node)), pid).expect("written");
    }
}

fn calls(dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(dir.join("calls")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[test]
fn one_of_two_nodes_continues_after_the_handler_kills_the_other() {
    let temp = TempDir::new().expect("a directory");
    let dir = temp.path();
    let mut scene = Scene::serving(two_nodes(dir));
    set_handler_exit_code(&scene, dir, 7);
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 100);

    // The Secondary hangs. The handler kills it, and the Primary continues alone.
    scene.cluster.freeze(B).expect("frozen");
    scene.await_membership(A, B, "dropped");
    scene.await_writes(&load, 100);
    assert_eq!(calls(dir), ["pbx-b"]);
    scene.cluster.kill(B).expect("it was killed");
    scene.cluster.start(B).expect("it starts again");
    set_handler_exit_code(&scene, dir, 7);
    scene.await_membership(A, B, "member");
    scene.await_writes(&load, 200);
    scene.await_caught_up(B, A);

    // The Primary hangs. Promoting the Secondary calls the handler, which kills the Primary.
    scene.cluster.freeze(A).expect("frozen");
    scene.promote(B);
    assert_eq!(calls(dir), ["pbx-b", "pbx-a"]);
    let streams = scene.kill_under_load(A, load);
    scene.rejoin_and_compare(B, A, streams);
}

#[test]
fn a_clean_stop_of_either_node_hands_over_its_vote_and_needs_no_handler() {
    let temp = TempDir::new().expect("a directory");
    let dir = temp.path();
    let mut scene = Scene::serving(two_nodes(dir));
    set_handler_exit_code(&scene, dir, 5);
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 100);
    scene.cluster.terminate(B).expect("it stops");
    scene.await_writes(&load, 100);
    scene.cluster.start(B).expect("it starts again");
    scene.await_membership(A, B, "member");
    scene.await_writes(&load, 200);
    scene.await_caught_up(B, A);

    scene.cluster.terminate(A).expect("it stops");
    scene.promote(B);
    assert_eq!(calls(dir), [""; 0]);
    let streams = await_disconnect(load);
    scene.rejoin_and_compare(B, A, streams);
}

#[test]
fn an_unconfirmed_fence_leaves_io_suspended_until_the_peer_returns() {
    let temp = TempDir::new().expect("a directory");
    let dir = temp.path();
    let mut scene = Scene::serving(two_nodes(dir));
    set_handler_exit_code(&scene, dir, 5);
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 100);
    scene.cluster.freeze(B).expect("frozen");
    scene.await_status(A, "why it waits is told", |status| {
        status.suspended == "quorum" && status.health_reason.contains("exited with 5")
    });
    scene.cluster.thaw(B).expect("thawed");
    scene.await_writes(&load, 100);
    scene.await_status(A, "all is well", |status| status.health == "ok");
    assert_eq!(calls(dir), ["pbx-b"]);

    // A promotion that fails because of the handler reports the handler's exit code.
    let streams = scene.stop_load(load);
    scene.await_caught_up(B, A);
    scene.cluster.freeze(A).expect("frozen");
    let promote = ["promote", "--timeout", "20"];
    let answer = scene.cluster.ctl(B, &promote, BOUND).expect("answers");
    assert_eq!(answer.code, exit::NO_QUORUM);
    let message = answer.message();
    assert!(
        message.contains("the fence-peer handler exited with 5"),
        "{message}"
    );
    scene.cluster.thaw(A).expect("thawed");
    let load = scene.start_load(A, streams);
    scene.await_writes(&load, 50);
    scene.stop_load(load);
    scene.await_caught_up(B, A);
    scene.verify(A);
    scene.stop_and_compare(A);
}

#[test]
fn a_primary_without_a_lease_disconnects_its_clients_and_stops_feeding_the_watchdog() {
    let dir = TempDir::new().expect("a directory");
    let device = dir.path().join("watchdog");
    std::fs::write(&device, "").expect("written");
    let mut scene = Scene::serving(Spec {
        policy: format!("{MEMORY}disconnect_clients_after_ms = 1000\n"),
        more: format!(
            "\n[watchdog]\ndevice = \"{}\"\nafter_ms = 1500\n",
            device.display()
        ),
        ..small()
    });
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 100);
    for peer in [B, C] {
        scene.cluster.kill(peer).expect("killed");
    }
    drop(await_disconnect(load));
    // All three nodes share the watchdog file. Two are dead and the third stops feeding it, so the
    // file must stop growing.
    scene.await_logged(A, "the watchdog is no longer fed");
    let bytes = || std::fs::metadata(&device).expect("it is there").len();
    let before = bytes();
    scene.cluster.kill(A).expect("killed");
    assert_eq!(bytes(), before);
    scene.cluster.start_all().expect("started");
    scene.promote(A);
    scene.verify(A);
    scene.stop_and_compare(A);
    // A clean stop of a healthy node disarms the watchdog.
    assert_eq!(std::fs::read(&device).expect("read").last(), Some(&b'V'));
}

/// The snapshot is the data thread's sign of life, and carries the lease. Neither a node without
/// requests nor one with only routine turns may let it grow old.
#[test]
fn an_idle_and_a_busy_primary_keep_feeding_the_watchdog() {
    // The three nodes share the file. This is twice the time after which a thread counts as hung.
    const FEEDS: u64 = 3 * 10;
    let dir = TempDir::new().expect("a directory");
    let device = dir.path().join("watchdog");
    std::fs::write(&device, "").expect("written");
    let mut scene = Scene::serving(Spec {
        more: format!(
            "\n[watchdog]\ndevice = \"{}\"\nafter_ms = 3000\n",
            device.display()
        ),
        ..small()
    });
    let mut client = scene.open(A, "db");
    let feeds = || std::fs::metadata(&device).expect("it is there").len();
    for is_busy in [false, true] {
        let wanted = feeds() + FEEDS;
        let fed = scene.cluster.wait("the watchdog is fed", BOUND, |_| {
            if is_busy {
                client.read_at(0, &mut [0; 4096]).expect("a read");
            }
            Ok((feeds() >= wanted).then_some(()).ok_or_else(String::new))
        });
        fed.unwrap_or_else(|error| panic!("{error}"));
        let log = scene.cluster.log(A);
        assert!(!log.contains("the watchdog is no longer fed"), "{log}");
    }
}
