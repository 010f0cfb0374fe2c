//! Looks at the service that runs on this host: often after a start or a failed test, and rarely
//! otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use repl_base::system::processes;
use repl_cluster::admin::Problem;
use repl_cluster::config::Node;
use repl_cluster::manager::admin::offer::{Outcome, Port};
use repl_cluster::manager::config::service::{Probe, ServiceConfig};
use repl_service::offer::compare::{Comparison, ENTRIES_MAX, PATIENCE};
use repl_service::offer::{Answers, Item, Look, Record, State, findings, tcp, udp};
use repl_service::ports::{Sockets, bears_knock};
use repl_service::protocols::{OfferConsole, offer_consoles};
use repl_service::record::Record as RunRecord;
use repl_service::view::{self, ServiceUnits};

use super::board::{Link, Situation, notice};
use super::certificates::Certificates;
use super::knocks;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const IDLE_PAUSE: Duration = Duration::from_secs(30);
/// A large server takes longer to answer, so its idle pause is this many times that long.
const COST_FACTOR: u32 = 200;
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The least time between knocks on a port that was reached. A firewall may log a blocked knock, so
/// that is repeated only after a start and in a drill.
const KNOCK_PERIOD: Duration = Duration::from_secs(25);
/// A firewall that starts with the service is complete after this time.
const FIREWALL_START_TIME: Duration = Duration::from_secs(90);
/// A gap in the comparison becomes a notice after this time.
const QUIET_TIME: Duration = Duration::from_secs(10);

type Consoles = Vec<Box<dyn OfferConsole>>;

/// The state of one run.
pub(super) struct Survey {
    node: Node,
    began: Instant,
    comparison: Comparison,
    interruptions: u64,
    /// The units with their members, and their servers' consoles. `None` before the first look.
    parts: Option<(ServiceUnits, Consoles)>,
    /// The servers' last answers, with the probe's port.
    settings: Answers,
    /// When each socket was first seen, by inode.
    opened: BTreeMap<u64, Instant>,
    /// The processes with lasting ports. The end of one shows a restart.
    servers: BTreeSet<i32>,
    certificates: Certificates,
    knocked: BTreeMap<Item, Instant>,
    /// Whether the firewall may still be starting.
    is_early: bool,
    has_moved: bool,
    /// See [`Look::is_urgent`].
    pub(super) is_urgent: bool,
    /// The number of standbys that could knock at the last turn.
    helpers: usize,
    next_look: Instant,
    /// The last event after which changes are likely.
    stirred: Instant,
    /// Since when each look has had a failure, and since when a gap.
    failing_since: Option<Instant>,
    gaps_since: Option<Instant>,
    is_settled: bool,
    outcome: Outcome,
    about_certificates: Vec<Problem>,
}

impl Survey {
    pub(super) fn new(node: &Node, record: &Record) -> Self {
        let now = Instant::now();
        Self {
            node: node.clone(),
            began: now,
            comparison: Comparison::new(&node.name),
            interruptions: 0,
            parts: None,
            settings: Answers::default(),
            opened: BTreeMap::new(),
            servers: BTreeSet::new(),
            certificates: Certificates::default(),
            knocked: BTreeMap::new(),
            is_early: true,
            has_moved: record.undecided(&node.name).next().is_some(),
            is_urgent: false,
            helpers: 0,
            next_look: now,
            stirred: now,
            failing_since: None,
            gaps_since: None,
            is_settled: false,
            outcome: Outcome::default(),
            about_certificates: Vec::new(),
        }
    }

    /// Has the next turn test every item.
    pub(super) fn renew(&mut self) {
        (self.certificates, self.has_moved) = (Certificates::default(), false);
        self.knocked.clear();
        self.stir();
    }

    fn stir(&mut self) {
        (self.stirred, self.next_look, self.is_settled) = (Instant::now(), Instant::now(), false);
    }

    pub(super) fn outcome(&self) -> Option<Outcome> {
        self.is_settled.then(|| self.outcome.clone())
    }

    pub(super) fn lacks_phone_port(&self, record: &Record) -> bool {
        self.comparison.lacks_phone_port(record)
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = Problem> {
        let has_lasted = self.gaps_since.is_some_and(|at| at.elapsed() >= QUIET_TIME);
        let gaps = self.outcome.gaps.iter().filter(move |_| has_lasted);
        self.about_certificates
            .iter()
            .cloned()
            .chain(gaps.map(notice))
    }

    /// Looks at the service if that is due.
    pub(super) fn turn(&mut self, link: &Link, seen: &Situation, record: &mut Record) {
        let helpers = seen
            .peers
            .values()
            .filter(|peer| peer.offer.is_some())
            .count();
        if self.interruptions != seen.interruptions
            || self.servers.iter().any(|pid| !processes::dir(pid).exists())
        {
            // Each item gets its whole time to return.
            (self.interruptions, self.comparison) =
                (seen.interruptions, Comparison::new(&self.node.name));
            self.servers.clear();
            self.stir();
        }
        if std::mem::replace(&mut self.helpers, helpers) < helpers {
            self.stir();
        }
        if Instant::now() < self.next_look {
            return;
        }
        let (mut failures, mut cost) = (Vec::new(), Duration::ZERO);
        match self.look(link, seen, record, &mut failures, &mut cost) {
            // The stop of the units begins before the main loop reports it.
            _ if matches!(self.running(), Ok(None))
                || link.situation().interruptions != seen.interruptions =>
            {
                return;
            }
            Ok(mut look) => {
                (look.phone_ports, look.is_urgent) = (self.settings.ports.clone(), self.is_urgent);
                self.comparison.step(record, &look, self.began.elapsed());
                self.judge_certificates(&look, record);
            }
            Err(why) => failures.push(format!("its ports: {why}")),
        }
        self.conclude(record, &failures);
        self.next_look = Instant::now() + self.pause(record, cost);
    }

    /// Returns the service as it was started, unless its stop has begun.
    fn running(&self) -> Result<Option<ServiceConfig>, String> {
        let run = RunRecord::load(&self.node.run_dir).map_err(|error| error.to_string())?;
        Ok(run.filter(|run| run.is_running).map(|run| run.declared))
    }

    /// Adds each part that it cannot test to `failures`, and sets `cost` to the servers' time.
    fn look(
        &mut self,
        link: &Link,
        seen: &Situation,
        record: &Record,
        failures: &mut Vec<String>,
        cost: &mut Duration,
    ) -> Result<Look, String> {
        let declared = self.running()?.ok_or("the service has stopped")?;
        let (units, consoles) = match &mut self.parts {
            Some(parts) => parts,
            none => {
                let units = view::units::find(&declared.units)?;
                let consoles = offer_consoles(units.all());
                none.insert((units, consoles))
            }
        };
        let mut look = Look {
            addresses: declared.addresses.iter().map(|own| own.ip).collect(),
            units: declared.units.clone(),
            ..Look::default()
        };
        if look.addresses.is_empty() {
            // Behind a provider's NAT, the servers listen on all addresses.
            look.addresses.push(Ipv4Addr::UNSPECIFIED.into());
        }
        let (mut answers, asked) = (Answers::default(), Instant::now());
        match consoles
            .iter_mut()
            .try_for_each(|own| own.add_offer(&mut answers))
        {
            Ok(()) => {
                (self.settings, look.answers, *cost) =
                    (answers.clone(), Some(answers), asked.elapsed())
            }
            Err(why) => failures.push(format!("its trunks and modules: {why}")),
        }
        self.settings.ports.extend(match declared.probe {
            Some(Probe::Sip(at)) => Some(udp(at)),
            _ => None,
        });
        let sockets = Sockets::read(units, &look.addresses, &self.settings)
            .map_err(|error| error.to_string())?;
        self.add_ports(&mut look, &sockets, seen.own.is_idle);
        if let Some(Probe::Tcp(at)) = declared.probe {
            look.states
                .entry(Item::Port(tcp(at)))
                .and_modify(|state| *state = State::Works);
        }
        // Without the settings, a handshake could go to a port without TLS.
        if look.answers.is_some() || self.began.elapsed() >= PATIENCE {
            let needs_test = |item: &Item| self.comparison.needs_test(record, item);
            self.certificates
                .add_to(&mut look, &sockets, &self.settings, needs_test);
        }
        let due = self.due_knocks(&look, &sockets, record, |ip| seen.can_knock(&declared, ip));
        failures.extend(
            self.knock(link, due, record, &mut look)
                .err()
                .map(|why| format!("its firewall: {why}")),
        );
        Ok(look)
    }

    fn add_ports(&mut self, look: &mut Look, sockets: &Sockets, is_idle: bool) {
        let known = std::mem::take(&mut self.opened);
        self.servers.clear();
        for (port, listener) in &sockets.open {
            let opened = known
                .get(&listener.inode)
                .copied()
                .unwrap_or_else(Instant::now);
            self.opened.insert(listener.inode, opened);
            let is_lasting = sockets.is_lasting(*port, &self.settings, opened.elapsed(), is_idle);
            self.servers.extend(is_lasting.then_some(listener.pid));
            look.states.insert(
                Item::Port(*port),
                if is_lasting {
                    State::Works
                } else {
                    State::Transient
                },
            );
        }
    }

    /// Returns the items that need a knock now, each with the knock's destination.
    fn due_knocks(
        &mut self,
        look: &Look,
        sockets: &Sockets,
        record: &Record,
        can_knock: impl Fn(IpAddr) -> bool,
    ) -> Vec<(Item, Port)> {
        if self.is_early && self.began.elapsed() >= FIREWALL_START_TIME {
            self.is_early = false;
            self.knocked.clear();
        }
        let is_offered = |port: &&Port| {
            let item = Item::Port(**port);
            bears_knock(**port, &self.settings)
                && (look.states[&item] == State::Works || record.entries.contains_key(&item))
        };
        let mut all = BTreeMap::from_iter(
            sockets
                .open
                .keys()
                .filter(is_offered)
                .map(|port| (Item::Reach(*port), *port)),
        );
        for sample in self.settings.audio_sample().into_iter().flatten() {
            // No knock goes to the port of a call.
            let is_free = |port: &u16| !sockets.used_udp_ports.contains(port);
            let in_range = |port: &u16| {
                self.settings
                    .audio_ports
                    .iter()
                    .any(|own| own.contains(port))
            };
            let mut near = (sample..=u16::MAX)
                .take_while(in_range)
                .chain((0..sample).rev().take_while(in_range));
            if let Some(free) = near.find(is_free) {
                let target = |ip: &IpAddr| {
                    (
                        Item::Audio(SocketAddr::new(*ip, sample)),
                        udp(SocketAddr::new(*ip, free)),
                    )
                };
                all.extend(look.addresses.iter().map(target));
            }
        }
        self.knocked.retain(|item, _| all.contains_key(item));
        let is_due = |item: &Item| match (record.entries.contains_key(item), self.knocked.get(item))
        {
            (true, Some(at)) => {
                self.comparison.needs_test(record, item) || at.elapsed() >= KNOCK_PERIOD
            }
            (true, None) => true,
            // A port that is open only until the firewall starts must not be expected on the next host.
            (false, None) => !(self.is_early && self.has_moved),
            (false, Some(_)) => false,
        };
        Vec::from_iter(
            all.into_iter()
                .filter(|(item, port)| is_due(item) && can_knock(port.at.ip())),
        )
    }

    fn knock(
        &mut self,
        link: &Link,
        due: Vec<(Item, Port)>,
        record: &Record,
        look: &mut Look,
    ) -> Result<(), String> {
        for part in due.chunks(knocks::PORTS_MAX) {
            let round = knocks::request(link, part.iter().map(|(_, port)| *port).collect());
            let (round, mut result) = (round.map_err(|error| error.to_string())?, Ok(()));
            for (item, port) in part {
                let has_arrived = round.arrived.contains(port);
                if has_arrived || round.sent.contains(port) {
                    look.states.insert(
                        item.clone(),
                        if has_arrived {
                            State::Works
                        } else {
                            State::Fails
                        },
                    );
                    self.knocked.insert(item.clone(), Instant::now());
                } else if round.is_confirmed && !record.entries.contains_key(item) {
                    // The standby's own firewall stops this knock, so the port stays unrecorded.
                    self.knocked.insert(item.clone(), Instant::now());
                } else {
                    result = Err(format!("no other host sends a test packet to {item}"));
                }
            }
            result?;
        }
        Ok(())
    }

    fn judge_certificates(&mut self, look: &Look, record: &Record) {
        // A server that is busy for one look must not end a warning.
        if self.certificates.are_settled() {
            let unreadable = self
                .certificates
                .unreadable()
                .find(|(item, _)| !record.entries.contains_key(item));
            self.about_certificates = findings::endings(&look.certificates);
            self.about_certificates.extend(unreadable.map(|(item, why)| {
                notice(format!("{item} cannot be read with TLS 1.2 or 1.3, so its expiry would go unnoticed: {why}"))
            }));
        }
    }

    /// Sets the outcome after a look.
    fn conclude(&mut self, record: &Record, failures: &[String]) {
        let (host, now) = (&self.node.name, Instant::now());
        let mut gaps = Vec::from_iter(
            failures
                .iter()
                .map(|part| format!("{host} cannot test {part}")),
        );
        let undecided = findings::undecided(record, host);
        if !undecided.is_empty() {
            gaps.push(format!(
                "since the start on {host}, no test has confirmed {undecided}"
            ));
        }
        if record.entries.len() >= ENTRIES_MAX {
            gaps.push(format!(
                "only {ENTRIES_MAX} of the service's ports, trunks and modules are compared"
            ));
        }
        self.failing_since = (!failures.is_empty()).then(|| self.failing_since.unwrap_or(now));
        self.gaps_since = (!gaps.is_empty()).then(|| self.gaps_since.unwrap_or(now));
        let is_settled = self.comparison.is_settled()
            && self.certificates.are_settled()
            && self.failing_since.is_none_or(|at| at.elapsed() >= PATIENCE);
        if std::mem::replace(&mut self.is_settled, is_settled) && !is_settled {
            self.stirred = now;
        }
        self.outcome = Outcome {
            working: findings::working(record, host)
                + &findings::blocked(record, self.knocked.keys()),
            gaps,
        };
    }

    /// The pause grows with the time since the last event, and more slowly while an item is missing.
    fn pause(&self, record: &Record, cost: Duration) -> Duration {
        let calm = self.stirred.elapsed();
        if self.is_settled && record.losses(&self.node.name).next().is_none() {
            (calm / 2).clamp(PAUSE_MIN, (cost * COST_FACTOR).clamp(IDLE_PAUSE, PAUSE_MAX))
        } else {
            (calm / 20).clamp(PAUSE_MIN, IDLE_PAUSE)
        }
    }
}
