//! Starts that must wait, the operator's orders, and a service that ends by itself (A1).

use super::*;

#[test]
fn a_primary_starts_the_service_only_when_nothing_holds_it_back() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (Bench::miss_renewal, false),
        (|b| b.node().rewinds = true, false),
        (|b| b.seen.awaits_orders = true, false),
        (|b| b.set_maintenance(true), false),
        (|b| b.set_stopped(true), false),
        (|b| b.seen.service.cleanup = Cleanup::Flushes, false),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::standby(Kind::Declared);
        bench.begin_term("b");
        change(&mut bench);
        bench.pass(1000) == [Action::Start(4)]
    });
}

#[test]
fn a_failed_command_rests_for_30_s_even_if_somebody_else_promotes_the_node() {
    let mut bench = Bench::serving(Kind::Command);
    bench.fail();
    bench.pass(1);
    bench.begin_term("a");
    bench.pass(999);
    bench.begin_term("b");
    assert_eq!(bench.after_quiet(29_000), [Action::Start(6)]);
}

#[test]
fn maintenance_completes_an_open_promotion_but_not_one_that_has_failed() {
    for is_open in [true, false] {
        let mut bench = Bench::standby(Kind::Command);
        bench.end_term();
        assert_eq!(bench.leases_until_promotion(), Some(0));
        bench.set_maintenance(true);
        bench.seen.is_promoting = is_open;
        assert_eq!(bench.pass(1000), []);
        bench.begin_term("b");
        assert_eq!(bench.pass(1000) == [Action::Start(4)], is_open);
    }
}

#[test]
fn an_order_stops_and_starts_the_service_without_a_demotion() {
    let mut bench = Bench::serving(Kind::Declared);
    bench.set_stopped(true);
    assert_eq!(stop_reason(&bench.pass(1)), Some(Reason::Order));
    assert_eq!(bench.machine.orders(), bench.seen.orders);
    bench.seen.service.run = Run::Stopped;
    assert_eq!(bench.pass(1000), []);
    bench.set_stopped(false);
    assert_eq!(bench.pass(1), [Action::Start(4)]);
}

#[test]
fn maintenance_excuses_only_an_inactive_unit_that_is_still_wanted() {
    for (kind, run, in_maintenance, failures) in [
        (Kind::Unit, Run::Started, true, 0),
        (Kind::Unit, Run::Started, false, 1),
        (Kind::Unit, Run::Stopped, true, 1),
        (Kind::Command, Run::Started, true, 1),
    ] {
        let mut bench = Bench::serving(kind);
        bench.set_maintenance(in_maintenance);
        bench.fail();
        bench.seen.service.run = run;
        assert!(!bench.pass(10).contains(&Action::Demote));
        assert_eq!(bench.report().failures, failures, "{kind:?} {run:?}");
    }
}

#[test]
fn an_inactive_unit_shows_as_stopped_until_the_driver_no_longer_reports_it() {
    for (shuts_down, phases) in [
        (false, [Phase::Stopped, Phase::Running]),
        (true, [Phase::Stopping; 2]),
    ] {
        let mut bench = Bench::serving(Kind::Unit);
        bench.set_maintenance(true);
        bench.fail();
        (bench.seen.service.run, bench.seen.shuts_down) = (Run::Started, shuts_down);
        let shown = [3000, 1].map(|count_ms| {
            bench.pass(count_ms);
            bench.report().phase
        });
        assert_eq!(shown, phases);
    }
}

#[test]
fn a_failed_start_is_a_failure_and_the_log_tells_it_from_an_end() {
    for (had_started, text) in [(true, "has ended"), (false, "cannot be started")] {
        let mut bench = Bench::serving(Kind::Declared);
        bench.fail();
        bench.seen.service.end.as_mut().unwrap().had_started = had_started;
        bench.pass(1);
        assert_eq!((bench.report().failures, bench.logged(text)), (1, 1));
    }
}
