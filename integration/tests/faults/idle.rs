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

/// Mounts a new ext4 on `card`.
fn insert(card: &Path) {
    shell(
        "truncate -s 128M \"$1.image\"; mkfs.ext4 -q \"$1.image\"; mkdir \"$1\"; mount -o loop,errors=remount-ro \"$1.image\" \"$1\"",
        card,
    );
}

/// Gives the ext4 on `card` an error, which makes it read-only.
fn wear_out(card: &Path) {
    shell(
        "echo worn > /sys/fs/ext4/$(basename $(findmnt -no SOURCE \"$1\"))/trigger_fs_error",
        card,
    );
}

/// The ext4 of both kinds of witness gets an error, and then that of a data node. The witnesses come
/// first, because the loss of a data node makes them write.
pub(crate) fn a_disk_that_stops_taking_writes_is_reported_without_a_write() {
    let (dir, port) = (
        tempfile::tempdir().expect("made"),
        Port::reserve().expect("a port"),
    );
    let (data_card, card) = (dir.path().join("data"), dir.path().join("witnesses"));
    insert(&data_card);
    insert(&card);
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
    for (node, card) in [(1, &data_card), (2, &card)] {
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

    let mut reports = |node, words| {
        scene.await_status(node, words, |status| {
            status.health != "ok" && status.health_reason.contains(words)
        });
    };
    wear_out(&card);
    reports(2, "on pbx-c is read-only, so that witness cannot vote");
    reports(0, "on w is read-only, so that witness cannot vote");
    wear_out(&data_card);
    reports(1, "on pbx-b is read-only, so the next write fails");
    let list = witness().arg("list").output().expect("it runs");
    assert!(
        String::from_utf8_lossy(&list.stdout).contains("is read-only"),
        "{list:?}"
    );
    drop((scene, server));
    for card in [data_card, card] {
        shell("umount -l \"$1\"", &card);
    }
}
