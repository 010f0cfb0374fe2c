//! The drops that the Primary "a" plans (M6 to M8, F2). Configs are written as in [`config_of`].

use super::*;
use crate::replica::common::append::Control;
use crate::replica::testing::*;

const DROP_AFTER_NS: u64 = 3_000_000_000;

struct Primary {
    bench: Bench,
    confirmation: Confirmation,
    may_continue_alone: bool,
}

impl Primary {
    /// The first config is committed, and the others are pending.
    fn new(configs: &[&str]) -> Self {
        let mut bench = Bench::with_config(config_of(configs[0]));
        bench.adjust(|config| config.drop_after_ms = 3000);
        for (letters, version) in configs[1..].iter().zip(2..) {
            let config = ClusterConfig {
                version,
                ..config_of(letters)
            };
            bench.append_control(Epoch(1), Control::Membership(&config));
        }
        Self {
            bench,
            confirmation: Confirmation::default(),
            may_continue_alone: false,
        }
    }

    /// Disconnects the `lost` peers, and lets time pass in which the others make progress.
    fn lose(&mut self, lost: &[ConnId], for_ns: u64) {
        let now = self.bench.rig.env.now();
        for conn in [B, C] {
            self.bench.peer(conn).set_advanced_at(now.after(for_ns));
        }
        for &conn in lost {
            self.bench.disconnect(conn);
            self.bench.peer(conn).set_advanced_at(now);
        }
        self.bench.pass(for_ns);
    }

    /// Returns the names of the members after the planned drop, if there is one.
    fn members_after_drop(&mut self) -> Option<String> {
        let cx = Context {
            env: &mut self.bench.rig.env,
            disk: &self.bench.rig.disk,
            peers: &mut self.bench.peers,
            confirmation: &self.confirmation,
            role: self.bench.role,
            conditions: self.bench.conditions,
            has_lease: true,
            may_continue_alone: self.may_continue_alone,
        };
        let planner = Planner::new(&cx);
        let change = planner
            .drop_confirmed(cx.confirmation)
            .or(planner.drop_missing())?;
        let members = change.config.nodes.iter().filter(|node| node.member);
        Some(members.map(|node| node.name.as_str()).collect())
    }
}

#[test]
fn a_lost_member_is_dropped_after_the_timeout_if_only_that_restores_a_majority() {
    for (config, lost, members) in [
        ("ABc", &[B][..], Some("a")),
        ("ABc", &[C], None),
        ("ABC", &[B], None),
        ("ABC", &[B, C], None),
        ("AB", &[B], None),
    ] {
        let mut primary = Primary::new(&[config]);
        primary.lose(lost, DROP_AFTER_NS - 1);
        assert_eq!(primary.members_after_drop(), None);
        primary.bench.pass(1);
        assert_eq!(
            primary.members_after_drop().as_deref(),
            members,
            "{config} {lost:?}"
        );
    }
}

#[test]
fn a_stopping_member_is_dropped_at_once_only_if_the_lease_survives() {
    for (stops, may_continue_alone, is_dropped) in [
        (true, true, true),
        (true, false, false),
        (false, true, false),
    ] {
        let mut primary = Primary::new(&["ABc"]);
        primary.lose(&[C], 0);
        primary.may_continue_alone = may_continue_alone;
        if stops {
            primary.bench.peer(B).on_stop_announced();
        }
        assert_eq!(primary.members_after_drop().is_some(), is_dropped);
    }
}

#[test]
fn a_drop_follows_a_pending_change_only_if_the_committed_config_cannot_commit_either() {
    for (configs, lost, members) in [
        (["ABc", "ABc"], &[B][..], Some("a")),
        (["Abc", "ABc"], &[B], None),
        (["Abc", "ABc"], &[B, C], Some("a")),
    ] {
        let mut primary = Primary::new(&configs);
        primary.lose(lost, DROP_AFTER_NS);
        assert_eq!(
            primary.members_after_drop().as_deref(),
            members,
            "{configs:?} {lost:?}"
        );
    }
}

#[test]
fn a_drop_waits_until_the_commit_of_the_previous_change_is_durable() {
    let mut primary = Primary::new(&["ABc", "ABc"]);
    primary.bench.persist();
    let rig = &mut primary.bench.rig;
    rig.commit(rig.disk.log().tail().id.seq);
    primary.lose(&[B], DROP_AFTER_NS);
    assert_eq!(primary.members_after_drop(), None);
    primary.bench.persist();
    assert_eq!(primary.members_after_drop().as_deref(), Some("a"));
}

#[test]
fn one_of_two_voters_is_dropped_only_by_a_confirmation_and_only_if_no_config_has_a_third() {
    for (configs, members) in [
        (&["AB"][..], Some("a")),
        (&["AB", "AB"], Some("a")),
        (&["ABc", "AB"], None),
        (&["AB", "ABc"], None),
        (&["AB", "ABc", "AB"], None),
    ] {
        let mut primary = Primary::new(configs);
        primary.lose(&[B], DROP_AFTER_NS);
        assert_eq!(primary.members_after_drop(), None, "{configs:?}");
        let Bench { rig, peers, .. } = &mut primary.bench;
        let confirmation = &mut primary.confirmation;
        confirmation
            .confirm(&mut rig.env, Configs::of(&rig.disk), peers, node_on(B))
            .unwrap();
        assert_eq!(
            primary.members_after_drop().as_deref(),
            members,
            "{configs:?}"
        );
    }
}
