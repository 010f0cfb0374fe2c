//! The networks beside that of the phones (A20).

use super::*;

/// Returns one network for each letter: `+` answers pings, `l` has only a link, `?` answers some
/// pings, `s` is silent, `-` has lost the gateway, `x` has lost the link, and `X` has lost both.
fn networks(letters: &str) -> Networks {
    let network = |letter| Network {
        lacks_link: "xX".contains(letter),
        gateway: match letter {
            '+' => Reach::Steady,
            's' => Reach::Silent,
            '-' | 'X' => Reach::Lost,
            _ => Reach::Unknown,
        },
    };
    let named = |(number, letter)| (format!("net{number}"), network(letter));
    letters.chars().enumerate().map(named).collect()
}

/// Returns a Primary with this number of calls, beside the standby `a`.
fn serving(own: &str, other: &str, calls: Result<u32, String>) -> Bench {
    let mut bench = Bench::serving(Kind::Declared);
    bench.node().peers.truncate(1);
    bench.seen.service.can_count = true;
    assert_eq!(bench.pass(1), [Action::CountCalls]);
    bench.seen.service.count = Some(calls);
    bench.pass(1);
    (bench.seen.networks, bench.report_of(0).networks) = (networks(own), networks(other));
    bench
}

/// Returns the first move within `seconds`, and the whole seconds before it. Each count finds `calls`.
pub(super) fn first_move(
    bench: &mut Bench,
    seconds: u32,
    calls: Result<u32, String>,
) -> Option<(u32, Action)> {
    (0..seconds).find_map(|second| {
        let mut actions = bench.pass(1000);
        if actions.contains(&Action::CountCalls) {
            bench.seen.service.count = Some(calls.clone());
        }
        actions.retain(|action| *action != Action::CountCalls);
        Some((second, actions.pop()?))
    })
}

fn when_idle() -> Action {
    Action::MoveWhenIdle("a".to_owned())
}

fn at_once() -> Action {
    Action::MoveTo("a".to_owned())
}

#[test]
fn an_idle_service_moves_only_to_a_host_that_reaches_strictly_more() {
    for (own, other, moves) in [
        ("-", "+", true),
        ("x", "l", true),
        ("X", "+", true),
        ("-+", "++", true),
        ("-l", "+l", true),
        ("--", "+-", true),
        ("-x", "+x", true),
        // An older version is an heir only with all links, but pings no further gateway.
        ("x", "", true),
        ("-", "", false),
        ("+", "+", false),
        ("s", "+", false),
        ("-", "-", false),
        ("x", "x", false),
        ("-", "?", false),
        ("x", "s", false),
        ("X", "-", false),
        ("-+", "+-", false),
        ("-l", "+x", false),
        ("-+", "+?", false),
        ("-?", "+s", false),
        ("-", "+x", false),
    ] {
        let found = first_move(&mut serving(own, other, Ok(0)), 40, Ok(0));
        assert_eq!(found, moves.then(|| (15, when_idle())), "{own} {other}");
    }
}

#[test]
fn more_networks_do_not_outweigh_an_order_or_another_fault_of_the_host() {
    let cases: &[(Change, _)] = &[
        (|_| (), true),
        (|b| b.report_of(0).handicap = 1, true),
        (|b| b.report_of(0).handicap = 2, false),
        (|b| b.report_of(0).standing = Some(Standing::Failed), true),
        (
            |b| b.report_of(0).standing = Some(Standing::LackedPhonePort),
            false,
        ),
        (|b| b.report_of(0).has_failed = true, false),
        (|b| b.report_of(0).gateway = Reach::Silent, false),
        (
            |b| (b.seen.gateway, b.report_of(0).gateway) = (Reach::Lost, Reach::Lost),
            true,
        ),
        (|b| b.node().peers[0].is_heir = false, false),
        (|b| b.set_maintenance(true), false),
    ];
    assert_cases(cases, |change| {
        let mut bench = serving("-", "+", Ok(0));
        change(&mut bench);
        first_move(&mut bench, 20, Ok(0)).is_some()
    });
}

#[test]
fn a_call_or_an_unknown_count_holds_the_move_back_without_a_limit() {
    for calls in [Ok(1), Err("it hangs".to_owned())] {
        let mut bench = serving("x", "l", calls.clone());
        assert_eq!(first_move(&mut bench, 600, calls), None);
        assert_eq!(bench.report().awaited_move.as_deref(), Some("a"));
        assert_eq!(bench.logged("moves at a moment without calls"), 1);
        assert_eq!(first_move(&mut bench, 12, Ok(0)).unwrap().1, when_idle());
        // A call may have begun before the last count.
        assert_eq!(first_move(&mut bench, 12, Ok(0)), Some((9, when_idle())));
        bench.seen.networks = networks("l");
        assert_eq!(first_move(&mut bench, 60, Ok(0)), None);
        assert_eq!(bench.report().awaited_move, None);
    }
}

#[test]
fn the_limit_ends_the_wait_and_begins_anew_only_after_a_long_gap() {
    for (gap_s, after_s) in [(0, 35), (10, 25), (16, 75)] {
        let mut bench = serving("x", "l", Ok(1));
        bench.seen.network_move_wait = Some(ms(60_000));
        assert_eq!(first_move(&mut bench, 40, Ok(1)), None);
        bench.node().peers[0].is_heir = false;
        assert_eq!(first_move(&mut bench, gap_s, Ok(1)), None);
        bench.node().peers[0].is_heir = true;
        assert_eq!(
            first_move(&mut bench, 99, Ok(1)),
            Some((after_s, at_once()))
        );
    }
}

#[test]
fn the_limit_moves_nothing_for_a_shared_loss() {
    let mut bench = serving("x", "x", Ok(1));
    bench.seen.network_move_wait = Some(ms(0));
    assert_eq!(first_move(&mut bench, 60, Ok(1)), None);
    assert_eq!(bench.report().ready_in_epoch, Some(4));
}

#[test]
fn the_phones_network_moves_the_service_during_a_call_and_to_the_widest_host() {
    for (of_a, of_c, to) in [("x", "x", "a"), ("x", "l", "c")] {
        let mut bench = Bench::serving(Kind::Declared);
        (bench.seen.gateway, bench.seen.networks) = (Reach::Lost, networks("l"));
        bench.report_of(0).networks = networks(of_a);
        bench.report_of(1).networks = networks(of_c);
        assert_eq!(bench.after_quiet(10_000), [Action::MoveTo(to.to_owned())]);
    }
}

#[test]
fn a_host_with_strictly_more_networks_is_promoted_first() {
    for (own, other, other_log, leases) in [
        ("x", "l", 8, 1),
        ("l", "x", 10, 0),
        ("x", "x", 9, 0),
        ("xl", "lx", 9, 0),
        ("xl", "lx", 10, 1),
    ] {
        let mut bench = Bench::standby(Kind::Declared);
        bench.end_term();
        bench.seen.gateway = Reach::Steady;
        bench.node().peers[0].is_candidate = false;
        bench.node().peers[1].durable_seq = Some(other_log);
        (bench.seen.networks, bench.report_of(1).networks) = (networks(own), networks(other));
        assert_eq!(
            bench.leases_until_promotion(),
            Some(leases),
            "{own} {other}"
        );
    }
}

#[test]
fn the_outage_of_such_a_move_names_the_network() {
    let mut bench = Bench::standby(Kind::Declared);
    bench.report_of(0).phase = Phase::Running;
    (bench.seen.networks, bench.report_of(0).networks) = (networks("ll"), networks("lx"));
    bench.plan("b", false);
    bench.pass(1);
    bench.report_of(0).phase = Phase::Stopped;
    bench.begin_term("b");
    bench.pass(301);
    bench.pass_check();
    assert_eq!(bench.report().outages[0].cause, "a lost the network net1");
}
