//! The predictions and the last resort while some nodes of the config file do not count.

use super::*;

fn names(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

/// Gives `node` a membership in the reports of all nodes.
fn scene_with(all: &str, node: &str, membership: Membership) -> Scene {
    let mut scene = Scene::new(all);
    for other in names(all).iter().filter(|other| *other != node) {
        scene.peer(other, node).membership = Some(membership);
    }
    scene.report(node).membership = Some(membership);
    for volume in &mut scene.report(node).volumes {
        volume.disk_state = DiskState::Outdated;
    }
    scene
}

fn count(scene: &mut Scene, on: &str, voters: &str, members: &str) {
    let diagnosis = scene.diagnosis(on);
    (diagnosis.voters, diagnosis.members) = (names(voters), names(members));
}

fn strand(scene: &mut Scene, survivor: &str, lost: &str) {
    names(lost).iter().for_each(|name| scene.kill(name));
    scene.ails(survivor, Health::Down, Ailment::NoMajority, "no majority");
    scene.diagnosis(survivor).can_succeed_alone = true;
}

fn risky(scene: &Scene) -> Vec<String> {
    let commands = scene.commands().into_iter();
    commands.filter(|line| line.starts_with('!')).collect()
}

#[test]
fn one_of_two_voters_gets_confirm_stopped_whatever_other_nodes_the_config_has() {
    let on_b = "!b# echo a | replctl confirm-stopped a && replctl promote";
    let on_a = "!a# echo b | replctl confirm-stopped b";
    for (all, third) in [("cab", "c"), ("abw", "w")] {
        for membership in [Membership::Out, Membership::Joining] {
            for (survivor, partner, step) in [("b", "a", on_b), ("a", "b", on_a)] {
                for lost in [partner.to_owned(), format!("{partner}{third}")] {
                    let mut scene = scene_with(all, third, membership);
                    scene.report(third).seq.durable = Some(9);
                    strand(&mut scene, survivor, &lost);
                    assert_eq!(risky(&scene), [step], "{membership}, without {lost}");
                    count(&mut scene, survivor, "ab", "ab");
                    assert_eq!(risky(&scene), [step], "{membership}, without {lost}");
                }
            }
        }
    }
}

#[test]
fn confirm_stopped_is_not_advised_where_it_replaces_no_vote() {
    let force = ["!a# echo pbx | replctl promote --force"];
    // The former disks of c still vote.
    let mut scene = scene_with("abc", "c", Membership::Out);
    strand(&mut scene, "a", "b");
    count(&mut scene, "a", "abc", "abc");
    scene.diagnosis("a").recreated = names("c");
    assert_eq!(risky(&scene), force);
    // The drop of c is pending.
    count(&mut scene, "a", "ab", "ab");
    scene.diagnosis("a").can_succeed_alone = false;
    assert_eq!(risky(&scene), force);

    let mut scene = Scene::new("aw");
    strand(&mut scene, "a", "w");
    assert_eq!(risky(&scene), force);
}

#[test]
fn an_absent_node_without_a_vote_is_no_reason_for_the_force() {
    let mut scene = scene_with("abc", "a", Membership::Out);
    scene.kill("a");
    for name in ["b", "c"] {
        scene.report(name).fenced = Some(true);
    }
    assert_eq!(risky(&scene), [""; 0]);
}

#[test]
fn the_former_disks_of_a_recreated_node_count_as_a_lost_voter() {
    let mut scene = scene_with("abcd", "d", Membership::Out);
    scene.exclude("d", Ailment::NotAdmitted);
    count(&mut scene, "a", "abc", "abc");
    assert_eq!(scene.verdict().may_fail, Some(1));
    count(&mut scene, "a", "abcd", "abcd");
    scene.diagnosis("a").recreated = names("d");
    assert_eq!(scene.verdict().may_fail, Some(0));
}

#[test]
fn a_node_whose_stop_was_confirmed_gets_no_vote_from_a_new_witness() {
    let mut scene = Scene::new("abw");
    scene.resync("b", Membership::Dropped);
    count(&mut scene, "a", "abw", "a");
    assert_eq!(scene.verdict().may_fail, Some(1));
    count(&mut scene, "a", "aw", "a");
    assert_eq!(scene.verdict().may_fail, Some(0));
}
