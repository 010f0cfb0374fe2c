//! Finds the new hosts and the new directories, which need more than `adjust`.

use repl_base::nodes::queries::other_hosts;
use repl_base::system::systemd;
use repl_cluster::admin::adjusted::Meaning;
use repl_cluster::config::NodeRole;
use repl_cluster::host::shell::quoted;
use repl_cluster::tls::identity::replctl;

use super::{Planner, Refusal, Work};
use crate::outdated::has_new_data;
use crate::rollout::facts::{Host, Task};
use crate::rollout::step::failover_unit;

impl<'a> Planner<'a> {
    pub(super) fn assign_tasks(&mut self) -> Result<(), Refusal> {
        if systemd::repld_unit(self.config).is_some() {
            self.find_new_hosts()?;
        }
        if failover_unit(self.config).is_some() {
            self.find_new_data()?;
            self.refuse_missing_volume()?;
        }
        for work in self.works.iter().filter(|work| work.task.is_some()) {
            if self.request.only.is_some() {
                let replctl = replctl(self.config);
                return Err(format!(
                    "a new directory or host is not set up yet: run `{replctl} adjust --all` first"
                )
                .into());
            } else if let Some(dir) = work.host.unfit_directories.first() {
                return Err(format!(
                    "on {}: {dir:?} is not a directory, or leads through a link: put a directory \
                     there, or name the real path in [service]",
                    work.host.name
                )
                .into());
            }
        }
        self.copier()
            .map_or(Ok(()), |copier| self.check_copy(copier))
    }

    /// A known host with a config but without data is left alone: its disk may only be unmounted.
    fn find_new_hosts(&mut self) -> Result<(), String> {
        for work in &mut self.works[1..] {
            let (host, name) = (work.host, &work.host.name);
            let is_new = host.file.bytes.is_none() || self.runs.node(name).is_err();
            if !is_new || host.has_node || host.preview().is_some() {
                continue;
            }
            // A mistyped address must not send the secret to another machine.
            if host.host_name != *name && host.host_name.split('.').next() != Some(name) {
                return Err(format!(
                    "the host at {} is not named {name}: correct the address, or that host's name",
                    work.node.host()
                ));
            }
            work.task = Some(Task::Create);
        }
        Ok(())
    }

    fn file_lacks_data(&self, host: &Host) -> bool {
        host.config()
            .is_some_and(|file| has_new_data(&file, self.config))
    }

    fn lacks_data(&self, host: &Host) -> bool {
        host.has_previewed(&Meaning::NewData) || self.file_lacks_data(host)
    }

    /// Returns the host whose new directories go to the volume, if there are any.
    fn source(&self) -> Result<Option<&'a Host>, String> {
        let unfinished = self.copier().map(|work| work.host);
        let Some(primary) = self.facts.primary_host() else {
            return match unfinished {
                Some(_) if self.facts.primary.is_none() => Ok(unfinished),
                None if !has_new_data(&self.runs, self.config) => Ok(None),
                _ => Err("the active host has to copy the new directory: run this there, while the service runs".into()),
            };
        };
        if !self.lacks_data(primary) {
            return Ok(unfinished.and(Some(primary)));
        }
        // After an interrupted copy a standby may have taken over, but it does not have the files. The
        // record of another host counts only with these directories: it may be that of an old attempt.
        let is_meant =
            |host: &&Host| host.name == self.facts.hosts[0].name || !self.file_lacks_data(host);
        Ok(unfinished.filter(is_meant).or(Some(primary)))
    }

    fn find_new_data(&mut self) -> Result<(), String> {
        let source = self.source()?;
        let tasks = Vec::from_iter(self.works.iter().map(|work| match work.task {
            Some(Task::Create) => work.task,
            _ if source.is_some_and(|source| source.name == work.host.name) => Some(Task::Copy),
            Some(_) => Some(Task::Join),
            None => {
                let is_behind = source.is_some() || self.lacks_data(work.host);
                (is_behind && work.host.is_supervised).then_some(Task::Join)
            }
        }));
        for (work, task) in self.works.iter_mut().zip(tasks) {
            work.task = task;
        }
        Ok(())
    }

    fn refuse_missing_volume(&self) -> Result<(), String> {
        let mut mounts = self
            .config
            .service
            .iter()
            .flat_map(|service| &service.mounts);
        let lacks = |name| {
            self.facts
                .primary
                .iter()
                .any(|primary| !primary.volumes.contains(name))
        };
        match mounts.find(|mount| lacks(&mount.volume)) {
            Some(mount) => Err(format!(
                "the volume {} does not exist yet: run this without it under mount, and then again with it",
                mount.volume
            )),
            None => Ok(()),
        }
    }

    /// Refuses a copy that `protect` would refuse only after the standbys have stopped.
    fn check_copy(&self, copier: &Work<'_>) -> Result<(), Refusal> {
        let replctl = replctl(self.config);
        let is_silent =
            |work: &&Work<'_>| work.node.role == NodeRole::Data && work.host.preview().is_none();
        let why = if self
            .unreached()
            .any(|(node, _)| node.role == NodeRole::Data)
        {
            return Err(Refusal {
                shown: self.missing_logins() + &self.copy_by_hand(copier),
                why: "a new directory needs all data hosts: run the commands above".into(),
            });
        } else if let Some(work) = self.works.iter().find(is_silent) {
            let name = &work.host.name;
            match work.task {
                Some(Task::Create) => format!(
                    "a new directory needs all data hosts: add {name} first, and then the directory"
                ),
                _ => format!("a new directory needs all data hosts: start repld on {name}"),
            }
        } else if self.facts.is_in_maintenance {
            format!("the service is in maintenance: run `{replctl} maintenance off` first")
        } else if self.facts.is_stopped {
            format!("the service is stopped: run `{replctl} service start` first")
        } else {
            return Ok(());
        };
        Err(why.into())
    }

    /// Returns the steps that add a directory. `protect` on a standby takes the section by itself.
    fn copy_by_hand(&self, copier: &Work<'_>) -> String {
        let (active, unit) = (
            copier.node,
            quoted(&failover_unit(self.config).unwrap_or_default()),
        );
        let mut text = format!(
            "\nWith the new config on {}, and all data hosts running:\n",
            active.name
        );
        for node in other_hosts(self.config, active) {
            text += &format!("  {}# systemctl stop {unit}\n", node.name);
        }
        for node in [active].into_iter().chain(other_hosts(self.config, active)) {
            text += &format!("  {}# {} protect\n", node.name, replctl(self.config));
        }
        text
    }
}
