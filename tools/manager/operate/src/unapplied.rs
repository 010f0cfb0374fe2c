//! Finds the edits of the config file that `repld` has not loaded.
//!
//! `repld` can only load the whole file. So a verb that is about one table must not ask for that
//! while the file has other edits: the operator may have declined them.

use std::collections::BTreeSet;

use repl_base::Failure;
use repl_cluster::admin::adjusted::Meaning;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::{Config, Node};
use repl_cluster::node::running;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use crate::reload;

const PREVIEW_TIMEOUT_MS: u64 = 30_000;

/// The edited keys, such as `undo.size`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unapplied(pub Vec<String>);

/// The edits that a reload would apply.
#[derive(Debug, Default)]
pub struct Pending {
    pub keys: Unapplied,
    /// The changes outside `[service]`, in the words of `repld`.
    pub effects: Vec<String>,
}

impl Pending {
    /// Fails if `repld` does not answer, or would refuse its file. Finds no key if `/proc` does not
    /// show the config of `repld`, as in another container.
    pub fn observe(node: &Node) -> Result<Self, Failure> {
        Self::observe_losing(node, &[])
    }

    /// Like [`Self::observe`], for a reload that need not reach the peers in `may_lose`.
    pub fn observe_losing(node: &Node, may_lose: &[String]) -> Result<Self, Failure> {
        let pid = Client::connect_to(node)?.process().ok();
        let preview = |may_lose| Request::Adjust {
            dry_run: true,
            timeout_ms: PREVIEW_TIMEOUT_MS,
            discard_points: false,
            may_lose,
        };
        let lines = match reload::request(node, may_lose, preview)? {
            Response::Done { lines, .. } => lines,
            other => return Err(Failure::of(other)),
        };
        // An edit may have no effect, such as the size that `resize` has already set.
        let pid = pid.filter(|_| lines.iter().all(|line| line.meaning != Meaning::Unchanged));
        let keys = pid.and_then(|pid| {
            let file = Config::text(&Config::read(&running::config_file(pid)?).ok()?)?;
            let runs = running::published_text(pid, &node.name)?;
            Some(differing(&runs.parse().ok()?, &file.parse().ok()?))
        });
        let effects = lines.into_iter().filter_map(|line| match line.meaning {
            Meaning::Changes { what } => Some(what),
            _ => None,
        });
        Ok(Self {
            keys: Unapplied(keys.unwrap_or_default()),
            effects: effects.collect(),
        })
    }
}

impl Unapplied {
    /// Returns only the keys of the pending edits.
    pub fn observe(node: &Node) -> Result<Self, Failure> {
        Pending::observe(node).map(|pending| pending.keys)
    }

    /// Whether a key of `table` other than `key` is edited.
    pub fn has_other_in(&self, table: &str, key: &str) -> bool {
        let mut pairs = self.0.iter().filter_map(|own| own.split_once('.'));
        pairs.any(|(outer, inner)| outer == table && inner != key)
    }

    /// Fails with the keys that are outside `table`.
    pub fn require_only(&self, table: &str) -> Result<(), Failure> {
        let keys = self.0.iter().map(String::as_str);
        let others = Vec::from_iter(keys.filter(|key| key.split('.').next() != Some(table)));
        if others.is_empty() {
            return Ok(());
        }
        Err(Failure::Failed(format!(
            "repld would also load other edits of its config file: {}. replctl adjust --dry-run \
             shows their effect. Apply them with replctl adjust, or take them back, and then \
             repeat this command",
            others.join(", ")
        )))
    }
}

fn differing(old: &Table, new: &Table) -> Vec<String> {
    let mut found = Vec::new();
    for key in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        match (old.get(key), new.get(key)) {
            (Some(Value::Table(old)), Some(Value::Table(new))) => {
                found.extend(
                    differing(old, new)
                        .iter()
                        .map(|inner| format!("{key}.{inner}")),
                );
            }
            (old, new) if old != new => found.push(key.clone()),
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(new: &str) -> Result<(), Failure> {
        let old = "a = 1\nundo.size = 2\nbackup.keep = 3".parse().unwrap();
        Unapplied(differing(&old, &new.parse().unwrap())).require_only("backup")
    }

    #[test]
    fn another_key_counts_only_in_the_same_table() {
        for (key, is_other) in [("a.own", false), ("a.x.y", true), ("b.x", false)] {
            assert_eq!(
                Unapplied(vec![key.into()]).has_other_in("a", "own"),
                is_other
            );
        }
    }

    #[test]
    fn only_other_values_outside_the_table_count() {
        check("a = 1 # why\r\n[undo]\nsize = 2").unwrap();
        check("a = 1\nundo.size = 2\nbackup.keep = 4").unwrap();
        let refusal = check("backups = 1\nundo.size = 1").unwrap_err().line();
        repl_testing::assert_contains(&refusal, &[": a, backups, undo.size. "]);
    }
}
