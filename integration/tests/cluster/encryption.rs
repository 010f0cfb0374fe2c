//! Switches a cluster to TLS and then replaces the secret, while clients write. Each node has its
//! own secret file, as separate hosts do.

use std::fs;

use integration::{BOUND, Scene, small};
use tools::cluster::exit;

const NODES: [usize; 3] = [0, 1, 2];

/// Runs `replctl certs` on a node, and returns its stdout.
fn certs(scene: &Scene, node: usize, words: &[&str]) -> String {
    let verb = [&["certs"], words].concat();
    let done = scene.cluster.ctl(node, &verb, BOUND).expect("it answers");
    assert_eq!(done.code, exit::DONE, "{}", done.stderr);
    done.stdout
}

/// Returns the word that follows `words` in `text`: the argument to type on the other hosts.
fn word_after<'a>(text: &'a str, words: &str) -> &'a str {
    let rest = text.split_once(words).expect(text).1;
    rest.split_whitespace().next().expect(text)
}

fn await_encrypted(scene: &mut Scene) {
    for node in NODES {
        scene.await_status(node, "both peers are connected, encrypted", |status| {
            let encrypted = status
                .peers
                .iter()
                .filter(|peer| peer.encrypted == Some(true));
            encrypted.count() == 2
        });
    }
}

#[test]
fn secrets_are_installed_and_replaced_one_host_at_a_time() {
    let mut scene = Scene::configured(small());
    let secrets = scene.cluster.dir().join("%n.secret");
    let file = scene.cluster.config().to_owned();
    let bare = fs::read_to_string(&file).expect("readable");
    let with = |insecure: bool| {
        let secret = format!("secret = \"{}\"", secrets.display());
        let text = format!("{bare}\n[tls]\ninsecure = {insecure}\n{secret}\n");
        fs::write(&file, text).expect("written");
    };
    with(true);
    for node in NODES {
        scene.cluster.create(node).expect("created");
        scene.cluster.start(node).expect("it starts");
    }
    scene.promote(0);
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 50);

    let printed = certs(&scene, 0, &["new"]);
    let secret = word_after(&printed, "Paste this: ");
    for node in [1, 2] {
        certs(&scene, node, &["join", secret]);
    }
    await_encrypted(&mut scene);
    scene.await_writes(&load, 50);
    with(false);
    for node in NODES {
        scene
            .cluster
            .expect_done(node, &["adjust"])
            .expect("taken up");
    }

    // A verb for the secret loads no other edit of the config.
    let text = fs::read_to_string(&file).expect("readable");
    fs::write(&file, text + "[notify]\ncommand = \"/bin/true\"\n").expect("written");
    for verb in [&["certs", "roll"][..], &["certs", "join", secret]] {
        let refusal = scene.cluster.ctl(2, verb, BOUND).expect("it ends").stderr;
        assert!(refusal.contains("its config file: notify."), "{refusal}");
    }
    with(false);

    // Restart nodes during the replacement, because only new connections use the new secret.
    let printed = certs(&scene, 2, &["roll"]);
    let new = word_after(&printed, "Paste this: ");
    let restart = |scene: &mut Scene, node| {
        scene.cluster.kill(node).expect("killed");
        scene.cluster.start(node).expect("it starts");
        await_encrypted(scene);
    };
    restart(&mut scene, 2);
    let early = scene.cluster.ctl(2, &["certs", "roll", "--finish"], BOUND);
    let early = early.expect("it answers");
    assert!(
        early.code == exit::FAILED && early.stderr.contains("does not have the new secret yet"),
        "{}",
        early.stderr
    );
    for node in [0, 1] {
        certs(&scene, node, &["roll", new]);
    }
    certs(&scene, 1, &["roll", "--finish"]);
    restart(&mut scene, 1);
    scene.await_writes(&load, 50);
    for node in [2, 0] {
        certs(&scene, node, &["roll", "--finish"]);
    }
    restart(&mut scene, 2);
    for node in NODES {
        let text = fs::read_to_string(
            secrets.with_file_name(format!("{}.secret", scene.cluster.name(node))),
        );
        let text = text.expect("readable");
        assert!(text.contains(new) && !text.contains(secret), "{text}");
    }
    scene.stop_load(load);
    scene.await_caught_up(1, 0);
    scene.cluster.kill(0).expect("killed");
    scene.fail_over_and_compare(1);
}
