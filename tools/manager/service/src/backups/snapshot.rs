//! A backup as restic lists it, and the tags that record its cluster and its order.

use repl_base::Failure;
use repl_cluster::config::Node;
use repl_cluster::startup::superblock;
use replicator::meta::bookmark::UnixMs;
use serde::Deserialize;

/// Marks the snapshots that have a description. Only those expire.
const TAG: &str = "replctl";
/// The start of the name of each backup's mark. That name is also a tag of the snapshot.
pub const MARK_PREFIX: &str = "backup ";
pub(super) const CLUSTER: &str = "cluster ";
pub(super) const HISTORY: &str = "history ";
const NUMBER: &str = "number ";
/// Stands for the cluster of a backup that 0.3.0 or a script has made.
pub const UNKNOWN: &str = "unknown";

/// The identity of a cluster.
#[derive(Debug, Clone)]
pub struct Origin {
    /// The resource's uuid. The first promotion chooses it, and each later member inherits it.
    pub cluster: String,
    /// Changes with each forced promotion.
    pub history: String,
}

impl Origin {
    pub fn of(node: &Node) -> Result<Self, Failure> {
        let found = superblock(node).filter(|found| found.uuid.0 != 0);
        let origin = found.map(|found| Self {
            cluster: format!("{:032x}", found.uuid.0),
            history: format!("{:032x}", found.history.0),
        });
        origin.ok_or_else(|| {
            Failure::Failed(format!(
                "{} has not joined a cluster, or its metadata is unreadable: run replctl check",
                node.name
            ))
        })
    }

    pub fn owns(&self, snapshot: &Snapshot) -> bool {
        snapshot.cluster() == Some(&self.cluster)
    }

    /// Returns the tags of a backup of `mark` that follows `all` others.
    pub fn tags(&self, mark: &str, all: &[Snapshot]) -> Vec<String> {
        let last = all.iter().filter_map(Snapshot::number).max().unwrap_or(0);
        vec![
            TAG.to_owned(),
            mark.to_owned(),
            format!("{CLUSTER}{}", self.cluster),
            format!("{HISTORY}{}", self.history),
            format!("{NUMBER}{}", last.saturating_add(1)),
        ]
    }
}

/// One backup in a repository.
#[derive(Debug, Clone, Deserialize)]
pub struct Snapshot {
    pub id: String,
    pub short_id: String,
    /// The id from before the first change of the tags.
    original: Option<String>,
    time: String,
    /// The name of the resource.
    #[serde(default)]
    pub hostname: String,
    #[serde(default)]
    tags: Vec<String>,
}

impl Snapshot {
    pub fn time(&self) -> UnixMs {
        let time = self.time.parse::<jiff::Timestamp>().unwrap_or_default();
        UnixMs(time.as_millisecond().try_into().unwrap_or(0))
    }

    /// Returns the date in the zone of the host that made the backup.
    pub fn day(&self) -> &str {
        self.time.split_once('T').unwrap_or_default().0
    }

    pub fn month(&self) -> &str {
        self.day().rsplit_once('-').unwrap_or_default().0
    }

    pub(super) fn tag(&self, prefix: &str) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(prefix))
    }

    pub fn has_tags(&self, tags: &[String]) -> bool {
        tags.iter().all(|tag| self.tags.contains(tag))
    }

    pub fn cluster(&self) -> Option<&str> {
        self.tag(CLUSTER)
    }

    /// Returns the cluster as operators read and type it.
    pub fn cluster_name(&self) -> String {
        format!("{:.8}", self.cluster().unwrap_or(UNKNOWN))
    }

    pub fn history(&self) -> Option<&str> {
        self.tag(HISTORY)
    }

    /// Returns the place in the order in which the backups were stored. No clock affects it.
    pub fn number(&self) -> Option<u64> {
        self.tag(NUMBER)?.parse().ok()
    }

    /// Whether `name` is the present or the original id, at least as long as a short one.
    pub fn has_id(&self, name: &str) -> bool {
        let mut ids = self.original.iter().chain([&self.id]);
        name.len() >= self.short_id.len() && ids.any(|id| id.starts_with(name))
    }

    /// Whether `name` is the snapshot's mark, or the time in that mark's name.
    pub fn has_mark(&self, name: &str) -> bool {
        self.tag(MARK_PREFIX) == Some(name.strip_prefix(MARK_PREFIX).unwrap_or(name))
    }

    /// Returns the time of the data, which is that of the mark. restic starts later.
    pub fn data_time(&self) -> UnixMs {
        let of_mark = || {
            // Both times are in the zone of the host that made the backup.
            let offset = &self.time[self.time.rfind(['Z', '+', '-'])?..];
            let time: jiff::Timestamp =
                format!("{}{offset}", self.tag(MARK_PREFIX)?).parse().ok()?;
            time.as_millisecond().try_into().ok().map(UnixMs)
        };
        of_mark().unwrap_or(self.time()).min(self.time())
    }

    pub fn is_described(&self) -> bool {
        self.tags.iter().any(|tag| tag == TAG)
    }
}

/// Parses examples such as `a1=2020-01-05T02, A2=2020-01-06T02`, and sorts them by time. The letter
/// is the cluster, a capital one is its second history, and `u` is unknown. The digit is the number.
/// Only tests use this, also those of other crates.
pub fn examples(text: &str) -> Vec<Snapshot> {
    let example = |word: &str| {
        let (id, hour) = word.trim().split_once('=').expect("ID=HOUR");
        let mut tags = vec![
            TAG.to_owned(),
            format!("{MARK_PREFIX}{}:00:00", hour.replace('T', " ")),
        ];
        if !id.starts_with('u') {
            tags.push(format!("{CLUSTER}{}", id[..1].to_lowercase()));
            tags.push(format!("{HISTORY}{}", &id[..1]));
            tags.push(format!("{NUMBER}{}", &id[1..2]));
        }
        Snapshot {
            id: id.to_owned(),
            short_id: id.to_owned(),
            original: None,
            time: format!("{hour}:00:03.5Z"),
            hostname: "pbx".to_owned(),
            tags,
        }
    };
    let mut all = Vec::from_iter(text.split(',').map(example));
    all.sort_by_key(Snapshot::time);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_is_as_old_as_its_mark() {
        for offset in ["Z", "+02:00", "-05:00"] {
            let mut snapshot = examples("a1=2020-01-05T02").remove(0);
            snapshot.time = format!("2020-01-05T02:00:10{offset}");
            snapshot.tags.clear();
            assert_eq!(snapshot.data_time(), snapshot.time());
            snapshot
                .tags
                .push(format!("{MARK_PREFIX}2020-01-05 02:00:00"));
            assert_eq!(snapshot.time().0 - snapshot.data_time().0, 10_000);
        }
    }
}
