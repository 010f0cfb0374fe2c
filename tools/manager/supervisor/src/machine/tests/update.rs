//! A supervisor that replaces another one.

use super::*;

#[test]
fn a_supervisor_can_be_replaced_only_while_nothing_is_in_progress() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.seen.is_demoting = true, false),
        (|b| b.end_term(), false),
        (|b| b.begin_term("b"), false),
        (
            |b| {
                b.begin_term("b");
                b.set_stopped(true);
            },
            true,
        ),
        (
            |b| {
                b.begin_term("b");
                b.set_stopped(true);
                b.miss_renewal();
            },
            false,
        ),
    ];
    let while_serving: &[(Change, _)] = &[
        (|_| (), true),
        (Bench::miss_renewal, false),
        (
            |b| {
                b.reserve();
                b.miss_renewal();
            },
            false,
        ),
    ];
    let is_replaceable = |mut bench: Bench, change: Change| {
        change(&mut bench);
        bench.pass(1);
        bench.machine.memory().is_some()
    };
    for kind in [Kind::Command, Kind::Declared] {
        assert_cases(cases, |change| is_replaceable(Bench::standby(kind), change));
        assert_cases(while_serving, |change| {
            is_replaceable(Bench::serving(kind), change)
        });
    }
}

#[test]
fn the_first_step_waits_for_a_status_while_the_known_lease_permits_the_service() {
    let old = Bench::serving(Kind::Command);
    for (memory, gap_ms, wait_ms) in [
        (None, 0, 1000),
        (old.machine.memory(), 100, 650),
        (old.machine.memory(), 5000, 125),
    ] {
        let new = Supervisor::new(settings(Kind::Command), memory);
        let now = old.seen.now.after(ms(gap_ms));
        assert_eq!(new.first_step_by(now), now.after(ms(wait_ms)));
    }
}

#[test]
fn a_new_supervisor_has_the_configured_lease_and_no_orders() {
    let new = Supervisor::new(settings(Kind::Command), None);
    assert_eq!((new.lease(), new.orders()), (LEASE, None));
}

#[test]
fn a_new_supervisor_adopts_a_run_awaits_a_stop_and_ends_an_incomplete_run() {
    for (run, phase, reason) in [
        (Run::Started, Phase::Running, None),
        (Run::Starting, Phase::Starting, None),
        (Run::Stopping, Phase::Stopping, None),
        (Run::Abandoned, Phase::Stopping, Some(Reason::Abandoned)),
    ] {
        let mut bench = Bench::serving(Kind::Declared);
        bench.machine = Supervisor::new(settings(Kind::Declared), None);
        bench.seen.service.run = run;
        assert_eq!(
            (stop_reason(&bench.pass(1001)), bench.report().phase),
            (reason, phase)
        );
        assert_eq!(bench.is_open(), phase != Phase::Stopping);
    }
}

#[test]
fn a_reservation_covers_an_adopted_command_whose_epoch_is_unknown() {
    let mut bench = Bench::serving(Kind::Command);
    bench.machine = Supervisor::new(settings(Kind::Command), bench.machine.memory());
    bench.reserve();
    (bench.seen.node, bench.seen.service.start_epoch) = (None, None);
    assert_eq!(bench.pass(4000), []);
}
