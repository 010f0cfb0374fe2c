//! The bench also tests the deadline after each step of every other test.

use super::*;

#[test]
fn an_idle_supervisor_sleeps_until_the_lease_needs_it() {
    for (mut bench, sleep_ms) in [
        (Bench::serving(Kind::Declared), 750),
        (Bench::standby(Kind::Declared), 1000),
    ] {
        bench.pass(2000);
        assert_eq!(bench.machine.deadline(), bench.seen.now.after(ms(sleep_ms)));
    }
}

#[test]
fn a_step_with_an_effect_is_followed_by_another_at_once() {
    let mut bench = Bench::serving(Kind::Declared);
    bench.miss_renewal();
    bench.pass(1);
    assert_eq!(bench.machine.deadline(), bench.seen.now);
    bench.pass(2);
    assert!(bench.machine.deadline() > bench.seen.now);
}

#[test]
fn a_status_is_needed_after_each_renewal_and_at_the_end_of_another_lease() {
    for (primary, left_ms, pause_ms) in [
        (Some("b"), 1000, 240),
        (Some("b"), 2000, 240),
        (Some("b"), 7, 50),
        (Some("a"), 900, 140),
        (Some("a"), 7, 7),
        (None, 900, 50),
        (None, 0, 50),
    ] {
        let node = NodeView {
            is_primary: primary == Some("b"),
            primary: primary.map(str::to_owned),
            lease_left: Some(ms(left_ms)),
            lease: LEASE,
            ..NodeView::default()
        };
        assert_eq!(node.refresh_at(), Moment(ms(pause_ms)), "{node:?}");
    }
}
