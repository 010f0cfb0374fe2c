//! A `[service]` without a lease.

use super::*;

fn silenced() -> Bench {
    let mut bench = Bench::serving(Kind::Declared);
    bench.node().lease_left = Some(ms(250));
    assert_eq!(bench.pass(1), []);
    assert_eq!(
        bench.machine.exposure(),
        Exposure::Silent(bench.seen.now.after(ms(125)))
    );
    bench
}

#[test]
fn a_service_waits_for_its_lease_and_reports_the_pause() {
    let mut bench = silenced();
    assert_eq!(bench.pass(40_000), []);
    bench.node().lease_left = Some(LEASE);
    assert!(bench.pass(1).is_empty() && bench.is_open());
    let outage = &bench.machine.report().outages[0];
    assert_eq!(
        (&outage.remedy, outage.length.as_secs()),
        (&Remedy::Continued, 40)
    );
}

#[test]
fn a_new_term_needs_each_original_claim_also_if_the_gap_was_not_observed() {
    let cases: [(Change, _); 4] = [
        (|_| (), true),
        (|b| b.node().write_leases[0].number = 8, false),
        (|b| b.node().write_leases[0].is_connected = false, false),
        (|b| b.seen.service.claims[0].number = None, false),
    ];
    for (change, continues) in cases {
        for mut bench in [silenced(), Bench::serving(Kind::Declared)] {
            bench.begin_term("b");
            change(&mut bench);
            assert_eq!((bench.pass(1), bench.is_open()), (vec![], continues));
            let end = (!continues).then_some(Action::Discard(Reason::DataLost));
            assert_eq!(bench.pass(31_000), Vec::from_iter(end));
        }
    }
}

#[test]
fn news_of_another_term_or_of_a_fence_ends_the_service() {
    let news: [Change; 3] = [
        |b| b.begin_term("a"),
        |b| b.node().is_fenced = true,
        |b| {
            b.seen.sightings = vec![Sighting {
                epoch: 5,
                primary: Some("a".to_owned()),
                is_fenced: false,
            }]
        },
    ];
    for change in news {
        let mut bench = silenced();
        change(&mut bench);
        assert_eq!(bench.pass(1), [Action::Discard(Reason::Superseded)]);
        assert!(matches!(bench.machine.exposure(), Exposure::Silent(_)));
    }
}

#[test]
fn a_service_that_is_not_silenced_is_killed_before_the_lease_ends() {
    for (silence, patience_ms) in [
        (Silence::Unconfirmed, 124),
        (Silence::Failed(String::new()), 0),
    ] {
        let mut bench = silenced();
        bench.seen.service.silence = silence;
        assert_eq!(bench.pass(patience_ms), []);
        assert_eq!(
            bench.pass(1),
            [Action::Kill, Action::Discard(Reason::NotSilenced)]
        );
    }
}

#[test]
fn the_host_goes_first_after_an_exit_of_repld_and_last_after_a_demotion() {
    for (exited_epoch, leases) in [(Some(4), 0), (None, 2)] {
        let mut bench = silenced();
        bench.end_term();
        bench.seen.exited_epoch = exited_epoch;
        assert_eq!(bench.leases_until_promotion(), Some(leases));
    }
}

#[test]
fn a_repld_that_keeps_exiting_loses_its_priority() {
    let mut bench = Bench::serving(Kind::Declared);
    for leases in [0, 0, 0, 0, 0, 2] {
        bench.end_term();
        bench.seen.exited_epoch = Some(bench.node().epoch);
        assert_eq!(bench.leases_until_promotion(), Some(leases));
        bench.begin_term("b");
        bench.seen.exited_epoch = None;
        assert!(bench.pass(1).is_empty() && bench.is_open());
    }
}

#[test]
fn an_exit_is_reported_only_after_the_service_is_gone() {
    let mut bench = Bench::serving(Kind::Declared);
    (bench.seen.node, bench.seen.exited_epoch) = (None, Some(4));
    assert_eq!(bench.pass(100), []);
    bench.seen.service.claims[0].reconnects = false;
    assert_eq!(bench.pass(100), [Action::Discard(Reason::DataLost)]);
    bench.seen.service.run = Run::Stopped;
    assert_eq!(bench.pass(1), [Action::ReportExit(4)]);
}

#[test]
fn the_silencer_acts_an_eighth_of_a_lease_early_and_never_gets_more_than_one_lease() {
    let cases: &[(Change, _)] = &[
        (|_| (), 600 - 125),
        (Bench::reserve, 1000 - 125),
        (
            |b| {
                b.reserve();
                b.node().is_fenced = true;
            },
            600 - 125,
        ),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::serving(Kind::Declared);
        bench.node().lease_left = Some(ms(600));
        change(&mut bench);
        bench.pass(1);
        let Exposure::Open(until) = bench.machine.exposure() else {
            panic!("the service is silenced")
        };
        until.since(bench.seen.now).as_millis()
    });
}

#[test]
fn a_service_needs_no_claims_in_its_own_term_or_under_the_reservation_of_that_term() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (
            |b| {
                b.reserve();
                b.seen.node = None;
            },
            true,
        ),
        (
            |b| {
                b.begin_term("b");
                b.reserve();
            },
            false,
        ),
    ];
    assert_cases(cases, |change| {
        let mut bench = Bench::serving(Kind::Declared);
        bench.node().write_leases.clear();
        change(&mut bench);
        bench.pass(2000);
        bench.is_open()
    });
}

#[test]
fn the_peers_are_asked_only_while_the_service_is_silenced_or_a_reservation_lasts() {
    assert!(silenced().machine.needs_sightings());
    let mut bench = Bench::serving(Kind::Declared);
    bench.reserve();
    for (count_ms, are_asked) in [(1, true), (4998, true), (1, false)] {
        bench.pass(count_ms);
        assert_eq!(bench.machine.needs_sightings(), are_asked);
        bench.seen.reservation = None;
    }
}

#[test]
fn silencing_gets_the_rest_of_the_lease_and_at_least_an_eighth_of_one() {
    let cases: [(Change, _); 2] = [(|b| b.seen.node = None, 874), (Bench::end_term, 125)];
    for (change, time_ms) in cases {
        let mut bench = Bench::serving(Kind::Declared);
        change(&mut bench);
        bench.pass(1);
        let deadline = bench.seen.now.after(ms(time_ms));
        assert_eq!(bench.machine.exposure(), Exposure::Silent(deadline));
        bench.pass(1);
        assert!(matches!(bench.machine.exposure(), Exposure::Silent(by) if by >= deadline));
    }
}

#[test]
fn a_pause_of_the_host_is_no_failure_to_silence() {
    for (pause_ms, is_killed) in [(125, true), (126, false), (5000, false)] {
        let mut bench = silenced();
        bench.seen.service.silence = Silence::Unconfirmed;
        bench.freeze(pause_ms - 1);
        assert_eq!(bench.pass(1).contains(&Action::Kill), is_killed);
        assert!(bench.pass(125).contains(&Action::Kill));
    }
}

#[test]
fn a_claim_gets_30_s_without_a_pause_of_the_host_or_1_s_if_it_cannot_be_renewed() {
    let cases: [(Change, _); 4] = [
        (|_| (), 30_000),
        (
            |b| {
                b.pass(1);
                b.freeze(60_000);
                b.pass(1);
            },
            30_000,
        ),
        (|b| b.seen.service.claims[0].reconnects = false, 1000),
        (|b| b.seen.service.claims[0].number = None, 1000),
    ];
    for (change, patience_ms) in cases {
        let mut bench = silenced();
        bench.begin_term("b");
        bench.node().write_leases[0].volume = "another".to_owned();
        change(&mut bench);
        assert_eq!(
            bench.after_quiet(patience_ms),
            [Action::Discard(Reason::DataLost)]
        );
    }
}

#[test]
fn a_failed_device_ends_a_silenced_service() {
    let mut bench = silenced();
    bench.seen.service.check = Some(Check {
        storage_fault: Some(String::new()),
        ..Check::default()
    });
    assert_eq!(bench.pass(1), [Action::Discard(Reason::DataLost)]);
}

#[test]
fn a_start_that_fails_without_a_lease_is_no_failure_of_the_host() {
    let mut bench = silenced();
    bench.fail();
    assert_eq!(
        (stop_reason(&bench.pass(1)), bench.report().failures),
        (Some(Reason::Failed), 0)
    );
}

#[test]
fn a_stopping_service_is_silenced_too_and_gets_two_leases_to_write_its_cache() {
    for lease_returns in [false, true] {
        let mut bench = Bench::serving(Kind::Declared);
        bench.set_stopped(true);
        bench.pass(1);
        bench.miss_renewal();
        assert!(bench.pass(2000).is_empty() && !bench.is_open());
        if lease_returns {
            bench.node().lease_left = Some(LEASE);
        }
        let end = (!lease_returns).then_some(Action::Discard(Reason::NoLease));
        assert_eq!(bench.pass(1), Vec::from_iter(end));
    }
}

#[test]
fn the_log_names_a_fault_of_the_filter_only_if_that_ends_the_service() {
    for (is_fenced, text) in [
        (false, "cannot be silenced (no BPF): "),
        (true, "is fenced: "),
    ] {
        let mut bench = silenced();
        bench.seen.service.silence = Silence::Failed("no BPF".to_owned());
        bench.node().is_fenced = is_fenced;
        bench.pass(1);
        assert_eq!(bench.logged(text), 1, "{text}");
    }
}
