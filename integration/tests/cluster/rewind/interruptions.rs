//! Rewinds whose command or Primary is killed.

use std::os::unix::fs::FileExt;

use super::steps::Step;
use super::*;
use crate::paused::Paused;
use crate::write_leases::take;

const REWIND: &str = "rewind --yes --to good";
/// Two volumes of this many blocks are rewound with one write each.
const DATA: Range<usize> = 0..8 * BLOCK;

/// Returns a cluster with the mark `good`, and the images of that mark.
fn marked() -> (Scene, [Vec<u8>; 2]) {
    let mut scene = serving(spec(1, 16));
    let good = change(&scene, A, DATA, 1);
    for line in ["mark latest", "mark 10:15", "mark 1.5"] {
        expect(&scene, A, line, 2, "as a time or a record");
    }
    expect(&scene, A, "mark good", 0, "is set");
    await_points(&mut scene, B, |points| {
        points.iter().any(|p| is_named(p, "good"))
    });
    (scene, good)
}

/// Runs a rewind until its write to `db` is in the store, and the one to `recordings` is not sent.
fn halfway(scene: &mut Scene, at: usize, line: &str, db: &[u8]) -> Paused {
    let paused = Paused::before(scene, at, line, Step::Write, 2);
    let store = scene.cluster.store(at, "db");
    let is_written = |_: &_| std::fs::read(&store).is_ok_and(|found| found == db);
    await_report(scene, at, "the first write is applied", is_written);
    paused
}

/// Kills the Primary `from` in the middle of a rewind, and promotes `to`.
fn fail_over(scene: &mut Scene, (from, to): (usize, usize), line: &str, db: &[u8]) {
    let paused = halfway(scene, from, line, db);
    scene.cluster.kill(from).expect("killed");
    assert!(!paused.resume().0.success());
    scene.promote(to);
    assert!(VOLUMES.iter().all(|volume| is_locked(scene, to, volume)));
}

fn rejoin(scene: &mut Scene, at: usize, primary: usize) {
    scene.cluster.start(at).expect("it starts");
    scene.await_caught_up(at, primary);
}

fn switch(scene: &Scene, from: usize, to: usize) {
    expect(scene, from, "demote", 0, "");
    scene.promote(to);
}

fn await_can_finish(scene: &mut Scene, at: usize, expected: bool) {
    await_report(scene, at, "the node has looked at the rewind", |report| {
        let answers = report.rewinds().map(|lease| lease.can_finish);
        answers.eq(VOLUMES.map(|_| Some(expected)))
    });
}

/// Returns the first step that the verdict advises for the rewind.
fn first_advice(scene: &Scene, at: usize) -> serde_json::Value {
    let all = scene
        .cluster
        .ctl(at, &["status", "--all", "--json"], BOUND)
        .expect("it runs");
    let all: serde_json::Value = serde_json::from_str(&all.stdout).expect("JSON");
    let causes = all["verdict"]["causes"].as_array().expect("causes");
    let causes = Vec::from_iter(causes.iter().filter(|cause| cause["code"] == "rewinding"));
    assert_eq!(causes.len(), 1, "{all}");
    causes[0]["advice"][0].clone()
}

#[test]
fn a_command_that_is_killed_at_any_step_is_finished_or_abandoned() {
    if !integration::machine::has_ptrace() {
        return;
    }
    let (scene, good) = marked();
    let (finish, abandon) = ("rewind --yes --finish", "rewind --yes --abandon");
    let cases = [
        (Step::Lock, 2, REWIND),
        // The marks of the previous, finished rewind must not be taken for this one's.
        (Step::Mark, 1, abandon),
        (Step::Sync, 1, finish),
        (Step::Write, 1, finish),
        (Step::Write, 2, abandon),
        (Step::Write, 2, REWIND),
        (Step::Mark, 2, finish),
        (Step::Unlock, 1, finish),
        (Step::Unlock, 2, finish),
    ];
    for ((step, nth, remedy), version) in cases.into_iter().zip(2..) {
        let bad = change(&scene, A, DATA, version);
        drop(Paused::before(&scene, A, REWIND, step, nth));
        let mut expected = if remedy == abandon { bad } else { good.clone() };
        if (step, nth) == (Step::Unlock, 2) {
            fill(&scene, A, "db", DATA, 99);
            expected[0] = image(&scene, A, "db");
            expect(&scene, A, abandon, 1, "too late");
        }
        assert!(VOLUMES.iter().any(|volume| is_locked(&scene, A, volume)));
        for line in ["mark half", "backup -- true"] {
            expect(&scene, A, line, 1, "in the middle of a rewind");
        }
        let words = if remedy == finish { "to undo this" } else { "" };
        expect(&scene, A, remedy, 0, words);
        assert!(
            images(&scene, A) == expected && !has_file(&scene, A),
            "{step:?} {nth}"
        );
    }
}

#[test]
fn a_failed_copy_unlocks_and_a_damaged_file_is_not_applied() {
    if !integration::machine::has_ptrace() {
        return;
    }
    let (mut scene, good) = marked();
    let bad = change(&scene, A, DATA, 2);
    let paused = Paused::before(&scene, A, REWIND, Step::Sync, 1);
    expect(&scene, A, REWIND, 12, "another replctl rewind");
    let path = scene.cluster.data_dir(A).join("undo.rewind");
    std::fs::remove_file(path.with_extension("rewind-new")).expect("removed");
    assert!(!paused.resume().0.success() && images(&scene, A) == bad);

    // The state before the first run stays known through any number of interrupted ones.
    drop(halfway(&mut scene, A, REWIND, &good[0]));
    expect(
        &scene,
        A,
        "rewind --yes --to good db",
        1,
        "recordings is not named",
    );
    for step in [Step::Write, Step::Mark] {
        drop(Paused::before(&scene, A, REWIND, step, 1));
    }
    expect(
        &scene,
        A,
        "rewind --yes --abandon",
        0,
        "restored db, recordings",
    );
    assert!(images(&scene, A) == bad);

    drop(Paused::before(&scene, A, REWIND, Step::Write, 1));
    let file = std::fs::File::options()
        .write(true)
        .open(path)
        .expect("a file");
    file.write_all_at(b"rot", 9000).expect("written");
    expect(&scene, A, "rewind --yes --finish", 0, "damaged");
    assert!(images(&scene, A) == good);
}

#[test]
fn a_new_primary_finishes_as_advised_and_the_old_file_is_never_applied() {
    if !integration::machine::has_ptrace() {
        return;
    }
    let (mut scene, good) = marked();
    change(&scene, A, DATA, 2);
    fail_over(&mut scene, (A, B), REWIND, &good[0]);
    assert!(
        take(&scene, B, true)
            .expect_err("locked")
            .to_string()
            .contains("unfinished rewind")
    );
    await_report(&mut scene, C, "it names the host", |r| {
        let mut steps = r.findings.iter().flat_map(|finding| &finding.advice);
        steps.any(|step| {
            step.host == "pbx-b" && step.command.iter().any(|c| c.contains("--abandon"))
        })
    });

    await_can_finish(&mut scene, B, true);
    let step = first_advice(&scene, B);
    assert_eq!(step["host"], "pbx-b");
    let line = format!(
        "{} --node pbx-b",
        step["command"].as_str().expect("a command")
    );
    let programs = scene
        .cluster
        .programs()
        .replctl
        .parent()
        .expect("a directory");
    let shell = std::process::Command::new("/bin/sh")
        .args(["-c", &line])
        .env("PATH", programs)
        .status();
    assert!(shell.expect("it runs").success() && images(&scene, B) == good);

    // The old host returns during another rewind, whose point has other data.
    let later = change(&scene, B, DATA, 3);
    expect(&scene, B, "mark later", 0, "is set");
    change(&scene, B, DATA, 4);
    rejoin(&mut scene, A, B);
    let stalled = halfway(&mut scene, B, "rewind --yes --to later", &later[0]);
    expect(&scene, B, "demote --force", 0, "");
    scene.promote(A);
    expect(&scene, A, "rewind --yes --finish", 0, "out of date");
    assert!(!stalled.resume().0.success() && images(&scene, A) == later && !has_file(&scene, A));
}

#[test]
fn after_a_failover_the_old_host_finishes_from_its_file_or_the_new_one_abandons() {
    if !integration::machine::has_ptrace() {
        return;
    }
    let (mut scene, good) = marked();
    change(&scene, A, DATA, 2);
    fail_over(&mut scene, (A, B), REWIND, &good[0]);
    // Only the rewind file has the old data on this host now.
    std::fs::remove_file(scene.cluster.data_dir(A).join("undo.rings")).expect("removed");
    rejoin(&mut scene, A, B);
    expect(&scene, A, "rewind --finish", 11, "pbx-b is Primary");
    switch(&scene, B, A);
    await_can_finish(&mut scene, A, true);
    expect(&scene, A, "rewind --abandon", 2, "may stay half rewound");
    expect(&scene, A, "rewind --finish", 0, "rewound db, recordings");
    assert!(images(&scene, A) == good);

    await_undo(&mut scene);
    switch(&scene, A, B);
    let bad = change(&scene, B, DATA, 3);
    fail_over(&mut scene, (B, A), REWIND, &good[0]);
    expect(
        &scene,
        A,
        "rewind --yes --finish",
        1,
        "neither the rewind's file",
    );
    await_can_finish(&mut scene, A, false);
    await_can_finish(&mut scene, C, true);
    let step = first_advice(&scene, A);
    assert!(
        step["command"].is_null() && step["text"].to_string().contains("pbx-c has it"),
        "{step}"
    );
    expect(
        &scene,
        A,
        "rewind --yes --abandon",
        0,
        "restored db, recordings",
    );
    assert!(images(&scene, A) == bad);

    // The file of pbx-b has old data, even if its config no longer has undo.
    rejoin(&mut scene, B, A);
    await_report(&mut scene, B, "the rewind is over", |r| {
        r.rewinds().next().is_none()
    });
    let config = std::fs::read_to_string(scene.cluster.config()).expect("a config");
    let name = "name = \"pbx-b\"";
    let changed = config.replace(name, &format!("{name}\nundo_size = \"none\""));
    assert_ne!(changed, config);
    std::fs::write(scene.cluster.config(), changed).expect("written");
    let checked = scene
        .cluster
        .ctl(B, &["check"], BOUND)
        .expect("it runs")
        .stdout;
    assert!(checked.contains("undo.rewind"), "{checked}");
}
