//! Asks the other data hosts for their state, and compares their units and accounts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use repl_base::Failure;
use repl_base::nodes::queries::{ask_each, gather, other_hosts, show_service};
use repl_base::system::tree::TreeStats;
use repl_base::ui::output::print;
use repl_cluster::admin::Role;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::last_host::LastHost;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::admin::inventory::{Account, Inventory, Kind, Query, Spares, Step};
use repl_cluster::manager::admin::service::{Phase, ServiceReport};
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::manager::node::protection;
use repl_cluster::tls::identity::replctl;

use crate::systems::bound_directories;

/// Another data host that has answered.
pub struct Host<'a> {
    pub node: &'a Node,
    pub is_primary: bool,
    /// The report of `auto-failover`, if that runs there.
    pub report: Option<ServiceReport>,
    pub section: String,
    pub spares: Spares,
    pub step: Step,
    pub lease_ms: u32,
    pub undo_bytes: Option<u64>,
    pub continues_alone: bool,
}

/// The other data hosts.
pub struct Others<'a> {
    config: &'a Config,
    pub me: &'a Node,
    pub hosts: Vec<Host<'a>>,
    /// One message for each host that has not answered.
    pub silent: Vec<String>,
}

impl Host<'_> {
    pub fn runs_service(&self) -> bool {
        self.report.as_ref().map(|report| report.phase) == Some(Phase::Running)
    }
}

impl<'a> Others<'a> {
    pub fn ask(config: &'a Config, me: &'a Node) -> Self {
        let mut others = Self {
            config,
            me,
            hosts: Vec::new(),
            silent: Vec::new(),
        };
        let replies = gather(config, me, other_hosts(config, me), None, |client, _| {
            Ok((
                protection::ask(client, &Query::default())?,
                show_service(client)?,
            ))
        });
        for (node, reply) in replies {
            match reply {
                Ok((status, (inventory, view))) => others.hosts.push(Host {
                    node,
                    is_primary: status.role == Role::Primary,
                    report: view.report,
                    section: inventory.section,
                    spares: inventory.spares,
                    step: inventory.step,
                    lease_ms: status.limits.lease_ms,
                    undo_bytes: status.undo.as_ref().and_then(|undo| undo.size),
                    continues_alone: LastHost::of(&status).is_some_and(|last| last.is_wanted),
                }),
                Err(why) => others
                    .silent
                    .push(format!("{} cannot be checked: {why}", node.name)),
            }
        }
        others
    }

    /// Refuses while another host is moving the data.
    pub fn refuse_unfinished(&self) -> Result<(), Failure> {
        for host in self
            .hosts
            .iter()
            .filter(|h| !matches!(h.step, Step::Joining | Step::Leaving))
        {
            if let Some(verb) = host.step.continuation() {
                return Err(Failure::Failed(format!(
                    "`{} {verb}` has not finished on {}: wait for it, or repeat it there",
                    replctl(self.config),
                    host.node.name
                )));
            }
        }
        Ok(())
    }

    pub fn inventory(&self, node: &Node, query: &Query) -> Result<Inventory, Failure> {
        let answer = match node.name == self.me.name {
            true => protection::inventory(self.config, node, query),
            false => protection::ask(
                &mut Client::connect_remote(self.config, self.me, node)?,
                query,
            ),
        };
        answer.map_err(|why| Failure::Failed(format!("{} cannot be checked: {why}", node.name)))
    }

    /// Returns the name and inventory of each node, or the first failure in their order.
    fn inventories(
        &self,
        nodes: impl IntoIterator<Item = &'a Node>,
        query: &Query,
    ) -> Result<Vec<(&'a str, Inventory)>, Failure> {
        let ask = |node: &'a Node| Ok((node.name.as_str(), self.inventory(node, query)?));
        ask_each(nodes, ask).into_iter().collect()
    }

    /// Prints the commands that give all hosts the ids of `accounts`, and returns the differences.
    pub fn advise_ids(
        &self,
        service: &ServiceConfig,
        accounts: Vec<Account>,
    ) -> Result<String, Failure> {
        let query = Query {
            accounts,
            ..Query::default()
        };
        let nodes = self.hosts.iter().map(|host| host.node).chain([self.me]);
        let hosts = self.inventories(nodes, &query)?;
        let directories = Vec::from_iter(bound_directories(service).cloned());
        let remedy = Remedy::of(&query.accounts, &hosts, &directories, true);
        print(&remedy.text(&service.units)).map(|_| remedy.problems.join("; "))
    }

    /// Refuses, and prints the remedy, unless the hosts have the service's units and the same ids
    /// for the owners in `stats`. With a `model`, only this host is compared, with that one.
    pub fn compare(
        &self,
        service: &ServiceConfig,
        stats: &TreeStats,
        model: Option<&Node>,
    ) -> Result<(), Failure> {
        let accounts = accounts_of(&stats.owners);
        let mut query = Query {
            units: service.units.clone(),
            accounts,
            ..Query::default()
        };
        let mut nodes = vec![self.me];
        if let Some(model) = model {
            let theirs = self.inventory(model, &query)?.accounts;
            let pairs = query.accounts.into_iter().zip(theirs);
            query.accounts = pairs
                .filter_map(|(own, found)| {
                    Some(Account {
                        id: found.id?,
                        ..own
                    })
                })
                .collect();
        } else {
            nodes.extend(self.hosts.iter().map(|host| host.node));
        }
        let hosts = self.inventories(nodes, &query)?;
        check_units(&hosts)?;
        let directories = Vec::from_iter(bound_directories(service).cloned());
        let remedy = Remedy::of(&query.accounts, &hosts, &directories, model.is_some());
        if remedy.problems.is_empty() {
            return Ok(());
        }
        print(&remedy.text(&service.units))?;
        Err(Failure::Failed(format!(
            "the files would have other owners after a failover: {}. Run the commands above, then \
             repeat this one",
            remedy.problems.join("; ")
        )))
    }
}

fn check_units(hosts: &[(&str, Inventory)]) -> Result<(), Failure> {
    let mut problems = Vec::new();
    for (host, inventory) in hosts {
        for (unit, state) in &inventory.unusable_units {
            let unit = quoted(unit);
            problems.push(match state.as_str() {
                "not-found" => format!("{host} lacks the unit {unit}: install its package there"),
                "masked" => {
                    format!("{host} has masked {unit}: run `systemctl unmask {unit}` there")
                }
                _ => format!("{host} cannot load {unit}: see `systemctl status {unit}` there"),
            });
        }
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::Failed(problems.join("; "))),
    }
}

/// The accounts that differ between hosts, and the commands that make them equal.
#[derive(Default)]
struct Remedy<'a> {
    problems: Vec<String>,
    commands: BTreeMap<&'a str, Vec<String>>,
}

impl<'a> Remedy<'a> {
    /// If a host uses an id for another account, the service's account gets a spare id on all
    /// hosts. If the ids `are_fixed`, because a volume has them, the other account gets the spare.
    fn of(
        accounts: &[Account],
        hosts: &[(&'a str, Inventory)],
        directories: &[PathBuf],
        are_fixed: bool,
    ) -> Self {
        let mut remedy = Self::default();
        let spare = hosts.iter().map(|(_, host)| host.spare_ids.clone());
        let mut spare: BTreeSet<u32> = spare.reduce(|all, one| &all & &one).unwrap_or_default();
        spare.retain(|id| accounts.iter().all(|account| account.id != *id));
        let mut take_spare = || {
            spare
                .pop_first()
                .map_or("UNUSED_ID".into(), |id| id.to_string())
        };
        // The ids that earlier commands have given, by host, kind and name.
        let mut changed = BTreeMap::new();
        for (index, Account { kind, name, id }) in accounts.iter().enumerate() {
            let found = || {
                hosts
                    .iter()
                    .filter_map(|(host, i)| Some((*host, i.accounts.get(index)?)))
            };
            let differing = || found().filter(|(_, found)| found.id != Some(*id));
            let noun = noun(*kind);
            remedy
                .problems
                .extend(differing().map(|(host, found)| match found.id {
                    Some(other) => format!("{noun} {name} has the id {other} on {host}, not {id}"),
                    None => format!("{host} has no {noun} {name}"),
                }));
            let is_taken = differing().any(|(_, found)| found.name.is_some());
            let moves_all = is_taken && !are_fixed;
            let new = if moves_all {
                take_spare()
            } else {
                id.to_string()
            };
            for (host, found) in found().filter(|(_, found)| moves_all || found.id != Some(*id)) {
                let holder = found.name.as_ref().filter(|_| are_fixed);
                let holder = holder.filter(|other| !changed.contains_key(&(host, kind, *other)));
                let first = holder.map(|other| (other, Some(*id), take_spare()));
                for (name, old, new) in first.into_iter().chain([(name, found.id, new.clone())]) {
                    let old = changed
                        .insert((host, kind, name), new.clone())
                        .or(old.map(|id| id.to_string()));
                    let commands = renumber(*kind, name, old, &new, directories);
                    remedy.commands.entry(host).or_default().extend(commands);
                }
            }
        }
        remedy
    }

    fn text(&self, units: &[String]) -> String {
        let names = Vec::from_iter(units.iter().map(|unit| quoted(unit))).join(" ");
        let systemctl = |verb| (!units.is_empty()).then(|| format!("systemctl {verb} {names}"));
        let mut text = String::new();
        for (host, commands) in &self.commands {
            text += &format!("On {host}:\n");
            let lines = systemctl("stop")
                .into_iter()
                .chain(commands.clone())
                .chain(systemctl("start"));
            text.extend(lines.map(|line| format!("  {line}\n")));
        }
        text
    }
}

/// Returns the accounts of the `owners` that have a name on this host.
pub fn accounts_of(owners: &BTreeSet<(Kind, u32)>) -> Vec<Account> {
    let account =
        |&(kind, id)| protection::name_of(kind, id).map(|name| Account { kind, name, id });
    owners.iter().filter_map(account).collect()
}

pub fn noun(kind: Kind) -> &'static str {
    match kind {
        Kind::User => "user",
        Kind::Group => "group",
    }
}

/// Returns the commands that give an account and its files the id `new`, or create the account.
fn renumber(
    kind: Kind,
    name: &str,
    old: Option<String>,
    new: &str,
    directories: &[PathBuf],
) -> Vec<String> {
    let (noun, name) = (noun(kind), quoted(name));
    let (id, program, no_group) = match kind {
        Kind::User => ("uid", "chown", " --no-user-group"),
        Kind::Group => ("gid", "chgrp", ""),
    };
    let Some(old) = old else {
        return vec![format!("{noun}add --system{no_group} --{id} {new} {name}")];
    };
    // Each of these may be a file system of its own.
    let mut places = "/ /run /var /var/log".to_owned();
    places.extend(
        directories
            .iter()
            .map(|dir| format!(" {}", quoted(&dir.to_string_lossy()))),
    );
    vec![
        format!("{noun}mod --{id} {new} {name}"),
        format!("find {places} -xdev -{id} {old} -execdir {program} -h {new} {{}} +"),
    ]
}

#[cfg(test)]
mod tests {
    use repl_cluster::manager::admin::inventory::Found;

    use super::*;

    const WANTED: [(&str, u32); 2] = [("pbx", 101), ("db", 102)];

    /// Returns the commands for a host `a` with the wanted users, and a host `b` with `users`.
    fn commands(users: &[(&str, u32)], are_fixed: bool) -> Vec<String> {
        let host = |users: &[(&str, u32)]| {
            let find = |(name, id)| Found {
                id: users.iter().find(|user| user.0 == name).map(|user| user.1),
                name: users
                    .iter()
                    .find(|user| user.1 == id)
                    .map(|user| user.0.into()),
            };
            let (accounts, spare_ids) = (WANTED.map(find).into(), [600, 601].into());
            Inventory {
                accounts,
                spare_ids,
                ..Inventory::default()
            }
        };
        let accounts = WANTED.map(|(name, id)| Account {
            kind: Kind::User,
            name: name.into(),
            id,
        });
        let remedy = Remedy::of(
            &accounts,
            &[("a", host(&WANTED)), ("b", host(users))],
            &[],
            are_fixed,
        );
        assert_eq!(remedy.problems.is_empty(), remedy.commands.is_empty());
        let short = |line: &str| match line.split_once("-xdev ") {
            Some((_, rest)) => rest.replace(" -execdir chown -h", "").replace(" {} +", ""),
            None => line.trim().replace("usermod --uid ", ""),
        };
        remedy.text(&[]).lines().map(short).collect()
    }

    #[test]
    fn a_free_id_is_given_on_the_host_that_differs() {
        assert!(commands(&WANTED, false).is_empty());
        let add = "useradd --system --no-user-group --uid 102 db";
        assert_eq!(
            commands(&[("pbx", 105)], false),
            ["On b:", "101 pbx", "-uid 105 101", add]
        );
    }

    #[test]
    fn an_id_that_is_taken_is_given_up_on_all_hosts() {
        assert_eq!(
            commands(&[("sshd", 101), ("db", 102), ("pbx", 103)], false).join(", "),
            "On a:, 600 pbx, -uid 101 600, On b:, 600 pbx, -uid 103 600"
        );
    }

    #[test]
    fn the_ids_on_a_volume_stay_when_a_new_host_has_them_swapped() {
        assert_eq!(
            commands(&[("db", 101), ("pbx", 102)], true).join(", "),
            "On b:, 600 db, -uid 101 600, 101 pbx, -uid 102 101, 102 db, -uid 600 102"
        );
    }
}
