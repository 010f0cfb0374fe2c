//! Undo, backup, verify, resize and replace work however a cluster began. `released.sh` runs them on
//! a cluster that a released version has created.

use std::fs;

use super::*;

/// `create --adopt` gives checksums to 33 MiB of a store, so the volume must be larger.
const BYTES: usize = 48 * MIB;

fn origin() -> Spec {
    Spec {
        volumes: vec![("db".into(), BYTES as u64)],
        ..spec(0, 64)
    }
}

fn confirm(scene: &Scene, at: usize, verb: &[&str], answer: &str) {
    let (code, text) = scene.ctl_with_input(at, verb, &format!("{answer}\n"));
    assert_eq!(code, 0, "{verb:?}: {text}");
}

/// Gives a stopped node new disks, with `data` at the start of its store, and starts it.
fn recreate(scene: &mut Scene, at: usize, line: &str, data: &[u8]) {
    let dir = scene.cluster.data_dir(at);
    if dir.exists() {
        fs::remove_dir_all(dir).expect("removed");
    }
    fs::create_dir_all(dir).expect("a directory");
    if !data.is_empty() {
        let store = scene.cluster.store(at, "db");
        fs::write(&store, data).expect("written");
        let store = fs::File::options().write(true).open(store);
        store
            .and_then(|file| file.set_len(BYTES as u64))
            .expect("sized");
    }
    expect(scene, at, line, 0, "");
    scene.cluster.start(at).expect("it starts");
}

fn admit(scene: &mut Scene, primary: usize, at: usize) {
    let name = scene.cluster.name(at).to_owned();
    scene.await_status(primary, "the new node is connected", |status| {
        status
            .peer(&name)
            .is_some_and(|peer| peer.connection.as_deref() == Some("Connected"))
    });
    scene.await_membership(primary, at, "out");
    confirm(scene, primary, &["replace", &name], &name);
    scene.await_caught_up(at, primary);
}

/// Backs up the volume, and compares the copy.
fn back_up(scene: &Scene, at: usize, expected: &[u8]) {
    if std::process::Command::new("nbdcopy")
        .arg("--version")
        .output()
        .is_err()
    {
        return integration::report_skip("the backup needs nbdcopy");
    }
    let copy = scene.cluster.dir().join("copy");
    let script = r#"nbdcopy "$REPLICATOR_URI_db" "$0""#;
    confirm(
        scene,
        at,
        &[
            "backup",
            "--",
            "sh",
            "-c",
            script,
            copy.to_str().expect("text"),
        ],
        "",
    );
    assert!(fs::read(copy).expect("a copy") == expected);
}

/// Runs each feature on the Primary `at`, and replaces C.
fn use_every_feature(mut scene: Scene, at: usize) {
    await_undo(&mut scene);
    let mut old = image(&scene, at, "db");
    assert!(old[5 * MIB] != 0);
    back_up(&scene, at, &old);
    expect(&scene, at, "mark old", 0, "is set");
    fill(&scene, at, "db", BLOCK..2 * MIB, 9);
    scene
        .open(at, "db")
        .trim(2 << 20, 1 << 20, false)
        .expect("trimmed");
    fill(&scene, at, "db", 20 * MIB..21 * MIB, 9);
    expect(&scene, at, "verify", 0, "bad blocks 0, differing blocks 0");
    expect(&scene, at, "resize db 50MiB", 0, "");
    old.resize(50 * MIB, 0);
    expect(&scene, at, "rewind --yes --to old", 0, "rewound");
    assert!(image(&scene, at, "db") == old);

    scene.cluster.terminate(C).expect("it stops");
    scene.await_peer_down(at, C);
    recreate(&mut scene, C, "create", &[]);
    admit(&mut scene, at, C);
    expect(&scene, at, "demote --force", 0, "");
    scene.promote(C);
    await_undo(&mut scene);
    back_up(&scene, C, &old);
    expect(&scene, C, "verify", 0, "bad blocks 0, differing blocks 0");
}

fn created() -> Scene {
    let mut scene = serving(origin());
    fill(&scene, A, "db", 0..6 * MIB, 1);
    scene.await_caught_up(B, A);
    scene
}

#[test]
fn a_created_cluster_has_every_feature() {
    use_every_feature(created(), A);
}

#[test]
fn a_seeded_node_has_every_feature() {
    let mut scene = created();
    let mut seed = image(&scene, A, "db");
    seed[MIB..2 * MIB].fill(7);
    scene.cluster.terminate(B).expect("it stops");
    scene.await_peer_down(A, B);
    recreate(&mut scene, B, "create --seed", &seed[..8 * MIB]);
    admit(&mut scene, A, B);
    expect(&scene, A, "demote --force", 0, "");
    scene.promote(B);
    use_every_feature(scene, B);
}

#[test]
fn an_adopted_cluster_has_every_feature() {
    let mut scene = Scene::configured(origin());
    let data = [b"adopted".repeat(MIB), vec![0; 2 * MIB]].concat();
    recreate(&mut scene, A, "create --adopt", &data);
    scene.promote(A);
    for at in [B, C] {
        recreate(&mut scene, at, "create", &[]);
        admit(&mut scene, A, at);
    }
    assert!(image(&scene, A, "db").starts_with(&data));
    use_every_feature(scene, A);
}

#[test]
fn a_forced_cluster_has_every_feature() {
    let mut scene = created();
    for at in [A, C] {
        scene.cluster.kill(at).expect("killed");
        scene.await_peer_down(B, at);
    }
    confirm(&scene, B, &["promote", "--force"], "pbx");
    for at in [A, C] {
        recreate(&mut scene, at, "create", &[]);
        admit(&mut scene, B, at);
    }
    use_every_feature(scene, B);
}
