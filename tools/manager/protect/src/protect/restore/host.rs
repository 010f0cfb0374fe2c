//! Fits a backup to this host: its accounts, its versions and its local settings.

use std::collections::BTreeMap;
use std::path::Path;

use repl_base::Failure;
use repl_base::system::tree::TreeStats;
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::admin::inventory::{Kind, Query};
use repl_cluster::manager::config::service::full_unit_name;
use repl_cluster::manager::node::protection::{id_of, traits_of};
use repl_service::backups::description::{Description, Setting};
use repl_service::hosts::noun;

/// The differences between a backup and this host.
pub(super) struct Fit {
    /// This host's id for each named id of the backup.
    ids: BTreeMap<(Kind, u32), u32>,
    /// The backup's settings that differ from this host's, with this host's ids.
    pub(super) settings: Vec<Setting>,
    /// One line for each account whose id differs.
    pub(super) renumbered: String,
    pub(super) warnings: Vec<String>,
}

impl Fit {
    /// Refuses if this host lacks an owner of the files.
    pub(super) fn of(backup: &Description) -> Result<Self, Failure> {
        let (mut ids, mut renumbered, mut missing) = (BTreeMap::new(), String::new(), Vec::new());
        for account in &backup.accounts {
            let (noun, name, old) = (noun(account.kind), quoted(&account.name), account.id);
            let Some(id) = id_of(account.kind, &account.name) else {
                let option = if account.kind == Kind::User {
                    " --no-user-group"
                } else {
                    ""
                };
                missing.push(format!("{noun}add --system{option} {name}"));
                continue;
            };
            ids.insert((account.kind, old), id);
            if id != old {
                renumbered +=
                    &format!("The files of {noun} {name} get the id {id} instead of {old}.\n");
            }
        }
        if !missing.is_empty() {
            bail!(
                "this host lacks owners of the backup's files: install the service's packages, or \
                 run this on each data host: {}",
                missing.join("; ")
            );
        }
        let mut fit = Self {
            ids,
            settings: Vec::new(),
            renumbered,
            warnings: Vec::new(),
        };
        fit.compare(backup);
        Ok(fit)
    }

    fn compare(&mut self, backup: &Description) {
        let units = backup
            .config
            .get("service")
            .and_then(|s| s.get("units")?.as_array());
        let units = units
            .into_iter()
            .flatten()
            .filter_map(|unit| unit.as_str())
            .map(full_unit_name);
        let own = traits_of(&Query {
            units: units.collect(),
            accounts: backup.accounts.clone(),
            ..Query::default()
        });
        self.warnings.extend(own.unknown.iter().map(|why| {
            format!("some versions or files of this host are unknown, and may be shown as missing: {why}.")
        }));
        for (program, version) in &backup.traits.versions {
            let found = own.versions.get(program).map_or("none", String::as_str);
            if found != version {
                self.warnings.push(format!(
                    "{program} had version {version}, but this host has {found}. An older version may \
                     not read the files, and a newer one may need its upgrade steps."
                ));
            }
        }
        for (path, sum) in &backup.traits.files {
            let is_equal = own.files.get(path) == Some(sum);
            let Some(mut setting) = backup
                .settings
                .iter()
                .find(|s| s.path == Path::new(path))
                .cloned()
            else {
                let text = format!(
                    "{path} had other files, which are not in the backup. Install their packages."
                );
                self.warnings.extend((!is_equal).then_some(text));
                continue;
            };
            let id = |kind, id| *self.ids.get(&(kind, id)).unwrap_or(&id);
            (setting.uid, setting.gid) =
                (id(Kind::User, setting.uid), id(Kind::Group, setting.gid));
            let access = |s: &Setting| (s.mode, s.uid, s.gid);
            if !is_equal
                || !Setting::read(&setting.path).is_ok_and(|own| access(&own) == access(&setting))
            {
                self.settings.push(setting);
            }
        }
    }

    /// Returns the owners that the files get.
    pub(super) fn stats(&self) -> TreeStats {
        TreeStats {
            owners: self
                .ids
                .iter()
                .map(|((kind, _), id)| (*kind, *id))
                .collect(),
            ..TreeStats::default()
        }
    }

    /// Returns the options with which rsync changes the ids.
    pub(super) fn rsync_options(&self) -> Vec<String> {
        let option = |wanted| {
            let changed = self
                .ids
                .iter()
                .filter(|((kind, old), new)| *kind == wanted && old != *new);
            let pairs = Vec::from_iter(changed.map(|((_, old), new)| format!("{old}:{new}")));
            (!pairs.is_empty()).then(|| format!("--{}map={}", noun(wanted), pairs.join(",")))
        };
        [Kind::User, Kind::Group]
            .into_iter()
            .filter_map(option)
            .collect()
    }
}
