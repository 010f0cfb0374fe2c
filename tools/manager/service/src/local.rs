//! Lists the parts of the service that stay on each host, and compares them between the hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use repl_base::nodes::queries::{ask_all, ask_each, judge};
use repl_base::system::tree::TreeStats;
use repl_base::text;
use repl_base::ui::table;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::inventory::{Kind, Query};
use repl_cluster::manager::config::provider::Provider;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::manager::verdict::servers::compare_traits;

use super::hosts::{Others, accounts_of};
use crate::files::class::is_below;
use crate::protocols::asterisk::{mentioned, transports};
use crate::systems::{self, places};

/// Whether a path is on a volume, or is carried on one.
fn is_replicated(service: &ServiceConfig, path: impl AsRef<Path>) -> bool {
    is_below(path.as_ref(), systems::roots(service).chain(&service.carry))
}

/// The local parts of a service.
#[derive(Default)]
pub struct Local {
    /// Each path, with the reason why it matters.
    paths: BTreeMap<String, String>,
    pub warnings: Vec<Problem>,
}

impl Local {
    /// Examines this host, and compares it with the others. `model` is the host with the right
    /// settings, unless that is this one.
    pub fn of(
        others: &Others<'_>,
        service: &ServiceConfig,
        stats: &TreeStats,
        model: Option<&str>,
    ) -> Self {
        let mut local = Self::default();
        local.compare(others, service, stats, model);
        local.ask_programs(service, model.is_some());
        local
    }

    fn ask_programs(&mut self, service: &ServiceConfig, is_standby: bool) {
        let profiles = match systems::of_units(&service.units) {
            Ok(profiles) => profiles,
            Err(why) => return self.warnings.push(unknown(why)),
        };
        for profile in profiles {
            if is_standby && !profile.places.are_settings_local {
                continue;
            }
            let dirs = profile
                .phone
                .iter()
                .filter_map(|phone| phone.pjsip_directory);
            let paths = dirs.flat_map(|dir| mentioned(dir.as_ref()));
            for (path, file) in paths.filter(|(path, _)| places::may_move(path)) {
                self.paths.insert(
                    path.display().to_string(),
                    format!("named in {}", file.display()),
                );
            }
            let named = places::directories(profile, &service.units);
            self.warnings.extend(named.unknown.iter().map(unknown));
            let (name, mut outside) = (profile.name, named.directories);
            outside.retain(|dir| !is_replicated(service, dir));
            for dir in outside {
                self.paths
                    .insert(dir.display().to_string(), format!("used by {name}"));
                if !places::is_packaged(&dir) {
                    let text = format!(
                        "{name} on this host keeps data in {dir:?}, which is not replicated"
                    );
                    let remedy = "change that setting, or add a directory of its own to [service]";
                    self.warnings
                        .push(Problem::warning(Code::OtherSettings, text).fix(remedy));
                }
            }
        }
        self.paths.retain(|path, _| !is_replicated(service, path));
    }

    fn compare(
        &mut self,
        others: &Others<'_>,
        service: &ServiceConfig,
        stats: &TreeStats,
        model: Option<&str>,
    ) {
        let owners = &stats.owners | &BTreeSet::from([(Kind::User, 0)]);
        let query = Query {
            units: service.units.clone(),
            accounts: accounts_of(&owners),
            wants_traits: true,
            neighbour: None,
        };
        let mut hosts = Vec::new();
        let peers = others.hosts.iter().map(|host| host.node);
        let peers = peers.filter(|node| model.is_none_or(|name| name == node.name));
        let nodes = [others.me].into_iter().chain(peers);
        for (node, inventory) in ask_each(nodes, |node| (node, others.inventory(node, &query))) {
            let name = node.name.as_str();
            match inventory.map(|found| found.traits) {
                Ok(mut traits) => {
                    traits.retain_files(|path| !is_replicated(service, path));
                    self.warnings.extend(traits.unknown.iter().map(|why| {
                        unknown(format!("some versions or files of {name} are unknown, and may be shown as missing: {why}"))
                    }));
                    hosts.push((node, traits));
                }
                Err(why) => self.warnings.push(unknown(why)),
            }
        }
        if model.is_some() {
            hosts.reverse();
        }
        let Some((first, rest)) = hosts.split_first() else {
            return;
        };
        for path in first.1.clone().flattened().files.keys() {
            // A directory of settings gets one line.
            let path = path
                .find(".d/")
                .map_or(path.as_str(), |at| &path[..at + ".d/".len()]);
            self.paths
                .insert(path.to_owned(), "compared between the hosts".to_owned());
        }
        self.warnings.extend(
            rest.iter()
                .flat_map(|(node, traits)| compare_traits((first.0, &first.1), (node, traits))),
        );
    }

    /// Returns the paragraph for the plan.
    pub fn text(&self) -> String {
        let row = |(path, why)| [String::new(), text::line(path), text::line(why)];
        let lines = table::lines(self.paths.iter().map(row));
        let lines = lines.into_iter().map(|line| line + "\n");
        format!(
            "\nThese stay local. replctl status --all will report when a standby differs:\n{}  the packages, the accounts, and all else that the service reads\nThe firewall stays local too, and replctl drill tests it.\n",
            String::from_iter(lines)
        )
    }
}

fn unknown(why: impl ToString) -> Problem {
    Problem::warning(Code::NotCompared, why.to_string())
}

/// Returns a warning for each difference between the hosts, and then the [`setting_warnings`].
pub fn warnings(config: &Config, node: &Node, active: &str) -> Vec<Problem> {
    let replies = ask_all(config, node);
    let differences = judge(config, &replies).differences.into_iter();
    differences
        .chain(setting_warnings(config, active == node.name))
        .collect()
}

/// Returns a warning for each setting of this host's servers that names a local directory, or does
/// not suit the provider's address.
pub fn setting_warnings(config: &Config, is_active: bool) -> Vec<Problem> {
    let Some(service) = &config.service else {
        return Vec::new();
    };
    let mut local = Local::default();
    local.ask_programs(service, !is_active);
    let mut warnings = local.warnings;
    if is_active {
        // Only the active host has the service's settings.
        warnings.extend(nat_problems(service));
    }
    warnings
}

/// Returns the SIP settings that do not work behind the provider's NAT.
pub fn nat_problems(service: &ServiceConfig) -> Vec<Problem> {
    let Some(public) = service
        .provider
        .as_ref()
        .and_then(Provider::translated_address)
    else {
        return Vec::new();
    };
    let dirs = systems::pjsip_directories(&service.units);
    dirs.flat_map(|dir| transports::nat_problems(dir, public))
        .collect()
}
