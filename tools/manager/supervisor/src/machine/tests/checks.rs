//! The consequences of a check (A9, A11). `health/tests.rs` has the choice of the remedy.

use super::*;

/// Completes a check that finds the only unit in this state.
pub(super) fn check(bench: &mut Bench, state: UnitState) -> Vec<Action> {
    let unit = Unit {
        name: "pbx".to_owned(),
        state,
        invocation: String::new(),
        is_essential: true,
    };
    bench.seen.service.check = Some(Check {
        at: bench.seen.now,
        units: Some(vec![unit]),
        ..Check::default()
    });
    bench.pass(1)
}

#[test]
fn nothing_is_restarted_in_maintenance_or_while_a_prerequisite_is_missing() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.set_maintenance(true), false),
        (|b| b.node().io_waits = true, false),
        (Bench::reserve, false),
        (Bench::miss_renewal, false),
        (|b| b.seen.service.link_fault = Some(String::new()), false),
        (
            |b| b.seen.service.address_fault = Some(String::new()),
            false,
        ),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::serving(Kind::Declared);
        change(&mut bench);
        let actions = check(&mut bench, UnitState::Failed);
        assert!(bench.report().trouble.is_some());
        actions == [Action::Restart(vec!["pbx".to_owned()])]
    });
}

#[test]
fn the_end_of_maintenance_starts_a_stopped_unit_at_once() {
    let cases: &[(Change, _)] = &[
        (
            |b| {
                b.set_maintenance(true);
                b.pass(1);
                b.set_maintenance(false);
            },
            true,
        ),
        (|b| b.set_stopped(false), false),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::serving(Kind::Declared);
        change(&mut bench);
        !check(&mut bench, UnitState::Stopped).is_empty()
    });
}

#[test]
fn a_service_is_starting_until_a_check_passes_and_a_command_needs_none() {
    let mut bench = Bench::standby(Kind::Declared);
    bench.begin_term("b");
    bench.pass(2000);
    assert_eq!(bench.report().phase, Phase::Starting);
    assert_eq!(bench.report().trouble.as_deref(), Some("it is starting"));
    bench.pass_check();
    assert_eq!(bench.logged("the service is up"), 1);
    assert_eq!(Bench::serving(Kind::Command).report().trouble, None);
}

#[test]
fn only_a_service_that_does_not_work_gets_the_short_stop() {
    let cases: &[(Change, _)] = &[
        (|_| (), false),
        (Bench::fail, true),
        (
            |b| {
                check(b, UnitState::Stopped);
            },
            true,
        ),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::serving(Kind::Declared);
        change(&mut bench);
        bench.set_stopped(true);
        matches!(bench.pass(1)[..], [Action::Stop { is_sick: true, .. }])
    });
}

/// Returns a service whose probe has never passed.
fn unproven() -> Bench {
    let mut bench = Bench::standby(Kind::Declared);
    bench.seen.service.can_count = true;
    bench.begin_term("b");
    bench.pass(2);
    bench
}

/// Returns the seconds until a closed port restarts a server with these calls, up to 300.
fn seconds_until_restart(bench: &mut Bench, calls: u32) -> Option<u32> {
    (0..300).find(|_| {
        bench.seen.service.check = Some(Check {
            at: bench.seen.now,
            units: Some(vec![Unit {
                name: "server".to_owned(),
                state: UnitState::Active,
                invocation: String::new(),
                is_essential: false,
            }]),
            probe: Some(Probe::Silent("no answer".to_owned(), Some(Sign::Refuses))),
            ..Check::default()
        });
        let actions = bench.pass(1000);
        let counts = actions.contains(&Action::CountCalls);
        bench.seen.service.count = counts.then_some(Ok(calls));
        actions
            .iter()
            .any(|action| matches!(action, Action::Restart(_)))
    })
}

#[test]
fn a_probe_that_has_never_passed_restarts_no_server_with_calls() {
    let mut bench = unproven();
    assert_eq!(seconds_until_restart(&mut bench, 1), None);
    assert!(seconds_until_restart(&mut bench, 0) >= Some(119));
    let mut proven = unproven();
    proven.pass_check();
    assert_eq!(seconds_until_restart(&mut proven, 1), Some(10));
    seconds_until_restart(&mut proven, 1);
    assert!(
        proven.machine.report().failures > 0,
        "the restart has not helped"
    );
}

#[test]
fn a_count_that_never_changes_excuses_a_silent_probe_for_half_an_hour() {
    for (modulus, round) in [(1, Some(6)), (2, None)] {
        let mut bench = unproven();
        let restarts =
            |round: &u32| seconds_until_restart(&mut bench, 1 + round % modulus).is_some();
        assert_eq!((0..10).find(restarts), round);
    }
}

#[test]
fn an_update_in_place_needs_no_passed_probe_and_keeps_the_time_for_a_start() {
    let mut bench = unproven();
    let memory = bench.machine.memory().expect("the units have started");
    bench.machine = Supervisor::new(settings(Kind::Declared), Some(memory));
    assert_eq!(seconds_until_restart(&mut bench, 0), Some(120));
}
