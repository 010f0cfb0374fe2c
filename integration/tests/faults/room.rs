//! A command that needs room looks first, on every host that it affects. Only pbx-c has a small disk.

use std::io::Write;
use std::os::unix::fs::symlink;

use integration::{BOUND, MIB, Scene, small};
use tools::cluster::{Spec, exit};

use crate::full::SmallDisk;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const SPARSE: &str = "warning: on pbx-c: the file system of";
const FULL: &str = "no space on pbx-c: the file system of";

/// Starts a cluster whose stores fit on the disk of pbx-c, with 32 MiB to spare.
fn serving() -> (Scene, SmallDisk) {
    let disk = SmallDisk::new("80m");
    let mut scene = Scene::configured(Spec {
        volumes: vec![("db".into(), 16 * MIB)],
        more: "\n[undo]\nsize = \"16MiB\"\n".into(),
        ..small()
    });
    let dir = scene.cluster.data_dir(C).to_owned();
    std::fs::create_dir_all(dir.parent().expect("a node's")).expect("made");
    symlink(disk.path(), &dir).expect("in place of the directory");
    scene.cluster.create_and_start().expect("all start");
    scene.promote(A);
    for node in [B, C] {
        scene.await_caught_up(node, A);
    }
    (scene, disk)
}

/// Runs `replctl`, checks its exit code, and returns its output with single spaces.
#[track_caller]
fn run(scene: &Scene, node: usize, line: &str, code: i32) -> String {
    let words = Vec::from_iter(line.split(' '));
    let done = scene.cluster.ctl(node, &words, 2 * BOUND).expect("it runs");
    let text = Vec::from_iter((done.stderr + &done.stdout).split_whitespace()).join(" ");
    assert_eq!(done.code, code, "{line}: {text}");
    text
}

#[track_caller]
fn assert_names_only_c(text: &str, words: &str) {
    let is_alone = !text.contains("on pbx-a:") && !text.contains("on pbx-b:");
    assert!(text.contains(words) && is_alone, "{text}");
}

#[track_caller]
fn await_output(scene: &mut Scene, line: &str, condition: impl Fn(&str) -> bool) {
    let words = Vec::from_iter(line.split(' '));
    let result = scene.cluster.wait(line, BOUND, |cluster| {
        let done = cluster.ctl(A, &words, BOUND)?;
        let text = Vec::from_iter((done.stderr + &done.stdout).split_whitespace()).join(" ");
        Ok(condition(&text).then_some(()).ok_or(text))
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

fn edit_config(scene: &Scene, old: &str, new: &str) {
    let text = std::fs::read_to_string(scene.cluster.config()).expect("a config");
    assert!(text.contains(old), "{text}");
    std::fs::write(scene.cluster.config(), text.replacen(old, new, 1)).expect("written");
}

/// Leaves 4 MiB of the disk free.
fn fill(disk: &SmallDisk) {
    let mut file = std::fs::File::create(disk.path().join("ballast")).expect("made");
    while file.write_all(&[1; 1 << 16]).is_ok() {}
    let bytes = file.metadata().expect("a length").len();
    file.set_len(bytes - 4 * MIB).expect("shortened");
}

fn empty(disk: &SmallDisk) {
    std::fs::remove_file(disk.path().join("ballast")).expect("removed");
}

fn write_five_mib(scene: &Scene) {
    let mut client = scene.open(A, "db");
    client
        .write_at(0, &vec![7; 5 << 20], false)
        .expect("written");
    client.disconnect().expect("closed");
}

pub(crate) fn growth_names_each_host_that_is_too_small_or_silent() {
    let (mut scene, disk) = serving();
    let notice = "the stores of pbx-c can outgrow the file system of";
    let is_fine = |text: &str| text.starts_with("pbx is ok") && !text.contains("outgrow");
    await_output(&mut scene, "status --all", is_fine);
    assert!(!run(&scene, A, "resize db 20MiB", 0).contains("warning"));

    edit_config(&scene, "size = 16777216", "size = \"100MiB\"");
    assert_names_only_c(&run(&scene, A, "adjust --dry-run", 0), SPARSE);
    assert_names_only_c(&run(&scene, C, "adjust", 0), SPARSE);
    assert_names_only_c(&run(&scene, A, "adjust", 0), SPARSE);
    assert!(!run(&scene, A, "adjust", 0).contains("warning"));
    await_output(&mut scene, "status --all", |text| {
        text.starts_with("pbx is ok") && text.contains(notice) && !text.contains("pbx-b can out")
    });

    // The checksums of this volume fit on the other hosts.
    edit_config(
        &scene,
        "\n[journal]",
        "\n[[volume]]\nname = \"more\"\nsize = \"8GiB\"\n[journal]",
    );
    for line in [
        "add-volume more",
        "adjust --dry-run",
        "adjust",
        "adjust --all",
    ] {
        let text = run(&scene, A, line, exit::FAILED);
        assert_names_only_c(&text, "no space on pbx-c: ");
        assert!(!scene.cluster.store(A, "more").exists(), "{line}");
    }
    edit_config(&scene, "8GiB", "4MiB");
    assert_names_only_c(&run(&scene, A, "add-volume more", 0), SPARSE);
    disk.mount("remount,size=200m");
    await_output(&mut scene, "status --all", is_fine);

    scene.cluster.kill(B).expect("killed");
    await_output(&mut scene, "resize more 8MiB --timeout 1", |text| {
        text.contains("the free space of pbx-b was not looked at")
    });
}

pub(crate) fn a_rewind_that_would_fill_another_host_locks_nothing() {
    let (mut scene, disk) = serving();
    write_five_mib(&scene);
    await_output(&mut scene, "mark good", |text| text.contains("is set"));
    let mut client = scene.open(A, "db");
    client.trim(0, 5 << 20, false).expect("trimmed");
    client.disconnect().expect("closed");
    let store = scene.cluster.store(C, "db");
    let is_trimmed = |_: &mut _| {
        let blocks = std::os::unix::fs::MetadataExt::blocks(&store.metadata().expect("a store"));
        Ok((blocks < 2048)
            .then_some(())
            .ok_or(format!("{blocks} blocks")))
    };
    run(&scene, A, "mark trimmed", 0);
    let trimmed = scene
        .cluster
        .wait("pbx-c frees the data", BOUND, is_trimmed);
    trimmed.expect("it does");
    fill(&disk);
    let text = run(&scene, A, "rewind --yes --to good", exit::FAILED);
    assert_names_only_c(&text, FULL);
    assert!(text.contains("Nothing was rewound"), "{text}");
    assert!(!run(&scene, A, "points", 0).contains("rewind"));
    empty(&disk);
    assert!(run(&scene, A, "rewind --yes --to good", 0).contains("rewound db"));
}

pub(crate) fn a_copy_that_would_fill_its_target_needs_a_confirmation_of_its_own() {
    let (mut scene, disk) = serving();
    write_five_mib(&scene);
    run(&scene, A, "suspend-io", 0);
    run(&scene, A, "resume-io", 0);
    scene.cluster.kill(C).expect("killed");
    run(&scene, C, "create --wipe", 0);
    scene.cluster.start(C).expect("it starts");
    let undo = disk.path().join("undo.rings");
    let has_undo = |_: &mut _| {
        let bytes = undo.metadata().map_or(0, |file| file.len());
        Ok((bytes == 16 * MIB).then_some(()).ok_or(bytes.to_string()))
    };
    let reserved = scene
        .cluster
        .wait("pbx-c has its undo file", BOUND, has_undo);
    reserved.expect("it has");
    fill(&disk);
    let text = run(&scene, A, "replace pbx-c --confirm pbx-c", exit::USAGE);
    assert_names_only_c(&text, FULL);
    assert!(text.trim_end().ends_with("--confirm pbx"), "{text}");
    let text = run(&scene, C, "invalidate --confirm pbx", exit::USAGE);
    assert!(
        text.contains(FULL) && text.trim_end().ends_with("--confirm pbx-c"),
        "{text}"
    );
    empty(&disk);
    run(&scene, A, "replace pbx-c --confirm pbx-c", 0);
    scene.await_caught_up(C, A);
}
