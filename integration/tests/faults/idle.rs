//! Disks that fail while their node has nothing to write.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Command};

use integration::{BOUND, Scene, programs, small};
use tools::cluster::{Port, Spec};

pub(super) fn shell(line: &str, dir: &Path) {
    let done = Command::new("sh")
        .args(["-ec", line, "sh"])
        .arg(dir)
        .status();
    assert!(done.expect("sh starts").success(), "{line}");
}

struct Witness(Child);

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// A data node, a witness with `repld` and `repl-witness` share one ext4 that gets an error.
pub(crate) fn a_disk_that_stops_taking_writes_is_reported_without_a_write() {
    let (dir, port) = (
        tempfile::tempdir().expect("made"),
        Port::reserve().expect("a port"),
    );
    let card = dir.path().join("card");
    shell(
        "cd \"$1\"; truncate -s 128M image; mkfs.ext4 -q image; mkdir card; mount -o loop,errors=remount-ro image card",
        dir.path(),
    );
    let address = format!("127.0.0.1:{}", port.number());
    let mut scene = Scene::configured(Spec {
        more: format!(
            "\n[[node]]\nname = \"w\"\naddress = \"{address}\"\nrole = \"witness\"\ndaemon = \"repl-witness\"\n"
        ),
        ..small()
    });
    let config = std::fs::read_to_string(scene.cluster.config()).expect("read");
    let config = config.replace(
        "name = \"pbx-c\"\n",
        "name = \"pbx-c\"\nrole = \"witness\"\n",
    );
    std::fs::write(scene.cluster.config(), config).expect("written");
    for node in [1, 2] {
        let (link, real) = (scene.cluster.data_dir(node), card.join(node.to_string()));
        std::fs::create_dir_all(link.parent().expect("a node's")).expect("made");
        std::fs::create_dir(&real).expect("made");
        symlink(real, link).expect("in place of the directory");
    }
    let witness = || {
        let mut command = Command::new(programs().repld.with_file_name("repl-witness"));
        command.arg("--dir").arg(card.join("w"));
        command
    };
    let server = Witness(
        witness()
            .args(["serve", "--listen", &address])
            .spawn()
            .expect("it starts"),
    );
    scene
        .cluster
        .expect_done(0, &["certs", "new"])
        .expect("a secret");
    scene.cluster.create_and_start().expect("the nodes start");
    let enrolment = scene
        .cluster
        .expect_done(0, &["certs", "witness"])
        .expect("printed");
    let file = dir.path().join("enrolment");
    std::fs::write(&file, enrolment.stdout).expect("written");
    let added = scene.cluster.wait("the witness serves", BOUND, |_| {
        let output = witness().arg("add").arg(&file).output().expect("it runs");
        Ok(output
            .status
            .success()
            .then_some(())
            .ok_or(format!("{output:?}")))
    });
    added.unwrap_or_else(|error| panic!("{error}"));
    scene.promote(0);
    scene.await_status(0, "all is well", |status| status.health == "ok");

    shell(
        "echo worn > /sys/fs/ext4/$(basename $(findmnt -no SOURCE \"$1\"))/trigger_fs_error",
        &card,
    );
    for (node, words) in [
        (1, "on pbx-b is read-only, so the next write fails"),
        (2, "on pbx-c is read-only, so that witness cannot vote"),
        (0, "on w is read-only, so that witness cannot vote"),
    ] {
        scene.await_status(node, words, |status| {
            status.health != "ok" && status.health_reason.contains(words)
        });
    }
    let list = witness().arg("list").output().expect("it runs");
    assert!(
        String::from_utf8_lossy(&list.stdout).contains("is read-only"),
        "{list:?}"
    );
    drop((scene, server));
    shell("umount -l \"$1\"", &card);
}
