//! The life of an undo file: it is added, kept, replaced, given up and erased.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use integration::{BOUND, MIB, Scene, small};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::undo::UndoState;
use repl_cluster::admin::{Code, Health, Status};
use repl_cluster::config::Config;
use tools::cluster::{Spec, exit};

const UNDO: &str = "[undo]\nsize = \"32MiB\"\n";

fn scene(nodes: usize, more: &str) -> Scene {
    let mut spec = Spec {
        more: more.into(),
        ..small()
    };
    spec.nodes.truncate(nodes);
    Scene::serving(spec)
}

fn edit(scene: &Scene, from: &str, to: &str) {
    let text = fs::read_to_string(scene.cluster.config()).expect("a config");
    assert!(text.contains(from), "{text}");
    fs::write(scene.cluster.config(), text.replace(from, to)).expect("written");
}

fn file(scene: &Scene, node: usize) -> PathBuf {
    scene.cluster.data_dir(node).join("undo.rings")
}

/// Runs `replctl` without a confirmation, and checks its exit code and output.
#[track_caller]
fn expect(scene: &Scene, node: usize, line: &str, code: i32, words: &[&str]) {
    let done = scene
        .cluster
        .ctl(node, &Vec::from_iter(line.split(' ')), BOUND)
        .expect("it runs");
    let text = done.stdout + &done.stderr;
    assert_eq!(done.code, code, "{line}: {text}");
    for word in words {
        assert!(text.contains(word), "{line}: no {word:?} in {text}");
    }
}

fn adjust_confirmed(scene: &Scene) {
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", r#"echo pbx | "$0" --config "$1" --node pbx-a adjust"#]);
    shell
        .arg(&scene.cluster.programs().replctl)
        .arg(scene.cluster.config());
    let output = shell.output().expect("sh starts");
    assert!(output.status.success(), "{output:?}");
}

#[track_caller]
fn await_report<T>(scene: &mut Scene, node: usize, pick: impl Fn(&Status) -> Option<T>) -> T {
    let config = Config::load(scene.cluster.config()).expect("a config");
    let found = scene.cluster.wait("the status changes", BOUND, |_| {
        let report = status_of(&config.nodes[node]).map_err(|error| error.to_string());
        Ok(report.and_then(|report| pick(&report).ok_or_else(|| format!("{report:?}"))))
    });
    found.expect("the awaited status")
}

/// Waits for a point, and returns the time of the oldest.
#[track_caller]
fn oldest_ms(scene: &mut Scene, node: usize) -> u64 {
    await_report(scene, node, |report| report.undo.as_ref()?.oldest_ms)
}

/// Writes to the start of a volume, and returns when the Primary has a point after that.
fn write(scene: &Scene, data: &[u8], mark: &str) {
    scene
        .open(0, "db")
        .write_at(0, data, false)
        .expect("written");
    expect(scene, 0, &format!("mark {mark}"), exit::DONE, &[]);
}

#[test]
fn adjust_adds_a_file_and_destroys_points_only_after_a_confirmation() {
    let mut scene = scene(1, "# here\n");
    let (path, huge) = (file(&scene, 0), UNDO.replace("32MiB", "1000TiB"));
    edit(&scene, "# here\n", &huge);
    expect(
        &scene,
        0,
        "adjust",
        exit::USAGE,
        &["are free", "nothing is changed"],
    );
    edit(&scene, &huge, UNDO);
    expect(
        &scene,
        0,
        "adjust --dry-run",
        exit::DONE,
        &["would change: undo"],
    );
    assert!(!path.exists());
    expect(&scene, 0, "adjust", exit::DONE, &["changed: undo"]);
    assert!(path.metadata().expect("created").blocks() * 512 >= 32 * MIB);
    let first = oldest_ms(&mut scene, 0);
    write(&scene, &[1; 4096], "precious");
    expect(&scene, 0, "adjust", exit::DONE, &["nothing has changed"]);
    expect(
        &scene,
        0,
        "check",
        exit::DONE,
        &["not of all data", "80MiB"],
    );
    expect(&scene, 0, "status --all", exit::DONE, &["of 32 MiB  14d"]);

    let larger = UNDO.replace("32MiB", "80MiB");
    edit(&scene, UNDO, &larger);
    expect(
        &scene,
        0,
        "adjust",
        exit::USAGE,
        &["points of pbx-a", "precious"],
    );
    expect(&scene, 0, "restart", exit::USAGE, &["points of pbx-a"]);
    expect(
        &scene,
        0,
        "check",
        exit::DONE,
        &["destroys points", "overwriting of all data"],
    );
    let pid = Pid::from_raw(scene.cluster.pid(0).expect("it runs").cast_signed());
    kill(pid, Signal::SIGHUP).expect("it is ours");
    scene.await_logged(0, "after SIGHUP: the config file's undo settings");
    assert_eq!(oldest_ms(&mut scene, 0), first);
    scene.cluster.kill(0).expect("killed");
    expect(&scene, 0, "check", exit::DONE, &["undo-kept"]);
    scene.cluster.start(0).expect("started");
    scene.promote(0);
    assert_eq!(oldest_ms(&mut scene, 0), first);
    await_report(&mut scene, 0, |r| r.has(Code::UndoKept).then_some(()));
    adjust_confirmed(&scene);
    await_report(&mut scene, 0, |r| (!r.has(Code::UndoKept)).then_some(()));
    assert_eq!(path.metadata().expect("replaced").len(), 80 * MIB);
    assert!(oldest_ms(&mut scene, 0) > first);

    let dir = scene.cluster.dir().join("other disk");
    let moved = dir.join("pbx@pbx-a.undo.rings");
    edit(
        &scene,
        "[[node]]\n",
        &format!("[[node]]\nundo_dir = {dir:?}\n"),
    );
    expect(&scene, 0, "adjust --dry-run", exit::USAGE, &["mkdir -p '"]);
    fs::create_dir(dir).expect("a directory");
    adjust_confirmed(&scene);
    assert!(moved.exists() && !path.exists());
    let first = oldest_ms(&mut scene, 0);
    // Only the node's record leads a start and the tools to that directory.
    edit(&scene, "undo_dir", "# undo_dir");
    scene.cluster.terminate(0).expect("stopped");
    scene.cluster.start(0).expect("started");
    assert_eq!(oldest_ms(&mut scene, 0), first);
    expect(&scene, 0, "points", exit::DONE, &[]);
    edit(&scene, &larger, "");
    adjust_confirmed(&scene);
    assert!(!moved.exists());
}

#[test]
fn points_survive_a_stop_and_a_kill_but_not_a_start_without_undo() {
    let mut scene = scene(1, UNDO);
    let first = oldest_ms(&mut scene, 0);
    write(&scene, &[1; 4096], "precious");
    scene.cluster.kill(0).expect("killed");
    for _ in 0..2 {
        scene.cluster.start(0).expect("started");
        assert_eq!(oldest_ms(&mut scene, 0), first);
        scene.cluster.terminate(0).expect("stopped");
    }
    expect(&scene, 0, "dump", exit::DONE, &["mark \"precious\" at 2"]);

    let (path, aside) = (file(&scene, 0), scene.cluster.dir().join("aside"));
    fs::rename(&path, &aside).expect("moved");
    edit(&scene, UNDO, "# off\n");
    scene.cluster.start(0).expect("started");
    scene.promote(0);
    scene
        .open(0, "db")
        .write_at(0, &[2; 4096], false)
        .expect("written");
    scene.cluster.terminate(0).expect("stopped");
    fs::rename(&aside, &path).expect("moved");
    edit(&scene, "# off\n", UNDO);
    scene.cluster.start(0).expect("started");
    assert!(oldest_ms(&mut scene, 0) > first);

    scene.cluster.terminate(0).expect("stopped");
    let huge = UNDO.replace("32MiB", "1000TiB");
    edit(&scene, UNDO, &huge);
    expect(
        &scene,
        0,
        "create --wipe --confirm pbx-a",
        exit::FAILED,
        &["undo file need"],
    );
    edit(&scene, &huge, UNDO);
    expect(
        &scene,
        0,
        "create --wipe --confirm pbx-a",
        exit::DONE,
        &["points of pbx-a"],
    );
    assert!(!path.exists());
}

#[test]
fn files_with_old_data_are_removed_at_the_start_or_named_by_check() {
    let mut scene = scene(1, UNDO);
    oldest_ms(&mut scene, 0);
    scene.cluster.terminate(0).expect("stopped");
    let dir = scene.cluster.dir().display();
    edit(
        &scene,
        "[[node]]\n",
        &format!("[[node]]\nundo_dir = \"{dir}\"\n"),
    );
    // A file without points.
    fs::write(file(&scene, 0), "old data").expect("written");
    scene.cluster.start(0).expect("started");
    oldest_ms(&mut scene, 0);
    assert!(!file(&scene, 0).exists());

    fs::write(scene.cluster.dir().join("pbx@pbx-a.undo.rewind"), "").expect("written");
    let checked = scene.cluster.ctl(0, &["check"], BOUND).expect("it runs");
    assert!(checked.stdout.contains("undo.rewind"), "{}", checked.stdout);
}

#[test]
fn expired_data_leaves_the_file_and_its_space_stays_reserved() {
    let mut scene = scene(1, &format!("{UNDO}keep = \"1d\"\n"));
    let (path, secret) = (file(&scene, 0), b"recorded".repeat(512));
    let has_secret = || {
        fs::read(&path)
            .expect("the file")
            .chunks(4096)
            .any(|block| block == secret)
    };
    oldest_ms(&mut scene, 0);
    write(&scene, &secret, "recorded");
    write(&scene, &[1; 4096], "deleted");
    assert!(has_secret());
    edit(&scene, "\"1d\"", "\"1s\"");
    let confirmed = scene.cluster.wait("a point is too old", BOUND, |cluster| {
        let text = cluster.expect_done(0, &["adjust", "--dry-run"])?.stdout;
        Ok(text
            .contains("destroys the points")
            .then_some(())
            .ok_or(text))
    });
    confirmed.expect("a shorter keep names its loss");
    adjust_confirmed(&scene);
    let erased = scene.cluster.wait("the data is erased", BOUND, |_| {
        Ok((!has_secret()).then_some(()).ok_or_else(String::new))
    });
    erased.expect("it is");
    assert!(path.metadata().expect("the file").blocks() * 512 >= 32 * MIB);
}

#[test]
fn a_node_without_its_file_is_degraded_but_counts_and_adjust_repairs_it() {
    let mut scene = scene(3, UNDO);
    let has_failed = |report: &Status| {
        let is_reported = report.has(Code::UndoFailed) && report.health == Health::Degraded;
        (is_reported && report.undo.as_ref()?.state == UndoState::Failed).then_some(())
    };
    oldest_ms(&mut scene, 1);
    let path = file(&scene, 1);
    fs::remove_file(&path).expect("deleted");
    await_report(&mut scene, 1, has_failed);
    expect(&scene, 1, "adjust", exit::DONE, &["new file"]);
    oldest_ms(&mut scene, 1);

    scene.cluster.terminate(1).expect("stopped");
    fs::remove_file(&path)
        .and_then(|()| fs::create_dir(&path))
        .expect("an obstacle");
    scene.cluster.start(1).expect("it starts without the file");
    await_report(&mut scene, 1, has_failed);
    expect(&scene, 2, "can-stop --wait 50", exit::DONE, &[]);
    expect(&scene, 1, "adjust", exit::FAILED, &["not a regular file"]);
    fs::remove_dir(&path).expect("removed");
    expect(&scene, 1, "adjust", exit::DONE, &["new file"]);
    await_report(&mut scene, 1, |r| (r.health == Health::Ok).then_some(()));

    let before = [0, 1, 2].map(|node| oldest_ms(&mut scene, node));
    write(&scene, &[1; 4096], "precious");
    expect(
        &scene,
        0,
        "invalidate",
        exit::USAGE,
        &["points of pbx-a", "precious"],
    );
    for line in ["remove-volume db", "resize db 4MiB --force"] {
        expect(
            &scene,
            0,
            line,
            exit::USAGE,
            &["precious", "points of pbx-b", "points of pbx-c"],
        );
    }
    let (code, text) = scene.ctl_with_input(0, &["resize", "db", "20MiB", "--force"], "db\n");
    assert!(code == exit::DONE && !text.contains("points"), "{text}");
    assert_eq!([0, 1, 2].map(|node| oldest_ms(&mut scene, node)), before);
}
