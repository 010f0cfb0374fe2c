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
    let next = (0..30_000).find_map(|waited_ms| match bench.pass(1)[..] {
        [] => None,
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
