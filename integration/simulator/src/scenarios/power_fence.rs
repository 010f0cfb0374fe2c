//! Two data nodes, whose agents turn Pacemaker's power fences into confirmations (F5, F6).
//!
//! The nodes and the agents' decisions are the real ones. The model of Pacemaker is worse than the
//! real one: it may fence or promote any host at any time, and its fences can fail or answer late.

use ::quorum::fence_agents::{self, WATCHDOG};
use ::quorum::power_fence::{Facts, History, Step, Success, Surroundings, WAIT_MS, Watch};
use replicator::view::Role;

use super::*;
use crate::rng::Rng;

const TICK: u64 = 250 * MS;
const WAIT: u64 = WAIT_MS * MS;

/// One request to Pacemaker's fencer.
struct Fence {
    target: usize,
    /// `None` once the host is reset, and for a fence that fails or has no effect.
    resets_at: Option<u64>,
    answers_at: u64,
    succeeds: bool,
}

/// A fence device, and what it really does.
#[derive(Clone, Copy, Debug)]
struct Device {
    agent: &'static str,
    parameters: &'static [(&'static str, &'static str)],
    effect: Effect,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Effect {
    Resets,
    /// The fence succeeds if the target answers no ping.
    Pings,
    /// The fence succeeds at once.
    Nothing,
    /// The fence cuts the target's links.
    Isolates,
    /// The target resets itself unless its cluster stack is stopped. The fence succeeds in any case.
    AsksTarget,
}

const fn device(agent: &'static str, effect: Effect) -> Device {
    Device {
        agent,
        parameters: &[],
        effect,
    }
}

const IPMI: Device = device("fence_ipmilan", Effect::Resets);
const DUMMY: Device = device("fence_dummy", Effect::Nothing);
/// The devices that can report a success while their target runs.
const UNRELIABLE: [Device; 7] = [
    DUMMY,
    device("fence_crosslink", Effect::Pings),
    device("external/ssh", Effect::Pings),
    device("fence_sbd", Effect::AsksTarget),
    device(WATCHDOG, Effect::AsksTarget),
    device("fence_of_the_admin", Effect::Nothing),
    Device {
        parameters: &[("network-fencing", "true")],
        ..device("fence_azure_arm", Effect::Isolates)
    },
];

#[derive(Default)]
struct Host {
    watch: Watch,
    /// The last result of [`Site::open_connection`].
    connection: Option<(usize, u64)>,
    boots_at: Option<u64>,
    /// The command of the agent's action `promote`.
    promotion: Option<u64>,
}

struct Site {
    c: Cluster,
    rng: Rng,
    hosts: [Host; 2],
    fences: Vec<Fence>,
    /// The chances that a fence fails, and that it answers after its target has booted again.
    failing_percent: u64,
    late_percent: u64,
    /// The error of the time of day.
    clock_error_s: i64,
    device: Device,
    /// Whether the agents count every device, as a wrong list would make them.
    trusts_any_device: bool,
    is_in_control: bool,
    requests: usize,
    confirmations: usize,
}

struct Answers {
    partner_answers: bool,
    cuts_power: bool,
    is_in_control: bool,
}

impl Surroundings for Answers {
    fn partner_answers(&mut self) -> bool {
        self.partner_answers
    }

    fn has_power_fence(&mut self) -> bool {
        self.cuts_power
    }

    fn is_in_control(&mut self) -> bool {
        self.is_in_control
    }
}

fn seconds(time: u64) -> i64 {
    i64::try_from(time / SECOND).expect("runs are short")
}

impl Site {
    fn new(seed: u64) -> Self {
        let options = Options {
            nodes: 2,
            drop_after_ms: 3000,
            hands_over_vote: true,
            ..Options::default()
        };
        let mut site = Self {
            c: serving(seed, options),
            rng: Rng::stream(seed, "power fence"),
            hosts: Default::default(),
            fences: Vec::new(),
            failing_percent: 0,
            late_percent: 0,
            clock_error_s: 0,
            device: IPMI,
            trusts_any_device: false,
            is_in_control: true,
            requests: 0,
            confirmations: 0,
        };
        site.run_for(SECOND);
        site
    }

    fn fence(&mut self, target: usize) {
        let resets_at = self.c.now + self.rng.between(1, 3000) * MS;
        let delay = match self.rng.chance(self.late_percent) {
            true => self.rng.between(10, 40) * SECOND,
            false => self.rng.between(1, 1000) * MS,
        };
        let is_silent = !self.c.up(target) || !self.c.net.passes(target, 1 - target);
        let effect = self.device.effect;
        let succeeds =
            !self.rng.chance(self.failing_percent) && (is_silent || effect != Effect::Pings);
        let resets =
            effect == Effect::Resets || effect == Effect::AsksTarget && self.rng.chance(50);
        if succeeds && effect == Effect::Isolates {
            self.c.cut_both(A, B);
        }
        self.fences.push(Fence {
            target,
            resets_at: Some(resets_at).filter(|_| succeeds && resets),
            answers_at: resets_at + delay,
            succeeds,
        });
    }

    /// Cuts the power of a host, which boots again by itself.
    fn reset(&mut self, node: usize) {
        if self.c.up(node) {
            self.c.crash(node, POWER);
        }
        self.hosts[node] = Host {
            boots_at: Some(self.c.now + self.rng.between(5, 10) * SECOND),
            ..Host::default()
        };
    }

    fn promote(&mut self, node: usize) {
        if self.c.up(node) && self.hosts[node].promotion.is_none() {
            self.hosts[node].promotion = Some(self.c.begin_promote(node, 50 * SECOND));
        }
    }

    fn history(&self, target: usize) -> History {
        let all = || self.fences.iter().filter(|fence| fence.target == target);
        let has_ended = |fence: &&Fence| fence.answers_at <= self.c.now;
        let success = |fence: &Fence| Success {
            ended_unix_s: Some(seconds(fence.answers_at)),
            is_manual: false,
        };
        let successes = all().filter(has_ended).filter(|fence| fence.succeeds);
        History {
            is_pending: !all().all(|fence| has_ended(&fence)),
            successes: successes.map(success).collect(),
        }
    }

    /// Returns the open connection of a node, and the boot of the process at its other end.
    fn open_connection(&self, node: usize) -> Option<(usize, u64)> {
        let mut all = self.c.net.conns.iter().enumerate().rev();
        all.find_map(|(index, conn)| {
            let side = usize::from(conn.nodes[1] == node);
            let is_own = conn.up[side] && conn.boots[side] == self.c.nodes[node].boot;
            is_own.then_some((index, conn.boots[1 - side]))
        })
    }

    fn run_agent(&mut self, node: usize) {
        let last = self.open_connection(node).or(self.hosts[node].connection);
        self.hosts[node].connection = last;
        let (partner, c) = (1 - node, &self.c);
        let (Some(replica), Some((index, boot))) = (&c.nodes[node].replica, last) else {
            return;
        };
        let (view, diagnosis) = (&c.nodes[node].view, replica.diagnosis());
        let is_running = |id: &u64| !c.admin_results.contains_key(id);
        let promotion = self.hosts[node].promotion.filter(is_running);
        let is_connected = c.is_connected(node, partner);
        let is_stalled = match view.role {
            Role::Primary => !view.quorum,
            _ => promotion.is_some() && !view.quorum,
        };
        let facts = Facts {
            connection: &index.to_string(),
            is_connected,
            is_waiting: is_stalled && diagnosis.shares.len() == 2 && diagnosis.can_succeed_alone,
            uptime_ms: c.now / MS,
            unix_s: seconds(c.now) + self.clock_error_s,
        };
        let mut answers = Answers {
            partner_answers: c.up(partner) && c.net.passes(partner, node),
            cuts_power: self.trusts_any_device
                || fence_agents::doubt(self.device.agent, self.device.parameters).is_none(),
            is_in_control: self.is_in_control,
        };
        let history = self.history(partner);
        self.hosts[node].promotion = promotion;
        match self.hosts[node].watch.step(facts, &history, &mut answers) {
            Step::Wait => {}
            Step::RequestFence => {
                self.requests += 1;
                self.fence(partner);
            }
            Step::Confirm => {
                assert!(
                    !self.c.up(partner) || self.c.nodes[partner].boot != boot,
                    "F5: node {node} confirms the end of a process that runs"
                );
                self.confirmations += 1;
                let peer = node_id(partner);
                self.c.admin(node, AdminCommand::ConfirmStopped { peer });
            }
        }
    }

    fn run_for(&mut self, time: u64) {
        for _ in 0..time.div_ceil(TICK) {
            self.c.run_for(TICK);
            let now = self.c.now;
            for index in 0..self.fences.len() {
                if self.fences[index]
                    .resets_at
                    .take_if(|at| *at <= now)
                    .is_some()
                {
                    self.reset(self.fences[index].target);
                }
            }
            for node in [A, B] {
                if self.hosts[node].boots_at.take_if(|at| *at <= now).is_some() {
                    self.c.restart(node);
                }
                self.run_agent(node);
            }
        }
    }

    fn serves(&mut self, node: usize) -> bool {
        let view = &self.c.nodes[node].view;
        self.c.up(node) && view.serving && view.quorum
    }

    fn inject_fault(&mut self) {
        let node = self.rng.index(2);
        match self.rng.below(10) {
            0 | 1 => self.c.cut_both(A, B),
            2 | 3 => self.c.heal(),
            4 => self.reset(node),
            5 if self.c.up(node) => {
                self.c.crash(node, KILL);
                self.hosts[node].promotion = None;
                self.hosts[node].boots_at = Some(self.c.now + SECOND);
            }
            6 if self.c.up(node) => {
                let id = self.c.shut_down(node);
                self.c.answer(id, 5 * SECOND);
                self.reset(node);
            }
            7 => self.clock_error_s = seconds(self.rng.below(200) * SECOND) - 100,
            _ => self.fence(node),
        }
        if self.rng.chance(60) {
            let node = self.rng.index(2);
            self.promote(node);
        }
    }
}

/// Runs random faults, and returns the number of confirmations.
fn run_faults(seed: u64, device: Device, trusts_any_device: bool) -> usize {
    println!("seed {seed}, {device:?}");
    let mut site = Site::new(seed);
    (site.device, site.trusts_any_device) = (device, trusts_any_device);
    (site.failing_percent, site.late_percent) = (20, 40);
    site.c.start_clients(1, 1, 500 * MS);
    for _ in 0..30 {
        site.inject_fault();
        let time = site.rng.between(1, 20) * SECOND;
        site.run_for(time);
    }
    site.c.conclude();
    site.confirmations
}

#[test]
fn under_random_faults_no_running_process_is_confirmed_off_and_no_write_is_lost() {
    let confirmations: usize = in_shard(0..240)
        .map(|seed| run_faults(seed, IPMI, false))
        .sum();
    assert!(confirmations > 30, "{confirmations}");
}

#[test]
fn a_fence_that_can_stop_nothing_never_counts_and_the_checks_would_notice() {
    for device in UNRELIABLE {
        let is_noticed = |seed: &u64| {
            let failure = std::panic::catch_unwind(|| run_faults(*seed, device, true)).err();
            let text = failure.and_then(|failure| failure.downcast::<String>().ok());
            text.is_some_and(|text| text.starts_with("F5"))
        };
        let seed = (0..60).find(is_noticed);
        let seed = seed.unwrap_or_else(|| panic!("{device:?} does no harm"));
        assert_eq!(run_faults(seed, device, false), 0, "{device:?}");
    }
}

#[test]
fn the_fence_that_pacemaker_has_made_is_enough_in_both_directions() {
    for (lost, survivor) in [(A, B), (B, A)] {
        let mut site = Site::new(1);
        site.c.must_write(A, 0, 3, 2);
        site.c.cut_both(A, B);
        site.fence(lost);
        site.promote(survivor);
        site.run_for(8 * SECOND);
        assert!(site.serves(survivor));
        site.c.read_all(survivor);
        site.c.must_write(survivor, 0, 9, 2);
        // The reset host returns behind the cut, and neither serves nor fences.
        site.run_for(10 * SECOND);
        site.promote(lost);
        site.run_for(3 * WAIT);
        assert!(site.serves(survivor) && !site.serves(lost));
        assert_eq!(site.requests, 0);
        site.c.conclude();
    }
}

#[test]
fn a_primary_outwaits_a_restart_of_its_standby_and_then_has_it_fenced() {
    let mut site = Site::new(2);
    for _ in 0..3 {
        site.c.crash(B, KILL);
        site.run_for(WAIT - SECOND);
        site.c.restart(B);
        site.run_for(2 * SECOND);
    }
    assert_eq!(site.requests, 0);
    site.c.cut_both(A, B);
    site.failing_percent = 100;
    site.run_for(3 * WAIT);
    assert_eq!((site.requests, site.serves(A)), (2, false));
    site.failing_percent = 0;
    site.run_for(WAIT);
    assert_eq!((site.requests, site.serves(A)), (3, true));
}

#[test]
fn a_fence_that_answers_after_its_target_has_reconnected_does_not_count() {
    let mut site = Site::new(3);
    site.fence(B);
    site.fences[0].answers_at = site.c.now + 30 * SECOND;
    site.run_for(20 * SECOND);
    assert!(site.c.is_connected(A, B));
    site.c.cut_both(A, B);
    site.run_for(12 * SECOND);
    assert_eq!(site.history(B).successes.len(), 1);
    assert_eq!((site.confirmations, site.requests), (0, 0));
    site.run_for(WAIT);
    assert_eq!((site.requests, site.serves(A)), (1, true));
}

#[test]
fn an_older_fence_does_not_count_wherever_it_comes_from() {
    let mut site = Site::new(4);
    // A fence of another kind has left its target connected.
    site.device = DUMMY;
    site.fence(B);
    site.run_for(10 * SECOND);
    site.device = IPMI;
    site.c.cut_both(A, B);
    site.fences.push(Fence {
        target: B,
        resets_at: None,
        answers_at: 0,
        succeeds: true,
    });
    site.run_for(WAIT - SECOND);
    assert_eq!(site.confirmations, 0);
}

#[test]
fn nothing_is_requested_or_confirmed_without_a_power_fence_or_pacemaker_s_control() {
    for (cuts_power, is_in_control) in [(false, true), (true, false)] {
        let mut site = Site::new(5);
        site.device = if cuts_power { IPMI } else { DUMMY };
        site.is_in_control = is_in_control;
        site.c.cut_both(A, B);
        if !cuts_power {
            site.fence(B);
        }
        site.run_for(3 * WAIT);
        assert_eq!((site.confirmations, site.requests), (0, 0));
    }
}
