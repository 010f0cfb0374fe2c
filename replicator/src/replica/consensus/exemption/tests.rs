//! The own lease of the Primary "a". "b" is a data node, and "c" a witness.

use super::*;
use crate::meta::cautions::DistrustReason;
use crate::replica::common::append::Control;
use crate::replica::testing::*;
use crate::wire::frame::Frame;

const MS: u64 = 1_000_000;

struct Node {
    bench: Bench,
    exemption: Exemption,
    /// The end of the lease that the voters support.
    supported_until: Time,
}

impl Node {
    /// Returns a node with the setting, whose voters have just granted a lease of 1000 ms.
    fn new(config: &str) -> Self {
        let mut bench = Bench::with_config(config_of(config));
        bench.adjust(|config| config.witnesses.push(node_on(C)));
        let mut node = Self {
            supported_until: bench.rig.env.now().after(1000 * MS),
            exemption: Exemption::default(),
            bench,
        };
        node.configure(true);
        node
    }

    fn exempt() -> Self {
        let mut node = Self::new("Abc");
        assert_eq!(node.heartbeat_after(0), 1000);
        node
    }

    fn configure(&mut self, is_wanted: bool) {
        let Bench { rig, peers, .. } = &mut self.bench;
        self.exemption
            .configure(&mut rig.env, &rig.disk, peers, is_wanted);
    }

    fn meet_b(&mut self) {
        let Bench { rig, peers, .. } = &mut self.bench;
        let peer = peers.get_mut(node_on(B)).unwrap();
        self.exemption.on_met(&mut rig.env, &rig.disk, peer);
    }

    fn receive_setting(&mut self, is_wanted: bool) {
        let Bench { rig, peers, .. } = &mut self.bench;
        let peer = peers.get_mut(node_on(B)).unwrap();
        self.exemption
            .on_setting(&mut rig.env, &rig.disk, peer, is_wanted);
    }

    fn exclude_b(&mut self, why: Exclusion) {
        let Bench { rig, peers, .. } = &mut self.bench;
        let peer = peers.get_mut(node_on(B)).unwrap();
        peer.exclude(why);
        self.exemption.on_excluded(&mut rig.env, &rig.disk, peer);
    }

    /// Takes the settings that the node has sent.
    fn sent(&mut self) -> Vec<(ConnId, bool)> {
        let setting = |(conn, frame)| match frame {
            Frame::Fence(fence) if let Some(VoteNote::ContinueAlone(is_on)) = fence.vote => {
                (conn, is_on)
            }
            other => panic!("{other:?}"),
        };
        self.bench.frames().into_iter().map(setting).collect()
    }

    /// Takes a turn with a heartbeat that no voter answers. Returns the rest of the own lease.
    fn heartbeat_after(&mut self, pause_ms: u64) -> u64 {
        self.bench.pass(pause_ms * MS);
        let Bench { rig, peers, .. } = &mut self.bench;
        let lease = TermLease {
            asked_until: rig.env.now().after(rig.env.config().lease_ns()),
            supported_until: self.supported_until,
        };
        if !self.exemption.is_idle() {
            self.exemption
                .advance(&mut rig.env, &rig.disk, peers, Some(lease));
        }
        self.exemption.expiry().since(rig.env.now()) / MS
    }

    fn request_change(&mut self) -> bool {
        self.exemption
            .request_change(self.bench.rig.env.now(), self.supported_until)
    }

    fn is_exempt(&self) -> bool {
        let Bench { rig, peers, .. } = &self.bench;
        self.exemption.view(&rig.env, &rig.disk, peers).is_exempt
    }
}

#[test]
fn the_exemption_begins_only_for_the_only_member_with_a_valid_lease() {
    for (config, pause_ms, begins) in [
        ("Abc", 999, true),
        ("Abc", 1000, false),
        ("ABc", 0, false),
        ("aBc", 0, false),
    ] {
        let mut node = Node::new(config);
        node.heartbeat_after(pause_ms);
        assert_eq!(node.is_exempt(), begins, "{config}  {pause_ms}");
        assert_eq!(node.heartbeat_after(5000) > 0, begins);
    }
}

#[test]
fn the_own_lease_runs_out_after_a_change_a_fence_a_rollback_a_promise_or_a_lost_setting() {
    let events: [fn(&mut Node); 6] = [
        |node| {
            let next = config_of("Ac").at_level(0);
            node.bench
                .append_control(Epoch(1), Control::Membership(&next));
        },
        |node| {
            let disk = &mut node.bench.rig.disk;
            disk.learn_fence(NodeId(0), disk.fences().of(NodeId(0)).fenced_anew());
        },
        |node| {
            let disk = &mut node.bench.rig.disk;
            disk.update_superblock(|superblock| superblock.damaged_until.seq = Seq(9));
        },
        |node| node.bench.peer(C).on_refusal(Epoch(2), false, Time(0)),
        |node| node.configure(false),
        |node| node.receive_setting(false),
    ];
    for (number, event) in events.into_iter().enumerate() {
        let mut node = Node::exempt();
        event(&mut node);
        assert_eq!(
            (node.heartbeat_after(100), node.is_exempt()),
            (900, false),
            "{number}"
        );
        node.bench.frames();
        let line = node.bench.rig.logged.last().unwrap();
        assert!(line.contains("needs a majority again"), "{line}");
    }
}

#[test]
fn the_own_lease_ends_at_once_if_a_voter_shows_that_another_node_may_serve() {
    for (config, why, left_ms) in [
        ("Abc", Exclusion::History, 0),
        ("Abc", Exclusion::Withheld, 0),
        ("Abc", Exclusion::Distrusted(DistrustReason::Copied), 0),
        ("Abc", Exclusion::Resource, 1000),
        ("Ac", Exclusion::History, 1000),
    ] {
        // The voters' lease is still valid after the short pause, and over after the long one.
        for pause_ms in [100, 5000] {
            let mut node = Node::new(config);
            node.heartbeat_after(0);
            node.heartbeat_after(pause_ms);
            node.exclude_b(why);
            assert_eq!(node.heartbeat_after(1), left_ms, "{config} {why:?}");
        }
    }
}

#[test]
fn a_new_term_inherits_no_own_lease() {
    let mut node = Node::exempt();
    node.heartbeat_after(5000);
    node.exemption.on_term_ended();
    assert_eq!(node.heartbeat_after(1), 0);
}

#[test]
fn a_change_waits_until_the_voters_support_the_whole_own_lease_or_that_is_over() {
    let mut node = Node::exempt();
    assert!(node.request_change());
    node.heartbeat_after(100);
    node.bench.pass(1000 * MS - 1);
    assert!(!node.request_change());
    node.bench.pass(1);
    assert!(node.request_change());
}

#[test]
fn a_waiting_change_delays_the_renewal_while_the_voters_can_overtake_the_own_lease() {
    for (renewed_ms, pause_ms, left_ms) in [(100, 549, 451), (100, 550, 1000), (900, 100, 1000)] {
        let mut node = Node::exempt();
        assert_eq!(node.heartbeat_after(renewed_ms), 1000);
        assert!(!node.request_change());
        assert_eq!(node.heartbeat_after(pause_ms), left_ms);
        assert_eq!(node.heartbeat_after(0), 1000, "no change waits now");
    }
}

#[test]
fn a_shorter_lease_does_not_take_back_an_end_that_was_shown() {
    let mut node = Node::exempt();
    node.bench.adjust(|config| config.lease_ms = 500);
    assert_eq!(node.heartbeat_after(100), 900);
}

#[test]
fn the_setting_is_sent_on_each_change_and_connection_and_a_node_without_it_only_answers() {
    let mut node = Node::exempt();
    assert_eq!(node.sent(), [(B, true)]);
    node.configure(true);
    node.receive_setting(true);
    assert_eq!(node.sent(), []);
    node.meet_b();
    node.configure(false);
    assert_eq!(node.sent(), [(B, true), (B, false)]);
    node.meet_b();
    node.receive_setting(false);
    assert_eq!(node.sent(), []);
    node.receive_setting(true);
    assert_eq!(node.sent(), [(B, false)]);
}

#[test]
fn no_setting_is_sent_by_a_witness_or_to_an_excluded_node() {
    let obstacles: [fn(&mut Node); 2] = [
        |node| node.bench.adjust(|config| config.witnesses.push(config.me)),
        |node| node.exclude_b(Exclusion::Resource),
    ];
    for obstacle in obstacles {
        let mut node = Node::exempt();
        node.sent();
        obstacle(&mut node);
        node.configure(false);
        assert_eq!(node.sent(), []);
    }
}

#[test]
fn a_node_without_the_setting_has_no_work_in_a_turn() {
    assert!(Exemption::default().is_idle());
}
