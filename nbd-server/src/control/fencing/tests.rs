//! When the handler runs, and what follows from its result.

use std::os::unix::fs::PermissionsExt;

use repl_cluster::admin::{AdminError, ExitCode};

use super::*;
use crate::control::runtime;
use crate::control::testing::{Bench, WAIT, peer, settle, until};

/// Node `a` of two, with a handler that notes each run.
struct Pair {
    bench: Bench,
    fencing: Rc<Fencing>,
    link: Rc<RefCell<LinkState>>,
}

impl Pair {
    fn new(exit_code: i32) -> Self {
        let bench = Bench::new(2);
        let handler = bench.site.path("handler");
        let script = format!("#!/bin/sh\necho >> \"$0.runs\"\nexit {exit_code}\n");
        std::fs::write(&handler, script).unwrap();
        std::fs::set_permissions(&handler, std::fs::Permissions::from_mode(0o755)).unwrap();
        bench.configure(|config| {
            config.fence_peer = Some(FencePeer {
                handler,
                timeout: WAIT,
            })
        });
        let fencing = Rc::new(Fencing::new(&bench.cx));
        Self {
            bench,
            fencing,
            link: Rc::default(),
        }
    }

    fn start(&self) {
        let link = Rc::clone(&self.link);
        runtime::spawn(Rc::clone(&self.fencing).run(move |_| link.borrow().clone()));
    }

    /// Publishes a Primary that has lost its peer and its lease, with a `change`. Returns the
    /// number of all runs so far.
    async fn runs_after(&self, change: impl FnOnce(&mut View)) -> usize {
        let mut view = View {
            role: Role::Primary,
            suspended: Suspended::Quorum,
            disk_state: DiskState::UpToDate,
            peers: [peer(1, Role::Unknown)].into_iter().collect(),
            ..View::default()
        };
        view.peers[0].connection = ConnectionState::Connecting;
        change(&mut view);
        self.bench.publish(|snapshot| snapshot.view = view);
        settle().await;
        until(|| !self.fencing.is_running()).await;
        std::fs::read(self.bench.site.path("handler.runs")).map_or(0, |lines| lines.len())
    }

    /// Runs the handler once. Returns the commands that the core has got.
    fn call(
        &self,
        connections: impl Fn() -> u64,
        answer: Result<(), AdminError>,
    ) -> Vec<AdminCommand> {
        let (config, view, mut sent) = (self.bench.cx.config(), View::default(), Vec::new());
        let call = self
            .fencing
            .call(config.fence_peer.as_ref().unwrap(), 1, &view, connections);
        let core = |command| {
            sent.push(command);
            answer.clone()
        };
        self.bench.run_with(core, call);
        sent
    }
}

#[test]
fn a_primary_fences_only_a_member_that_it_has_lost_together_with_its_lease() {
    let pair = Pair::new(5);
    let harmless: [fn(&mut View); 6] = [
        |view| view.suspended = Suspended::No,
        |view| view.suspended = Suspended::User,
        |view| view.role = Role::Secondary,
        |view| view.peers[0].membership = Membership::Dropped,
        |view| view.peers[0].connection = ConnectionState::StandAlone,
        |view| view.peers[0].connection = ConnectionState::Connected,
    ];
    pair.bench.run(async {
        pair.start();
        for (number, change) in harmless.into_iter().enumerate() {
            assert_eq!(pair.runs_after(change).await, 0, "{number}");
        }
        for (is_up, runs) in [(true, 0), (false, 1)] {
            pair.link.borrow_mut().is_up = is_up;
            assert_eq!(pair.runs_after(|_| ()).await, runs);
        }
    });
}

#[test]
fn each_loss_runs_the_handler_once_and_its_failure_ends_with_the_loss() {
    let pair = Pair::new(5);
    pair.bench.run(async {
        pair.start();
        for _ in 0..2 {
            assert_eq!(pair.runs_after(|_| ()).await, 1);
            assert!(pair.fencing.note().unwrap().contains("exited with 5"));
        }
        pair.runs_after(|view| view.peers[0].connection = ConnectionState::Connected)
            .await;
        assert_eq!(pair.fencing.note(), None);
        assert_eq!(pair.runs_after(|_| ()).await, 2);

        // A connection can come and go between two snapshots.
        pair.link.borrow_mut().connection_count += 1;
        assert_eq!(pair.runs_after(|_| ()).await, 3);

        pair.link.borrow_mut().connection_count += 1;
        pair.bench.cx.begin_stop();
        assert_eq!(pair.runs_after(|_| ()).await, 3);
    });
}

#[test]
fn a_secondary_fences_once_for_each_promotion_and_only_with_usable_data() {
    let pair = Pair::new(5);
    let with = |disk| move |view: &mut View| (view.role, view.disk_state) = (Role::Secondary, disk);
    let lease = |ms| pair.bench.configure(|config| config.policy.lease_ms = ms);
    pair.bench.run(async {
        pair.start();
        lease(0);
        settle().await;
        drop(pair.fencing.promotion());
        assert_eq!(
            pair.runs_after(with(DiskState::UpToDate)).await,
            0,
            "it has ended"
        );

        let _promotion = pair.fencing.promotion();
        for disk in [DiskState::Inconsistent, DiskState::Outdated] {
            assert_eq!(pair.runs_after(with(disk)).await, 0, "{disk}");
        }
        lease(60_000);
        assert_eq!(
            pair.runs_after(with(DiskState::Consistent)).await,
            0,
            "the peer may come"
        );
        lease(0);
        for _ in 0..2 {
            assert_eq!(pair.runs_after(with(DiskState::Consistent)).await, 1);
        }
        let _another = pair.fencing.promotion();
        assert_eq!(pair.runs_after(with(DiskState::UpToDate)).await, 2);
    });
}

#[test]
fn only_switched_off_confirms_a_stop_and_only_if_the_peer_stayed_away() {
    for exit_code in [0, 4, 6, 8] {
        assert_eq!(Pair::new(exit_code).call(|| 1, Ok(())), [], "{exit_code}");
    }
    let pair = Pair::new(SWITCHED_OFF);
    let count = Cell::new(0);
    assert_eq!(pair.call(|| count.replace(1), Ok(())), []);

    let confirmed = [AdminCommand::ConfirmStopped { peer: NodeId(1) }];
    let refusal = AdminError::new(ExitCode::Failed, "it is behind");
    assert_eq!(pair.call(|| 1, Err(refusal)), confirmed);
    assert!(pair.fencing.note().unwrap().ends_with("it is behind"));
    assert_eq!(pair.call(|| 1, Ok(())), confirmed);
    assert_eq!(pair.fencing.note(), None);
}

#[test]
fn the_environment_names_the_peer_and_this_node_s_own_store() {
    let pair = Pair::new(0);
    pair.bench
        .configure(|config| config.nodes[0].address = "[::1]:7001".parse().unwrap());
    let (config, volumes) = (pair.bench.cx.config(), pair.bench.site.volumes());
    let variable = |disk_state, name: &str| {
        let view = View {
            disk_state,
            ..View::default()
        };
        let command = command(
            &config,
            1,
            0,
            config.fence_peer.as_ref().unwrap(),
            &view,
            &volumes,
        );
        let (_, value) = command.get_envs().find(|(key, _)| *key == name).unwrap();
        value.unwrap().display().to_string()
    };
    let store = pair.bench.site.path("b/db.img").display().to_string();
    for (name, value) in [
        ("DRBD_PEER", "a"),
        ("DRBD_PEER_NODE_ID", "0"),
        ("DRBD_PEER_ADDRESS", "::1"),
        ("DRBD_PEER_AF", "ipv6"),
        ("DRBD_MY_NODE_ID", "1"),
        ("DRBD_MY_AF", "ipv4"),
        ("DRBD_NODE_ID_1", "b"),
        ("DRBD_BACKING_DEV_0", store.as_str()),
        ("UP_TO_DATE_NODES", "0x00000002"),
    ] {
        assert_eq!(variable(DiskState::UpToDate, name), value, "{name}");
    }
    assert_eq!(
        variable(DiskState::Outdated, "UP_TO_DATE_NODES"),
        "0x00000000"
    );
}
