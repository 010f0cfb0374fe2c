//! The report to the peers, and the log.

use super::*;

#[test]
fn a_host_is_ready_only_without_a_fault_that_would_keep_the_service_from_running() {
    let cases: &[(Change, _)] = &[
        (|_| (), Some(3)),
        (|b| b.node().is_ready = false, None),
        (|b| b.seen.shuts_down = true, None),
        (|b| b.seen.service.has_obstacle = true, None),
        (|b| b.seen.service.link_fault = Some(String::new()), None),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::standby(Kind::Declared);
        change(&mut bench);
        bench.pass(1);
        bench.report().ready_in_epoch
    });
}

#[test]
fn a_move_is_accepted_only_with_a_status_and_without_an_open_request() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.seen.node = None, false),
        (|b| b.seen.is_promoting = true, false),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::standby(Kind::Command);
        bench.plan("c", false);
        change(&mut bench);
        bench.pass(1);
        bench.report().accepts_move
    });
}

#[test]
fn a_failure_is_cleared_only_by_a_primary_whose_service_works() {
    let stopped: Change = |b| b.report_of(0).phase = Phase::Stopped;
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (stopped, false),
        (|b| b.report_of(0).trouble = Some(String::new()), false),
        (|b| b.node().primary = None, false),
        (|b| b.seen.is_demoting = true, false),
    ];
    let is_cleared = |kind, change: Change| {
        let mut bench = Bench::serving(kind);
        bench.fail();
        bench.pass(1);
        bench.begin_term("a");
        bench.report_of(0).phase = Phase::Running;
        change(&mut bench);
        bench.pass(7000);
        bench.report().failure.is_none()
    };
    assert_cases(cases, |change| is_cleared(Kind::Declared, change));
    assert!(
        is_cleared(Kind::Command, stopped),
        "a failed command would have ended the term"
    );
}

#[test]
fn a_new_run_on_this_host_clears_a_failure_unless_it_is_silenced() {
    assert_cases(&[(|_| (), true), (Bench::miss_renewal, false)], |change| {
        let mut bench = Bench::serving(Kind::Declared);
        bench.node().peers.clear();
        bench.fail();
        bench.pass(5001);
        bench.pass_check();
        change(&mut bench);
        bench.pass(8000);
        bench.report().failure.is_none()
    });
}

#[test]
fn a_retry_is_announced_only_while_this_host_will_make_it() {
    let cases: &[(Change, _)] = &[
        (|_| (), Some(ms(5000))),
        (|b| b.report_of(0).phase = Phase::Running, Some(ms(5000))),
        (
            |b| {
                b.pass(6000);
            },
            Some(ms(5000)),
        ),
        (|b| b.seen.shuts_down = true, None),
        (|b| b.set_maintenance(true), None),
        (|b| b.set_stopped(true), None),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::serving(Kind::Declared);
        (bench.report_of(0).has_failed, bench.report_of(1).has_failed) = (true, true);
        bench.fail();
        bench.pass(1);
        change(&mut bench);
        bench.pass(10);
        assert!(bench.report().has_failed);
        bench.report().retry_pause
    });
}

#[test]
fn each_event_is_logged_once() {
    let events: [(Change, _); 7] = [
        (|b| b.set_maintenance(true), "maintenance is on"),
        (|b| b.set_maintenance(false), "maintenance is off"),
        (Bench::reserve, "under a reservation"),
        (|b| b.set_stopped(true), "has stopped the service"),
        (|b| b.set_stopped(false), "has started the service"),
        (|b| b.node().rewinds = true, "is being rewound"),
        (|b| b.seen.shuts_down = true, "shutting down"),
    ];
    let mut bench = Bench::serving(Kind::Declared);
    for (event, text) in events {
        assert_eq!(bench.logged(text), 0, "{text}");
        event(&mut bench);
        bench.pass(10);
        assert_eq!(bench.logged(text), 1, "{text}");
    }
}

#[test]
fn the_log_says_why_the_lease_no_longer_permits_the_service() {
    let cases: [(_, Change, _); 5] = [
        (
            Kind::Declared,
            Bench::miss_renewal,
            "not renewed: silencing",
        ),
        (
            Kind::Declared,
            Bench::end_term,
            "no longer Primary: silencing",
        ),
        (
            Kind::Declared,
            |b| b.seen.node = None,
            "repld does not answer",
        ),
        (
            Kind::Declared,
            |b| {
                b.reserve();
                b.end_term();
            },
            "reservation is ending",
        ),
        (Kind::Command, Bench::end_term, "not renewed, or"),
    ];
    for (kind, change, text) in cases {
        let mut bench = Bench::serving(kind);
        change(&mut bench);
        bench.pass(5000);
        assert_eq!(bench.logged(text), 1, "{text}");
    }
}
