//! An address that a provider routes.

use super::*;

fn with_provider() -> Settings {
    Settings {
        has_provider: true,
        ..settings(Kind::Declared)
    }
}

fn refused() -> Reply {
    Reply::Failed("refused".to_owned())
}

/// Answers the open call. Returns the next one, and the whole seconds until it begins.
fn reply(bench: &mut Bench, reply: Reply) -> (Call, u64) {
    bench.seen.reply = Some(reply);
    let next = (0..30_000)
        .step_by(100)
        .find_map(|waited_ms| match bench.pass(1)[..] {
            [] => {
                bench.freeze(99);
                None
            }
            [Action::Call(call)] => Some((call, (waited_ms + 500) / 1000)),
            ref others => panic!("{others:?}"),
        });
    next.expect("a call follows within 30 s")
}

fn routing(bench: &Bench) -> (Route, bool) {
    let (route, access) = bench.machine.report().routing.clone().unwrap();
    (route, access == Access::Works)
}

/// Returns a new Primary whose request for the address is open.
fn taking() -> Bench {
    let mut bench = Bench::standby(Kind::Declared);
    bench.machine = Supervisor::new(with_provider(), None);
    assert_eq!(bench.pass(1), [Action::Call(Call::Test)]);
    assert_eq!(
        reply(&mut bench, Reply::Owner(Owner::Other)),
        (Call::Test, 20)
    );
    bench.begin_term("b");
    assert_eq!(
        bench.pass(1),
        [
            Action::CancelCall,
            Action::Call(Call::Take),
            Action::Start(4)
        ]
    );
    bench.pass_check();
    bench
}

#[test]
fn checks_slow_down_until_the_address_is_lost_and_taken_again() {
    let mut bench = taking();
    assert_eq!(reply(&mut bench, Reply::Accepted), (Call::Check, 0));
    assert_eq!(routing(&bench), (Route::Elsewhere, true));
    assert_eq!(
        reply(&mut bench, Reply::Owner(Owner::Other)),
        (Call::Check, 2),
        "a provider needs time"
    );
    for thief in [Owner::Other, Owner::Nobody] {
        let pauses = [(); 18].map(|()| reply(&mut bench, Reply::Owner(Owner::Here)).1);
        assert_eq!((pauses[0], pauses[17]), (2, 20));
        assert_eq!(reply(&mut bench, Reply::Owner(thief)), (Call::Take, 0));
        assert_eq!(routing(&bench), (Route::Elsewhere, true));
        reply(&mut bench, Reply::Accepted);
    }
    assert!(
        bench
            .machine
            .report()
            .outages
            .last()
            .unwrap()
            .cause
            .contains("provider")
    );
}

#[test]
fn unknown_changes_only_the_report_also_after_an_update() {
    let mut bench = taking();
    reply(&mut bench, Reply::Accepted);
    reply(&mut bench, Reply::Owner(Owner::Here));
    for failures in 1..8 {
        assert_eq!(reply(&mut bench, refused()).0, Call::Check);
        assert_eq!(routing(&bench), (Route::Here, failures == 1));
    }
    bench.machine = Supervisor::new(with_provider(), bench.machine.memory());
    assert_eq!(bench.pass(1), [Action::Call(Call::Check)]);
    assert_eq!(routing(&bench), (Route::Here, false));
}

#[test]
fn a_take_ends_with_the_lease_and_is_repeated_with_the_next_one() {
    let mut bench = taking();
    bench.node().lease_left = Some(ms(250));
    assert_eq!(bench.pass(40_000), [Action::CancelCall]);
    bench.node().lease_left = Some(LEASE);
    assert_eq!(bench.pass(1), [Action::Call(Call::Take)]);
}

#[test]
fn a_host_that_may_only_read_hands_over_to_the_standby_with_the_address() {
    let mut bench = taking();
    for _ in 0..2 {
        assert_eq!(reply(&mut bench, refused()).0, Call::Check);
        assert_eq!(reply(&mut bench, Reply::Owner(Owner::Other)).0, Call::Take);
    }
    assert_eq!(routing(&bench), (Route::Elsewhere, false));
    assert_eq!(bench.pass(100_000), []);
    bench.report_of(1).has_address = true;
    assert_eq!(bench.pass(89_000), []);
    assert_eq!(bench.pass(2000), [Action::MoveTo("c".to_owned())]);
}

const HERE: Reply = Reply::Owner(Owner::Here);
const OTHER: Reply = Reply::Owner(Owner::Other);

/// Returns a standby that has had this answer for a long time. Its next test is open.
fn testing(kind: Kind, answer: Reply) -> Bench {
    let mut bench = Bench::standby(kind);
    bench.machine = Supervisor::new(
        Settings {
            kind,
            ..with_provider()
        },
        None,
    );
    bench.pass(1);
    bench.freeze(200_000);
    reply(&mut bench, answer);
    bench
}

/// Returns a Primary that has had this answer for a long time. Its next call is open.
fn keeping(answer: Reply) -> Bench {
    let mut bench = taking();
    reply(&mut bench, Reply::Accepted);
    bench.freeze(200_000);
    reply(&mut bench, answer);
    bench
}

#[test]
fn a_check_ends_in_time_for_the_next_one_and_the_other_calls_get_a_minute() {
    let timeouts = [Call::Check, Call::Take, Call::Test].map(|call| call.timeout().as_secs());
    assert_eq!(timeouts, [25, 60, 60]);
}

#[test]
fn a_slow_call_is_followed_by_a_pause_of_its_length_up_to_3_s() {
    for (length_s, pause_s) in [(2, 2), (9, 3)] {
        let mut bench = taking();
        reply(&mut bench, Reply::Accepted);
        bench.freeze(length_s * 1000);
        assert_eq!(reply(&mut bench, HERE), (Call::Check, pause_s));
    }
}

#[test]
fn a_standby_repeats_a_failed_test_soon_and_is_not_ready_after_the_second() {
    let mut bench = testing(Kind::Declared, HERE);
    for (answer, pause_s, route, works) in [
        (HERE, 20, Route::Stray, true),
        (refused(), 2, Route::Unused, true),
        (refused(), 20, Route::Unused, false),
        (HERE, 20, Route::Stray, true),
    ] {
        assert_eq!(reply(&mut bench, answer), (Call::Test, pause_s));
        assert_eq!(routing(&bench), (route, works));
        assert_eq!(bench.report().ready_in_epoch.is_some(), works);
    }
    assert_eq!(
        ["fails: refused", "works again"].map(|text| bench.logged(text)),
        [1, 1]
    );
}

#[test]
fn a_new_standby_without_access_tests_often() {
    let mut bench = Bench::standby(Kind::Declared);
    bench.machine = Supervisor::new(with_provider(), None);
    bench.pass(1);
    for _ in 0..3 {
        assert_eq!(reply(&mut bench, refused()), (Call::Test, 2));
    }
}

#[test]
fn the_target_of_a_move_answers_only_after_a_new_test() {
    let mut bench = testing(Kind::Declared, OTHER);
    bench.plan("c", false);
    assert!(bench.pass(1).is_empty() && bench.report().accepts_move);
    bench.plan("b", false);
    bench.begin_term("a");
    assert_eq!(bench.pass(1), [], "the move is of an earlier term");
    bench.plan("b", false);
    assert_eq!(
        bench.pass(1),
        [Action::CancelCall, Action::Call(Call::Test)]
    );
    assert!(!bench.report().accepts_move);
    for (answer, has_result) in [(OTHER, true), (refused(), false), (refused(), true)] {
        assert_eq!(reply(&mut bench, answer), (Call::Test, 2));
        assert_eq!(bench.report().accepts_move, has_result);
    }
}

#[test]
fn the_address_is_here_only_after_the_provider_has_said_so_since_the_start() {
    let mut bench = testing(Kind::Declared, HERE);
    bench.begin_term("b");
    assert!(bench.pass(1).contains(&Action::Call(Call::Take)));
    reply(&mut bench, Reply::Accepted);
    assert_eq!(routing(&bench).0, Route::Unconfirmed);
    reply(&mut bench, HERE);
    assert_eq!(
        (
            routing(&bench).0,
            bench.logged("routes the address to this host")
        ),
        (Route::Here, 1)
    );
}

#[test]
fn an_outage_lasts_while_the_address_is_elsewhere() {
    for kind in [Kind::Declared, Kind::Command] {
        let mut bench = testing(kind, OTHER);
        bench.report_of(0).phase = Phase::Running;
        bench.pass(1);
        bench.begin_term("b");
        bench.pass(2000);
        bench.pass_check();
        reply(&mut bench, Reply::Accepted);
        assert_eq!(bench.report().outages, []);
        reply(&mut bench, HERE);
        assert_eq!(bench.report().outages.len(), 1);
    }
}

#[test]
fn checks_are_frequent_while_a_standby_contradicts_the_last_answer() {
    let mut bench = keeping(HERE);
    assert_eq!(reply(&mut bench, HERE), (Call::Check, 20));
    bench.report_of(0).has_address = true;
    assert_eq!(reply(&mut bench, HERE), (Call::Check, 2));
    let mut bench = keeping(OTHER);
    bench.report_of(0).has_address = true;
    assert_eq!(reply(&mut bench, refused()), (Call::Check, 20));
}

#[test]
fn failed_calls_make_another_owner_unknown_only_after_an_accepted_request() {
    for (first, route) in [
        (Reply::Accepted, Route::Unconfirmed),
        (refused(), Route::Elsewhere),
    ] {
        let mut bench = taking();
        reply(&mut bench, first);
        for _ in 0..3 {
            reply(&mut bench, refused());
        }
        assert_eq!(routing(&bench), (route, false));
    }
    let mut bench = testing(Kind::Declared, OTHER);
    reply(&mut bench, refused());
    reply(&mut bench, refused());
    bench.begin_term("b");
    bench.pass(1);
    assert_eq!(routing(&bench), (Route::Elsewhere, false));
}

#[test]
fn a_host_without_the_service_never_repeats_its_request() {
    let mut bench = taking();
    bench.set_stopped(true);
    bench.seen.service.run = Run::Stopped;
    assert_eq!(
        bench.pass(1),
        [Action::CancelCall, Action::Call(Call::Test)]
    );
    assert_eq!(reply(&mut bench, refused()).0, Call::Test);
}

#[test]
fn the_service_follows_the_address_only_if_it_must_and_the_standby_can_run_it() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.seen.reply = Some(HERE), false),
        (Bench::miss_renewal, false),
        (|b| b.set_maintenance(true), false),
        (|b| b.node().peers[1].is_heir = false, false),
        (|b| b.report_of(1).has_failed = true, false),
        (|b| b.report_of(1).gateway = Reach::Silent, false),
    ];
    assert_cases(cases, |change| {
        let mut bench = taking();
        for answer in [Reply::Accepted, refused(), refused()] {
            reply(&mut bench, answer);
        }
        bench.report_of(1).has_address = true;
        change(&mut bench);
        bench.pass(1);
        bench.freeze(90_000);
        bench.pass(1).contains(&Action::MoveTo("c".to_owned()))
    });
}
