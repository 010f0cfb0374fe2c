//! Commands wait for a node that is starting, and end with the reason if waiting cannot help.

use std::fs::File;
use std::thread;

use integration::{BOUND, Scene, small};
use tools::cluster::exit;

/// Wipes and recreates a node, and leaves it stopped.
fn wipe(scene: &mut Scene, node: usize) {
    scene.cluster.kill(node).expect("killed");
    let name = scene.cluster.name(node).to_owned();
    let created = (scene.cluster).expect_done(node, &["create", "--wipe", "--confirm", &name]);
    created.unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn a_script_cannot_wipe_the_only_copy_that_answers_without_naming_it() {
    let mut scene = Scene::serving(small());
    scene.await_caught_up(2, 0);
    for (node, code) in [(2, exit::DONE), (1, exit::DONE), (0, exit::USAGE)] {
        scene.cluster.terminate(node).expect("stopped");
        let wiped = scene.cluster.ctl(node, &["create", "--wipe"], BOUND);
        assert_eq!(wiped.expect("replctl runs").code, code, "{node}");
    }
}

#[test]
fn commands_wait_for_a_peer_that_is_not_connected_yet() {
    let mut scene = Scene::serving(small());
    wipe(&mut scene, 2);
    scene.cluster.start(2).expect("it starts");
    for (node, verb, line) in [
        (0, &["replace", "pbx-c"][..], "pbx-c\n"),
        (0, &["resize", "db", "24MiB"], ""),
        (0, &["upgrade", "--timeout", "60"], ""),
        (2, &["invalidate"], "pbx\n"),
    ] {
        scene.cluster.freeze(2 - node).expect("frozen");
        scene.await_peer_down(node, 2 - node);
        let pid = scene.cluster.pid(2 - node).expect("it runs");
        let pid = nix::unistd::Pid::from_raw(i32::try_from(pid).expect("a number"));
        // The short attempt shows that the peer is needed, and gives the long one a head start.
        let (code, message) = thread::scope(|scope| {
            let long = scope.spawn(|| scene.ctl_with_input(node, verb, line));
            let words = verb.iter().take_while(|word| **word != "--timeout");
            let short: Vec<_> = words.chain(&["--timeout", "1"]).copied().collect();
            let refused = scene.ctl_with_input(node, &short, line);
            nix::sys::signal::kill(pid, nix::sys::signal::SIGCONT).expect("it is ours");
            assert_ne!(refused.0, exit::DONE, "{verb:?}");
            long.join().expect("no panic")
        });
        scene.cluster.thaw(2 - node).expect("thawed");
        assert_eq!(code, exit::DONE, "{verb:?}: {message}");
    }
}

#[test]
fn verify_ends_and_names_a_node_that_is_inconsistent() {
    let mut scene = Scene::serving(small());
    let mut client = scene.open(0, "db");
    client.write_at(0, &[7; 1 << 20], true).expect("written");
    scene.await_caught_up(1, 0);
    scene.cluster.terminate(1).expect("it ends");
    File::create(scene.cluster.store(1, "db")).expect("emptied");
    scene.cluster.start(1).expect("it starts");
    scene.await_status(1, "it follows", |status| status.primary.is_some());
    let done = scene.cluster.ctl(0, &["verify"], BOUND).expect("it ends");
    assert_eq!(done.code, exit::FAILED, "{}", done.message());
    assert!(done.stdout.contains("compared: pbx-b\n"), "{}", done.stdout);
    assert!(done.stderr.contains("pbx-b is "), "{}", done.stderr);
}

#[test]
fn promote_advises_force_when_two_of_three_nodes_were_recreated() {
    let mut scene = Scene::serving(small());
    scene.await_caught_up(2, 0);
    for node in [0, 1] {
        wipe(&mut scene, node);
        scene.cluster.start(node).expect("it starts");
    }
    let says = |scene: &mut Scene, node, wanted: &'static str| {
        let message = scene.cluster.wait("the refusal", BOUND, |cluster| {
            let message = cluster
                .ctl(node, &["promote", "--timeout", "1"], BOUND)?
                .stderr;
            Ok(if message.contains(wanted) {
                Ok(message)
            } else {
                Err(message)
            })
        });
        message.unwrap_or_else(|error| panic!("{error}"))
    };
    says(&mut scene, 0, "replctl promote on pbx-c");
    let message = says(&mut scene, 2, "without data or vote: pbx-a, pbx-b");
    let (loss, command) = (
        message.find("are lost"),
        message.find("promote --force` on pbx-c"),
    );
    assert!(loss.is_some() && loss < command, "{message}");
    assert!(!message.contains("nobody"), "{message}");
    assert!(message.contains("replctl explain hosts-lost"), "{message}");

    assert_eq!(
        scene.ctl_with_input(2, &["promote", "--force"], "pbx\n").0,
        exit::DONE
    );
    for name in ["pbx-a", "pbx-b"] {
        let answer = scene.ctl_with_input(2, &["replace", name], &format!("{name}\n"));
        assert_eq!(answer, (exit::DONE, String::new()));
    }
}
