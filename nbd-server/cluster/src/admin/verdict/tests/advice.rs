//! The causes and commands that the verdict gives.

use super::*;

#[test]
fn a_fault_has_one_cause_however_many_nodes_feel_it() {
    let mut scene = Scene::new("abc");
    scene.kill("c");
    scene.ails("a", Health::Degraded, Ailment::Peers, "c is away");
    assert_eq!(scene.codes(), ["node-down"]);
    assert_eq!(scene.commands()[0], "c# systemctl start repld@pbx");

    let mut scene = Scene::new("abc");
    scene.cut("a", "c");
    scene.ails("c", Health::Degraded, Ailment::Behind, "behind");
    assert_eq!(scene.codes(), ["not-connected"]);
    assert!(
        scene.verdict().causes[0]
            .text
            .starts_with("a and c both run")
    );
}

#[test]
fn wrong_addresses_are_corrected_on_their_host_and_lead_to_no_forced_promotion() {
    let mut scene = Scene::new("abc");
    scene.cut("a", "c");
    scene.cut("b", "c");
    scene.diagnosis("c").wrong_address = Some("b answered for a".into());
    assert_eq!(scene.codes(), ["refused"]);
    assert_eq!(scene.commands(), ["c# replctl adjust"]);
    scene.kill("a");
    scene.kill("b");
    scene.report("c").quorum = Some(false);
    assert_eq!(scene.commands(), ["c# replctl adjust"]);
}

#[test]
fn a_node_whose_address_its_peers_do_not_know_is_a_fault_while_it_is_still_connected() {
    let mut scene = Scene::new("abc");
    let [old, new] = ["127.0.0.1:7002", "127.0.0.1:7020"].map(|text| text.parse().unwrap());
    scene.diagnosis("a").peer_addresses = [("c".into(), vec![old])].into();
    scene.diagnosis("c").addresses = vec![new, old];
    assert_eq!(scene.verdict().health, Health::Ok);
    scene.diagnosis("c").addresses = vec![new];
    assert_eq!(scene.verdict().health, Health::Degraded);
    assert_eq!(scene.commands(), ["c# replctl adjust --all"]);
}

#[test]
fn a_new_node_with_an_old_config_is_created_again_before_it_is_admitted() {
    let mut scene = Scene::new("abc");
    scene.exclude("c", Ailment::NotAdmitted);
    scene.report("c").volumes[0].name = "old".into();
    let commands = scene.commands();
    assert!(matches!(&commands[..], [only] if only.contains("create --wipe")));
}

#[test]
fn each_way_out_of_the_membership_has_its_way_back() {
    for (why, command) in [
        (Ailment::NotAdmitted, "a# echo c | replctl replace c"),
        (Ailment::Dropped, "a# replctl return c"),
        (
            Ailment::FormerDisks,
            "!c# echo pbx | replctl invalidate --force",
        ),
        (
            Ailment::OtherHistory,
            "!c# echo pbx | replctl invalidate --force",
        ),
    ] {
        let mut scene = Scene::new("abc");
        scene.exclude("c", why);
        assert_eq!(scene.commands(), [command]);
    }
}

#[test]
fn a_witness_gets_only_commands_that_its_host_has() {
    let mut scene = Scene::new("abx");
    scene.diagnosis("x").witness_cluster = Some("pbx-1f".into());
    scene.exclude("x", Ailment::OtherHistory);
    let enrol = "a# replctl certs witness | ssh 127.0.0.1 repl-witness add";
    let admit = "a# echo x | replctl replace x";
    assert_eq!(
        scene.commands(),
        ["x# repl-witness remove pbx-1f", enrol, admit]
    );
    scene.kill("x");
    assert_eq!(scene.commands(), ["x# systemctl start repl-witness"]);
    scene.silence("x", SilenceKind::Refused);
    assert_eq!(scene.commands(), [enrol]);

    let mut scene = Scene::new("abw");
    scene.exclude("w", Ailment::OtherHistory);
    assert!(scene.commands()[0].contains("replctl create --wipe"));
}

#[test]
fn old_nodes_are_started_one_at_a_time_after_a_forced_promotion() {
    let mut scene = Scene::new("abx");
    for name in ["b", "x"] {
        scene.exclude(name, Ailment::LeftOut);
        scene.kill(name);
    }
    assert_eq!(scene.commands(), ["x# systemctl start repl-witness"]);
}

#[test]
fn a_command_that_can_lose_data_comes_last_and_only_if_nodes_are_gone() {
    let mut scene = Scene::new("abc");
    scene.cut("a", "b");
    scene.kill("c");
    for name in ["a", "b"] {
        scene.ails(name, Health::Down, Ailment::NoMajority, "no majority");
    }
    assert_eq!(scene.commands(), ["c# systemctl start repld@pbx"]);
    scene.kill("a");
    assert_eq!(
        scene.commands()[2..],
        ["!b# echo pbx | replctl promote --force"]
    );

    let mut pair = Scene::new("ab");
    pair.kill("a");
    pair.ails("b", Health::Down, Ailment::NoMajority, "no majority");
    assert_eq!(pair.commands()[1], "!b# echo pbx | replctl promote --force");
    pair.diagnosis("b").can_succeed_alone = true;
    let confirm = "!b# echo a | replctl confirm-stopped a && replctl promote";
    assert_eq!(pair.commands()[1], confirm);
}

#[test]
fn promote_is_advised_only_where_it_succeeds_and_nothing_else_does_it() {
    let promotes = |scene: &Scene| scene.commands().contains(&"b# replctl promote".into());
    let mut scene = Scene::new("abw");
    scene.kill("a");
    assert!(promotes(&scene));
    scene.report("b").volumes[0].disk_state = DiskState::Outdated;
    assert!(!promotes(&scene));
    let mut scene = Scene::with_failover("abw");
    scene.kill("a");
    assert!(!promotes(&scene));
}

#[test]
fn a_fault_without_a_code_is_shown_in_the_words_of_its_node() {
    let mut scene = Scene::new("abc");
    scene.ails("b", Health::Degraded, Ailment::Other, "worn; replace it");
    scene.finds("b", fault(Code::DiskFull));
    let causes = scene.verdict().causes;
    assert_eq!(causes[0].text, "b reports: worn; replace it");
    assert_eq!(causes[1].advice, [Advice::manual("b", "repair it")]);
}

#[test]
fn one_report_alone_never_advises_a_loss() {
    let mut scene = Scene::new("abc");
    scene.exclude("c", Ailment::OtherHistory);
    scene.ails(
        "a",
        Health::Degraded,
        Ailment::OtherHistory,
        "another history",
    );
    let config = scene.config.clone();
    let causes = scene.report("a").causes(&config);
    let commands: Vec<_> = causes.iter().flat_map(|c| &c.advice).collect();
    assert_eq!(commands.len(), 1);
    assert_eq!(commands[0].command.as_deref(), Some("replctl status --all"));
}

#[test]
fn a_witness_is_admitted_only_after_a_second_copy() {
    let mut scene = Scene::new("abx");
    scene.exclude("x", Ailment::NotAdmitted);
    assert_eq!(scene.commands(), ["a# echo x | replctl replace x"]);
    scene.exclude("b", Ailment::NotAdmitted);
    assert_eq!(scene.commands(), ["a# echo b | replctl replace b"]);

    // During a move from DRBD, the stopped host's disks are the way back.
    scene.peer("x", "b").membership = Some(Membership::Out);
    scene.kill("b");
    scene.finds("a", fault(Code::DrbdMove));
    assert_eq!(scene.codes(), ["drbd-move"]);

    // DRBD may have served on that host, so only the move may promote the only copy.
    (scene.report("a").role, scene.report("a").primary) = (crate::admin::Role::Secondary, None);
    let commands = scene.commands();
    assert!(!commands.concat().contains("promote"), "{commands:?}");
}

#[test]
fn a_node_that_was_created_with_other_volumes_is_created_again() {
    let mut scene = Scene::new("abc");
    scene.kill("c");
    scene.silence("c", SilenceKind::OtherVolumes);
    let command =
        "!c# systemctl stop repld@pbx && replctl create --wipe && systemctl start repld@pbx";
    assert_eq!(scene.commands(), [command]);
}

#[test]
fn each_ailment_of_a_node_is_one_cause_even_beside_the_finding_for_it() {
    for (ailment, code, has_finding) in [
        (Ailment::Failed, Code::DiskFailed, false),
        (Ailment::Failed, Code::DiskFailed, true),
        (Ailment::DisksHang, Code::DiskHangs, false),
        (Ailment::DisksHang, Code::DiskHangs, true),
        (Ailment::Conflict, Code::Conflict, false),
        (Ailment::ForeignStores, Code::WrongStore, false),
        (Ailment::WornBlocks, Code::DamagedBlocks, false),
        (Ailment::NoRoom, Code::NoRoom, false),
        (Ailment::LacksVolumes, Code::NoRoom, false),
        (Ailment::LacksVolumes, Code::StaleConfig, true),
        (Ailment::Held, Code::Held, false),
        (Ailment::RolledBack, Code::Outdated, false),
        (Ailment::Behind, Code::Outdated, false),
    ] {
        let mut scene = Scene::new("abc");
        scene.ails("b", Health::Degraded, ailment, "why");
        if has_finding {
            scene.finds("b", fault(code));
        }
        assert_eq!(scene.codes(), [code.name()], "{ailment}");
    }
}

#[test]
fn a_node_in_its_first_sync_is_not_called_a_consistent_copy() {
    let mut scene = Scene::new("abc");
    scene.resync("c", Membership::Joining);
    assert_eq!(scene.codes(), ["outdated"]);
    scene.report("c").volumes[0].disk_state = DiskState::Inconsistent;
    assert_eq!(scene.codes(), ["inconsistent"]);
}

#[test]
fn the_usable_node_with_the_newest_log_is_promoted() {
    type Change = fn(&mut Scene);
    let cases: [(Change, &str); 7] = [
        (|_| (), "c"),
        (|scene| scene.report("b").seq.durable = Some(9), "b"),
        (|scene| scene.report("b").epoch += 1, "b"),
        (|scene| scene.report("c").fenced = Some(true), "b"),
        (|scene| scene.report("c").quorum = Some(false), "b"),
        (|scene| scene.report("c").health = Health::Down, "b"),
        (|scene| scene.report("c").volumes.clear(), "b"),
    ];
    for (number, (change, host)) in cases.into_iter().enumerate() {
        let mut scene = Scene::new("abc");
        scene.kill("a");
        scene.report("b").seq.durable = Some(5);
        scene.report("c").seq.durable = Some(9);
        change(&mut scene);
        assert_eq!(
            scene.commands()[0],
            format!("{host}# replctl promote"),
            "{number}"
        );
    }
}

#[test]
fn no_promotion_counts_on_the_vote_of_a_node_whose_disk_fails_or_hangs() {
    for (code, counts) in [
        (Code::DiskFull, true),
        (Code::DiskFailed, false),
        (Code::DiskHangs, false),
    ] {
        let mut scene = Scene::new("abc");
        scene.kill("a");
        scene.finds("c", fault(code));
        assert_eq!(
            scene.commands().contains(&"b# replctl promote".into()),
            counts
        );
    }
}

#[test]
fn only_a_whole_copy_is_promoted_by_force_and_the_loss_names_only_data_nodes() {
    for (disk, host) in [
        (DiskState::Outdated, "c"),
        (DiskState::Inconsistent, "d"),
        (DiskState::Failed, "d"),
    ] {
        let mut scene = Scene::new("abcdw");
        for name in ["a", "b", "w"] {
            scene.kill(name);
        }
        for name in ["c", "d"] {
            scene.ails(name, Health::Down, Ailment::NoMajority, "no majority");
        }
        scene.report("c").volumes[0].disk_state = disk;
        let step = scene.verdict().causes.pop().unwrap().advice.remove(0);
        assert_eq!(step.host, host);
        assert!(step.loses.unwrap().ends_with("may be on a or b"));
    }
}

#[test]
fn a_fence_is_lifted_on_the_primary_or_else_on_a_data_node_with_quorum() {
    let mut scene = Scene::new("abc");
    scene.peer("a", "c").fenced = Some(true);
    assert_eq!(scene.commands(), ["a# repl-fence unfence c"]);
    scene.kill("a");
    scene.report("c").fenced = Some(true);
    scene.report("b").quorum = Some(false);
    assert!(scene.commands().contains(&"c# repl-fence unfence c".into()));
}

#[test]
fn a_notice_is_no_cause_and_a_finding_of_two_nodes_is_one() {
    let mut scene = Scene::new("abc");
    scene.finds("c", Problem::notice(Code::NotifyFailed, "lost"));
    assert_eq!(scene.verdict().health, Health::Ok);
    for name in ["a", "b"] {
        scene.finds(name, fault(Code::DamagedBlocks));
    }
    assert_eq!(scene.codes(), ["damaged-blocks"]);
}

#[test]
fn the_line_for_logs_has_each_first_step_unless_it_loses_data_or_a_node_is_only_down() {
    let rest = |change: fn(&mut Scene)| {
        let mut scene = Scene::new("abc");
        change(&mut scene);
        let verdict = scene.verdict();
        verdict
            .text
            .strip_prefix(&verdict.summary)
            .unwrap()
            .to_owned()
    };
    assert_eq!(rest(|scene| scene.kill("c")), "");
    assert_eq!(rest(|scene| scene.resync("c", Membership::Member)), "");
    assert_eq!(
        rest(|scene| scene.exclude("c", Ailment::Dropped)),
        "; c was dropped by an operator; on a, take c back: replctl return c"
    );
    assert_eq!(
        rest(|scene| scene.exclude("c", Ailment::FormerDisks)),
        "; c has the disks from before it was replaced"
    );
}

#[test]
fn the_node_that_stands_alone_is_the_one_to_connect() {
    for (one, other) in [("b", "c"), ("c", "b")] {
        let mut scene = Scene::new("abc");
        scene.cut(one, other);
        scene.peer(one, other).connection = Connection::StandAlone;
        assert_eq!(scene.codes(), ["standalone"]);
        assert_eq!(
            scene.commands(),
            [format!("{one}# replctl connect {other}")]
        );
    }
}
