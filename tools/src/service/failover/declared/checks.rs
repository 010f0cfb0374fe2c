//! Collects the facts of one check. The state machine judges them.

use supervisor::{Check, Probe, Sign, Unit, UnitState};

use super::audit::asterisk;
use super::exchange::Exchange;
use super::processes::{self, Port};
use super::record::Record;
use super::storage::{self, Syncer};
use super::{probe, units};
use crate::service::failover::{Clock, Moment};

pub(super) struct Checks<'a> {
    record: &'a Record,
    exchange: &'a Exchange,
    syncer: Syncer,
    /// The unit that last had the probe's port open.
    server: Option<String>,
    /// Whether this host's tables showed the port when the probe began to pass. They do not show a
    /// port behind NAT, or in a container's own network. `None` until the probe has passed.
    is_port_visible: Option<bool>,
}

impl<'a> Checks<'a> {
    pub(super) fn start(record: &'a Record, exchange: &'a Exchange) -> Result<Self, String> {
        let syncer = Syncer::start(&record.points)?;
        Ok(Self {
            record,
            exchange,
            syncer,
            server: None,
            is_port_visible: None,
        })
    }

    /// Checks each part, from the bottom up.
    pub(super) fn run(&mut self) -> Check {
        let mut check = Check {
            at: Moment::now(),
            storage_fault: storage::fault(self.record).or_else(|| self.syncer.failure()),
            ..Check::default()
        };
        if check.storage_fault.is_none() {
            let names = &self.record.declared.units;
            let states = units::query(names, &|| self.exchange.is_cancelled());
            check.units = states.as_ref().map(|states| {
                names
                    .iter()
                    .zip(states)
                    .map(|(name, unit)| self.unit(name, unit))
                    .collect()
            });
            let lacks_unit = check
                .units
                .iter()
                .flatten()
                .any(|unit| unit.state != UnitState::Active);
            check.upgrades = lacks_unit && processes::has_package_manager();
            check.probe = self.probe(&states.unwrap_or_default());
            self.note_console(&mut check);
            (check.server, check.io_waits) = (self.server.clone(), self.syncer.waits());
        }
        check
    }

    /// Shows `fwconsole restart` like the restart of a unit by its package, which it resembles.
    fn note_console(&self, check: &mut Check) {
        if matches!(check.probe, Some(Probe::Silent(..)))
            && asterisk::is_restarting(&self.record.declared)
        {
            let mut units = check.units.iter_mut().flatten();
            if let Some(unit) = units
                .find(|unit| unit.name == asterisk::FREEPBX_UNIT && unit.state == UnitState::Active)
            {
                (unit.state, check.upgrades) = (UnitState::Changing, true);
            }
        }
    }

    fn unit(&self, name: &String, unit: &units::Unit) -> Unit {
        let mut shared = self.exchange.lock();
        let state = match unit.state {
            _ if shared.restarting.contains(name) => UnitState::Restarting,
            UnitState::Stopped if shared.unstarted.contains(name) => UnitState::Failed,
            state => state,
        };
        if state == UnitState::Active {
            shared.unstarted.remove(name);
        }
        Unit {
            name: name.clone(),
            state,
            invocation: unit.invocation.clone(),
            is_essential: self.record.declared.is_essential(name),
        }
    }

    /// Runs the probe, and looks for a second sign if the server is silent.
    fn probe(&mut self, states: &[units::Unit]) -> Option<Probe> {
        let declared = &self.record.declared;
        let configured = declared.probe.as_ref()?;
        let mut result = probe::run(configured, &|| self.exchange.is_cancelled());
        let is_silent = matches!(result, Probe::Silent(..));
        // The search reads every descriptor of the service, so a healthy server is searched once.
        if states.is_empty() || (!is_silent && self.is_port_visible.is_some()) {
            return Some(result);
        }
        let Some(port) = Port::of(configured) else {
            return Some(result);
        };
        let mut holders = declared.units.iter().zip(states);
        let holder = holders.find_map(|(name, unit)| Some((name, port.holder_in(&unit.group)?)));
        if let Some((name, _)) = &holder {
            self.server = Some((*name).clone());
        }
        match &mut result {
            Probe::Silent(_, sign) if holder.is_some_and(|(_, holder)| holder.is_frozen) => {
                *sign = Some(Sign::Frozen)
            }
            Probe::Silent(_, sign) if !port.is_open() && self.is_port_visible != Some(false) => {
                *sign = Some(Sign::Refuses)
            }
            Probe::Silent(..) => {}
            Probe::Passes | Probe::Busy(_) => self.is_port_visible = Some(port.is_open()),
        }
        Some(result)
    }
}
