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
