//! A witness whose vote must not count: after a forced promotion, when it runs twice, and when it
//! remembers more than the hosts.

use std::path::Path;
use std::process::Command;

use integration::{BOUND, Scene, programs};
use tools::cluster::{Cluster, exit};

use super::{A, B, WITNESS, Witness, await_ok, await_output, await_witness, serving, spec};

fn copy_tree(from: &Path, to: &Path) {
    let copied = Command::new("cp")
        .args(["-aT", "--sparse=always"])
        .args([from, to])
        .status();
    assert!(copied.expect("cp runs").success());
}

fn promote_briefly(scene: &Scene, node: usize) -> i32 {
    let result = scene
        .cluster
        .ctl(node, &["promote", "--timeout", "3"], BOUND);
    result.expect("replctl runs").code
}

#[track_caller]
fn confirm(scene: &Scene, node: usize, verb: &[&str], line: &str) -> String {
    let (code, text) = scene.ctl_with_input(node, verb, line);
    assert_eq!(code, exit::DONE, "{text}");
    text
}

fn write(scene: &Scene, node: usize, byte: u8) {
    let written = scene.open(node, "db").write_at(0, &[byte; 4096], false);
    written.expect("written");
}

fn first_byte(scene: &Scene, node: usize) -> u8 {
    let mut block = [0; 4096];
    scene.open(node, "db").read_at(0, &mut block).expect("read");
    block[0]
}

#[test]
fn the_witness_withholds_its_vote_from_the_old_host_until_an_operator_restores_it() {
    let mut witness = Witness::started();
    let (mut scene, id) = serving(&witness, witness.port.number());
    // Only the witness still hears the Primary.
    let cut = scene.cluster.expect_done(B, &["disconnect", "pbx-a"]);
    cut.expect("disconnected");
    write(&scene, A, 1);
    let (code, text) = scene.ctl_with_input(B, &["promote", "--force"], "pbx");
    assert_eq!(code, exit::OTHER_PRIMARY, "{text}");
    assert!(text.contains("pbx-a is still Primary"), "{text}");

    scene.cluster.kill(A).expect("killed");
    let text = confirm(&scene, B, &["promote", "--force"], "pbx");
    assert!(text.contains("withholds its vote from pbx-a"), "{text}");
    write(&scene, B, 2);
    let early = witness.run(&["restore-vote", &id], &id);
    assert!(!early.status.success(), "pbx-b still serves");
    let text = String::from_utf8_lossy(&early.stderr);
    assert!(!text.contains("--confirm"), "stdin confirms: {text}");

    scene.cluster.kill(B).expect("killed");
    witness.kill();
    witness.start();
    scene.cluster.start(A).expect("it starts again");
    await_witness(&mut scene, A, "StandAlone");
    assert_eq!(promote_briefly(&scene, A), exit::NO_QUORUM);

    assert!(!witness.run(&["restore-vote", &id], "yes").status.success());
    let mistyped = witness.run(&["restore-vote", &id, "--confirm", "yes"], "");
    assert!(!mistyped.status.success());
    witness.succeeds(&["restore-vote", &id, "--confirm", &id], "");
    scene.promote(A);
    assert_eq!(first_byte(&scene, A), 1);
}

#[test]
fn two_copies_of_the_witness_lose_its_vote_until_replace() {
    let (mut witness, mut copy) = (Witness::started(), Witness::started());
    let (mut scene, _) = serving(&witness, witness.port.number());
    witness.kill();
    copy.kill();
    copy_tree(witness.dir.path(), copy.dir.path());
    witness.start();
    copy.start();

    // The nodes share one config file, and only the second one reads the new address.
    let path = scene.cluster.config().to_owned();
    let before = std::fs::read_to_string(&path).expect("the config");
    let address = |w: &Witness| format!("127.0.0.1:{}\"", w.port.number());
    let after = before.replace(&address(&witness), &address(&copy));
    scene.cluster.kill(B).expect("killed");
    std::fs::write(&path, after).expect("written");
    scene.cluster.start(B).expect("it starts again");
    scene.await_status(A, "the witness is out", |status| {
        let witness = status.peer(WITNESS);
        witness.is_some_and(|peer| peer.membership.as_deref() == Some("out"))
    });
    write(&scene, A, 1);
    let (code, text) = scene.ctl_with_input(A, &["replace", WITNESS], WITNESS);
    assert!(code == exit::FAILED && text.contains(WITNESS), "{text}");

    witness.kill();
    scene.cluster.expect_done(A, &["adjust"]).expect("reloaded");
    await_witness(&mut scene, A, "Connected");
    confirm(&scene, A, &["replace", WITNESS], WITNESS);
    await_ok(&mut scene.cluster);
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
}

/// Stops both nodes, and copies their data directories to those of a second cluster. That cluster
/// has the same secret and the same witness.
fn copy_of(scene: &mut Scene, witness: &Witness, dir: &Path) -> Cluster {
    let spec = spec(witness.port.number());
    let copy = Cluster::new(dir, programs().clone(), spec, Default::default()).expect("a config");
    // The Primary stops first, so that it does not drop the other node.
    scene.cluster.terminate(A).expect("stopped");
    scene.cluster.terminate_all().expect("stopped");
    for node in [A, B] {
        let to = copy.data_dir(node);
        std::fs::create_dir_all(to).expect("a directory");
        copy_tree(scene.cluster.data_dir(node), to);
        std::fs::remove_file(to.join("run_dir")).ok();
    }
    let secret = |cluster: &Cluster| cluster.config().with_file_name("pbx.secret");
    std::fs::copy(secret(&scene.cluster), secret(&copy)).expect("copied");
    copy
}

#[test]
fn the_witness_refuses_copies_of_hosts_that_are_connected() {
    let witness = Witness::started();
    let (mut scene, _) = serving(&witness, witness.port.number());
    let dir = tools::demo::scratch_dir(None).expect("a directory");
    let mut copy = copy_of(&mut scene, &witness, dir.path());
    scene.cluster.start_all().expect("they start again");
    scene.promote(A);
    await_ok(&mut scene.cluster);
    write(&scene, A, 1);

    copy.start_all().expect("the copies start");
    for node in [B, A, B] {
        copy.promote(node, BOUND).expect("promoted");
        copy.expect_done(node, &["demote"]).expect("demoted");
    }
    await_output(&mut copy, &["status"], "one of the two is a copy");
    await_output(&mut scene.cluster, &["status", "--all"], "[host-copied]");

    // The real Primary now depends on the witness, and the copy of pbx-b finds its place free.
    copy.promote(B, BOUND).expect("promoted");
    scene.cluster.kill(B).expect("killed");
    write(&scene, A, 2);
    let result = copy.wait("the copy has dialled twice", BOUND, |copy| {
        let count = copy.log(B).matches("connected to a-witness").count();
        Ok((count >= 2).then_some(()).ok_or(count.to_string()))
    });
    result.unwrap_or_else(|error| panic!("{error}"));
    write(&scene, A, 3);
    copy.terminate_all().expect("stopped");
    scene.cluster.start(B).expect("it starts again");
    scene.await_membership(A, B, "member");
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
    assert_eq!(first_byte(&scene, B), 3);
}

#[test]
fn both_hosts_overrule_a_witness_that_their_copies_have_used() {
    let witness = Witness::started();
    let (mut scene, _) = serving(&witness, witness.port.number());
    write(&scene, A, 1);
    let dir = tools::demo::scratch_dir(None).expect("a directory");
    let mut copy = copy_of(&mut scene, &witness, dir.path());
    copy.start_all().expect("the copies start");
    copy.promote(B, BOUND).expect("promoted");
    await_ok(&mut copy);
    // A node reports the end of its log when it connects.
    copy.terminate_all().expect("stopped");
    copy.start_all().expect("the copies start again");
    for node in [A, B] {
        let result = copy.wait_status(node, "the witness is connected", BOUND, |status| {
            let witness = status.peer(WITNESS);
            witness.is_some_and(|peer| peer.connection.as_deref() == Some("Connected"))
        });
        result.unwrap_or_else(|error| panic!("{error}"));
    }
    copy.terminate_all().expect("stopped");

    scene.cluster.start(A).expect("it starts again");
    scene.await_logged(A, "as in a test restore");
    let (code, text) = scene.ctl_with_input(A, &["overrule-witness"], "pbx");
    assert!(code == exit::NO_QUORUM && text.contains("pbx-b"), "{text}");
    scene.cluster.start(B).expect("it starts again");
    scene.await_logged(B, "as in a test restore");
    assert_ne!(promote_briefly(&scene, A), exit::DONE);

    let (code, text) = scene.ctl_with_input(A, &["overrule-witness"], "yes");
    assert!(
        code == exit::USAGE && text.contains("records after"),
        "{text}"
    );
    confirm(&scene, A, &["overrule-witness"], "pbx");
    scene.promote(A);
    await_witness(&mut scene, A, "Connected");
    confirm(&scene, A, &["replace", WITNESS], WITNESS);
    await_ok(&mut scene.cluster);
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
    assert_eq!(first_byte(&scene, B), 1);
}
