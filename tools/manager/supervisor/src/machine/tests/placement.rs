//! The choice of a host.

use super::*;

fn leases(kind: Kind, change: Change) -> Option<u32> {
    let mut bench = Bench::standby(kind);
    bench.end_term();
    change(&mut bench);
    bench.leases_until_promotion()
}

#[test]
fn the_longest_log_goes_first_then_the_first_name_and_the_former_primary_last() {
    let cases: [(Change, _); 11] = [
        (|_| (), Some(0)),
        (|b| b.node().peers[0].durable_seq = Some(20), Some(0)),
        (|b| b.node().peers[1].durable_seq = Some(10), Some(1)),
        (
            |b| {
                b.node().peers[1] = Peer {
                    durable_seq: Some(10),
                    ..Peer::default()
                }
            },
            Some(0),
        ),
        (|b| b.node().primary = Some("c".to_owned()), Some(1)),
        (|b| b.node().lease_left = Some(ms(1)), None),
        (|b| b.node().lease_left = None, None),
        (|b| b.node().is_up_to_date = false, None),
        (|b| b.node().is_electable = false, None),
        (|b| b.node().peer_restarts = true, None),
        (|b| b.seen.awaits_orders = true, None),
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        assert_eq!(
            [Kind::Unit, Kind::Declared].map(|kind| leases(kind, change)),
            [expected; 2],
            "{number}"
        );
    }
}

#[test]
fn a_node_waits_five_more_leases_after_its_command_has_failed() {
    let mut bench = Bench::serving(Kind::Command);
    bench.fail();
    assert!(bench.pass(1).contains(&Action::Demote));
    bench.end_term();
    assert_eq!(bench.leases_until_promotion(), Some(2 + 5));
}

#[test]
fn the_preferred_host_goes_first_only_if_nothing_speaks_against_it() {
    let cases: [(Change, _); 10] = [
        (|_| (), 1),
        (|b| b.report_of(1).handicap = 1, 0),
        (|b| (b.report_of(1).handicap, b.seen.handicap) = (1, 2), 1),
        (
            |b| (b.node().peers[1].durable_seq, b.seen.handicap) = (Some(8), 2),
            0,
        ),
        (|b| b.node().peers[1].is_candidate = false, 0),
        (|b| b.node().peers[1].durable_seq = Some(8), 0),
        (|b| b.report_of(1).gateway = Reach::Silent, 0),
        (|b| b.report_of(1).has_failed = true, 0),
        (
            |b| (b.report_of(1).has_failed, b.seen.gateway) = (true, Reach::Silent),
            1,
        ),
        (|b| b.seen.service.has_obstacle = true, 2),
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let mut bench = Bench::standby(Kind::Declared);
        bench.machine.settings.prefer = Some("c".to_owned());
        bench.end_term();
        change(&mut bench);
        assert_eq!(bench.leases_until_promotion(), Some(expected), "{number}");
    }
}

#[test]
fn a_standby_that_was_cut_off_too_withdraws_and_gives_the_primary_two_leases() {
    let mut bench = Bench::standby(Kind::Declared);
    bench.end_term();
    bench.node().peers[0].report = None;
    assert_eq!(bench.leases_until_promotion(), Some(0));
    bench.node().contact = Some(ms(0));
    assert!(bench.pass(1).contains(&Action::Demote));
    bench.seen.is_promoting = false;
    for (contact_ms, leases) in [(0, None), (1999, None), (2000, Some(0))] {
        bench.node().contact = Some(ms(contact_ms));
        assert_eq!(bench.leases_until_promotion(), leases);
    }
}

#[test]
fn only_a_lasting_loss_of_the_network_moves_the_service_and_only_to_a_host_that_has_it() {
    use Reach::{Lost, Silent, Steady, Unknown};
    for (own, has_link, other, is_heir, after_s) in [
        (Lost, true, Steady, true, Some(10)),
        (Unknown, false, Unknown, true, Some(15)),
        (Silent, true, Steady, true, None),
        (Lost, true, Unknown, true, None),
        (Lost, false, Lost, true, None),
        (Lost, false, Steady, false, None),
    ] {
        let mut bench = Bench::serving(Kind::Declared);
        bench.node().peers.truncate(1);
        (bench.seen.gateway, bench.report_of(0).gateway) = (own, other);
        bench.node().peers[0].is_heir = is_heir;
        bench.seen.service.link_fault = (!has_link).then(String::new);
        assert_eq!(
            (0..20).find(|_| bench.pass(1000) == [Action::MoveTo("a".to_owned())]),
            after_s
        );
    }
}

#[test]
fn a_failed_service_moves_only_to_a_host_that_is_better_off() {
    let cases: [(Change, _); 5] = [
        (|_| (), true),
        (|b| b.node().peers[0].is_heir = false, false),
        (|b| b.report_of(0).has_failed = true, false),
        (|b| b.report_of(0).gateway = Reach::Lost, false),
        (
            |b| (b.report_of(0).gateway, b.seen.gateway) = (Reach::Lost, Reach::Lost),
            true,
        ),
    ];
    for (change, moves) in cases {
        let mut bench = Bench::serving(Kind::Declared);
        bench.node().peers.truncate(1);
        change(&mut bench);
        bench.fail();
        let next = if moves {
            Action::Demote
        } else {
            Action::Start(4)
        };
        assert_eq!(bench.pass(5001)[1..], [next]);
    }
}

#[test]
fn a_node_waits_for_the_target_of_a_move_only_while_that_can_take_over() {
    let mut bench = Bench::standby(Kind::Unit);
    bench.end_term();
    for to in ["a", "c"] {
        bench.plan(to, false);
        assert_eq!(bench.leases_until_promotion(), None);
    }
    assert_eq!(bench.leases_until_promotion(), Some(0));
    let lost: Change = |b| {
        b.plan("c", false);
        b.node().peers[1].is_connected = false;
    };
    let behind: Change = |b| {
        b.plan("b", false);
        (b.node().is_up_to_date, b.node().durable_seq) = (false, Some(8));
    };
    assert_eq!(
        [lost, behind].map(|change| leases(Kind::Unit, change)),
        [Some(0); 2]
    );
}

#[test]
fn the_primary_gives_up_the_service_only_for_a_begun_move_of_its_own_term() {
    for (has_begun, epoch, stops) in [(false, 4, false), (true, 5, false), (true, 4, true)] {
        let mut bench = Bench::serving(Kind::Unit);
        bench.plan("a", has_begun);
        bench.node().epoch = epoch;
        assert_eq!(
            matches!(
                bench.pass(1)[..],
                [Action::Stop {
                    reason: Reason::Move,
                    ..
                }]
            ),
            stops
        );
    }
}

#[test]
fn the_new_host_reports_a_move_with_its_cause_and_length() {
    let cases: [(Change, _); 2] = [
        (|_| (), "a stopped answering"),
        (|b| b.plan("b", false), "a planned move"),
    ];
    for (change, cause) in cases {
        let mut bench = Bench::standby(Kind::Declared);
        (bench.report_of(0).phase, bench.report_of(0).at) = (Phase::Running, bench.seen.now);
        change(&mut bench);
        bench.pass(2000);
        bench.begin_term("b");
        bench.pass(999);
        bench.pass_check();
        let remedy = Remedy::MovedFrom("a".to_owned());
        let outage = Outage {
            ended: bench.seen.now,
            length: ms(3000),
            remedy,
            cause: cause.to_owned(),
            is_planned: cause == "a planned move",
        };
        assert_eq!(bench.machine.report().outages, [outage]);
    }
}

#[test]
fn no_promotion_is_requested_without_a_majority_in_maintenance_or_during_a_stop_or_restart() {
    let cases: &[(Change, _)] = &[
        (|b| b.node().has_quorum = false, None),
        (|b| b.set_maintenance(true), None),
        (|b| b.seen.service.run = Run::Stopping, None),
        (Bench::reserve, Some(4)),
    ];
    assert_cases(cases, |change| leases(Kind::Unit, change));
}

#[test]
fn the_wait_for_a_target_does_not_count_while_this_node_is_primary() {
    let mut bench = Bench::standby(Kind::Unit);
    bench.begin_term("b");
    bench.node().lease_left = Some(ms(0));
    bench.plan("c", false);
    bench.pass(5000);
    bench.end_term();
    assert_eq!(bench.leases_until_promotion(), None);
}

#[test]
fn a_lost_gateway_moves_only_a_declared_service_that_has_a_lease_and_no_order() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (Bench::miss_renewal, false),
        (|b| b.seen.shuts_down = true, false),
        (|b| b.set_maintenance(true), false),
        (|b| b.set_stopped(true), false),
    ];
    let moves = |kind, change: Change| {
        let mut bench = Bench::serving(kind);
        bench.seen.gateway = Reach::Lost;
        change(&mut bench);
        bench.pass(10_001).contains(&Action::MoveTo("a".to_owned()))
    };
    assert_cases(cases, |change| moves(Kind::Declared, change));
    assert!(!moves(Kind::Command, |_| ()));
}

#[test]
fn a_missing_address_moves_only_a_service_that_should_have_it() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.seen.service.run = Run::Starting, false),
        (
            |b| {
                b.begin_term("b");
                b.node().write_leases.clear();
            },
            false,
        ),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::serving(Kind::Declared);
        bench.seen.service.address_fault = Some(String::new());
        change(&mut bench);
        bench.after_quiet(15_000) == [Action::MoveTo("a".to_owned())]
    });
}

#[test]
fn a_better_host_does_not_interrupt_a_retry_that_has_begun() {
    let mut bench = Bench::serving(Kind::Declared);
    let peers = std::mem::take(&mut bench.node().peers);
    bench.fail();
    assert!(bench.pass(5001).contains(&Action::Start(4)));
    bench.node().peers = peers;
    assert_eq!(bench.pass(1000), []);
}

#[test]
fn a_peer_that_reports_no_fitness_goes_first_only_for_a_unit_or_command() {
    let older: Change = |b| {
        let peer = &mut b.node().peers[1];
        (peer.report, peer.is_candidate, peer.durable_seq) = (None, false, Some(10));
    };
    assert_eq!(
        [Kind::Unit, Kind::Declared].map(|kind| leases(kind, older)),
        [Some(1), Some(0)]
    );
}
