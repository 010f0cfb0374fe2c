//! Careless edits of the config and of the files beside it, by the table in `config/edits.rs`. No
//! start destroys data for them, and no reload stops the writes.

use std::fs;
use std::net::TcpListener;

use integration::{BOUND, MIB, Scene, small};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_cluster::config::Config;
use repl_cluster::config::edits::{Rule as EditRule, TABLE as EDITS};
use repl_cluster::tls::secret::Secret;
use tools::cluster::{Spec, exit};

use crate::add_node::without;

const UNDO: &str = "[undo]\nsize = \"32MiB\"\nkeep = \"20d\"\n";

fn write_config(scene: &Scene, text: &str) {
    fs::write(scene.cluster.config(), text).expect("written");
}

/// Runs `replctl` on the first node. Returns the exit code and all output.
fn ctl(scene: &Scene, verb: &[&str]) -> (i32, String) {
    let done = scene.cluster.ctl(0, verb, BOUND).expect("it runs");
    (done.code, done.stdout + &done.stderr)
}

#[track_caller]
fn await_output(scene: &mut Scene, verb: &[&str], is_met: impl Fn(&str) -> bool) {
    let met = scene.cluster.wait(&verb.join(" "), BOUND, |cluster| {
        let done = cluster.ctl(0, verb, BOUND)?;
        let text = done.stdout + &done.stderr;
        Ok(is_met(&text).then_some(()).ok_or(text))
    });
    met.unwrap_or_else(|error| panic!("{error}"));
}

/// Returns a stopped node with data and the mark `precious`, and its config.
fn node_with_a_past() -> (Scene, String) {
    let mut spec = Spec {
        more: UNDO.into(),
        ..small()
    };
    spec.nodes.truncate(1);
    let mut scene = Scene::serving(spec);
    await_output(&mut scene, &["status", "--json"], |text| {
        text.contains("\"saving\"")
    });
    for (offset, byte) in [(0, 1), (16 * MIB - 4096, 2)] {
        let written = scene.open(0, "db").write_at(offset, &[byte; 4096], false);
        written.expect("written");
    }
    assert_eq!(ctl(&scene, &["mark", "precious"]).0, exit::DONE);
    scene.cluster.terminate(0).expect("stopped");
    let good = fs::read_to_string(scene.cluster.config()).expect("a config");
    (scene, good)
}

/// Starts the node, and checks that it has all that [`node_with_a_past`] has given it.
#[track_caller]
fn expect_its_past(scene: &mut Scene, after: &str) {
    scene.cluster.start(0).expect(after);
    scene.promote(0);
    for (offset, byte) in [(0, 1), (16 * MIB - 4096, 2)] {
        let mut data = [0; 4096];
        scene.open(0, "db").read_at(offset, &mut data).expect(after);
        assert!(data == [byte; 4096], "{after}");
    }
    let (_, points) = ctl(scene, &["points"]);
    assert!(points.contains("precious"), "{after}: {points}");
}

#[test]
fn no_key_makes_a_start_destroy_data() {
    let (mut scene, good) = node_with_a_past();
    let (dir, foreign) = (scene.cluster.dir().to_owned(), vec![7; 20 * MIB as usize]);
    let other = dir.join("other");
    fs::write(&other, &foreign).expect("written");
    let add = |after: &str, line: &str| good.replacen(after, &format!("{after}{line}\n"), 1);
    let data_dir = format!("{:?}", scene.cluster.data_dir(0));
    let edits = [
        (
            "undo.size",
            good.replace(UNDO, &UNDO.replace("32MiB", "64MiB")),
        ),
        ("undo.size", good.replace(UNDO, "")),
        ("node.undo_size", add("[[node]]\n", "undo_size = \"none\"")),
        (
            "node.undo_dir",
            add("[[node]]\n", &format!("undo_dir = {dir:?}")),
        ),
        ("volume.name", good.replace("\"db\"", "\"database\"")),
        (
            "volume.size",
            good.replace("\"db\"\nsize =", "\"db\"\nsize = \"4MiB\" #"),
        ),
        (
            "journal.size",
            good.replace("[journal]\nsize =", "[journal]\nsize = \"32MiB\" #"),
        ),
        (
            "node.data_dir",
            good.replace(&data_dir, &format!("{dir:?}")),
        ),
        (
            "volume.store",
            add("name = \"db\"\n", &format!("store = {other:?}")),
        ),
        (
            "journal.device",
            add("[journal]\n", &format!("device = {other:?}")),
        ),
        ("resource", good.replace("\"pbx\"", "\"pby\"")),
        (
            "node.role",
            add("[[node]]\n", "role = \"witness\"").replace(UNDO, "")
                + "[[node]]\nname = \"x\"\naddress = \"127.0.0.1:1\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n",
        ),
        // The points are older than a second by now.
        ("undo.keep", good.replace("20d", "1s")),
    ];
    let for_data = [
        EditRule::Points,
        EditRule::Size,
        EditRule::Place,
        EditRule::Identity,
    ];
    for row in EDITS.iter().filter(|row| for_data.contains(&row.rule)) {
        for key in row.keys {
            assert!(
                edits.iter().any(|(tried, _)| tried == key),
                "try an edit of {key}"
            );
        }
    }
    for (key, text) in edits {
        let row = EDITS.iter().find(|row| row.keys.contains(&key));
        let rule = row.expect("a rule").rule;
        assert_ne!(text, good, "{key}");
        Config::parse(scene.cluster.config(), &text).expect(key);
        write_config(&scene, &text);
        if scene.cluster.start(0).is_ok() {
            assert_ne!(rule, EditRule::Identity, "{key}");
            if rule == EditRule::Points {
                await_output(&mut scene, &["status"], |text| text.contains("undo-kept"));
                assert!(ctl(&scene, &["points"]).1.contains("precious"), "{key}");
            }
            scene.cluster.terminate(0).expect("stopped");
        } else {
            assert!(
                [EditRule::Place, EditRule::Identity].contains(&rule),
                "{key}"
            );
        }
        write_config(&scene, &good);
        expect_its_past(&mut scene, key);
        scene.cluster.terminate(0).expect("stopped");
        assert!(fs::read(&other).expect("it stays") == foreign, "{key}");
    }
}

#[test]
fn a_start_needs_no_record_and_keeps_the_points_without_one() {
    let (mut scene, good) = node_with_a_past();
    let records = EDITS.iter().filter(|row| row.rule == EditRule::Record);
    for file in records.flat_map(|row| row.files) {
        fs::write(scene.cluster.data_dir(0).join(file), "garbage").expect("written");
    }
    write_config(&scene, &good.replace(UNDO, ""));
    expect_its_past(&mut scene, "garbage");
    await_output(&mut scene, &["status"], |text| text.contains("undo-kept"));
    write_config(&scene, &good.replace("20d", "14d"));
    await_output(&mut scene, &["status"], |text| !text.contains("undo-kept"));
}

#[test]
fn a_secret_or_certificate_that_is_a_device_or_an_image_is_refused_at_once() {
    let mut spec = small();
    spec.nodes.truncate(1);
    let scene = Scene::started(spec);
    let good = fs::read_to_string(scene.cluster.config()).expect("a config");
    let image = scene.cluster.dir().join("image");
    fs::write(&image, vec![b'x'; 2 * MIB as usize]).expect("written");
    for (keys, words) in [
        ("secret = \"/dev/zero\"".to_owned(), "not a regular file"),
        (
            format!("ca = {image:?}\ncert = {image:?}\nkey = {image:?}"),
            "larger than 1 MiB",
        ),
        (format!("secret = {image:?}"), "larger than 1 MiB"),
    ] {
        write_config(&scene, &format!("{good}[tls]\n{keys}\n"));
        let (code, text) = ctl(&scene, &["adjust"]);
        assert!(code == exit::USAGE && text.contains(words), "{text}");
    }
    let secret = Secret::generate().expect("random numbers").text();
    assert_eq!(
        ctl(&scene, &["certs", "join", "--force", &secret]).0,
        exit::FAILED
    );
    assert_eq!(image.metadata().expect("it stays").len(), 2 * MIB);
}

/// Checks that `adjust` and its dry run refuse the present files alike.
#[track_caller]
fn expect_refusal(scene: &Scene, words: &str) {
    let (code, text) = ctl(scene, &["adjust"]);
    assert!(code == exit::NO_QUORUM && text.contains(words), "{text}");
    assert_eq!(ctl(scene, &["adjust", "--dry-run"]), (code, text));
}

#[test]
fn no_reload_cuts_the_primary_off_unless_that_is_forced() {
    let mut scene = Scene::configured(small());
    let dir = scene.cluster.dir().to_owned();
    let bare = fs::read_to_string(scene.cluster.config()).expect("a config");
    let good = format!("{bare}[tls]\nsecret = {:?}\n", dir.join("%n.secret"));
    let [old, new] = [0, 1].map(|_| Secret::generate().expect("random numbers").text());
    let install = |name: &str, text: &str| {
        let file = dir.join(format!("{name}.secret"));
        repl_cluster::host::atomic_file::write(&file, text, 0o600, true).expect("written");
    };
    for name in ["pbx-a", "pbx-b", "pbx-c"] {
        install(name, &old);
    }
    write_config(&scene, &good);
    scene.cluster.create_and_start().expect("started");
    scene.promote(0);
    for node in [1, 2] {
        scene.await_caught_up(node, 0);
    }
    let load = scene.start_load(0, scene.calm_streams());

    install("pbx-a", &new);
    expect_refusal(&scene, "pbx-b has another secret");
    let pid = Pid::from_raw(scene.cluster.pid(0).expect("it runs").cast_signed());
    kill(pid, Signal::SIGHUP).expect("it is ours");
    scene.await_logged(0, "after SIGHUP: pbx-a would be cut off");
    install("pbx-a", &old);
    write_config(&scene, &bare);
    expect_refusal(&scene, "accepts only encrypted connections");

    // The sockets hold their ports, and answer nothing.
    let silent = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let [x, y] = silent
        .each_ref()
        .map(|socket| socket.local_addr().expect("bound").to_string());
    let config = Config::parse(scene.cluster.config(), &good).expect("a config");
    let [b, c] = [1, 2].map(|node| config.nodes[node].address.to_string());
    write_config(&scene, &good.replace(&b, &x).replace(&c, &y));
    expect_refusal(&scene, "pbx-b does not answer at");
    write_config(
        &scene,
        &good.replace(&b, "@").replace(&c, &b).replace('@', &c),
    );
    expect_refusal(&scene, "answered at the address of");
    write_config(
        &scene,
        &(without(&without(&bare, "pbx-b"), "pbx-c") + &good[bare.len()..]),
    );
    expect_refusal(&scene, "replctl drop pbx-b");
    scene.await_writes(&load, 50);

    // With `--all`, the peers listen at their new addresses only after this host's preview.
    drop(silent);
    write_config(&scene, &good.replace(&b, &x).replace(&c, &y));
    let (code, text) = ctl(&scene, &["adjust", "--all", "--yes"]);
    assert_eq!(code, exit::DONE, "{text}");
    assert_eq!(ctl(&scene, &["adjust"]).1, "nothing has changed\n");

    // One host lacks the new secret.
    for node in [0, 1] {
        let rolled = scene.cluster.expect_done(node, &["certs", "roll", &new]);
        rolled.expect("it has both");
    }
    install("pbx-a", &new);
    expect_refusal(&scene, "cut off from pbx-c (");
    install("pbx-a", &format!("{old}\n{new}"));
    let (code, text) = ctl(&scene, &["certs", "roll", "--finish", "--force"]);
    assert_eq!(code, exit::DONE, "{text}");
    scene.await_peer_down(0, 2);
    scene.await_writes(&load, 50);
    scene.stop_load(load);
}
