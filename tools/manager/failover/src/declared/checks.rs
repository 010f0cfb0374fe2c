//! Collects the facts of one check. The state machine judges them.

use std::collections::BTreeMap;
use std::time::Instant;

use repl_base::system::systemd::bus::Stamp;
use repl_cluster::admin::Problem;
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::admin::impairment::{impaired, of_unit};
use repl_service::audit::asterisk;
use repl_service::containers::project::condition;
use repl_service::databases::{Databases, is_database};
use repl_service::processes::{self, Port};
use repl_service::record::Record;
use repl_service::{Clock, units};
use supervisor::{Check, Moment, Probe, Sign, Unit, UnitState};

use super::exchange::Exchange;
use super::syncer::Syncer;
use super::{probe, storage};

/// The checks in a row that may have no result before that is reported.
const QUIET_FAILURES: u32 = 2;

pub(super) struct Checks<'a> {
    record: &'a Record,
    exchange: &'a Exchange,
    syncer: Syncer,
    mounts: storage::VolumeMounts,
    databases: Databases,
    /// The units' states, if the last check has found nothing wrong.
    healthy: Option<(Stamp, Vec<units::Unit>)>,
    /// The units whose server has answered before the end of their start, with that invocation.
    unfinished: BTreeMap<String, String>,
    /// The unit that last had the probe's port open.
    server: Option<String>,
    /// Whether this host's tables showed the port when the probe began to pass. They do not show a
    /// port behind NAT, or in a container's own network. `None` until the probe has passed.
    is_port_visible: Option<bool>,
    /// The checks in a row that have had no result.
    failures: u32,
}

impl<'a> Checks<'a> {
    pub(super) fn start(record: &'a Record, exchange: &'a Exchange) -> Result<Self, String> {
        let syncer = Syncer::start(&record.points)?;
        Ok(Self {
            record,
            exchange,
            syncer,
            mounts: storage::VolumeMounts::default(),
            databases: Databases::among(&record.declared.units),
            healthy: None,
            unfinished: BTreeMap::new(),
            server: None,
            is_port_visible: None,
            failures: 0,
        })
    }

    /// Returns `None` if this host cannot check. The state machine then has nothing to act on.
    pub(super) fn run(&mut self) -> Option<Check> {
        let result = self.attempt();
        self.failures = match result {
            Ok(_) => 0,
            Err(_) => self.failures.saturating_add(1),
        };
        let lasting = result
            .as_ref()
            .err()
            .filter(|_| self.failures > QUIET_FAILURES);
        self.exchange.lock().check_fault = lasting.map(|why| {
            impaired(format!("the service is not checked ({why})"))
                .fix("look for a lack of memory or open files")
        });
        result.ok()
    }

    /// Checks each part, from the bottom up.
    fn attempt(&mut self) -> Result<Check, String> {
        let mut check = Check {
            at: Moment::now(),
            storage_fault: storage::fault_with(self.record, &mut self.mounts)?
                .or_else(|| self.syncer.failure()),
            ..Check::default()
        };
        if check.storage_fault.is_none() {
            let names = &self.record.declared.units;
            let (stamp, states) = self.states();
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
            let states = states.unwrap_or_default();
            check.probe = self.probe(&states)?;
            self.note_console(&mut check);
            self.note_unfinished(&mut check, &states);
            (check.server, check.io_waits) = (self.server.clone(), self.syncer.waits());
            self.databases
                .follow(&states, &|| self.exchange.is_cancelled());
            let of_projects = condition::apply(&mut check);
            self.publish(&check, of_projects);
            let passes = matches!(check.probe, None | Some(Probe::Passes));
            self.healthy =
                (passes && check.units.is_some() && !lacks_unit).then_some((stamp, states));
        }
        Ok(check)
    }

    /// A signal can be late, so systemd is asked each time while anything is wrong.
    fn states(&mut self) -> (Stamp, Option<Vec<units::Unit>>) {
        let cancel = || self.exchange.is_cancelled();
        match self.healthy.take() {
            Some((stamp, states)) if stamp.is_current(units::FULL_LOOK) => (stamp, Some(states)),
            _ => (
                Stamp::now(),
                units::query(&self.record.declared.units, &cancel),
            ),
        }
    }

    /// Shows a starting unit as active once its server has answered. From then on the probe decides
    /// about a restart, however long the start takes.
    fn note_unfinished(&mut self, check: &mut Check, states: &[units::Unit]) {
        for (unit, state) in check.units.iter_mut().flatten().zip(states) {
            // The later units are reloaded when a database is really up.
            let is_plausible = !unit.is_essential && !is_database(&unit.name);
            let may_serve = self
                .server
                .as_ref()
                .map_or(is_plausible, |name| *name == unit.name);
            let has_answered = self.unfinished.remove(&unit.name).as_ref()
                == Some(&unit.invocation)
                || (may_serve && check.probe == Some(Probe::Passes));
            if state.is_starting && has_answered {
                unit.state = UnitState::Active;
                self.unfinished
                    .insert(unit.name.clone(), unit.invocation.clone());
            }
        }
    }

    /// Passes on the results that the state machine does not judge.
    fn publish(&self, check: &Check, of_projects: Vec<Problem>) {
        let unfinished = self
            .unfinished
            .keys()
            .map(|unit| of_unit(unit, format!("{unit} has not finished its start")));
        // A volume that waits has its own message, and no restart of a database would help.
        let silent = Vec::from_iter(self.databases.silent().filter(|_| !check.io_waits));
        let databases = silent.iter().map(|unit| {
            impaired(format!("the database {unit} does not answer"))
                .run("restart it", format!("systemctl restart {}", quoted(unit)))
        });
        let mut shared = self.exchange.lock();
        shared.is_still_starting = !self.unfinished.is_empty();
        if let Some(units) = &check.units {
            let is_faulty = |unit: &&Unit| {
                unit.state != UnitState::Active || self.unfinished.contains_key(&unit.name)
            };
            shared.failed_check = units
                .iter()
                .filter(is_faulty)
                .map(|unit| &unit.name)
                .chain(silent.iter().copied())
                .cloned()
                .collect();
        }
        shared.impairments = unfinished.chain(databases).chain(of_projects).collect();
        if check.probe == Some(Probe::Passes) {
            shared.answered_at = Some(Instant::now());
        }
    }

    /// Shows `fwconsole restart` like the restart of a unit by its package, which it resembles.
    fn note_console(&self, check: &mut Check) {
        if matches!(check.probe, Some(Probe::Silent(..)))
            && let Some(name) = asterisk::restarting_unit(&self.record.declared)
        {
            let mut units = check.units.iter_mut().flatten();
            if let Some(unit) =
                units.find(|unit| unit.name == name && unit.state == UnitState::Active)
            {
                (unit.state, check.upgrades) = (UnitState::Changing, true);
            }
        }
    }

    fn unit(&self, name: &String, unit: &units::Unit) -> Unit {
        let mut shared = self.exchange.lock();
        let state = match unit.state {
            _ if shared.restarting.contains_key(name) => UnitState::Restarting,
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
    fn probe(&mut self, states: &[units::Unit]) -> Result<Option<Probe>, String> {
        let declared = &self.record.declared;
        let Some(configured) = &declared.probe else {
            return Ok(None);
        };
        let mut result = probe::run(configured, &|| self.exchange.is_cancelled())?;
        let is_silent = matches!(result, Probe::Silent(..));
        // The search reads every descriptor of the service, so a healthy server is searched once.
        if states.is_empty() || (!is_silent && self.is_port_visible.is_some()) {
            return Ok(Some(result));
        }
        let Some(port) = Port::of(configured) else {
            return Ok(Some(result));
        };
        let mut holders = declared.units.iter().zip(states);
        let holder =
            holders.find_map(|(name, unit)| Some((name, port.holder_in(name, &unit.group)?)));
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
        Ok(Some(result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_cannot_check_reports_that_and_no_failed_device() {
        repl_testing::alone(|| {
            let dir = tempfile::tempdir().unwrap();
            let record = Record {
                devices: vec![dir.path().join("device")],
                ..Record::default()
            };
            let exchange = Exchange::new(supervisor::Run::Started, Vec::new());
            let mut checks = Checks::start(&record, &exchange).unwrap();
            for is_reported in [false, false, true] {
                assert!(repl_testing::without_descriptors(|| checks.run()).is_none());
                assert_eq!(exchange.lock().check_fault.is_some(), is_reported);
            }
            assert!(checks.run().unwrap().storage_fault.is_some());
            assert_eq!(exchange.lock().check_fault, None);
        });
    }
}
