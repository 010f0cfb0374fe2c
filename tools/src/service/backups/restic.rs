//! The calls of restic. They work with version 0.14 and later.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nbd_server::internal::backup::Retention;
use replicator::internal::undo::UnixMs;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::access::{self, PASSWORDS, REPOSITORY, Variables};
use crate::Failure;
use crate::system::programs;
use crate::system::watched::{Stop, Watched};

/// Marks the snapshots that have a description. Only those expire.
const TAG: &str = "replctl";
/// The start of the name of each backup's mark. That name is also a tag of the snapshot.
pub(crate) const MARK_PREFIX: &str = "backup ";
/// How long the repository may take for its first answer.
const OPEN_PATIENCE: Duration = Duration::from_secs(120);
/// How long a transfer may stall. restic itself retries for up to 15 minutes.
const PATIENCE: Duration = Duration::from_secs(1800);

/// Returns the default path of the file with the repository and its password.
pub(crate) fn default_file(config_file: &Path) -> PathBuf {
    config_file.with_file_name("restic.env")
}

/// One backup in a repository.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) id: String,
    pub(crate) short_id: String,
    time: String,
    /// The name of the resource.
    #[serde(default)]
    pub(crate) hostname: String,
    #[serde(default)]
    tags: Vec<String>,
}

impl Snapshot {
    pub(crate) fn time(&self) -> UnixMs {
        let time = self.time.parse::<jiff::Timestamp>().unwrap_or_default();
        UnixMs(time.as_millisecond().try_into().unwrap_or(0))
    }

    /// Whether `name` is the snapshot's id, its mark, or the time in that mark's name.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        let time = name.strip_prefix(MARK_PREFIX).unwrap_or(name);
        let mut times = self
            .tags
            .iter()
            .filter_map(|tag| tag.strip_prefix(MARK_PREFIX));
        self.id == name || self.short_id == name || times.any(|own| own == time)
    }

    pub(crate) fn is_described(&self) -> bool {
        self.tags.iter().any(|tag| tag == TAG)
    }
}

/// A file or directory of a snapshot.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) path: String,
    pub(crate) r#type: String,
    pub(crate) size: u64,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) user: String,
    pub(crate) group: String,
}

pub(crate) struct Repository {
    file: PathBuf,
    variables: Variables,
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, Failure> {
    serde_json::from_str(json).map_err(|error| {
        Failure::Failed(format!(
            "cannot read the answer of restic: {error}; run restic check"
        ))
    })
}

impl Repository {
    /// Reads the `file` with the repository and its password. Contacts nothing.
    pub(crate) fn from_file(file: &Path) -> Result<Self, Failure> {
        programs::require(&["restic", "setpriv"])?;
        Ok(Self {
            variables: access::read(file)?,
            file: file.to_owned(),
        })
    }

    /// Returns the repository's address, without a login in it.
    pub(crate) fn place(&self) -> String {
        let place = &self.variables[REPOSITORY];
        match (place.split_once("://"), place.rsplit_once('@')) {
            (Some((scheme, _)), Some((_, rest))) => format!("{scheme}://{rest}"),
            _ => place.clone(),
        }
    }

    fn restic(&self, patience: Duration, words: &[&str]) -> Watched {
        let mut restic = Watched::new("restic", patience);
        for name in PASSWORDS.into_iter().chain(["RESTIC_REPOSITORY_FILE"]) {
            restic.command.env_remove(name);
        }
        restic.command.envs(&self.variables).args(words);
        restic
    }

    /// A reader must get past the lock of a dead host, and a cache would hide damage.
    fn reader(&self, patience: Duration, words: &[&str]) -> Watched {
        self.restic(patience, &[&["--no-lock", "--no-cache"], words].concat())
    }

    /// Checks that the repository answers, and accepts the password.
    pub(crate) fn open(&self, stop: Stop<'_>) -> Result<(), Failure> {
        let opened = self.reader(OPEN_PATIENCE, &["cat", "config"]).run(stop);
        stop()?;
        opened.map(drop).map_err(|why| {
            let why = why
                .line()
                .replace(": Is there a repository at the following location?", "");
            let race = match why.contains("config or key") {
                true => {
                    ". If two hosts have just created it at the same time, empty it, and run \
                         replctl backup --enable on one host after the other"
                }
                false => "",
            };
            let (place, file) = (self.place(), self.file.display());
            Failure::Failed(format!(
                "cannot open {place}: {why}; check the storage and {file}{race}"
            ))
        })
    }

    /// Creates the repository. restic refuses if it exists.
    pub(crate) fn create(&self, stop: Stop<'_>) -> Result<(), Failure> {
        self.restic(OPEN_PATIENCE, &["init"]).run(stop).map(drop)
    }

    /// Returns all snapshots, the oldest first.
    pub(crate) fn snapshots(&self, stop: Stop<'_>) -> Result<Vec<Snapshot>, Failure> {
        let json = self.reader(PATIENCE, &["snapshots", "--json"]).run(stop)?;
        let mut all = parse::<Option<Vec<Snapshot>>>(&json)?.unwrap_or_default();
        all.sort_by_key(Snapshot::time);
        Ok(all)
    }

    /// Refuses if a snapshot is missing from `readable`. restic lists the others without failing.
    pub(crate) fn refuse_unreadable(
        &self,
        readable: &[Snapshot],
        stop: Stop<'_>,
    ) -> Result<(), Failure> {
        let ids = self.reader(PATIENCE, &["list", "snapshots"]).run(stop)?;
        let unreadable = ids.lines().find(|id| readable.iter().all(|s| s.id != *id));
        unreadable.map_or(Ok(()), |id| {
            Err(Failure::Failed(format!(
                "backup {id:.8} is damaged or has just been added, and may be the newest one: run \
                 replctl restore --list, and choose one with --at ID"
            )))
        })
    }

    /// Lists all files of a snapshot.
    pub(crate) fn entries(
        &self,
        snapshot: &Snapshot,
        stop: Stop<'_>,
    ) -> Result<Vec<Entry>, Failure> {
        #[derive(Deserialize)]
        struct Found {
            matches: Vec<Entry>,
        }
        let words = ["find", "--json", "--snapshot", &snapshot.id, "*"];
        let found: Vec<Found> = parse(&self.reader(PATIENCE, &words).run(stop)?)?;
        Ok(found.into_iter().flat_map(|found| found.matches).collect())
    }

    /// Returns the call that restores the top directories `names` into `target`, and reads them back.
    pub(crate) fn download(&self, snapshot: &Snapshot, names: &[&str], target: &Path) -> Watched {
        let mut restic = self.reader(PATIENCE, &["restore", &snapshot.id, "--verify", "--target"]);
        restic
            .command
            .arg(target)
            .args(names.iter().map(|name| format!("--include=/{name}")));
        restic
    }

    /// Stores `dir` as a snapshot with the tag `label`, and returns restic's summary.
    pub(crate) fn store(
        &self,
        resource: &str,
        label: &str,
        dir: &Path,
        stop: Stop<'_>,
    ) -> Result<String, Failure> {
        self.restic(PATIENCE, &["unlock"]).run(stop)?;
        // A point can have a file's new time but its old data. Without --force, each later backup
        // would take that file for unchanged.
        let words = [
            "backup", "--force", "--host", resource, "--tag", TAG, "--tag", label, ".",
        ];
        let mut restic = self.restic(PATIENCE, &words);
        restic.command.current_dir(dir);
        restic.run(stop)
    }

    /// Removes the snapshot of a failed backup, if restic has stored one.
    pub(crate) fn discard(
        &self,
        resource: &str,
        label: &str,
        stop: Stop<'_>,
    ) -> Result<(), Failure> {
        for snapshot in self.snapshots(stop)? {
            if snapshot.hostname == resource && snapshot.tags.iter().any(|tag| tag == label) {
                self.restic(PATIENCE, &["forget", &snapshot.id]).run(stop)?;
            }
        }
        Ok(())
    }

    /// Removes the resource's expired snapshots.
    pub(crate) fn expire(
        &self,
        resource: &str,
        retention: Retention,
        stop: Stop<'_>,
    ) -> Result<(), Failure> {
        let hours = retention.keep.as_secs().div_ceil(3600);
        let words = [
            "forget",
            "--prune",
            "--group-by=host",
            "--host",
            resource,
            "--tag",
            TAG,
        ];
        let mut restic = self.restic(PATIENCE, &words);
        restic.command.args([
            format!("--keep-within={hours}h"),
            // This counts only days with a backup, so it outlasts a long pause and a wrong clock.
            format!("--keep-daily={}", hours.div_ceil(24) + 1),
            format!("--keep-monthly={}", retention.months),
        ]);
        restic.run(stop).map(drop)
    }
}
