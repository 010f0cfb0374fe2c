//! The refusals of a restart, and the end of its reservation.

use repl_cluster::config::{FencePeer, Watchdog};
use replicator::view::{ConnectionState, Membership, View};

use super::*;
use crate::control::testing::{Bench, peer, until};

#[test]
fn only_force_restarts_under_a_client_that_cannot_reconnect_and_never_during_a_hold() {
    let bench = Bench::new(1);
    let restarts = Restarts::new(&bench.cx, None);
    let check = |force| restarts.check_restart(force).map_err(|error| error.code);
    bench.publish(|snapshot| {
        snapshot.view.role = Role::Primary;
        snapshot.nbd_clients[0] = 1;
    });
    assert_eq!(
        (check(false), check(true)),
        (Err(ExitCode::InUse), Ok(true))
    );
    bench.publish(|snapshot| snapshot.view.suspended = Suspended::User);
    assert_eq!(check(true), Err(ExitCode::Failed));
}

#[test]
fn a_failed_preparation_releases_the_reservation_and_permits_another() {
    let bench = Bench::new(1);
    let restarts = Restarts::new(&bench.cx, None);
    restarts.is_busy.set(false);
    for _ in 0..2 {
        let error = bench
            .run(restarts.prepare(RESERVATION_MS_MIN, false))
            .unwrap_err();
        assert!(
            error.message.starts_with("this program cannot restart"),
            "{error}"
        );
        assert!(matches!(
            bench.data.receiver.try_recv(),
            Ok(ToData::EndReservation)
        ));
    }
}

fn announce(bench: &Bench, reserved: bool) -> PathBuf {
    let run_dir = bench.cx.node().run_dir;
    Restart::new(u64::MAX, reserved, 3, 1, 1000)
        .write(&run_dir)
        .unwrap();
    run_dir
}

fn is_released(bench: &Bench) -> bool {
    bench
        .data
        .receiver
        .try_iter()
        .any(|sent| matches!(sent, ToData::EndReservation))
}

#[test]
fn the_new_program_releases_the_reservation_however_its_promotion_ends() {
    for (reserved, is_refused) in [(true, false), (true, true), (false, true)] {
        let bench = Bench::new(1);
        let (run_dir, restarts) = (
            announce(&bench, reserved),
            Rc::new(Restarts::new(&bench.cx, None)),
        );
        let promote = async move |_: u64| {
            if is_refused {
                Err(failed("no"))
            } else {
                Ok(())
            }
        };
        let outcome = bench.run(async {
            Rc::clone(&restarts).resume(None, promote);
            restarts.outcome().await
        });
        let expected = (!reserved || !is_refused).then_some(reserved);
        assert_eq!(outcome.ok().map(|done| done.is_primary), expected);
        assert!(is_released(&bench) && !restarts.is_busy.get() && !restarts.is_reserved());
        assert_eq!(restart::current(&run_dir), None);
    }
}

#[test]
fn the_announcement_ends_with_the_reservation_even_while_the_promotion_waits() {
    let bench = Bench::new(1);
    let (run_dir, restarts) = (
        announce(&bench, true),
        Rc::new(Restarts::new(&bench.cx, None)),
    );
    bench.run(async {
        restarts.resume(None, async |_: u64| std::future::pending().await);
        until(|| restart::current(&run_dir).is_none()).await;
    });
}

#[test]
fn the_reservation_stays_while_its_announcement_cannot_be_removed() {
    let bench = Bench::new(1);
    std::fs::create_dir(bench.cx.node().run_dir.join("restart")).unwrap();
    Restarts::new(&bench.cx, None).end();
    assert!(!is_released(&bench));
}

#[test]
fn a_refused_second_restart_leaves_the_first_one_alone() {
    let bench = Bench::new(1);
    let (run_dir, restarts) = (announce(&bench, true), Restarts::new(&bench.cx, None));
    for (reservation_ms, code) in [
        (RESERVATION_MS_MIN - 1, ExitCode::Usage),
        (RESERVATION_MS_MIN, ExitCode::Failed),
        (RESERVATION_MS_MAX, ExitCode::Failed),
        (RESERVATION_MS_MAX + 1, ExitCode::Usage),
    ] {
        assert_eq!(
            bench
                .run(restarts.prepare(reservation_ms, true))
                .unwrap_err()
                .code,
            code
        );
        assert!(restarts.is_busy.get() && !is_released(&bench));
        assert!(restart::current(&run_dir).is_some());
    }
}

#[test]
fn force_does_not_restart_on_a_hung_disk() {
    let bench = Bench::new(1);
    let restarts = Restarts::new(&bench.cx, None);
    bench.publish(|snapshot| snapshot.view.role = Role::Secondary);
    assert_eq!(restarts.check_restart(true), Ok(false));
    bench.publish(|snapshot| snapshot.trouble.silence = Some("it hangs".into()));
    assert!(restarts.check_restart(true).is_err());
}

#[test]
fn a_secondary_stays_if_its_primary_needs_it_and_would_not_wait() {
    let bench = Bench::new(3);
    let restarts = Restarts::new(&bench.cx, None);
    let may_restart = |third, own| {
        bench.publish(|snapshot| {
            let view = &mut snapshot.view;
            (view.role, view.membership) = (Role::Secondary, own);
            view.primary = Some(replicator::types::NodeId(1));
            view.peers = [peer(1, Role::Primary), peer(2, Role::Secondary)]
                .into_iter()
                .collect();
            view.peers[1].connection = third;
        });
        restarts.check_restart(false).is_ok()
    };
    assert!(
        may_restart(ConnectionState::Connecting, Membership::Full),
        "the Primary waits"
    );
    let impatient: [fn(&mut Config); 4] = [
        |config| config.policy.on_no_quorum = OnNoQuorum::IoError,
        |config| config.policy.disconnect_clients_after_ms = 1,
        |config| {
            config.watchdog = Some(Watchdog {
                device: "/w".into(),
                after: POLL,
            })
        },
        |config| {
            config.fence_peer = Some(FencePeer {
                handler: "/h".into(),
                timeout: POLL,
            })
        },
    ];
    for setting in impatient {
        bench.configure(|config| *config = bench.site.config.clone());
        bench.configure(setting);
        assert!(may_restart(ConnectionState::Connected, Membership::Full));
        assert!(may_restart(ConnectionState::Connecting, Membership::Out));
        assert!(!may_restart(
            ConnectionState::Connecting,
            Membership::Dropped
        ));
        assert!(!may_restart(ConnectionState::Connecting, Membership::Full));
        assert_eq!(restarts.check_restart(true), Ok(false));
    }
}

#[test]
fn only_a_voter_stands_in_for_a_secondary_that_restarts() {
    let bench = Bench::new(3);
    bench.configure(|config| config.policy.on_no_quorum = OnNoQuorum::IoError);
    let mut view = View {
        membership: Membership::Full,
        primary: Some(replicator::types::NodeId(1)),
        ..View::default()
    };
    view.peers
        .extend([peer(1, Role::Primary), peer(2, Role::Secondary)]);
    let restarts = Restarts::new(&bench.cx, None);
    let check = |view: &View| {
        bench.publish(|snapshot| snapshot.view = view.clone());
        let checked = restarts.check_primary_can_wait(&bench.cx.snapshot());
        checked.map_err(|error| error.code)
    };
    view.peers[1].membership = Membership::Dropped;
    assert_eq!(check(&view), Ok(()));
    view.peers[1].membership = Membership::Joining;
    assert_eq!(check(&view), Err(ExitCode::NoQuorum));
    view.primary = None;
    assert_eq!(check(&view), Ok(()));
}
