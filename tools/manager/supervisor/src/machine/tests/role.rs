//! Requests for promotion and demotion, and the report of an exit (A6 to A8).

use super::*;

/// Returns a standby that has just requested promotion. The state of the former Primary is unknown.
fn promoting(kind: Kind) -> Bench {
    let mut bench = Bench::standby(kind);
    bench.end_term();
    bench.node().peers[0].report = None;
    assert_eq!(bench.pass(1), [Action::Promote(ms(60_000) + 3 * LEASE)]);
    bench
}

#[test]
fn a_request_is_repeated_only_when_it_has_ended_and_half_a_second_has_passed() {
    let mut bench = promoting(Kind::Command);
    bench.seen.is_promoting = false;
    assert!(matches!(bench.after_quiet(499)[..], [Action::Promote(_)]));
    assert_eq!(bench.pass(1000), []);
    (bench.seen.shuts_down, bench.seen.is_demoting) = (true, true);
    assert!(!bench.pass(1000).contains(&Action::Demote));
    bench.seen.is_demoting = false;
    let demotes = [1, 499, 1].map(|count_ms| bench.pass(count_ms).contains(&Action::Demote));
    assert_eq!(demotes, [true, false, true]);
}

#[test]
fn a_request_is_withdrawn_only_if_another_host_may_have_calls() {
    let rival: Change =
        |b| (b.node().primary, b.node().lease_left) = (Some("a".to_owned()), Some(LEASE));
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.node().primary = None, false),
        (|b| b.node().lease_left = Some(ms(0)), false),
        (|b| b.plan("b", true), false),
        (
            |b| {
                b.begin_term("b");
                b.seen.is_promoting = true;
            },
            false,
        ),
        (|b| b.seen.service.run = Run::Stopping, false),
        (|b| b.seen.is_promoting = false, false),
    ];
    let withdraws = |kind, change: Change| {
        let mut bench = promoting(kind);
        rival(&mut bench);
        change(&mut bench);
        let demotes = bench.pass(1).contains(&Action::Demote);
        assert_eq!(bench.logged("withdrawing"), usize::from(demotes));
        demotes
    };
    assert_cases(cases, |change| withdraws(Kind::Declared, change));
    assert!(!withdraws(Kind::Command, |_| ()));
}

#[test]
fn a_standby_waits_only_after_a_gap_since_the_last_heartbeat_of_a_host_with_a_service() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.node().primary = Some("a".to_owned()), true),
        (|b| b.node().lease_left = Some(LEASE), true),
        (|b| b.node().contact = Some(ms(1500)), false),
        (|b| b.node().contact = None, false),
        (
            |b| (b.report_of(0).phase, b.report_of(1).phase) = (Phase::Stopped, Phase::Running),
            false,
        ),
    ];
    let waits = |kind, change: Change| {
        let mut bench = Bench::standby(kind);
        bench.freeze(1498);
        bench.end_term();
        (bench.node().contact, bench.report_of(0).phase) = (Some(ms(1498)), Phase::Running);
        change(&mut bench);
        bench.node().has_quorum = false;
        bench.pass(1);
        bench.end_term();
        bench.node().has_quorum = true;
        bench.pass(1).is_empty()
    };
    assert_cases(cases, |change| waits(Kind::Declared, change));
    assert!(!waits(Kind::Command, |_| ()));
}

#[test]
fn a_node_takes_its_role_back_also_in_maintenance_but_only_if_it_can_and_must() {
    let cases: &[(Change, _)] = &[
        (|_| (), Some(0)),
        (|b| b.node().is_electable = false, None),
        (|b| b.node().is_primary = true, None),
        (
            |b| {
                b.seen.reservation = Some(Reservation {
                    epoch: 4,
                    until: b.seen.now,
                })
            },
            None,
        ),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::serving(Kind::Declared);
        bench.set_maintenance(true);
        bench.end_term();
        bench.seen.exited_epoch = Some(4);
        change(&mut bench);
        bench.leases_until_promotion()
    });
}

#[test]
fn exits_that_are_30_s_apart_cost_no_priority() {
    let mut bench = Bench::serving(Kind::Declared);
    for _ in 0..6 {
        bench.end_term();
        bench.seen.exited_epoch = Some(bench.node().epoch);
        assert!(matches!(bench.pass(1)[..], [Action::Promote(_)]));
        bench.seen.is_promoting = false;
        assert!(matches!(bench.after_quiet(499)[..], [Action::Promote(_)]));
        bench.begin_term("b");
        bench.freeze(29_498);
        bench.pass(1);
    }
}

#[test]
fn the_target_of_a_move_goes_first_even_if_its_command_has_just_failed() {
    let mut bench = Bench::serving(Kind::Command);
    bench.fail();
    bench.pass(1);
    bench.end_term();
    bench.plan("b", true);
    assert_eq!(bench.leases_until_promotion(), Some(0));
}

#[test]
fn a_node_that_gives_up_its_role_waits_its_turn_from_the_end_of_the_demotion() {
    let mut bench = Bench::serving(Kind::Command);
    bench.fail();
    bench.end_term();
    bench.seen.is_demoting = true;
    bench.pass(3000);
    bench.seen.is_demoting = false;
    assert_eq!(bench.leases_until_promotion(), Some(2 + 5));
}

#[test]
fn an_exit_is_reported_only_for_the_own_running_lease_and_once_the_addresses_are_gone() {
    let flushes: Change = |b| b.seen.service.cleanup = Cleanup::Flushes;
    let cases: &[(Change, _)] = &[
        (|b| b.freeze(998), true),
        (|b| b.freeze(999), false),
        (|b| b.seen.exited_epoch = Some(3), false),
        (Bench::reserve, false),
        (flushes, false),
        (
            |b| {
                b.end_term();
                b.seen.exited_epoch = None;
                b.pass(1);
                b.seen.exited_epoch = Some(4);
            },
            true,
        ),
    ];
    let reports = |kind, change: Change| {
        let mut bench = Bench::serving(kind);
        bench.seen.exited_epoch = Some(4);
        change(&mut bench);
        (bench.seen.node, bench.seen.service.run) = (None, Run::Stopped);
        bench.pass(1).contains(&Action::ReportExit(4))
    };
    assert_cases(cases, |change| reports(Kind::Declared, change));
    assert!(
        reports(Kind::Command, flushes),
        "a command has no addresses"
    );
}

#[test]
fn a_demotion_follows_a_restart_in_place() {
    let mut bench = Bench::serving(Kind::Command);
    bench.reserve();
    bench.fail();
    assert!(!bench.pass(4749).contains(&Action::Demote));
    assert_eq!(bench.pass(1), [Action::Demote]);
}

#[test]
fn a_shutdown_waits_for_the_clean_up_unless_that_hangs_and_is_final() {
    let mut bench = Bench::standby(Kind::Declared);
    (bench.seen.shuts_down, bench.seen.service.cleanup) = (true, Cleanup::Removes);
    assert_eq!(bench.pass(1000), [Action::FailWaitingDevices]);
    assert!(!bench.machine.has_ended());
    bench.seen.service.cleanup = Cleanup::Hangs;
    bench.pass(1);
    assert!(bench.pass(10).is_empty() && bench.machine.has_ended());
}

#[test]
fn a_standby_without_contact_waits_even_if_a_longer_lease_hides_the_time_of_the_last_heartbeat() {
    let mut bench = Bench::standby(Kind::Declared);
    (bench.node().lease_left, bench.report_of(0).phase) = (Some(5 * LEASE), Phase::Running);
    bench.pass(1);
    bench.end_term();
    bench.node().contact = Some(ms(0));
    assert_eq!(bench.leases_until_promotion(), None);
}
