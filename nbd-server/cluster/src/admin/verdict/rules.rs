//! Compares the facts of each standby with those of the active host.
//!
//! A rule reads its facts with `?`. So a fact that is missing or old ends the rule, and becomes a
//! notice.

mod needs;
mod risks;
mod room;
pub mod settings;

use crate::admin::Problem;
use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;

use super::harm::Harm;
use crate::admin::facts::{Facts, Topic};
use crate::admin::{Code, Severity, Status};
use crate::config::{Config, Node, NodeRole};
use crate::manager::verdict::containers;
use crate::manager::verdict::footprint;
use crate::manager::verdict::local;
use crate::manager::verdict::offer;
use crate::manager::verdict::servers;
use crate::manager::verdict::versions;

/// The rules for each data host by itself.
const OF_HOST: [fn(&Config, Host<'_>) -> Found; 7] = [
    needs::of_host,
    risks::of_host,
    room::of_host,
    footprint::of_host,
    offer::of_host,
    settings::not_loaded,
    settings::not_enabled,
];
/// The rules for two data hosts, whatever their roles.
const OF_HOSTS: [Rule; 1] = [settings::alerts];
/// The rules for a standby beside the active host.
const OF_STANDBY: [Rule; 5] = [
    needs::of_standby,
    settings::backups,
    settings::failover,
    settings::setup,
    settings::service,
];
/// The further rules if both have a `[service]`, and the same release of its database.
const OF_SERVICE: [Rule; 8] = [
    footprint::of_standby,
    offer::of_standby,
    containers::containers,
    local::files,
    servers::files,
    local::host_files,
    local::media,
    local::shares,
];

type Rule = fn(Pair<'_>) -> Found;
pub(crate) type Found = Result<Vec<Problem>, Unknown>;

/// A data host with its facts.
#[derive(Debug, Clone, Copy)]
pub struct Host<'a> {
    /// The host's node.
    pub node: &'a Node,
    /// The host's facts.
    pub facts: &'a Facts,
}

/// A fact that a rule cannot use.
pub struct Unknown {
    host: String,
    what: &'static str,
    why: String,
}

impl<'a> Host<'a> {
    /// Returns the host of a data node whose facts were asked for.
    #[must_use]
    pub fn of(config: &'a Config, report: &'a Status) -> Option<Self> {
        let node = config.node(&report.node).ok()?.1;
        let facts = report
            .facts
            .as_ref()
            .filter(|_| node.role == NodeRole::Data)?;
        Some(Self { node, facts })
    }

    pub(crate) fn get<T: DeserializeOwned>(self, topic: &Topic<T>) -> Result<T, Unknown> {
        self.facts.get(topic).map_err(|why| Unknown {
            host: self.node.name.clone(),
            what: topic.words,
            why,
        })
    }
}

#[derive(Clone, Copy)]
pub struct Pair<'a> {
    pub config: &'a Config,
    pub active: Host<'a>,
    pub standby: Host<'a>,
}

impl<'a> Pair<'a> {
    /// Returns the active host's fact, and the standby's.
    pub(crate) fn get<T: DeserializeOwned>(self, topic: &Topic<T>) -> Result<(T, T), Unknown> {
        Ok((self.active.get(topic)?, self.standby.get(topic)?))
    }

    pub(crate) fn names(self) -> (&'a str, &'a str) {
        (&self.active.node.name, &self.standby.node.name)
    }
}

impl Problem {
    /// Returns the result of a rule. `host` is the host that differs.
    pub(crate) fn difference(host: &str, code: Code, harm: Harm, text: impl Into<String>) -> Self {
        let severity = match harm {
            Harm::Unknown => Severity::Notice,
            _ => Severity::Degraded,
        };
        Self::new(code, severity, text).rated(host, harm)
    }

    pub(crate) fn not_compared(host: &str, text: String) -> Self {
        Self::difference(host, Code::NotCompared, Harm::Unknown, text)
    }

    fn explaining(self, keys: &'static [&'static str]) -> Self {
        Self { keys, ..self }
    }

    /// Whether the service could not return after a move to the host.
    #[must_use]
    pub fn is_one_way(&self) -> bool {
        matches!(self.harm, Harm::OneWay | Harm::WayBack)
    }
}

/// Applies all rules. While no host is `active`, only the config files are compared.
#[must_use]
pub fn compare(config: &Config, hosts: &[Host<'_>], active: Option<&str>) -> Vec<Problem> {
    let active = hosts.iter().find(|host| Some(&*host.node.name) == active);
    let mut results = Vec::new();
    for &host in hosts {
        results.extend(OF_HOST.map(|rule| rule(config, host)));
        let pair = Pair {
            config,
            active: *active.unwrap_or(&hosts[0]),
            standby: host,
        };
        if pair.active.node.name == host.node.name {
            continue;
        }
        let first = results.len();
        results.extend(OF_HOSTS.map(|rule| rule(pair)));
        if active.is_some() {
            results.extend(OF_STANDBY.map(|rule| rule(pair)));
        }
        let rated = results[first..].iter().flatten().flatten();
        let explained = Vec::from_iter(rated.flat_map(|found| found.keys).copied());
        results.push(settings::files(pair, &explained));
        if active.is_some() && settings::have_service(pair) {
            // Two releases also differ in packages and files. That advice could upgrade the only
            // host that can still recover the database.
            let versions = [versions::versions(pair), servers::versions(pair)];
            if !versions
                .iter()
                .flatten()
                .flatten()
                .any(|found| found.harm.is_grave())
            {
                results.extend(OF_SERVICE.map(|rule| rule(pair)));
            }
            results.extend(versions);
        }
    }
    let (mut found, mut unknown) = (Vec::<Problem>::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for result in results {
        match result {
            Ok(mut more) => {
                more.retain(|new| found.iter().all(|old| old.text != new.text));
                found.extend(more);
            }
            Err(Unknown { host, what, why }) => {
                unknown.entry((host, why)).or_default().insert(what);
            }
        }
    }
    found.extend(unknown.into_iter().map(|((host, why), topics)| {
        let text = format!("the {} of {host} are not compared: {why}", listed(topics));
        Problem::not_compared(&host, text)
    }));
    found
}

/// Joins words: `a, b and c`.
pub(crate) fn listed(words: impl IntoIterator<Item = impl ToString>) -> String {
    match Vec::from_iter(words.into_iter().map(|word| word.to_string())).as_slice() {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        few => few.concat(),
    }
}

/// Returns the keys that only one of the maps has, or whose values differ.
pub(crate) fn differing<'a, T: PartialEq>(
    one: &'a BTreeMap<String, T>,
    other: &'a BTreeMap<String, T>,
) -> BTreeSet<&'a str> {
    let keys = one.keys().chain(other.keys());
    keys.filter(|key| one.get(*key) != other.get(*key))
        .map(String::as_str)
        .collect()
}
