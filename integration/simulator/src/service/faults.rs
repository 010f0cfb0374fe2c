//! The faults of a site. Each ends by itself, apart from orders, fences and dead units.

use replicator::io::AdminCommand;
use supervisor::{Orders, Switch, UnitState};

use super::host::instance::Stage;
use super::host::status::answers;
use super::host::units::{Ailment, DATABASE, SERVER, UNITS, WEB};
use super::setup::Client;
use super::site::Site;
use crate::rng::Rng;
use crate::world::{SECOND, node_id};

macro_rules! faults {
    ($($fault:ident,)+ ; $($cloudy:ident,)+) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(super) enum Fault { $($fault,)+ $($cloudy,)+ }

        impl Fault {
            /// The faults of every site.
            pub(super) const ALL: &[Self] = &[$(Self::$fault,)+];
            /// The faults of a provider.
            pub(super) const OF_PROVIDER: &[Self] = &[$(Self::$cloudy,)+];

            pub(super) fn name(self) -> &'static str {
                match self {
                    $(Self::$fault => stringify!($fault),)+
                    $(Self::$cloudy => stringify!($cloudy),)+
                }
            }
        }
    };
}

faults! {
    SwitchOutage, Isolation, CutLink, LostCarrier, LostGateway, LostPhoneSwitch,
    Stun, PowerCut, Reboot, DiskStall, SharedDiskStall,
    RepldCrash, RepldRestart, RepldFreeze, RestartInPlace, SlowStatus,
    PausedSupervisor, KilledSupervisor, UpdatedSupervisor, KilledSilencer, BrokenFilter, SlowFilter,
    Demotion, Fence, Move, Maintenance, ServiceStop,
    ServerCrash, UnitCrash, UnitStop, BrokenUnit, BrokenWeb, DatabaseUpgrade, SilentSystemd,
    Overload, BusyServer, FrozenServer, Deadlock,
    ;
    SlowProvider, ThrottlingProvider, ProviderOutage, ExpiredKeys, LateRequest, ReleasedAddress,
}

impl Site {
    /// Injects a fault at node `me` for `time_ns`. Returns whether the fault applies there.
    pub(super) fn inject(&mut self, fault: Fault, me: usize, time_ns: u64, rng: &mut Rng) -> bool {
        let (c, host) = (&mut self.c, &mut self.hosts[me]);
        let until = c.now + time_ns;
        let extend = |end: &mut u64| *end = until.max(*end);
        let (troubles, is_steady) = (&mut host.cx.troubles, host.repld.is_steady());
        let other = (me + 1 + rng.index(2)) % 3;
        match fault {
            Fault::SwitchOutage => {
                // The ports of a switch return one after the other.
                for node in 0..self.hosts.len() {
                    self.unplug(node, until + rng.below(SECOND));
                }
            }
            Fault::Isolation => self.unplug(me, until),
            Fault::CutLink => {
                self.cut(me, other, until);
                if rng.chance(60) {
                    self.cut(other, me, until);
                }
            }
            Fault::LostPhoneSwitch => self
                .hosts
                .iter_mut()
                .for_each(|host| extend(&mut host.cx.troubles.no_gateway)),
            Fault::Stun => {
                extend(&mut troubles.stunned);
                extend(&mut c.nodes[me].frozen_until);
            }
            Fault::PowerCut => host.cut_power(c, time_ns),
            Fault::DiskStall => c.nodes[me].io.hung_until.iter_mut().for_each(extend),
            Fault::SharedDiskStall => c
                .nodes
                .iter_mut()
                .flat_map(|node| &mut node.io.hung_until)
                .for_each(extend),
            Fault::RepldCrash if c.up(me) => host.repld.crash(c, me, false, time_ns),
            Fault::RepldRestart if is_steady => host.repld.stop(c, me, time_ns),
            Fault::RepldFreeze => extend(&mut c.nodes[me].frozen_until),
            _ if me >= self.setup.hosts => return false,
            Fault::SlowProvider => extend(&mut self.cloud.slow),
            Fault::ThrottlingProvider => extend(&mut self.cloud.throttles),
            Fault::ProviderOutage => extend(&mut self.cloud.down),
            Fault::ExpiredKeys => extend(&mut self.cloud.refuses[me]),
            Fault::LateRequest => extend(&mut self.cloud.holds[me]),
            Fault::ReleasedAddress => self.cloud.owner = None,
            Fault::RestartInPlace
                if is_steady && self.setup.client == Client::Kernel && c.primary() == Some(me) =>
            {
                host.repld.restart_in_place(c, me, time_ns)
            }
            Fault::Reboot => {
                return host
                    .driver
                    .as_mut()
                    .is_some_and(|driver| driver.shutdown_ns.replace(time_ns).is_none());
            }
            Fault::LostCarrier => extend(&mut troubles.no_carrier),
            Fault::LostGateway => extend(&mut troubles.no_gateway),
            Fault::SlowStatus => extend(&mut troubles.slow_status),
            Fault::SilentSystemd => extend(&mut troubles.no_systemd),
            Fault::PausedSupervisor => extend(&mut troubles.no_supervisor),
            Fault::KilledSupervisor if host.driver.is_some() => host.kill_supervisor(c, time_ns),
            Fault::UpdatedSupervisor => return host.replace_supervisor(c),
            Fault::KilledSilencer => extend(&mut troubles.no_silencer),
            Fault::SlowFilter => extend(&mut troubles.slow_filter),
            // A filter that is closed does not open by itself.
            Fault::BrokenFilter if host.instance.is_none() || host.reaches_trunk(c.now) => {
                extend(&mut host.cx.troubles.broken_filter)
            }
            Fault::Demotion if c.primary() == Some(me) => {
                c.admin(me, AdminCommand::Demote);
            }
            Fault::Fence => {
                let asked = (me + 1) % self.setup.hosts;
                let deadline = c.deadline(asked, 10 * SECOND);
                c.admin(
                    asked,
                    AdminCommand::Fence {
                        peer: node_id(me),
                        deadline,
                    },
                );
            }
            Fault::Move => return other < self.setup.hosts && self.begin_move(me, other),
            Fault::Maintenance => self.toggle(me, |orders| &mut orders.maintenance),
            Fault::ServiceStop => self.toggle(me, |orders| &mut orders.stopped),
            _ => return self.harm_unit(fault, me, until, rng),
        }
        true
    }

    fn harm_unit(&mut self, fault: Fault, me: usize, until: u64, rng: &mut Rng) -> bool {
        let (now, host) = (self.c.now, &mut self.hosts[me]);
        let unit = match fault {
            Fault::UnitCrash | Fault::UnitStop | Fault::BrokenUnit if self.setup.is_declared() => {
                rng.index(UNITS.len())
            }
            Fault::DatabaseUpgrade if self.setup.is_declared() => DATABASE,
            Fault::BrokenWeb if self.setup.is_declared() => WEB,
            _ => SERVER,
        };
        let breaks = matches!(fault, Fault::BrokenUnit | Fault::BrokenWeb);
        if breaks {
            host.cx.troubles.broken_unit[unit] = until;
        }
        let started = host
            .instance
            .as_mut()
            .filter(|instance| instance.stage == Stage::Started);
        let Some(units) = started
            .map(|instance| &mut instance.units)
            .filter(|units| units.is_active(unit))
        else {
            return breaks;
        };
        match fault {
            Fault::ServerCrash | Fault::UnitCrash | Fault::BrokenUnit | Fault::BrokenWeb => {
                units.interrupt(unit, UnitState::Failed, now, None)
            }
            _ if !self.setup.is_declared() => return false,
            Fault::UnitStop => units.interrupt(
                unit,
                UnitState::Stopped,
                now,
                rng.chance(80).then_some(until),
            ),
            Fault::DatabaseUpgrade => {
                units.interrupt(unit, UnitState::Stopped, now, Some(until));
                units.upgrade_until = until + SECOND;
            }
            _ if !self.setup.has_probe || units.ailment.is_some() => return false,
            Fault::Overload => units.ailment = Some((Ailment::Overloaded, until)),
            Fault::BusyServer => units.ailment = Some((Ailment::Busy, until)),
            Fault::FrozenServer => units.ailment = Some((Ailment::Frozen, until)),
            Fault::Deadlock => units.ailment = Some((Ailment::Deadlocked, u64::MAX)),
            _ => return false,
        }
        true
    }

    fn unplug(&mut self, node: usize, until: u64) {
        let end = &mut self.hosts[node].cx.troubles.no_gateway;
        *end = until.max(*end);
        for other in (0..self.hosts.len()).filter(|&other| other != node) {
            self.cut(node, other, until);
            self.cut(other, node, until);
        }
    }

    /// Reverses an order on all hosts that answer host `me`.
    fn toggle(&mut self, me: usize, select: fn(&mut Orders) -> &mut Switch) {
        let mut orders = self.hosts[me].repld.orders;
        let switch = select(&mut orders);
        *switch = Switch {
            version: self.c.now,
            is_on: !switch.is_on,
        };
        for host in self
            .hosts
            .iter_mut()
            .filter(|host| answers(&self.c, me, host.cx.me))
        {
            host.repld.merge_orders(orders);
        }
    }

    /// Takes back the orders and the fences. Returns whether there were any.
    pub(super) fn withdraw_orders(&mut self) -> bool {
        let mut has_found = false;
        for me in 0..self.setup.hosts {
            let orders = self.hosts[me].repld.orders;
            if orders.maintenance.is_on {
                self.toggle(me, |orders| &mut orders.maintenance);
            }
            if orders.stopped.is_on {
                self.toggle(me, |orders| &mut orders.stopped);
            }
            let is_fenced = self
                .c
                .nodes
                .iter()
                .any(|node| node.peer(me).is_some_and(|peer| peer.fenced));
            if is_fenced {
                let deadline = self.c.deadline(me, 5 * SECOND);
                self.c.admin(
                    me,
                    AdminCommand::Unfence {
                        peer: node_id(me),
                        deadline,
                    },
                );
            }
            has_found |= is_fenced || orders.maintenance.is_on || orders.stopped.is_on;
        }
        has_found
    }
}
