//! The plans that end with the volume mounted.

use super::*;
use crate::admin::advice::Action;
use crate::admin::facts::topics::{FSTAB, LAST_MOUNTS};
use crate::admin::file_system::FileSystem;
use crate::admin::remount::{LastMounts, Remount};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Use {
    NbdClient,
    Attach,
    Pacemaker,
    Protect,
}

pub(super) fn used(bytes: u64, inodes: u64) -> FileSystem {
    FileSystem {
        volume: "db".into(),
        mount_point: "/srv/pbx".into(),
        used_bytes: bytes,
        available_bytes: 100 - bytes,
        used_inodes: inodes,
        available_inodes: 100 - inodes,
        read_only: false,
    }
}

pub(super) fn find(scene: &mut Scene, host: &str, finding: Problem) {
    // A client applies the limits to each finding that it receives.
    scene.report(host).findings.push(finding.bounded());
    if scene.report(host).health == Health::Ok {
        scene.report(host).health = Health::Degraded;
    }
}

/// Returns a cluster in which `a` has the mount.
pub(super) fn mounted(of: Use) -> Scene {
    let mut scene = match of {
        Use::Protect => Scene::with("abc", "[service]\nmount = { db = '/srv/pbx' }\n"),
        _ => Scene::new("abc"),
    };
    if of == Use::Pacemaker {
        scene
            .report("a")
            .facts
            .get_or_insert_default()
            .set_pacemaker();
    }
    scene.report("a").file_systems = Some(vec![used(1, 1)]);
    scene
}

/// Returns the finding of `host` for a dead mount, while that host knows no Primary.
pub(super) fn dead(host: &str, of: Use) -> Problem {
    let own = ["remove && replctl promote && restore".to_owned()];
    let mut finding = faults::dead_mount(host, "it", "/dev/nbd0", "db", &own, Action::Promote);
    finding.remount = Some(Box::new(Remount {
        volume: "db".into(),
        disconnect: (of == Use::NbdClient).then(|| "disconnect".into()),
        remove: "remove".into(),
        restore: "restore".into(),
        elsewhere: "mount".into(),
        promotes: false,
    }));
    finding
}

/// Demotes `a`. The log of `c` is the longest.
fn demote(scene: &mut Scene) {
    scene.report("a").role = Role::Secondary;
    for (name, durable) in [("a", 7), ("b", 8), ("c", 9)] {
        (scene.report(name).primary, scene.report(name).seq.durable) = (None, Some(durable));
    }
}

fn fail_disk(scene: &mut Scene) {
    demote(scene);
    let finding = faults::node_failed(&scene.config.nodes[0], "failed", "no space", "free space");
    find(scene, "a", finding);
    scene.ails("a", Health::Down, Ailment::Failed, "failed");
}

#[test]
fn the_host_that_had_the_mount_is_promoted_and_mounts_again() {
    let mut scene = mounted(Use::NbdClient);
    demote(&mut scene);
    assert_eq!(scene.commands(), ["a# replctl promote"]);
    find(&mut scene, "a", dead("a", Use::NbdClient));
    let plan = [
        "a# replctl promote",
        "a# disconnect",
        "a# remove && restore",
    ];
    assert_eq!(scene.commands(), plan);
}

#[test]
fn after_a_full_disk_the_repair_comes_first_and_one_host_is_promoted() {
    let mut scene = mounted(Use::Attach);
    fail_disk(&mut scene);
    find(&mut scene, "a", dead("a", Use::Attach));
    let plan = [
        "a# systemctl restart repld@pbx",
        "a# replctl promote",
        "a# remove && restore",
    ];
    assert_eq!(scene.commands(), plan);
}

#[test]
fn a_device_that_reconnects_follows_another_primary_at_once() {
    let mut scene = mounted(Use::Attach);
    fail_disk(&mut scene);
    let promote = crate::admin::repairs::promote(&scene.config, "a", "promote this node");
    find(&mut scene, "a", fault(Code::MountWaits).with([promote]));
    let restart = "a# systemctl restart repld@pbx";
    assert_eq!(scene.commands(), [restart, "a# replctl promote"]);
    scene.config.nodes[2].nbd_listen = Some("127.0.0.1:1".parse().unwrap());
    assert_eq!(scene.commands(), ["c# replctl promote", restart]);
}

#[test]
fn the_mount_moves_if_its_host_cannot_serve() {
    let mut scene = mounted(Use::Attach);
    demote(&mut scene);
    find(&mut scene, "a", dead("a", Use::Attach));
    scene.report("a").quorum = Some(false);
    assert_eq!(
        scene.commands(),
        ["c# replctl promote", "a# remove", "c# mount"]
    );
}

#[test]
fn a_mount_that_was_lost_with_its_host_returns_unless_the_operator_has_removed_it() {
    type Change = fn(&mut Scene);
    let cases: [(Change, &[&str]); 5] = [
        (|_| (), &["c# replctl promote"]),
        (
            |s| s.report("a").started_ms = Some(2),
            &["a# replctl promote", "a# mount"],
        ),
        (
            |s| {
                s.report("a").started_ms = Some(2);
                s.report("c").epoch += 1;
            },
            &["c# replctl promote"],
        ),
        (
            |s| s.kill("a"),
            &["a# systemctl start repld@pbx", "a# replctl status --all"],
        ),
        (
            |s| {
                s.kill("a");
                s.silence("a", SilenceKind::NoAnswer);
            },
            &[
                "c# replctl promote",
                "c# mount",
                "a# systemctl start repld@pbx",
            ],
        ),
    ];
    for (change, plan) in cases {
        let mut scene = Scene::new("abc");
        demote(&mut scene);
        let last = LastMounts {
            host: "a".into(),
            epoch: scene.report("a").epoch,
            started_ms: None,
            devices: vec![*dead("a", Use::Attach).remount.unwrap()],
        };
        let facts = scene.report("b").facts.get_or_insert_default();
        facts.set(&LAST_MOUNTS, Ok(Some(last)));
        change(&mut scene);
        assert_eq!(scene.commands(), plan);
    }
}

#[test]
fn after_a_clean_unmount_the_step_is_the_mount_of_fstab() {
    let mut scene = Scene::new("abc");
    demote(&mut scene);
    assert_eq!(scene.commands(), ["c# replctl promote"]);
    let facts = scene.report("c").facts.get_or_insert_default();
    facts.set(&FSTAB, Ok(vec!["/srv/pbx".into(), "/srv/a b".into()]));
    assert_eq!(scene.commands(), ["c# mount /srv/pbx && mount '/srv/a b'"]);
    let notices = scene.report("c");
    notices.diagnosis.as_mut().unwrap().lacks_primary = true;
    let notice =
        "nobody serves: no node is Primary; run mount /srv/pbx on the host that is to serve";
    assert_eq!(notices.notices_beside(&[]), [notice]);
}

#[test]
fn a_lost_mount_of_the_helper_needs_no_promotion_by_hand() {
    let mut scene = Scene::new("abc");
    demote(&mut scene);
    let mut device = *dead("a", Use::Attach).remount.unwrap();
    device.promotes = true;
    let last = LastMounts {
        host: "a".into(),
        epoch: scene.report("b").epoch,
        started_ms: Some(1),
        devices: vec![device],
    };
    let facts = scene.report("b").facts.get_or_insert_default();
    facts.set(&LAST_MOUNTS, Ok(Some(last)));
    assert_eq!(scene.commands(), ["a# mount"]);
}

#[test]
fn a_lost_mount_stays_in_the_plan_after_the_promotion_until_the_volume_is_used() {
    let mut scene = Scene::new("abc");
    let last = LastMounts {
        host: "c".into(),
        epoch: scene.report("a").epoch - 1,
        started_ms: None,
        devices: vec![*dead("c", Use::Attach).remount.unwrap()],
    };
    let facts = scene.report("a").facts.get_or_insert_default();
    facts.set(&LAST_MOUNTS, Ok(Some(last)));
    let mounts = |scene: &Scene| scene.commands().iter().position(|line| line == "a# mount");
    assert_eq!(mounts(&scene), None);
    scene.kill("c");
    assert_eq!(mounts(&scene), Some(0));
    scene.report("a").volumes[0].nbd_clients = Some(1);
    assert_eq!(mounts(&scene), None);
}

#[test]
fn the_primary_mounts_a_volume_once_and_only_if_nothing_uses_it() {
    let mut scene = Scene::new("abc");
    for host in ["b", "c"] {
        find(&mut scene, host, dead(host, Use::Attach));
    }
    assert_eq!(scene.commands(), ["b# remove", "a# mount", "c# remove"]);
    scene.report("a").volumes[0].nbd_clients = Some(1);
    assert_eq!(scene.commands(), ["b# remove", "c# remove"]);
}

#[test]
fn a_managed_node_adds_no_promotion() {
    for of in [Use::Pacemaker, Use::Protect] {
        let mut scene = mounted(of);
        demote(&mut scene);
        find(&mut scene, "a", dead("a", of));
        assert!(
            scene
                .commands()
                .iter()
                .all(|line| !line.contains("promote"))
        );
    }
}

#[test]
fn a_last_resort_mounts_the_volume_only_after_its_promotion() {
    let force = "!b# echo pbx | replctl promote --force";
    let confirm = "!b# echo a | replctl confirm-stopped a && replctl promote";
    for (can_succeed_alone, promotion) in [(false, force), (true, confirm)] {
        let mut scene = Scene::new("ab");
        let last = LastMounts {
            host: "a".into(),
            epoch: scene.report("a").epoch,
            started_ms: None,
            devices: vec![*dead("a", Use::Attach).remount.unwrap()],
        };
        scene.kill("a");
        scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
        scene.diagnosis("b").can_succeed_alone = can_succeed_alone;
        assert_eq!(scene.commands().pop().unwrap(), promotion);
        let facts = scene.report("b").facts.get_or_insert_default();
        facts.set(&LAST_MOUNTS, Ok(Some(last)));
        assert_eq!(
            scene.commands().pop().unwrap(),
            format!("{promotion} && mount")
        );

        // A dead mount keeps its finding, so the next verdict has its steps.
        find(&mut scene, "b", dead("b", Use::Attach));
        assert_eq!(scene.commands().pop().unwrap(), promotion);
        let verdict = scene.verdict();
        let step = verdict.faults().last().unwrap().advice.last().unwrap();
        assert!(
            step.text.ends_with("how to mount the volume again"),
            "{step:?}"
        );
    }
}

#[test]
fn the_stop_of_a_primary_warns_of_a_mount_on_another_host() {
    for (owner, connected, warns) in [("a", true, false), ("b", false, false), ("b", true, true)] {
        let mut scene = Scene::new("abw");
        scene.report("a").write_leases = vec![crate::admin::WriteLeaseStatus {
            volume: "db".into(),
            number: 1,
            owner: Some(owner.into()),
            connected: Some(connected),
            known_record: None,
            rewinding: false,
            can_finish: None,
        }];
        match scene.verdict().stop_of("a") {
            Stopping::Degrades(text) => assert!(warns && text.ends_with("promote on b"), "{text}"),
            other => assert!(!warns && matches!(other, Stopping::Safe(_)), "{other:?}"),
        }
    }
}
