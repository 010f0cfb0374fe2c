//! The state of one run of `replctl protect`, and its changes to the config and the daemons.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::queries;
use repl_base::nodes::send::send;
use repl_base::procedure::Lock;
use repl_base::system::programs::wait_until;
use repl_base::system::systemd;
use repl_base::system::tree::{cannot, rewrite};
pub(super) use repl_base::ui::output::say;
use repl_cluster::admin::Role;
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::{Config, ConfigError, Node};
use repl_cluster::host::durable;
use repl_cluster::manager::admin::inventory::{Step, awaits_protect};
use repl_cluster::manager::admin::service::ServiceReport;
use repl_cluster::manager::config::service::{ServiceConfig, VolumeMount};
use repl_cluster::manager::node::protection::{lock_path, read_parts};
use repl_cluster::tls::identity::replctl;
use repl_failover as failover;
use repl_operate::outdated::{self, Remedy};
use repl_service::systems;
use repl_service::uncopied::Uncopied;

use super::record::Record;
use super::units::{self, UnitState};
use super::{policy, spare_path, undo_file};

const PROMOTE_TIMEOUT_MS: u64 = 60_000;
/// How long `repld` or `auto-failover` may take to be ready after its start.
pub(super) const DAEMON_WAIT: Duration = Duration::from_secs(60);
/// How long `repld` may take to reload the config.
const ADJUST_TIMEOUT_MS: u64 = 30_000;
/// How long a `repld` may take to notice that this host is protected.
pub(super) const NOTICE_WAIT: Duration = Duration::from_secs(10);

pub(super) struct Job<'a> {
    pub(super) config: &'a Config,
    pub(super) node: &'a Node,
    pub(super) record: Record,
    /// The parsed section of the record.
    pub(super) service: ServiceConfig,
    /// The unit of `auto-failover`.
    pub(super) failover_unit: String,
    /// The mounts, each with only the directories that this run copies.
    pub(super) pending: Vec<VolumeMount>,
    /// The Unix time from which changes may be missing in the copy.
    pub(super) copied_seconds: Option<i64>,
    /// Whether a stop of the service waits for a moment without calls.
    pub(super) awaits_idle: bool,
    /// Keeps a second `replctl protect` out.
    pub(super) lock: Lock,
}

impl<'a> Job<'a> {
    pub(super) fn open(config: &'a Config, node: &'a Node) -> Result<Self, Failure> {
        systemd::repld_unit(config).ok_or_else(|| {
            usage!("protect needs the config in /etc/replicator, where the units read it")
        })?;
        Self::open_anywhere(config, node)
    }

    /// Like [`Self::open`], also for a config that no unit reads.
    pub(super) fn open_anywhere(config: &'a Config, node: &'a Node) -> Result<Self, Failure> {
        let unit = systemd::repld_unit(config).unwrap_or(format!("repld@{}", config.resource));
        let busy = "another replctl protect or restore, or its rsync, is running on this host: wait for it";
        let lock = Lock::take(&lock_path(node), busy)?;
        Ok(Self {
            config,
            node,
            record: Record::load(node)?,
            service: ServiceConfig::default(),
            failover_unit: unit.replace("repld@", "replicator-failover@"),
            pending: Vec::new(),
            copied_seconds: None,
            awaits_idle: false,
            lock,
        })
    }

    pub(super) fn command(&self, arguments: &str) -> String {
        format!("{} {arguments}", replctl(self.config))
    }

    pub(super) fn reach(&mut self, step: Step) -> Result<(), Failure> {
        self.record.save(self.node, step)
    }

    pub(super) fn save(&mut self) -> Result<(), Failure> {
        self.reach(self.record.step)
    }

    /// Records that this host is protected. Its local directories are old from now on.
    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.record.copies.clear();
        self.record.asides.clear();
        self.record.formatting = None;
        self.record.uncopied = Uncopied::default();
        let epoch = || Some(status_of(self.node).ok()?.epoch);
        self.record.protected_in_epoch = self.record.protected_in_epoch.or_else(epoch);
        self.reach(Step::Protected)?;
        let task = repl_operate::rollout::task_path(self.config, self.node);
        durable::remove(&task).map_err(cannot("remove", &task))?;
        // Otherwise the next `status` could still say that this command is running.
        wait_until(NOTICE_WAIT, || {
            status_of(self.node).is_ok_and(|report| !awaits_protect(&report, &self.node.name))
        });
        Ok(())
    }

    /// Returns the section of the config file, or else that of an unfinished run.
    pub(super) fn own_section(&self) -> Result<Option<String>, Failure> {
        if self.config.service.is_some() {
            return Ok(Some(
                read_parts(self.config).map_err(Failure::Failed)?.section,
            ));
        }
        Ok(self
            .record
            .step
            .continuation()
            .map(|_| self.record.section.clone()))
    }

    /// Checks a section with the config's parser, and makes it the one of this run.
    pub(super) fn use_section(&mut self, section: String) -> Result<(), Failure> {
        let mut parts = read_parts(self.config).map_err(Failure::Failed)?;
        parts.section = section;
        let config =
            Config::parse(&self.config.file, &parts.text()).map_err(|error| match error {
                // The file does not have that line yet.
                ConfigError::Refused { refusal, .. } => usage!("{refusal}"),
                other => other.into(),
            })?;
        let scripted =
            "another host runs the unit or command of [failover]: remove that table there";
        self.service = config.service.ok_or(Failure::Failed(scripted.into()))?;
        self.record.section = parts.section;
        Ok(())
    }

    /// Makes this run add those of the `wanted` settings whose keys the config lacks.
    pub(super) fn use_settings(&mut self, mut wanted: toml::Table) -> Result<(), Failure> {
        let text = read_parts(self.config).map_err(Failure::Failed)?.rest;
        wanted.retain(|key, _| policy::value(&text, key).is_none());
        policy::add(&text, &wanted)?;
        let settings = &mut self.record.settings;
        settings.retain(|key, value| policy::value(&text, key).as_ref() == Some(value));
        settings.extend(wanted);
        Ok(())
    }

    /// Returns the settings, the section and the spare path, as the plan shows them.
    pub(super) fn additions(&self) -> String {
        let (settings, section) = (
            &self.record.settings,
            self.record.section.replace("\r\n", "\n"),
        );
        let rest = format!(
            "{}\n{section}{}",
            undo_file::table("", self.record.undo_bytes),
            spare_path::text(self)
        );
        match settings.is_empty() {
            true => rest.trim_start().to_owned(),
            false => format!("[policy]\n{settings}{rest}"),
        }
    }

    /// Returns the config outside its section, with the settings of this run.
    pub(super) fn with_settings(&self, rest: &str) -> Result<String, Failure> {
        let record = &self.record;
        let rest = undo_file::add(&policy::add(rest, &record.settings)?, record.undo_bytes);
        Ok(spare_path::add(&rest, &record.spares))
    }

    fn without_settings(&self, rest: &str) -> String {
        let record = &self.record;
        let rest = policy::remove(
            &undo_file::remove(rest, record.undo_bytes),
            &record.settings,
        );
        spare_path::remove(&rest, &record.spares)
    }

    /// Replaces the section in the config file, and adds the settings. An empty text removes both.
    pub(super) fn write_section(&self, section: &str) -> Result<(), Failure> {
        self.write_config(section, |rest| match section {
            "" => Ok(self.without_settings(rest)),
            _ => self.with_settings(rest),
        })
    }

    /// Replaces the section in the config file, and lets `edit` change all other lines.
    pub(super) fn write_config(
        &self,
        section: &str,
        edit: impl FnOnce(&str) -> Result<String, Failure>,
    ) -> Result<(), Failure> {
        let file = &self.config.file;
        let mut parts = read_parts(self.config).map_err(Failure::Failed)?;
        let old = std::mem::replace(&mut parts.section, section.to_owned());
        let rest = edit(&parts.rest)?;
        let old_rest = std::mem::replace(&mut parts.rest, rest);
        let write = || {
            if old.lines().eq(section.lines()) && old_rest == parts.rest {
                return durable::sync_name(file);
            }
            let mode = std::fs::metadata(file)?.mode() & 0o777;
            if !old.is_empty() {
                durable::write(
                    &file.with_extension("old-service"),
                    old.as_bytes(),
                    mode,
                    true,
                )?;
            }
            rewrite(file, parts.text().as_bytes())
        };
        write().map_err(cannot("write", file))
    }

    /// Removes the drop-ins of units that the config file no longer lists.
    pub(super) fn remove_drop_ins(&self) -> Result<(), Failure> {
        failover::update_drop_ins(&Config::load(&self.config.file)?, self.node)
            .map_err(Failure::Failed)
    }

    pub(super) fn directories(&self) -> Vec<PathBuf> {
        systems::bound_directories(&self.service).cloned().collect()
    }

    /// Returns the service's units, and those that would start them. Notes the state of each one
    /// that the record lacks.
    pub(super) fn note_units(&mut self) -> Result<Vec<String>, Failure> {
        let mut names = Vec::new();
        for starter in servers::among(&self.service.units).flat_map(|profile| profile.starters) {
            names.extend(units::find(starter)?);
        }
        for unit in &self.service.units {
            names.extend(units::triggers(unit)?);
        }
        names.sort();
        names.retain(|name| !self.service.units.contains(name));
        names.extend(self.service.units.clone());
        for name in &names {
            if self.record.units.iter().all(|unit| unit.name != *name) {
                let is_supervised =
                    units::is_in_use(&self.failover_unit)? || repl_failover::is_set_up(self.node);
                self.record.units.push(UnitState::of(name, is_supervised)?);
            }
        }
        Ok(names)
    }

    /// Returns the report of this host's `auto-failover`, if that runs.
    pub(super) fn report(&self) -> Option<ServiceReport> {
        queries::service_view(self.node)?.report
    }

    /// Gives a running `auto-failover` the file's section, whose data must be on the volumes.
    pub(super) fn reload_failover(&self) -> Result<(), Failure> {
        let replaced = match outdated::supervisor(&Config::load(&self.config.file)?, self.node) {
            Some((_, remedy @ Remedy::CorrectProbe(_))) => Err(remedy.advice(self.node)),
            Some((supervisor, _)) => supervisor.replace().map(drop),
            None => Ok(()),
        };
        replaced.map_err(|why| failed!("auto-failover was not reloaded: {why}"))
    }

    /// Runs `systemctl WORDS...` for the unit of `auto-failover`.
    pub(super) fn failover(&self, words: &[&str]) -> Result<(), Failure> {
        systemd::order(words, &[&self.failover_unit])
    }

    /// Like [`Self::failover`], for `enable` and `disable`, whose result must survive a power cut.
    pub(super) fn switch_failover(&self, words: &[&str]) -> Result<(), Failure> {
        self.failover(words)?;
        units::sync_links()
    }

    pub(super) fn is_primary(&self) -> Result<bool, Failure> {
        Ok(status_of(self.node)?.role == Role::Primary)
    }

    pub(super) fn promote(&self) -> Result<(), Failure> {
        let (timeout_ms, force) = (PROMOTE_TIMEOUT_MS, false);
        if !self.is_primary()? {
            send(self.node, &Request::Promote { timeout_ms, force })?;
        }
        Ok(())
    }

    /// Makes `repld` read the section. Its notice is about steps that this command takes itself.
    pub(super) fn reload_repld(&self) -> Result<(), Failure> {
        match Client::connect_to(self.node)?.request(&Request::Adjust {
            dry_run: false,
            timeout_ms: ADJUST_TIMEOUT_MS,
            discard_points: undo_file::is_removed(self),
            may_lose: Vec::new(),
        })? {
            Response::Done { .. } => Ok(()),
            other => Err(Failure::of(other)),
        }
    }
}
