//! Turns a seed into a layout and a list of steps.

use std::fmt;

use integration::Rng;
use repl_cluster::admin::Membership;

/// From this seed on, a plan with `auto-failover` also has maintenance, a stopped service, or both.
const FIRST_WITH_ORDERS: u64 = 1000;
/// With these seeds, the operator has mounted a volume by hand instead, and that mount fails.
const WITH_MOUNTS: std::ops::Range<u64> = 4000..5000;
/// With these seeds, one node is no full member instead, and then a host is lost for good.
const WITH_MEMBERSHIPS: std::ops::Range<u64> = 5000..10_000;
/// From this seed on, the hosts have undo instead: a failed file, an unfinished rewind, or both.
const FIRST_WITH_UNDO: u64 = 10_000;
/// From this seed on, the hosts run a `[service]` instead, which gets one fault of its own.
const FIRST_DECLARED: u64 = 20_000;
/// From this seed on, that service has an outage that one command ends, beside another fault.
const FIRST_REVIVED: u64 = 30_000;
/// With these seeds, the nodes have a spare path instead of a `[service]`, and lose one path first.
const WITH_PATHS: std::ops::Range<u64> = 40_000..50_000;
/// With these of them, the first network is a cable between the hosts, which no witness reaches.
const WITH_DIRECT_CABLE: std::ops::Range<u64> = 45_000..50_000;
/// From this seed on, the `[service]` has two more networks, and hosts lose some of them.
const FIRST_WITH_NETWORKS: u64 = 50_000;

/// A node's name.
pub(crate) type Node = &'static str;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    ThreeHosts,
    ReplWitness,
    RepldWitness,
    TwoAlone,
}

#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) kind: Kind,
    names: &'static [Node],
}

impl Layout {
    /// Draws the names, because their order decides which node dials, and breaks ties.
    fn new(kind: Kind, seed: u64) -> Self {
        let mut rng = Rng::from_numbers(&[seed, 2]);
        let mut left = vec![
            "arbiter", "node10", "node9", "pbx-a", "pbx-a2", "pbx-w", "zeus",
        ];
        let count = if kind == Kind::TwoAlone { 2 } else { 3 };
        let names = (0..count).map(|_| left.swap_remove(rng.below(left.len() as u64) as usize));
        Self {
            kind,
            names: Vec::from_iter(names).leak(),
        }
    }

    /// Returns all nodes, the witness last.
    pub(crate) fn nodes(self) -> &'static [Node] {
        self.names
    }

    /// Returns the data nodes.
    pub(crate) fn hosts(self) -> &'static [Node] {
        &self.nodes()[..if self.kind == Kind::ThreeHosts { 3 } else { 2 }]
    }

    /// Returns the nodes that run `repld`, and so have `replctl`.
    pub(crate) fn with_repld(self) -> &'static [Node] {
        match self.kind {
            Kind::ReplWitness => self.hosts(),
            _ => self.nodes(),
        }
    }

    pub(crate) fn witness(self) -> Option<Node> {
        self.nodes().get(self.hosts().len()).copied()
    }
}

/// A network of the service beside that of the phones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Network {
    /// Its loss is a gateway that stops answering.
    Trunk,
    /// Its loss is a link without a carrier.
    Office,
}

/// A fault or an operator's step. [`crate::steps`] describes and performs each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    PowerOff(Node),
    ShutDown(Node),
    Freeze(Node),
    KillDaemon(Node),
    StopDaemon(Node),
    StopFailover(Node),
    PowerCutOfAll,
    PowerOffAllBut(Node),
    Cut(Node, Node),
    CutOneWay(Node, Node),
    LosePath(PathFault),
    Isolate(Node),
    ResetConnections(Node),
    DiskFails(Node),
    NewDisks(Node),
    BlankDisks(Node),
    NewStore(Node),
    Rot(Node),
    SwapAddresses(Node),
    Fence(Node),
    Drop(Node),
    Disconnect(Node, Node),
    Invalidate(Node),
    Demote,
    SuspendIo,
    MoveTo(Node),
    RestartInPlace(Node),
    RemoveFromWitness,
    Maintenance(Node),
    StopService(Node),
    UndoFails(Node),
    InterruptRewind,
    KillPhones,
    BreakFileSystem(Node),
    WebFails(Node),
    LoseCarrier(Node),
    LoseNetwork(Node, Network),
    EditFile(Node),
    RemoveNotify(Node),
    // The remaining steps are histories that begin with a healthy cluster.
    Become(Node, Membership),
    ForceAndReturn {
        forced: Node,
        is_cable_out: bool,
        is_witness_off: bool,
    },
    CopyWitness(Node),
    RestoreWitness,
    TestRestore,
    ReplaceWithOldConfig(Node),
}

/// The loss of the packets from a host to another node, on only one of the two paths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PathFault {
    pub(crate) from: Node,
    pub(crate) to: Node,
    pub(crate) is_spare: bool,
}

pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) layout: Layout,
    pub(crate) has_failover: bool,
    /// The first Primary.
    pub(crate) primary: Node,
    pub(crate) steps: Vec<Step>,
}

pub(crate) fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize]
}

fn pick_other(rng: &mut Rng, all: &[Node], not: Node) -> Node {
    let others = Vec::from_iter(all.iter().copied().filter(|node| *node != not));
    pick(rng, &others)
}

impl Plan {
    /// Any eight seeds in a row cover each layout with and without `auto-failover`.
    pub(crate) fn new(seed: u64) -> Self {
        use Kind::{ReplWitness, RepldWitness, ThreeHosts, TwoAlone};
        let kind = [ThreeHosts, ReplWitness, RepldWitness, TwoAlone][(seed % 4) as usize];
        let layout = Layout::new(kind, seed);
        let mut rng = Rng::from_numbers(&[seed, 0]);
        let mut plan = Self {
            seed,
            layout,
            has_failover: seed % 8 < 4 || seed >= FIRST_DECLARED && !WITH_PATHS.contains(&seed),
            primary: pick(&mut rng, layout.hosts()),
            steps: Vec::new(),
        };
        if plan.has_mount() {
            plan.has_failover = false;
            plan.steps = plan.lost_mount();
            return plan;
        }
        if plan.has_paths() {
            plan.steps = plan.lost_path(&mut rng);
            return plan;
        }
        if plan.has_memberships() {
            plan.steps = plan.memberships();
            return plan;
        }
        if plan.has_networks() {
            plan.steps = plan.lost_networks(&mut rng);
            return plan;
        }
        if plan.is_revived() {
            plan.steps = plan.outage();
            return plan;
        }
        let count = 1 + rng.below(3) as usize;
        if rng.in_eight(if kind == ReplWitness { 4 } else { 2 }) {
            plan.steps.push(plan.history(&mut rng));
        }
        let histories = plan.steps.len();
        while plan.steps.len() < count {
            let step = plan.ordinary_step(&mut rng);
            if plan.allows(step) {
                plan.steps.push(step);
            }
        }
        if plan.is_declared() {
            let host = pick(&mut rng, layout.hosts());
            let all = [
                Step::KillPhones,
                Step::WebFails(plan.primary),
                Step::LoseCarrier(host),
                Step::PowerOffAllBut(plan.primary),
                Step::Maintenance(host),
            ];
            plan.steps.insert(histories, pick(&mut rng, &all));
        } else if plan.has_undo() {
            let both = [
                Step::InterruptRewind,
                Step::UndoFails(pick(&mut rng, layout.hosts())),
            ];
            let added = pick(&mut rng, &[&both[..1], &both[1..], &both]);
            plan.steps
                .splice(histories..histories, added.iter().copied());
        } else if plan.has_failover && seed >= FIRST_WITH_ORDERS {
            let host = pick(&mut rng, layout.hosts());
            let both = [Step::Maintenance(host), Step::StopService(host)];
            for order in pick(&mut rng, &[&both[..1], &both[1..], &both]) {
                let places = Vec::from_iter(histories..=plan.steps.len());
                plan.steps.insert(pick(&mut rng, &places), *order);
            }
        }
        plan
    }

    pub(crate) fn has_mount(&self) -> bool {
        WITH_MOUNTS.contains(&self.seed)
    }

    pub(crate) fn needs_devices(&self) -> bool {
        self.has_mount() || self.is_declared()
    }

    /// Any 28 seeds in a row cover each of these faults in each layout.
    fn lost_mount(&self) -> Vec<Step> {
        let (active, mut hosts) = (self.primary, self.layout.hosts().iter().copied());
        let standby = hosts.find(|host| *host != active).expect("two hosts");
        let all = [
            Step::BreakFileSystem(active),
            Step::DiskFails(active),
            Step::KillDaemon(active),
            Step::StopDaemon(active),
            Step::Demote,
            Step::MoveTo(standby),
            Step::PowerOff(active),
        ];
        vec![all[(self.seed - WITH_MOUNTS.start) as usize / 4 % all.len()]]
    }

    pub(crate) fn has_paths(&self) -> bool {
        WITH_PATHS.contains(&self.seed)
    }

    pub(crate) fn has_direct_cable(&self) -> bool {
        WITH_DIRECT_CABLE.contains(&self.seed)
    }

    pub(crate) fn has_memberships(&self) -> bool {
        WITH_MEMBERSHIPS.contains(&self.seed)
    }

    /// Any 48 seeds in a row cover each of these states in each layout.
    fn memberships(&self) -> Vec<Step> {
        use Membership::{Dropped, Joining, Out};
        use Step::{Become, NewDisks, PowerOff};
        let active = self.primary;
        let nodes = self.layout.nodes().iter().copied();
        let others = Vec::from_iter(nodes.filter(|node| *node != active));
        let (standby, last) = (others[0], others[others.len() - 1]);
        let mut all = vec![
            vec![Become(last, Out), PowerOff(active)],
            vec![Become(last, Out), PowerOff(last), PowerOff(standby)],
            vec![Become(standby, Joining), PowerOff(last)],
            // Of three hosts none is dropped automatically.
            match self.layout.kind {
                Kind::ThreeHosts => {
                    vec![Become(last, Out), Become(standby, Dropped), PowerOff(last)]
                }
                _ => vec![Become(standby, Dropped), PowerOff(last)],
            },
            vec![NewDisks(last), PowerOff(standby)],
            vec![Become(standby, Joining), PowerOff(active)],
        ];
        all.swap_remove(((self.seed - WITH_MEMBERSHIPS.start) / 8) as usize % all.len())
    }

    /// Every second run of 8 seeds adds an ordinary step.
    fn lost_path(&self, rng: &mut Rng) -> Vec<Step> {
        let from = pick(rng, self.layout.hosts());
        if self.has_direct_cable() {
            let to = pick_other(rng, self.layout.hosts(), from);
            return vec![Step::LosePath(PathFault {
                from,
                to,
                is_spare: false,
            })];
        }
        let mut steps = vec![Step::LosePath(PathFault {
            from,
            to: pick_other(rng, self.layout.nodes(), from),
            is_spare: rng.in_eight(2),
        })];
        if self.seed / 8 % 2 == 1 {
            steps.extend(Some(self.ordinary_step(rng)).filter(|step| self.allows(*step)));
        }
        steps
    }

    pub(crate) fn has_undo(&self) -> bool {
        (FIRST_WITH_UNDO..FIRST_DECLARED).contains(&self.seed)
    }

    pub(crate) fn is_declared(&self) -> bool {
        self.seed >= FIRST_DECLARED && !self.has_paths()
    }

    pub(crate) fn is_revived(&self) -> bool {
        (FIRST_REVIVED..WITH_PATHS.start).contains(&self.seed)
    }

    pub(crate) fn has_networks(&self) -> bool {
        self.seed >= FIRST_WITH_NETWORKS
    }

    /// Any 20 seeds in a row cover each of these losses in each layout. Every second run of 20 adds
    /// an ordinary step.
    fn lost_networks(&self, rng: &mut Rng) -> Vec<Step> {
        use Network::{Office, Trunk};
        let (one, other) = pick(rng, &[(Trunk, Office), (Office, Trunk)]);
        let all: [(&[Network], &[Network]); 5] = [
            (&[one], &[one]),
            (&[one], &[]),
            (&[], &[one]),
            (&[one], &[other]),
            (&[one, other], &[one]),
        ];
        let number = (self.seed - FIRST_WITH_NETWORKS) as usize / 4;
        let (of_active, of_standbys) = all[number % all.len()];
        let losses = self.layout.hosts().iter().flat_map(|&host| {
            let lost = if host == self.primary {
                of_active
            } else {
                of_standbys
            };
            lost.iter().map(move |&lost| Step::LoseNetwork(host, lost))
        });
        let mut steps = Vec::from_iter(losses);
        if number / all.len() % 2 == 1 {
            steps.extend(Some(self.ordinary_step(rng)).filter(|step| self.allows(*step)));
        }
        steps
    }

    /// Any 40 seeds in a row cover each of these outages in each layout.
    fn outage(&self) -> Vec<Step> {
        use Step::*;
        let active = self.primary;
        let others = Vec::from_iter(
            self.layout
                .nodes()
                .iter()
                .copied()
                .filter(|node| *node != active),
        );
        let (standby, last) = (others[0], others[others.len() - 1]);
        // Of three hosts both standbys need the fault, or the other one takes over.
        let on_standbys = |step: fn(Node) -> Step, then| {
            let hosts = others
                .iter()
                .copied()
                .filter(|node| self.layout.hosts().contains(node));
            Vec::from_iter(hosts.map(step).chain([then]))
        };
        let mut all = vec![
            vec![EditFile(standby), StopService(active)],
            vec![RemoveNotify(standby), Maintenance(active), KillPhones],
            vec![LoseCarrier(standby), StopService(active)],
        ];
        if self.layout.kind == Kind::TwoAlone {
            // Only a command that can lose data goes on without the other host.
            all.push(vec![WebFails(active), StopDaemon(standby)]);
        } else {
            all.extend([
                vec![ShutDown(standby), StopService(active)],
                vec![ShutDown(last), Maintenance(active), KillPhones],
                vec![Maintenance(active), PowerOff(active)],
                vec![StopDaemon(last), PowerOff(active)],
                on_standbys(StopFailover, PowerOff(active)),
                on_standbys(Fence, PowerOff(active)),
                vec![Disconnect(standby, last), PowerOff(active)],
            ]);
        }
        all.swap_remove(((self.seed - FIRST_REVIVED) / 4) as usize % all.len())
    }

    fn history(&self, rng: &mut Rng) -> Step {
        let other = pick_other(rng, self.layout.hosts(), self.primary);
        let force = Step::ForceAndReturn {
            forced: other,
            is_cable_out: rng.in_eight(5),
            is_witness_off: self.layout.witness().is_some() && rng.in_eight(2),
        };
        let mut all = vec![force, force, Step::ReplaceWithOldConfig(other)];
        if self.layout.witness().is_some() {
            all.push(Step::RestoreWitness);
        }
        if self.layout.kind == Kind::ReplWitness {
            all.extend([Step::CopyWitness(other), Step::TestRestore]);
        }
        pick(rng, &all)
    }

    fn ordinary_step(&self, rng: &mut Rng) -> Step {
        let layout = self.layout;
        let (node, host) = (pick(rng, layout.nodes()), pick(rng, layout.hosts()));
        let peer = pick_other(rng, layout.nodes(), node);
        let mut all = vec![
            Step::PowerOff(node),
            Step::ShutDown(node),
            Step::Freeze(node),
            Step::KillDaemon(node),
            Step::StopDaemon(node),
            Step::PowerCutOfAll,
            Step::PowerOffAllBut(host),
            Step::Cut(node, peer),
            Step::Cut(node, peer),
            Step::CutOneWay(node, peer),
            Step::Isolate(node),
            Step::ResetConnections(node),
            Step::DiskFails(node),
            Step::NewDisks(node),
            Step::BlankDisks(node),
            Step::NewStore(host),
            Step::Rot(host),
            Step::Fence(host),
            Step::Drop(node),
            Step::Disconnect(host, pick_other(rng, layout.nodes(), host)),
            Step::Invalidate(host),
            Step::Demote,
            Step::SuspendIo,
            Step::MoveTo(host),
            Step::RestartInPlace(host),
        ];
        if layout.kind != Kind::TwoAlone {
            all.push(Step::SwapAddresses(host));
        }
        if self.has_failover {
            all.extend([Step::StopFailover(host); 3]);
        }
        all.extend(layout.witness().map(Step::DiskFails));
        if layout.kind == Kind::ReplWitness {
            all.push(Step::RemoveFromWitness);
        }
        pick(rng, &all)
    }

    /// Returns whether `step` is new, and leaves one host with its data.
    fn allows(&self, step: Step) -> bool {
        let hosts = self.layout.hosts();
        let destroyed = self.steps.iter().chain([&step]).map(|step| match *step {
            Step::NewDisks(node) | Step::BlankDisks(node) => usize::from(hosts.contains(&node)),
            Step::NewStore(_) | Step::Rot(_) | Step::Invalidate(_) => 1,
            Step::ReplaceWithOldConfig(_) => 1,
            Step::ForceAndReturn { .. } => hosts.len() - 1,
            _ => 0,
        });
        !self.steps.contains(&step) && destroyed.sum::<usize>() < hosts.len()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let with = if self.has_failover { "with" } else { "without" };
        let steps = format!("{:?}", self.steps).replace('"', "");
        let (kind, names, primary) = (self.layout.kind, self.layout.names.join(" "), self.primary);
        let what = if self.is_declared() {
            "[service]"
        } else {
            "auto-failover"
        };
        write!(f, "{kind:?} ({names}) {with} {what}, on {primary}: {steps}")
    }
}
