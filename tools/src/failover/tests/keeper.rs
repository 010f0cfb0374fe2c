//! The keeper's times, one decision at a time. No service is started.

use nbd_server::restart::Restart;

use super::*;
use crate::testing::Site;

const SECONDARY: Standing = Standing::Secondary;

/// Runs a test on a Secondary with a lease time of 1 s and a start delay of 300 ms. The test gets
/// a clock that counts milliseconds from now.
fn with_keeper(test: impl FnOnce(&mut Keeper<'_>, &dyn Fn(u64) -> Moment)) {
    let site = Site::new("ab");
    let (config, node) = (&site.config, &site.config.nodes[1]);
    let mut status = lost();
    (status.resource, status.node) = (config.resource.clone(), node.name.clone());
    say(config, &Arc::new(Mutex::new(status)));
    let failover = Failover {
        service: nbd_server::config::Service::Command(site.path("missing")),
        start_delay: Duration::from_millis(300),
        stop_timeout: Duration::from_secs(1),
        early: false,
    };
    let mut keeper = Keeper::new(config, node, &failover).unwrap();
    let began = Moment::now();
    test(&mut keeper, &|ms| began.after(Duration::from_millis(ms)));
}

#[test]
fn the_service_stops_and_is_killed_before_the_lease_ends() {
    with_keeper(|keeper, at| {
        keeper.note(
            &Standing::Primary {
                lease_until: at(1000),
            },
            at(0),
        );
        assert!(keeper.has_lease(at(749)) && !keeper.has_lease(at(750)));
        assert_eq!(keeper.end_of_service(at(0)), at(875 + 300));
    });
}

#[test]
fn a_silent_repld_keeps_the_end_of_its_lease_and_a_secondary_has_none() {
    with_keeper(|keeper, at| {
        keeper.given_until = Some(at(9000));
        keeper.note(
            &Standing::Primary {
                lease_until: at(1000),
            },
            at(0),
        );
        keeper.note(&Standing::Silent, at(1));
        assert!(!keeper.has_lease(at(1)));
        assert_eq!(keeper.end_of_service(at(1)), at(8875 + 300));
        keeper.note(&SECONDARY, at(2));
        assert_eq!(keeper.end_of_service(at(2)), at(2 + 300));

        // The long lease belonged to the earlier term.
        keeper.note(&Standing::Primary { lease_until: at(3) }, at(3));
        assert!(!keeper.has_lease(at(3)));
    });
}

#[test]
fn the_start_delay_counts_anew_in_each_term_and_a_failed_start_gives_up_the_role() {
    with_keeper(|keeper, at| {
        let primary = Standing::Primary {
            lease_until: at(9000),
        };
        for (standing, ms) in [
            (primary, 0),
            (SECONDARY, 500),
            (primary, 1000),
            (primary, 1200),
        ] {
            keeper.note(&standing, at(ms));
        }
        keeper.leftovers = Leftovers::Removed;
        keeper.start(at(1299));
        assert!(!keeper.giving_up && matches!(keeper.leftovers, Leftovers::Removed));
        // The program is missing.
        keeper.start(at(1300));
        assert!(keeper.giving_up && keeper.not_before == at(1300).after(REST));
        assert_eq!(keeper.track.report(Phase::Stopped, at(1300)).failures, 1);
    });
}

#[test]
fn a_node_waits_one_lease_for_each_better_one_and_longer_after_its_service_failed() {
    for (rests, leases) in [(false, 2), (true, 2 + u64::from(REST_LEASES))] {
        with_keeper(|keeper, at| {
            keeper.not_before = if rests { at(0).after(REST) } else { at(0) };
            // The wait in an earlier outage does not count.
            keeper.promote(2, at(0));
            keeper.note(&SECONDARY, at(1));
            for (ms, asks) in [
                (0, false),
                (leases * 1000 - 1, false),
                (leases * 1000, true),
            ] {
                keeper.promote(2, at(5000 + ms));
                assert_eq!(keeper.asked.is_promoting(), asks, "{ms}");
            }
        });
    }
}

#[test]
fn a_reservation_outlives_its_file_by_at_most_one_lease() {
    let site = Site::new("a");
    let mut reservation = Reservation::default();
    let mut read = |restart: Option<(bool, u32)>| {
        match restart {
            Some((reserved, lease_ms)) => Restart::new(u64::MAX, reserved, 3, 1, lease_ms)
                .write(&site.path("a"))
                .unwrap(),
            None => std::fs::remove_file(site.path("a/restart")).unwrap(),
        }
        reservation.read(&site.config, site.node(), None);
        (reservation.until(), reservation.is_known())
    };
    assert_eq!(read(Some((false, 60_000))), (None, false));
    let held = read(Some((true, 60_000)));
    assert!(held.0.unwrap() <= Moment::now().after(Duration::from_secs(60)));
    assert_eq!(read(None), held);
    read(Some((true, 0)));
    assert_eq!(read(None), (None, false));
}

#[test]
fn a_fence_overrides_its_own_reservation_for_good_and_no_later_one() {
    let site = Site::new("a");
    let (mut reservation, mut fenced) = (Reservation::default(), crate::status::example());
    fenced.fenced = Some(true);
    for (epoch, status, holds) in [
        (3, None, true),
        (3, Some(&fenced), false),
        (3, None, false),
        (4, None, true),
    ] {
        Restart::new(u64::MAX, true, epoch, 1, 60_000)
            .write(&site.path("a"))
            .unwrap();
        reservation.read(&site.config, site.node(), status);
        assert_eq!(reservation.until().is_some(), holds, "{epoch}");
    }
}

#[test]
fn each_start_needs_a_removal_of_its_own() {
    let mut leftovers = Leftovers::default();
    assert!(!leftovers.permit_start() && leftovers.is_pending(Moment::now()));
    leftovers = Leftovers::Removed;
    assert!(leftovers.permit_start() && !leftovers.permit_start());
}

#[test]
fn a_program_with_another_service_or_state_cannot_take_over() {
    let failover = Failover {
        service: nbd_server::config::Service::Unit("pbx.target".into()),
        start_delay: Duration::ZERO,
        stop_timeout: Duration::ZERO,
        early: false,
    };
    let offers = [
        (1, "unit pbx.target"),
        (2, "unit pbx.target"),
        (1, "command pbx.target"),
    ];
    let accepts = |(format, service)| {
        let offer = serde_json::json!({ "format": format, "service": service });
        replace::accept(&offer.to_string(), &failover).is_ok()
    };
    assert_eq!(offers.map(accepts), [true, false, false]);
}

#[test]
fn a_witness_or_a_dropped_node_with_a_longer_log_does_not_come_first() {
    let mut status = lost();
    status.peers[1].durable_seq = Some(10);
    let (mut config, at) = (config(), Moment::now());
    config.nodes[2].role = NodeRole::Witness;
    assert_eq!(
        judge(&status, &config, at, None),
        Standing::Fit { place: 0 }
    );
    status.peers[1].membership = Some(nbd_server::admin::Membership::Dropped);
    assert_eq!(
        judge(&status, &super::config(), at, None),
        Standing::Fit { place: 0 }
    );
}

#[test]
fn a_shorter_lease_applies_at_once_and_a_longer_one_when_it_is_granted() {
    with_keeper(|keeper, at| {
        let mut status = lost();
        for (lease_ms, left_ms, until, in_force, given) in [
            (5000, 1000, 1, 1000, 1),
            (5000, 1001, 2, 5000, 1),
            (500, 0, 3, 500, 3),
        ] {
            (status.limits.lease_ms, status.lease_left_ms) = (lease_ms, Some(left_ms));
            keeper.lease_until = Some(at(until));
            keeper.heed_length(&status);
            assert_eq!(
                (keeper.lease.as_millis(), keeper.given_until),
                (in_force, Some(at(given)))
            );
        }
    });
}

#[test]
fn a_reservation_has_the_margins_of_a_lease() {
    with_keeper(|keeper, at| {
        Restart::new(u64::MAX, true, 3, 1, 60_000)
            .write(&keeper.node.run_dir)
            .unwrap();
        keeper.reservation.read(keeper.config, keeper.node, None);
        keeper.lease_until = Some(at(0));
        let until = keeper.reservation.until().unwrap();
        let before = |ms| until.before(Duration::from_millis(ms));
        assert!(keeper.is_reserved(before(251)) && !keeper.is_reserved(before(250)));
        assert_eq!(
            keeper.end_of_service(at(0)),
            before(125).after(keeper.failover.start_delay)
        );
    });
}

#[test]
fn a_demotion_waits_for_the_flush_and_a_shutdown_for_the_demotion() {
    with_keeper(|keeper, at| {
        let flushed = at(0).after(crate::attach::leftovers::FLUSH_TIMEOUT);
        (keeper.giving_up, keeper.leftovers) =
            (true, Leftovers::Removing(std::thread::spawn(|| ()), at(0)));
        assert!(!keeper.demote(&SECONDARY, true, flushed.before(TICK)));
        assert!(!keeper.demote(&Standing::Primary { lease_until: at(0) }, true, flushed));
        assert!(keeper.giving_up && keeper.asked.is_open() && !keeper.asked.is_promoting());
        assert_eq!(keeper.demote_at, flushed.after(RETRY));
        assert!(!keeper.demote(&SECONDARY, false, flushed) && !keeper.giving_up);
        assert!(keeper.demote(&SECONDARY, true, flushed));
    });
}

#[test]
fn a_removal_that_hangs_gives_up_the_role_but_not_during_a_rest() {
    with_keeper(|keeper, at| {
        keeper.note(
            &Standing::Primary {
                lease_until: at(90_000),
            },
            at(0),
        );
        keeper.leftovers = Leftovers::Removing(std::thread::spawn(|| ()), at(0));
        for (not_before, ms, gives_up) in [
            (0, 19_999, false),
            (20_001, 20_000, false),
            (20_000, 20_000, true),
        ] {
            keeper.not_before = at(not_before);
            keeper.start(at(ms));
            assert_eq!(keeper.giving_up, gives_up, "{not_before}, {ms}");
        }
        assert!(
            keeper.leftovers.is_pending(at(19_999)) && !keeper.leftovers.is_pending(at(20_000))
        );
    });
}

#[test]
fn promotions_are_spaced_and_never_overlap() {
    with_keeper(|keeper, at| {
        keeper.retry_at = at(500);
        for (ms, retry_at) in [(499, 500), (500, 1000), (9000, 1000)] {
            keeper.promote(0, at(ms));
            assert_eq!(keeper.retry_at, at(retry_at), "{ms}");
        }
    });
}

#[test]
fn an_early_start_needs_its_setting_an_open_phase_and_the_end_of_both_rests() {
    with_keeper(|keeper, at| {
        keeper.not_before = at(100);
        // The program is missing, so each attempt fails.
        for (early, committed, ms, is_tried) in [
            (false, false, 100, false),
            (true, true, 100, false),
            (true, false, 99, false),
            (true, false, 100, true),
            (true, false, 10_099, false),
            (true, false, 10_100, true),
        ] {
            keeper.failover = Box::leak(Box::new(Failover {
                early,
                ..keeper.failover.clone()
            }));
            keeper.leftovers = Leftovers::Removed;
            keeper.start_early(
                Some(nbd_server::admin::EarlyStatus {
                    since_ms: 7,
                    committed,
                }),
                at(ms),
            );
            assert_eq!(
                matches!(keeper.leftovers, Leftovers::Possible),
                is_tried,
                "{early}, {committed}, {ms}"
            );
        }
    });
}
