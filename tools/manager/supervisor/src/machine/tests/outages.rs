//! The cause, the length and the remedy of an outage (A13).

use super::checks::check;
use super::*;

/// Returns a standby whose Primary `a` has just reported a working service.
fn watching(kind: Kind) -> Bench {
    let mut bench = Bench::standby(kind);
    (bench.report_of(0).phase, bench.report_of(0).at) = (Phase::Running, bench.seen.now);
    bench.pass(1);
    bench
}

/// Brings the service up on this host, and returns the reported outage.
fn take_over(bench: &mut Bench) -> Option<Outage> {
    bench.pass(1);
    bench.set_stopped(false);
    bench.begin_term("b");
    bench.pass(1);
    bench.pass_check();
    bench.report().outages.last().cloned()
}

fn pause(bench: &mut Bench) {
    bench.miss_renewal();
    bench.pass(1);
    bench.node().lease_left = Some(LEASE);
    bench.pass(1);
}

#[test]
fn the_cause_of_a_move_comes_from_the_last_reports_of_the_former_host() {
    fn fall_sick(bench: &mut Bench) {
        bench.report_of(0).trouble = Some("pbx has failed".to_owned());
        bench.pass(1);
    }
    let cases: [(Change, _); 10] = [
        (|b| b.set_stopped(true), "an operator stopped the service"),
        (
            |b| {
                b.plan("b", true);
                b.report_of(0).gateway = Reach::Lost;
            },
            "a lost the phones' network",
        ),
        (
            |b| b.report_of(0).phase = Phase::Stopping,
            "a stopped the service, as it does at a shutdown",
        ),
        (fall_sick, "on a, pbx has failed"),
        (
            |b| {
                fall_sick(b);
                (b.report_of(0).trouble, b.report_of(0).phase) = (None, Phase::Stopping);
            },
            "on a, pbx has failed",
        ),
        (
            |b| {
                fall_sick(b);
                b.report_of(0).trouble = None;
            },
            "a stopped answering",
        ),
        (
            |b| b.report_of(0).failure = Some("an old one".to_owned()),
            "a stopped answering",
        ),
        (
            |b| b.report_of(0).gateway = Reach::Lost,
            "a stopped answering",
        ),
        (
            |b| b.report_of(1).phase = Phase::Stopping,
            "a stopped answering",
        ),
        (|b| b.begin_term("c"), "a stopped answering"),
    ];
    for (number, (change, cause)) in cases.into_iter().enumerate() {
        let mut bench = watching(Kind::Declared);
        change(&mut bench);
        assert_eq!(take_over(&mut bench).unwrap().cause, cause, "{number}");
    }
}

#[test]
fn an_outage_counts_from_the_last_report_of_a_primary_whose_service_works() {
    let cases: &[(Change, _)] = &[
        (|_| (), 0),
        (Bench::end_term, 5),
        (|b| b.report_of(0).trouble = Some(String::new()), 5),
    ];
    assert_cases(cases, |change| {
        let mut bench = watching(Kind::Declared);
        bench.freeze(5000);
        bench.report_of(0).at = bench.seen.now;
        change(&mut bench);
        take_over(&mut bench).unwrap().length.as_secs()
    });
}

#[test]
fn the_first_start_ends_no_outage() {
    assert_eq!(take_over(&mut Bench::standby(Kind::Declared)), None);
}

#[test]
fn the_outage_of_a_command_ends_when_it_has_run_for_a_second_and_keeps_its_cause() {
    let mut bench = watching(Kind::Command);
    bench.begin_term("b");
    assert_eq!(bench.after_quiet(300), [Action::Start(4)]);
    bench.report_of(0).phase = Phase::Stopping;
    bench.pass(1000);
    assert_eq!(bench.report().outages, []);
    bench.pass(1);
    assert_eq!(bench.report().outages[0].cause, "a stopped answering");
}

#[test]
fn an_outage_has_the_cause_of_its_first_restart_and_its_largest_remedy() {
    let whole_restart: Change = |b| {
        b.set_stopped(true);
        b.pass(1);
        b.seen.service.run = Run::Stopped;
    };
    let restarted =
        |units: &[&str]| Remedy::Restarted(units.iter().map(|&unit| unit.into()).collect());
    assert_cases(
        &[
            (pause, restarted(&["pbx"])),
            (whole_restart, restarted(&[])),
        ],
        |change| {
            let mut bench = Bench::serving(Kind::Declared);
            check(&mut bench, UnitState::Failed);
            change(&mut bench);
            let outage = take_over(&mut bench).unwrap();
            assert_eq!(outage.cause, "pbx has failed");
            outage.remedy
        },
    );
}

#[test]
fn the_report_keeps_the_last_eight_outages() {
    let mut bench = Bench::serving(Kind::Declared);
    let ends = [(); 10].map(|()| {
        pause(&mut bench);
        bench.seen.now
    });
    let kept = bench.report().outages.iter().map(|outage| outage.ended);
    assert_eq!(Vec::from_iter(kept), ends[2..]);
}

#[test]
fn outages_that_end_together_get_different_milliseconds() {
    let mut bench = Bench::serving(Kind::Declared);
    for invocation in ["1", "2"] {
        let units = ["db", "pbx"].map(|name| Unit {
            name: name.to_owned(),
            state: UnitState::Active,
            invocation: invocation.to_owned(),
            is_essential: true,
        });
        bench.seen.service.check = Some(Check {
            units: Some(units.into()),
            ..Check::default()
        });
        bench.pass(1);
    }
    let outages = &bench.report().outages;
    assert_eq!(outages[1].ended, outages[0].ended.after(ms(1)));
}
