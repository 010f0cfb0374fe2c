//! The causes and commands for a witness whose vote does not count.

use super::*;
use crate::admin::votes::{Ahead, Withheld};

fn withheld(witness: &str, forced: &str) -> Vec<Withheld> {
    let (witness, forced) = (witness.to_owned(), forced.to_owned());
    vec![Withheld { witness, forced }]
}

#[test]
fn an_old_host_is_told_to_bring_the_forced_one_back_before_it_restores_the_vote() {
    for (names, restore) in [
        ("abw", "!w# echo pbx | replctl restore-vote"),
        ("abx", "!x# echo pbx-1 | repl-witness restore-vote pbx-1"),
    ] {
        let (mut scene, witness) = (Scene::new(names), &names[2..]);
        scene.kill("a");
        scene.peer("b", witness).connection = Connection::StandAlone;
        scene
            .diagnosis("b")
            .set_outsider(witness, Ailment::VoteIgnored);
        scene.report("b").votes.withheld = withheld(witness, "a");
        scene.ails("b", Health::Down, Ailment::NoMajority, "no majority");
        scene.ails(witness, Health::Down, Ailment::VoteIgnored, "withholds");
        scene.report(witness).quorum = Some(false);
        scene.diagnosis(witness).witness_cluster = Some("pbx-1".into());
        assert_eq!(scene.commands(), ["a# systemctl start repld@pbx", restore]);
    }
}

#[test]
fn the_old_host_rejoins_before_a_witness_that_withholds_its_vote() {
    let mut scene = Scene::new("abw");
    scene.exclude("w", Ailment::OtherHistory);
    scene.report("a").votes.withheld = withheld("w", "a");
    scene.exclude("b", Ailment::LeftOut);
    scene.kill("b");
    let commands = scene.commands();
    assert_eq!(commands[0], "b# systemctl start repld@pbx");
    assert!(commands.iter().all(|c| !c.contains("w#")), "{commands:?}");
}

#[test]
fn an_old_host_that_knows_of_the_forced_one_still_keeps_the_third_host_off() {
    let mut scene = Scene::new("abc");
    scene.exclude("b", Ailment::OtherHistory);
    scene.report("b").votes.superseded_by = Some("a".into());
    scene.exclude("c", Ailment::LeftOut);
    scene.kill("c");
    let discard = "!b# echo pbx | replctl invalidate --force";
    assert_eq!(scene.commands(), [discard]);
}

#[test]
fn after_a_restored_vote_the_old_host_comes_first_and_each_promotion_names_its_loss() {
    let mut scene = Scene::new("abw");
    for name in ["b", "w"] {
        scene.exclude(name, Ailment::OtherHistory);
    }
    scene.report("a").role = Role::Secondary;
    scene.report("a").primary = None;
    scene.report("a").epoch += 1;
    scene.report("b").volumes[0].disk_state = DiskState::Outdated;
    scene.report("b").votes.superseded_by = Some("a".into());
    let choice = ["!b# replctl promote", "!a# replctl promote"];
    assert_eq!(scene.commands(), choice);
    scene.kill("a");
    assert_eq!(scene.commands()[0], choice[0]);
}

#[test]
fn a_copied_witness_is_not_admitted_while_both_copies_run() {
    let mut scene = Scene::new("abx");
    scene.exclude("x", Ailment::FormerDisks);
    scene.report("b").votes.copied = Some("x".into());
    assert_eq!(scene.codes(), ["witness-copied"]);
    assert_eq!(scene.commands(), ["a# replctl adjust", "b# replctl adjust"]);
    scene.report("b").votes.copied = None;
    assert_eq!(scene.commands(), ["a# echo x | replctl replace x"]);
}

#[test]
fn a_witness_is_overruled_only_when_both_hosts_are_connected() {
    let mut scene = Scene::new("abx");
    scene.report("a").role = Role::Secondary;
    for name in ["a", "b", "x"] {
        scene.report(name).primary = None;
    }
    for name in ["a", "b"] {
        scene.ails(name, Health::Down, Ailment::RolledBack, "damaged");
    }
    scene.report("a").votes.ahead = Some(Ahead {
        witness: "x".into(),
        kept: "1.5".into(),
        remembered: "2.9".into(),
    });
    assert_eq!(
        scene.commands(),
        ["!a# echo pbx | replctl overrule-witness"]
    );
    scene.kill("b");
    assert_eq!(scene.commands(), ["b# systemctl start repld@pbx"]);
}

/// A cluster whose Primary has stepped down.
fn without_primary(names: &str) -> Scene {
    let mut scene = Scene::new(names);
    scene.report("a").role = Role::Secondary;
    for name in names.chars() {
        scene.report(&name.to_string()).primary = None;
    }
    scene
}

#[test]
fn no_promotion_is_advised_that_needs_a_witness_with_a_failed_disk() {
    let mut scene = without_primary("abx");
    scene.kill("a");
    assert_eq!(scene.commands()[0], "b# replctl promote");
    scene.finds("x", fault(Code::WitnessDisk));
    let commands = scene.commands();
    assert!(
        commands.iter().all(|c| !c.ends_with("promote")),
        "{commands:?}"
    );
}

#[test]
fn the_other_host_takes_over_from_a_lost_store_without_force() {
    let refill = "!a# echo pbx | replctl invalidate --force";
    for (names, expected) in [
        (
            "abx",
            &[
                "b# replctl promote",
                "a# systemctl restart repld@pbx",
                refill,
            ][..],
        ),
        // Without a witness the promotion needs the disk of the other host.
        ("ab", &["a# systemctl restart repld@pbx", refill]),
    ] {
        let mut scene = without_primary(names);
        scene.ails("a", Health::Down, Ailment::ForeignStores, "Inconsistent");
        scene.report("a").volumes[0].disk_state = DiskState::Inconsistent;
        scene.report("b").volumes[0].disk_state = DiskState::Outdated;
        assert_eq!(scene.commands(), expected);
    }
}

#[test]
fn a_silent_primary_serves_only_while_its_heartbeats_arrive() {
    let mut scene = Scene::new("abx");
    scene.silence("a", SilenceKind::NoAnswer);
    for (left_ms, serves) in [(500, Some("a")), (0, None)] {
        for name in ["b", "x"] {
            scene.report(name).lease_left_ms = Some(left_ms);
        }
        assert_eq!(scene.verdict().serves.as_deref(), serves);
    }
}
