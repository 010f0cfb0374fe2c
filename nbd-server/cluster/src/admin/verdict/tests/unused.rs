//! A disk counts as unused only while that is certain, and its health stays `down`.

use super::*;
use crate::admin::facts::topics::{CONFIG_FILE, ConfigFile};

fn without_primary(mut scene: Scene, epoch: u64) -> Scene {
    for name in ["a", "b", "c"] {
        let status = scene.report(name);
        (status.role, status.primary, status.epoch) = (Role::Secondary, None, epoch);
        status.seq.durable = Some(7 * epoch);
        for peer in &mut status.peers {
            peer.role = Role::Secondary;
        }
        if epoch == 0 {
            scene.ails(name, Health::Degraded, Ailment::NeverPromoted, "new");
        }
    }
    scene
}

#[test]
fn a_new_disk_is_unused_unless_a_service_waits_for_it() {
    let mut scene = without_primary(Scene::new("abc"), 0);
    scene.nobody("the disk is not in use: it is new");
    scene.kill("c");
    scene.nobody("the disk is not in use: it is new here, and waits for c");
    scene.report("b").epoch = 1;
    assert_eq!(scene.verdict().unused, None);
    let supervised = without_primary(Scene::with_failover("abc"), 0);
    assert_eq!(supervised.verdict().unused, None);
}

#[test]
fn a_reverted_disk_is_unused_until_anything_may_have_used_it() {
    let changes: [fn(&mut Scene); 8] = [
        |s| s.report("b").epoch = 4,
        |s| s.report("a").seq.durable = Some(22),
        |s| s.report("a").quorum = Some(false),
        |s| s.report("b").facts.get_or_insert_default().set_pacemaker(),
        |s| s.finds("b", fault(Code::DrbdMove)),
        |s| s.finds("b", fault(Code::Unprotected)),
        |s| s.finds("b", fault(Code::DeadMount)),
        |s| s.finds("b", fault(Code::MountWaits)),
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut scene = without_primary(Scene::new("abc"), 3);
        scene.nobody("nobody serves: no node is Primary");
        let file = ConfigFile {
            reverted_at: Some((3, 20)),
            ..ConfigFile::default()
        };
        scene
            .report("a")
            .facts
            .get_or_insert_default()
            .set(&CONFIG_FILE, Ok(file));
        scene.nobody("the disk is not in use: the service is back in its local directories");
        change(&mut scene);
        assert_eq!(scene.verdict().unused, None, "{index}");
    }
}

#[test]
fn a_host_that_has_missed_the_revert_is_told_only_to_revert() {
    let mut scene = without_primary(Scene::with_failover("abc"), 3);
    let reverted = ConfigFile {
        reverted_at: Some((3, 20)),
        ..ConfigFile::default()
    };
    let protected = ConfigFile {
        step: crate::manager::admin::inventory::Step::Protected,
        storage_digest: Some(1),
        ..ConfigFile::default()
    };
    for (name, file) in [("a", reverted), ("c", protected)] {
        let facts = scene.report(name).facts.get_or_insert_default();
        facts.set(&CONFIG_FILE, Ok(file));
    }
    assert_eq!(scene.codes(), ["unprotected"]);
    assert_eq!(scene.verdict().unreverted, ["c"]);
    assert!(scene.commands()[0].contains("protect --revert"));
    // A new `protect` promotes its host.
    scene.report("c").epoch = 4;
    assert!(scene.verdict().unreverted.is_empty());
    for (epoch, has_missed) in [(3, true), (4, false)] {
        let facts = scene.report("c").facts.get_or_insert_default();
        let mut file = facts.get(&CONFIG_FILE).unwrap();
        file.protected_in_epoch = Some(epoch);
        facts.set(&CONFIG_FILE, Ok(file));
        assert_eq!(!scene.verdict().unreverted.is_empty(), has_missed);
    }
}
