//! Old copies of the witness's files must not lead to advice that destroys something.

use integration::BOUND;

use super::{A, B, Witness, await_ok, await_output, serving};

#[test]
fn an_old_enrolment_is_refused_without_the_advice_to_remove_the_cluster() {
    let witness = Witness::started();
    let (mut scene, _) = serving(&witness, witness.port.number());
    let run = |node, verb: &[&str]| scene.cluster.expect_done(node, verb).expect("it succeeds");
    let old = run(A, &["certs", "witness"]).stdout;
    for verb in [&["certs", "roll"][..], &["certs", "roll", "--finish"]] {
        run(A, verb);
        run(B, &["adjust"]);
    }
    let refused = witness.run(&["add"], &old);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(
        text.contains("nothing was changed") && !text.contains("remove"),
        "{text}"
    );
    await_ok(&mut scene.cluster);
}

#[test]
fn the_only_good_copy_is_no_failed_disk_after_the_witness_was_restored() {
    let mut witness = Witness::started();
    let (mut scene, id) = serving(&witness, witness.port.number());
    let state = witness.dir.path().join(format!("{id}.state"));
    let backup = std::fs::read(&state).expect("the witness's state");
    scene.cluster.kill(B).expect("killed");
    scene.await_membership(A, B, "dropped");
    scene
        .open(A, "db")
        .write_at(0, &[9; 4096], false)
        .expect("written");
    scene.cluster.terminate(A).expect("stopped");
    witness.kill();
    std::fs::write(&state, backup).expect("restored");
    witness.start();
    scene.cluster.start(B).expect("started");
    scene.promote(B);
    scene.cluster.start(A).expect("started");
    await_output(&mut scene.cluster, &["status", "--all"], "[conflict]");
    for verb in [&["status"][..], &["status", "--all"], &["check"]] {
        let text = scene.cluster.ctl(A, verb, BOUND).expect("it runs").stdout;
        let blames = ["disk-failed", "Failed", "disk failed"]
            .iter()
            .any(|w| text.contains(w));
        assert!(!blames, "{text}");
    }
}
