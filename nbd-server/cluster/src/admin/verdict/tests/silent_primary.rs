//! Judgements from the other nodes' reports, while the Primary serves but cannot be asked.

use super::*;

fn silent(names: &str) -> Scene {
    let mut scene = Scene::new(names);
    scene.silence("a", SilenceKind::NoAnswer);
    scene
}

#[test]
fn each_node_s_own_report_decides_whether_another_may_stop() {
    assert_eq!(silent("abc").verdict().may_stop, ["b", "c"]);
    let faults: [fn(&mut Scene); 8] = [
        |scene| scene.cut("a", "c"),
        |scene| scene.peer("c", "a").connection = Connection::StandAlone,
        |scene| scene.peer("c", "a").replication = Replication::SyncTarget,
        |scene| scene.report("c").membership = Some(Membership::Joining),
        |scene| scene.report("c").volumes[0].disk_state = DiskState::Outdated,
        |scene| scene.finds("c", fault(Code::DiskHangs)),
        |scene| scene.finds("c", fault(Code::DiskFailed)),
        |scene| {
            let volumes = &mut scene.report("c").volumes;
            volumes.push(volumes[0].clone());
            volumes[1].disk_state = DiskState::Inconsistent;
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut scene = silent("abc");
        fault(&mut scene);
        let verdict = scene.verdict();
        assert_eq!(
            (verdict.serves.as_deref(), verdict.may_fail),
            (Some("a"), Some(0)),
            "{number}"
        );
        assert_eq!(verdict.may_stop, ["c"], "{number}");
    }
}

#[test]
fn a_second_silent_node_neither_counts_nor_may_stop() {
    for names in ["abc", "abw", "abx"] {
        let mut scene = silent(names);
        scene.silence(&names[2..], SilenceKind::NoAnswer);
        let verdict = scene.verdict();
        assert_eq!(
            (verdict.may_fail, verdict.may_stop),
            (Some(0), Vec::new()),
            "{names}"
        );
    }
}

#[test]
fn the_silent_primary_may_stop_only_for_a_successor_without_a_fence() {
    for (fenced, may_stop) in [(false, true), (true, false)] {
        let mut scene = silent("abw");
        scene.report("b").fenced = Some(fenced);
        assert_eq!(scene.verdict().stop_of("a").is_allowed(), may_stop);
    }
}

#[test]
fn a_follower_knows_of_a_voter_that_the_config_file_lacks() {
    let mut scene = silent("abc");
    scene.report("b").unlisted_nodes.push(UnlistedNode {
        name: "d".into(),
        votes: true,
        holds_data: true,
    });
    let verdict = scene.verdict();
    assert_eq!((verdict.may_fail, verdict.may_stop), (Some(0), Vec::new()));
}

#[test]
fn a_stalled_former_primary_does_not_hide_its_silent_successor() {
    for (epoch, serves) in [(2, Some("a")), (3, None)] {
        let mut scene = silent("abc");
        let old = scene.report("b");
        (old.role, old.epoch, old.primary) = (Role::Primary, epoch, Some("b".into()));
        old.suspended = Suspended::Quorum;
        assert_eq!(scene.verdict().serves.as_deref(), serves);
    }
}

#[test]
fn a_failover_holds_up_a_stop_only_if_no_node_can_take_over_without_that_host() {
    for (names, must_wait) in [("abc", true), ("abcde", false)] {
        let mut scene = Scene::with_failover(names);
        scene.kill("a");
        let stop = scene.verdict().stop_of("b");
        assert_eq!(matches!(stop, Stopping::NotYet(_)), must_wait, "{names}");
    }
}
