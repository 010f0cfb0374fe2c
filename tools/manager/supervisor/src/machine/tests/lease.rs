//! The start and stop of a `unit` or `command`.

use super::*;

/// Returns the time from `since` to the kill of a service that these actions stop.
fn killed_after_ms(actions: &[Action], since: Moment) -> Option<u128> {
    actions.iter().find_map(|action| match action {
        Action::Stop { kill_at, .. } | Action::KillAt(kill_at) => {
            Some(kill_at.since(since).as_millis())
        }
        _ => None,
    })
}

#[test]
fn the_service_stops_and_is_killed_before_the_lease_ends() {
    let mut bench = Bench::serving(Kind::Command);
    let renewed = bench.seen.now;
    bench.answers = false;
    assert_eq!(bench.pass(749), []);
    assert_eq!(killed_after_ms(&bench.pass(1), renewed), Some(875 + 300));
}

#[test]
fn a_silent_repld_keeps_the_end_of_its_lease_and_a_secondary_has_none() {
    let changes: [(Change, _); 2] = [(|b| b.seen.node = None, 875), (Bench::end_term, 1)];
    for (change, left_ms) in changes {
        let mut bench = Bench::serving(Kind::Unit);
        let renewed = bench.seen.now;
        change(&mut bench);
        assert_eq!(
            killed_after_ms(&bench.pass(1), renewed),
            Some(left_ms + 300)
        );
    }
}

#[test]
fn a_long_lease_covers_a_pause_of_repld_but_the_status_of_a_secondary_expires() {
    let mut node = NodeView {
        lease: ms(8000),
        ..NodeView::default()
    };
    for (is_primary, left_ms, valid_ms) in
        [(true, 7000, 5000), (true, 0, 1000), (false, 7000, 1000)]
    {
        (node.is_primary, node.lease_left) = (is_primary, Some(ms(left_ms)));
        let is_fresh = |age_ms| Moment(ms(age_ms)) < node.stale_at();
        assert!(is_fresh(valid_ms - 1) && !is_fresh(valid_ms));
    }
}

#[test]
fn a_shorter_lease_applies_at_once_and_a_longer_one_when_it_is_granted() {
    let mut bench = Bench::serving(Kind::Command);
    for (lease_ms, left_ms, in_force_ms) in [(5000, 1000, 1000), (5000, 4000, 5000), (500, 0, 500)]
    {
        (bench.node().lease, bench.node().lease_left) = (ms(lease_ms), Some(ms(left_ms)));
        assert_eq!(
            (bench.pass(100), bench.machine.lease()),
            (vec![], ms(in_force_ms))
        );
    }
}

#[test]
fn the_start_delay_counts_anew_in_each_term_and_the_start_waits_for_the_clean_up() {
    let mut bench = Bench::standby(Kind::Command);
    for primary in ["b", "a", "b"] {
        bench.begin_term(primary);
        assert_eq!(bench.pass(300), []);
    }
    bench.seen.service.cleanup = Cleanup::Removes;
    assert_eq!(bench.pass(1), []);
    bench.seen.service.cleanup = Cleanup::Hangs;
    assert_eq!(
        (bench.pass(2), bench.machine.report().failures),
        (vec![Action::Demote], 1)
    );
}

#[test]
fn a_reservation_has_the_margins_of_a_lease_and_outlives_its_file() {
    let mut bench = Bench::serving(Kind::Command);
    let began = bench.seen.now;
    (bench.seen.node, bench.seen.reservation) = (
        None,
        Some(Reservation {
            epoch: 4,
            until: began.after(ms(5000)),
        }),
    );
    assert_eq!(bench.pass(1), []);
    bench.seen.reservation = None;
    assert_eq!(bench.pass(4748), []);
    assert_eq!(killed_after_ms(&bench.pass(1), began), Some(4875 + 300));
}

#[test]
fn only_a_current_fence_or_a_later_primary_overrides_a_reservation() {
    for (epoch, primary, is_fenced, overrides) in [
        (5, "a", false, true),
        (4, "a", false, false),
        (5, "b", false, false),
        (4, "b", true, true),
        (3, "a", true, false),
    ] {
        let mut bench = Bench::serving(Kind::Command);
        let until = bench.seen.now.after(ms(5000));
        (bench.seen.node, bench.seen.reservation) = (None, Some(Reservation { epoch: 4, until }));
        bench.seen.sightings = vec![Sighting {
            epoch,
            primary: Some(primary.to_owned()),
            is_fenced,
        }];
        assert_eq!(bench.pass(1).is_empty(), !overrides, "{epoch} {primary}");
        bench.seen.sightings.clear();
        assert_eq!(
            bench.pass(1).is_empty(),
            !overrides,
            "an override is for good"
        );
    }
}

#[test]
fn a_demotion_waits_for_the_stop_and_the_flush_and_a_shutdown_for_the_demotion() {
    for kind in [Kind::Command, Kind::Declared] {
        let mut bench = Bench::serving(kind);
        bench.seen.shuts_down = true;
        assert!(matches!(
            bench.pass(900)[..],
            [Action::Stop {
                reason: Reason::Shutdown,
                ..
            }]
        ));
        (bench.seen.service.run, bench.seen.service.cleanup) = (Run::Stopped, Cleanup::Flushes);
        assert_eq!(bench.pass(900), []);
        bench.seen.service.cleanup = Cleanup::Done;
        assert_eq!(
            (bench.pass(1), bench.pass(499)),
            (vec![Action::Demote], vec![])
        );
        assert!(!bench.machine.has_ended());
        bench.end_term();
        bench.pass(1);
        assert!(bench.machine.has_ended());
    }
}

#[test]
fn a_shutdown_does_not_trust_a_status_from_before_the_end_of_a_promotion() {
    let mut bench = Bench::standby(Kind::Command);
    bench.end_term();
    assert_eq!(bench.leases_until_promotion(), Some(0));
    (
        bench.answers,
        bench.seen.is_promoting,
        bench.seen.shuts_down,
    ) = (false, false, true);
    bench.pass(500);
    assert!(!bench.machine.has_ended());
}

#[test]
fn a_planned_stop_has_its_whole_time_until_the_lease_is_lost() {
    let mut bench = Bench::serving(Kind::Command);
    bench.set_stopped(true);
    assert_eq!(
        killed_after_ms(&bench.pass(1), bench.seen.now),
        Some(60_000)
    );
    bench.miss_renewal();
    assert_eq!(
        bench.pass(1),
        [
            Action::KillAt(bench.seen.now.after(ms(125 + 300))),
            Action::FailWaitingDevices
        ]
    );
}
