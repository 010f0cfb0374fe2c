//! A host whose last run has failed (A21).

use super::networks::first_move;
use super::*;

/// Starts the service that `a` has had, by a failover or by an operator's move.
fn take_over(bench: &mut Bench, is_planned: bool) {
    bench.report_of(0).phase = Phase::Running;
    if is_planned {
        bench.plan("b", false);
    }
    bench.pass(1);
    bench.report_of(0).phase = Phase::Stopped;
    bench.begin_term("b");
    bench.pass(301);
    bench.pass_check();
    bench.pass(1001);
    bench.seen.service.can_count = true;
}

/// Returns a Primary that fails the phones again. Of its peers, only `a` is known to be clear.
fn failing(is_planned: bool) -> Bench {
    let mut bench = Bench::standby(Kind::Declared);
    take_over(&mut bench, is_planned);
    bench.seen.standing = Standing::FailsAgain;
    bench.report_of(0).standing = Some(Standing::Clear);
    bench
}

fn hands_over(bench: &mut Bench) -> bool {
    let action = first_move(bench, 30, Ok(0)).map(|(_, action)| action);
    action
        .inspect(|own| assert_eq!(*own, Action::MoveWhenIdle("a".into())))
        .is_some()
}

/// Completes a move to `a`, where the service then works for this long.
fn leave(bench: &mut Bench, seconds: u64) {
    bench.plan("a", true);
    bench.seen.service.count = Some(Ok(0));
    assert_eq!(stop_reason(&bench.pass(1)), Some(Reason::Move));
    (bench.seen.service.run, bench.seen.service.can_count) = (Run::Stopped, false);
    bench.begin_term("a");
    bench.report_of(0).phase = Phase::Running;
    bench.pass(seconds * 1000);
}

#[test]
fn only_a_repeated_failure_moves_the_service_and_only_to_a_sound_host() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.seen.standing = Standing::LackedPhonePort, false),
        (|b| b.report_of(0).standing = Some(Standing::Failed), false),
        (|b| b.report_of(0).standing = None, false),
        (|b| b.report_of(0).handicap = 1, true),
        (|b| b.report_of(0).handicap = 2, false),
        (|b| b.report_of(0).has_failed = true, false),
        (|b| b.report_of(0).gateway = Reach::Silent, false),
        (|b| b.node().peers[0].is_heir = false, false),
        (|b| b.seen.service.can_count = false, false),
        (|b| b.set_maintenance(true), false),
    ];
    assert_cases(cases, |change| {
        let mut bench = failing(false);
        change(&mut bench);
        hands_over(&mut bench)
    });
}

#[test]
fn a_call_or_an_unknown_count_holds_the_hand_over_back_despite_the_limit_for_networks() {
    for calls in [Ok(1), Err("it hangs".to_owned())] {
        let mut bench = failing(false);
        bench.seen.network_move_wait = Some(ms(0));
        assert_eq!(first_move(&mut bench, 600, calls), None);
        assert!(hands_over(&mut bench));
        // A call may have begun before the last count.
        assert_eq!(first_move(&mut bench, 12, Ok(0)).unwrap().0, 9);
    }
}

#[test]
fn a_service_that_comes_back_stays_unless_it_has_worked_elsewhere_for_ten_minutes() {
    for (seconds, moves_again) in [(1, false), (599, false), (601, true)] {
        let mut bench = failing(false);
        assert!(hands_over(&mut bench));
        leave(&mut bench, seconds);
        take_over(&mut bench, false);
        assert_eq!(hands_over(&mut bench), moves_again, "{seconds}");
    }
}

#[test]
fn an_operators_move_stands_through_an_update_and_does_not_use_up_the_hand_over() {
    let mut bench = failing(true);
    assert!(!hands_over(&mut bench));
    bench.machine = Supervisor::new(settings(Kind::Declared), bench.machine.memory());
    assert!(!hands_over(&mut bench));
    leave(&mut bench, 1);
    take_over(&mut bench, false);
    assert!(hands_over(&mut bench));
}

#[test]
fn a_failed_host_goes_last_unless_it_has_newer_data_or_the_other_cannot_start() {
    let cases: &[(Change, _)] = &[
        (|b| b.seen.standing = Standing::Clear, 0),
        (|_| (), 1),
        (|b| b.report_of(1).handicap = 1, 1),
        (|b| b.report_of(1).handicap = 2, 0),
        (
            |b| b.report_of(1).standing = Some(Standing::LackedPhonePort),
            0,
        ),
        (|b| b.node().peers[1].durable_seq = Some(8), 0),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::standby(Kind::Declared);
        bench.end_term();
        (bench.seen.gateway, bench.seen.standing) = (Reach::Steady, Standing::Failed);
        change(&mut bench);
        bench.leases_until_promotion().unwrap()
    });
}
