//! One host around its core. Nothing here depends on a checker.

mod device;
mod driver;
pub(super) mod instance;
pub(super) mod network;
mod news;
pub(super) mod repld;
mod sleep;
pub(super) mod status;
pub(super) mod units;

use std::time::Duration;

use replicator::types::Time;
use supervisor::{Kind, Moment};

use super::setup::Setup;
use crate::rng::Rng;
use crate::service::setup::NETWORKS;
use crate::world::{Cluster, SECOND};
use driver::Driver;
use instance::{Instance, Stage};
use network::Network;
use repld::Repld;
use units::UNITS;

/// The virtual time until which each fault of a host lasts.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Troubles {
    pub(crate) stunned: u64,
    /// The supervisor is paused, or is not started again yet.
    pub(crate) no_supervisor: u64,
    pub(crate) no_silencer: u64,
    pub(crate) no_systemd: u64,
    pub(crate) no_carrier: u64,
    pub(crate) no_gateway: u64,
    /// The host does not reach that one of the other networks.
    pub(crate) no_network: [u64; NETWORKS.len()],
    /// The end of the last call. Without it every count hangs, which must delay nothing (A18).
    pub(crate) calls: Option<u64>,
    pub(crate) slow_status: u64,
    /// The thread that confirms the filter and keeps the address waits for the kernel.
    pub(crate) slow_filter: u64,
    /// The filter passes all packets.
    pub(crate) broken_filter: u64,
    /// Each start of the unit fails.
    pub(crate) broken_unit: [u64; UNITS.len()],
}

impl Troubles {
    pub(crate) fn has_calls(&self, now: u64) -> bool {
        self.calls.is_none_or(|end| now < end)
    }

    fn let_supervisor_run(&self, now: u64) -> bool {
        now >= self.stunned.max(self.no_supervisor)
    }
}

/// The facts about a host that all its parts read.
#[derive(Clone, Copy)]
pub(crate) struct Context {
    /// The index of the host's node.
    pub(crate) me: usize,
    pub(super) setup: Setup,
    pub(crate) troubles: Troubles,
}

fn moment(time: Time) -> Moment {
    Moment(Duration::from_nanos(time.0))
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl Context {
    /// Returns the reading of the host's clock.
    fn moment(&self, c: &Cluster) -> Moment {
        moment(c.local(self.me, c.now))
    }

    /// Returns the virtual time at which the host's clock has this reading.
    pub(super) fn global(&self, c: &Cluster, at: Moment) -> u64 {
        c.nodes[self.me].clock.global(Time(nanos(at.0)))
    }
}

/// The host of a data node or of a witness. The latter runs only `repld`.
pub(crate) struct Host {
    pub(crate) cx: Context,
    pub(crate) repld: Repld,
    pub(crate) driver: Option<Box<Driver>>,
    pub(crate) network: Network,
    pub(crate) instance: Option<Instance>,
}

impl Host {
    pub(super) fn new(me: usize, setup: Setup) -> Self {
        Self {
            cx: Context {
                me,
                setup,
                troubles: Troubles::default(),
            },
            repld: Repld::default(),
            driver: None,
            network: Network::default(),
            instance: None,
        }
    }

    /// Returns whether the host answers for the service's address.
    pub(super) fn has_address(&self, now: u64) -> bool {
        now >= self.cx.troubles.stunned && self.network.has_address(now)
    }

    /// Returns whether packets of the service leave the host.
    pub(super) fn reaches_trunk(&self, now: u64) -> bool {
        now >= self.cx.troubles.stunned
            && self
                .instance
                .as_ref()
                .is_some_and(|instance| instance.units.have_processes())
            && (!self.cx.setup.is_declared() || self.network.passes_packets(now, &self.cx.troubles))
    }

    pub(super) fn is_audible(&self, now: u64) -> bool {
        self.has_address(now) || self.reaches_trunk(now)
    }

    /// Returns the service, if all its parts work on this host.
    pub(super) fn working(&self, c: &Cluster) -> Option<&Instance> {
        self.instance.as_ref().filter(
            |Instance {
                 stage,
                 units,
                 device,
                 ..
             }| {
                *stage == Stage::Started
                    && (0..UNITS.len()).all(|unit| units.is_active(unit))
                    && units.ailment.is_none()
                    && device.is_connected(c)
                    && !device.waits(c.now)
                    && self.reaches_trunk(c.now)
                    && (!self.cx.setup.is_declared() || self.network.is_ready(c.now))
            },
        )
    }

    pub(super) fn cut_power(&mut self, c: &mut Cluster, time_ns: u64) {
        (self.driver, self.instance, self.network) = (None, None, Network::default());
        self.cx.troubles.no_supervisor = c.now + time_ns;
        self.repld.crash(c, self.cx.me, true, time_ns);
    }

    /// Lets everything but the supervisor's main loop take its steps.
    pub(super) fn advance(&mut self, c: &mut Cluster, elapsed_ns: u64, rng: &mut Rng) {
        let (now, me) = (c.now, self.cx.me);
        if now < self.cx.troubles.stunned {
            return;
        }
        self.repld.advance(c, &self.cx);
        if me >= self.cx.setup.hosts {
            return;
        }
        let kills = self.network.advance(now, elapsed_ns, &self.cx.troubles);
        match &self.driver {
            Some(_) if kills.supervisor => self.kill_supervisor(c, SECOND),
            Some(driver) if driver.machine.has_ended() => {
                let time_ns = driver.shutdown_ns.expect("only SIGTERM ends a supervisor");
                self.kill_supervisor(c, time_ns);
                if self.repld.is_steady() {
                    self.repld.stop(c, me, time_ns);
                }
            }
            None if now >= self.cx.troubles.no_supervisor => self.start_supervisor(c, None),
            _ => {}
        }
        let is_supervised = self.is_supervised(now);
        if is_supervised {
            self.network.work(now, &self.cx);
        }
        if let Some(instance) = &mut self.instance {
            if kills.units {
                instance.units.kill(now);
            }
            instance.live(c, &self.cx, &self.network, rng);
            if is_supervised || self.cx.setup.kind == Kind::Unit {
                instance.advance(c, &self.cx, &self.network, rng);
            }
        }
        self.instance
            .take_if(|instance| instance.stage == Stage::Ended);
        self.inform_core(c);
    }

    fn inform_core(&mut self, c: &mut Cluster) {
        let is_set_up = self.cx.setup.is_declared() && self.instance.is_some();
        self.repld.inform_core(c, self.cx.me, is_set_up);
    }
}
