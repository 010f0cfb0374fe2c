//! Random runs with a service. A seed determines the setup, the plan and the faults.

use std::collections::BTreeMap;

use super::faults::Fault;
use super::host::Host;
use super::host::units::SERVER;
use super::setup::Setup;
use super::site::Site;
use crate::rng::Rng;
use crate::world::{MS, SECOND, Tally};

/// The faults that end no call with the settings of `protect`, and their longest times in seconds.
const HARMLESS: &[(Fault, u64)] = &[
    (Fault::Stun, 3),
    (Fault::SwitchOutage, 6),
    (Fault::SwitchOutage, 30),
    (Fault::LostPhoneSwitch, 30),
    (Fault::LostCarrier, 10),
    (Fault::DiskStall, 20),
    (Fault::SharedDiskStall, 20),
    (Fault::RepldCrash, 2),
    (Fault::RepldRestart, 1),
    (Fault::RestartInPlace, 8),
    (Fault::PausedSupervisor, 20),
    (Fault::KilledSupervisor, 10),
    (Fault::UpdatedSupervisor, 1),
    (Fault::KilledSilencer, 3),
    (Fault::SlowStatus, 10),
    (Fault::Overload, 100),
    (Fault::FrozenServer, 10),
    (Fault::DatabaseUpgrade, 40),
    (Fault::BrokenWeb, 20),
];

/// The faults that need a new server, and the seconds within which its start has to begin.
const FATAL: &[(Fault, u64)] = &[
    (Fault::PowerCut, 6),
    (Fault::Isolation, 6),
    (Fault::RepldCrash, 6),
    // The units take up to 8 s to stop.
    (Fault::Move, 10),
    (Fault::Reboot, 10),
    (Fault::LostCarrier, 26),
    (Fault::ServerCrash, 7),
    (Fault::FrozenServer, 25),
    (Fault::Deadlock, 130),
];

/// The faults that weaken a host's means to silence its service.
const WEAKENING: &[Fault] = &[
    Fault::BrokenFilter,
    Fault::SlowFilter,
    Fault::KilledSilencer,
    Fault::PausedSupervisor,
    Fault::RestartInPlace,
];

/// The faults that take the lease away.
const UNSEATING: &[Fault] = &[
    Fault::Isolation,
    Fault::SwitchOutage,
    Fault::RepldCrash,
    Fault::Stun,
    Fault::Fence,
    Fault::Demotion,
    Fault::Move,
];

/// The time within which the service returns. It covers a deadlock and the pauses after failures.
const RETURN_NS: u64 = 300 * SECOND;

/// A seed that ends in this digit has a provider, and a second plan for it.
const PROVIDER_DIGIT: u64 = 3;

/// A seed that ends in this digit has a second plan for the other networks.
const NETWORKS_DIGIT: u64 = 7;

struct Script {
    site: Site,
    rng: Rng,
    faults: BTreeMap<&'static str, u64>,
    /// The end of the longest fault.
    calm_at: u64,
}

/// Runs one seed and returns its statistics.
///
/// # Panics
/// If a supervisor breaks a rule, or a core breaks a promise.
pub(crate) fn run(seed: u64, trace: bool) -> Tally {
    let mut rng = Rng::stream(seed, "service");
    let (mut setup, plan): (_, fn(&mut Script)) = match rng.below(100) {
        0..25 => (Setup::protected(&mut rng), Script::harmless),
        25..35 => (Setup::protected(&mut rng), Script::fatal),
        35..55 => (Setup::random(&mut rng), Script::weakened),
        _ => (Setup::random(&mut rng), Script::storm),
    };
    setup.has_provider = seed % 10 == PROVIDER_DIGIT;
    setup.network_move_wait_ns = (seed % 30 == NETWORKS_DIGIT).then_some(20 * SECOND);
    let mut script = Script {
        site: Site::new(seed, setup, trace),
        rng,
        faults: BTreeMap::new(),
        calm_at: 0,
    };
    script.pause(2 * SECOND);
    plan(&mut script);
    if setup.has_provider {
        let plans = [
            Script::provider_alone,
            Script::late_request,
            Script::provider_storm,
        ];
        script.rng.pick(&plans)(&mut script);
    }
    if seed % 10 == NETWORKS_DIGIT && setup.is_declared() {
        script.lost_networks();
    }
    script.site.c.check_client_history();
    Tally {
        faults: script.faults,
        ..script.site.c.tally()
    }
}

impl Script {
    fn inject(&mut self, fault: Fault, node: usize, time_ns: u64) {
        if self.site.inject(fault, node, time_ns, &mut self.rng) {
            self.site
                .c
                .trace(|| format!("host {node} suffers {fault:?} for {} ms", time_ns / MS));
            *self.faults.entry(fault.name()).or_default() += 1;
            self.calm_at = self.calm_at.max(self.site.c.now + time_ns);
        }
    }

    fn pause(&mut self, longest_ns: u64) {
        self.site.run_for(self.rng.below(longest_ns));
    }

    /// Returns any node, but usually the one with the newest run of the service.
    fn target(&mut self) -> usize {
        let newest = newest_server(&self.site).filter(|_| self.rng.chance(70));
        newest.map_or_else(
            || self.rng.index(self.site.hosts.len()),
            |server| server.host,
        )
    }

    /// Waits for the end of all faults, and then for the service.
    fn recover(&mut self) {
        self.site
            .run_for(self.calm_at.saturating_sub(self.site.c.now));
        if self.faults.contains_key(Fault::Fence.name()) {
            // The command may still be open.
            self.site.run_for(10 * SECOND);
        }
        let end = self.site.c.now + RETURN_NS;
        while self.site.withdraw_orders() && self.site.c.now < end {
            self.site.run_for(2 * SECOND);
        }
        self.site.settle(RETURN_NS);
    }

    /// Injects harmless faults one at a time. The same server must still run.
    fn harmless(&mut self) {
        let before = newest_server(&self.site);
        for _ in 0..2 {
            let ((fault, seconds), node) = (self.rng.pick(HARMLESS), self.target());
            let time_ns = self
                .rng
                .below(seconds * SECOND * 3 / 2)
                .min(seconds * SECOND);
            self.inject(fault, node, time_ns);
            self.recover();
            assert!(
                newest_server(&self.site) == before,
                "{fault:?} alone has ended the calls"
            );
        }
    }

    /// Injects one fault that patience does not mend. The server must be replaced in time.
    fn fatal(&mut self) {
        let before = newest_server(&self.site).expect("the service works");
        let (fault, seconds) = self.rng.pick(FATAL);
        while self.faults.is_empty() {
            self.inject(fault, before.host, (seconds + 1) * SECOND);
        }
        let is_replaced = self
            .site
            .run_until(seconds * SECOND, |site| newest_server(site) > Some(before));
        assert!(is_replaced, "{fault:?} is not answered within {seconds} s");
        self.recover();
    }

    /// Takes the lease from a host that lacks some of its means to silence the service.
    fn weakened(&mut self) {
        let (host, lease_ns) = (
            self.site.server().expect("the service works"),
            self.site.setup.lease_ns(),
        );
        for faults in [WEAKENING, WEAKENING, UNSEATING, Fault::ALL] {
            let (fault, time_ns) = (self.rng.pick(faults), self.rng.below(5 * lease_ns));
            self.inject(fault, host, time_ns);
            self.pause(lease_ns / 3);
        }
        self.recover();
    }

    /// Takes some of the other networks from each host. The service must move exactly if a host
    /// reaches strictly more, and the calls or the limit allow it. A dead server is still replaced.
    fn lost_networks(&mut self) {
        // A host on which the service has failed is no better host for 10 minutes.
        let has_failed = |host: &Host| {
            let driver = host.driver.as_ref();
            driver.is_some_and(|driver| driver.machine.report().has_failed)
        };
        if self.site.hosts.iter().any(has_failed) {
            return;
        }
        let before = newest_server(&self.site).expect("the service works");
        let (now, has_calls) = (self.site.c.now, self.rng.chance(60));
        let lost = Vec::from_iter(
            (0..self.site.setup.hosts).map(|_| [self.rng.chance(50), self.rng.chance(50)]),
        );
        for (host, lost) in self.site.hosts.iter_mut().zip(&lost) {
            host.cx.troubles.no_network = lost.map(|is_lost| if is_lost { u64::MAX } else { 0 });
            host.cx.troubles.calls = Some(if has_calls { u64::MAX } else { now });
        }
        *self.faults.entry("LostNetworks").or_default() += 1;
        self.site
            .c
            .trace(|| format!("the hosts lose the networks {lost:?}; calls: {has_calls}"));
        let own = lost[before.host];
        let is_wider = |other: &[bool; 2]| *other != own && (0..2).all(|n| own[n] || !other[n]);
        let may_move = !has_calls || self.site.setup.network_move_wait_ns.is_some();
        let has_moved = self
            .site
            .run_until(60 * SECOND, |site| newest_server(site) > Some(before));
        assert_eq!(
            has_moved,
            may_move && lost.iter().any(is_wider),
            "A20: host {} has or has not moved the service, with the losses {lost:?}",
            before.host
        );
        self.recover();
        self.inject(Fault::ServerCrash, self.site.server().expect("it works"), 0);
        self.recover();
    }

    /// Injects faults of the provider only. The same server must still run.
    fn provider_alone(&mut self) {
        let before = newest_server(&self.site);
        for _ in 0..3 {
            let (fault, node, time_ns) = (
                self.rng.pick(Fault::OF_PROVIDER),
                self.target(),
                self.rng.below(120 * SECOND),
            );
            self.inject(fault, node, time_ns);
            self.pause(10 * SECOND);
        }
        self.recover();
        assert!(
            newest_server(&self.site) == before,
            "A15: the provider alone has ended the calls"
        );
    }

    /// Ends a host whose request the provider carries out only after the failover.
    fn late_request(&mut self) {
        let host = self.site.server().expect("the service works");
        let [held_ns, away_ns] = [(); 2].map(|()| self.rng.between(40, 80) * SECOND);
        self.inject(Fault::LateRequest, host, held_ns);
        self.inject(Fault::ReleasedAddress, host, 0);
        let has_asked = self
            .site
            .run_until(held_ns, |site| !site.cloud.pending.is_empty());
        assert!(has_asked, "A15: the address is not taken again");
        let fault = self.rng.pick(&[Fault::PowerCut, Fault::Isolation]);
        self.inject(fault, host, away_ns);
        self.recover();
    }

    /// Moves the service, or takes its lease, while the provider has faults.
    fn provider_storm(&mut self) {
        for _ in 0..3 {
            let (fault, node, time_ns) = (
                self.rng.pick(Fault::OF_PROVIDER),
                self.rng.index(self.site.setup.hosts),
                self.rng.below(150 * SECOND),
            );
            self.inject(fault, node, time_ns);
            for faults in [&[Fault::Move, Fault::PowerCut], UNSEATING] {
                let (fault, node, time_ns) = (
                    self.rng.pick(faults),
                    self.target(),
                    self.rng.below(12 * SECOND),
                );
                self.inject(fault, node, time_ns);
                self.pause(12 * SECOND);
            }
        }
        self.recover();
    }

    /// Injects overlapping faults. A run has only some kinds, so that they meet each other often.
    fn storm(&mut self) {
        let kinds = Vec::from_iter((0..self.rng.between(2, 8)).map(|_| self.rng.pick(Fault::ALL)));
        for _ in 0..self.rng.between(3, 14) {
            let longest_ns = self.rng.pick(&[2, 6, 12, 30]) * SECOND;
            let (fault, node, time_ns) = (
                self.rng.pick(&kinds),
                self.target(),
                self.rng.below(longest_ns),
            );
            self.inject(fault, node, time_ns);
            let longest_ns = self.rng.pick(&[1, 4, 12]) * SECOND;
            self.pause(longest_ns);
        }
        self.recover();
    }
}

/// The identity of a server's process. A later one is greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Server {
    began: u64,
    invocation: u64,
    host: usize,
}

fn newest_server(site: &Site) -> Option<Server> {
    let servers = site.hosts.iter().filter_map(|host| {
        let instance = host.instance.as_ref()?;
        Some(Server {
            began: instance.began,
            invocation: instance.units.all[SERVER].invocation,
            host: host.cx.me,
        })
    });
    servers.max()
}
