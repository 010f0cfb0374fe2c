//! The calls of restic. They work with version 0.14 and later.
//!
//! Most exit codes have a meaning only from 0.17 on, so restic's words identify a cause. Some
//! commands exit 0 although the storage has refused a change, so a new listing confirms each one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::programs;
use repl_base::system::watched::{Stop, Watched};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::access::{self, PASSWORDS, REPOSITORY, REPOSITORY_FILE, Variables};
use super::cause::Cause;
use super::snapshot::{CLUSTER, HISTORY, Origin, Snapshot};

/// The variables that restic never gets. The host would hide snapshots, progress lines would mix
/// with the JSON, and the file's contents are in [`REPOSITORY`].
const IGNORED: [&str; 3] = ["RESTIC_HOST", "RESTIC_PROGRESS_FPS", REPOSITORY_FILE];
/// How long a backup waits while another cluster removes its expired ones.
const LOCK_PATIENCE: Duration = Duration::from_secs(60);
const LOCK_PAUSE: Duration = Duration::from_secs(3);
/// How long the repository may take for its first answer.
const OPEN_PATIENCE: Duration = Duration::from_secs(120);
/// How long a transfer may stall. restic itself retries for up to 15 minutes.
pub(super) const PATIENCE: Duration = Duration::from_secs(1800);

/// Returns the default path of the file with the repository and its password.
pub fn default_file(config_file: &Path) -> PathBuf {
    config_file.with_file_name("restic.env")
}

/// Returns the `file` with the repository and its password, and the files that it names.
pub fn access_files(file: &Path) -> Vec<PathBuf> {
    let variables = access::read(file).unwrap_or_default();
    let named = access::FILES.iter().filter_map(|name| variables.get(*name));
    named.map(PathBuf::from).chain([file.to_owned()]).collect()
}

/// A file or directory of a snapshot.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub path: String,
    pub r#type: String,
    pub size: u64,
    pub uid: u32,
    pub gid: u32,
    pub user: String,
    pub group: String,
}

pub struct Repository {
    file: PathBuf,
    variables: Variables,
}

pub(super) fn parse<T: DeserializeOwned>(json: &str) -> Result<T, Failure> {
    serde_json::from_str(json).map_err(|error| {
        Failure::Failed(format!(
            "cannot read the answer of restic: {error}; run restic check"
        ))
    })
}

impl Repository {
    /// Reads the `file` with the repository and its password. Contacts nothing.
    pub fn from_file(file: &Path) -> Result<Self, Failure> {
        programs::require(&["restic", "setpriv"])?;
        Ok(Self {
            variables: access::read(file)?,
            file: file.to_owned(),
        })
    }

    /// Returns the repository's address, without a login in it.
    pub fn place(&self) -> String {
        let place = &self.variables[REPOSITORY];
        match (place.split_once("://"), place.rsplit_once('@')) {
            (Some((scheme, _)), Some((_, rest))) => format!("{scheme}://{rest}"),
            _ => place.clone(),
        }
    }

    /// Returns the repository's path, if it is a directory.
    pub fn directory(&self) -> Option<&Path> {
        let path = Path::new(self.variables[REPOSITORY].trim_start_matches("local:"));
        path.is_absolute().then_some(path)
    }

    /// Names all that a new host needs to open the repository.
    pub fn needs(&self) -> Vec<String> {
        let inherited = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        let others = access::other_needs(&self.variables, inherited);
        [vec![self.file.display().to_string()], others].concat()
    }

    /// Refuses a file that works only in the present directory.
    pub fn refuse_relative_paths(&self) -> Result<(), Failure> {
        access::relative_path(&self.variables).map_or(Ok(()), |name| {
            let file = self.file.display();
            Err(Failure::Failed(format!(
                "{file}: give {name} an absolute path"
            )))
        })
    }

    /// Returns restic's major and minor version.
    pub fn version(&self, stop: Stop<'_>) -> Result<(u32, u32), Failure> {
        let text = self.restic(OPEN_PATIENCE, &["version"]).run(stop)?;
        let mut numbers = text.split([' ', '.']).filter_map(|word| word.parse().ok());
        numbers.next().zip(numbers.next()).ok_or_else(|| {
            Failure::Failed("`restic version` prints no version: install 0.14 or later".to_owned())
        })
    }

    pub(super) fn restic(&self, patience: Duration, words: &[&str]) -> Watched {
        let mut restic = Watched::new("restic", patience);
        for name in PASSWORDS {
            restic.command.env_remove(name);
        }
        restic.command.envs(&self.variables).args(words);
        for name in IGNORED {
            restic.command.env_remove(name);
        }
        restic
    }

    /// A reader must get past the lock of a dead host, and a cache would hide damage.
    pub(super) fn reader(&self, patience: Duration, words: &[&str]) -> Watched {
        self.restic(patience, &[&["--no-lock", "--no-cache"], words].concat())
    }

    /// Checks that the repository answers, and accepts the password. Returns its id.
    pub fn open(&self, stop: Stop<'_>) -> Result<String, Failure> {
        #[derive(Deserialize)]
        struct Settings {
            id: String,
        }
        let opened = self.reader(OPEN_PATIENCE, &["cat", "config"]).run(stop);
        stop()?;
        opened
            .and_then(|json| Ok(parse::<Settings>(&json)?.id))
            .map_err(|why| {
                let why = why
                    .line()
                    .replace(": Is there a repository at the following location?", "");
                let race = match Cause::KeyMismatch.is_in(&why) {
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
    pub fn create(&self, stop: Stop<'_>) -> Result<(), Failure> {
        self.restic(OPEN_PATIENCE, &["init"]).run(stop).map(drop)
    }

    /// Returns all snapshots, the oldest first.
    pub fn snapshots(&self, stop: Stop<'_>) -> Result<Vec<Snapshot>, Failure> {
        let json = self.reader(PATIENCE, &["snapshots", "--json"]).run(stop)?;
        let mut all = parse::<Option<Vec<Snapshot>>>(&json)?.unwrap_or_default();
        all.sort_by_key(Snapshot::time);
        Ok(all)
    }

    /// Returns the ids of all snapshots, also of the unreadable ones.
    pub fn ids(&self, stop: Stop<'_>) -> Result<Vec<String>, Failure> {
        let ids = self.reader(PATIENCE, &["list", "snapshots"]).run(stop)?;
        Ok(ids.lines().map(str::to_owned).collect())
    }

    /// Returns the size of the data of all snapshots.
    pub fn size_bytes(&self, stop: Stop<'_>) -> Result<u64, Failure> {
        #[derive(Deserialize)]
        struct Totals {
            total_size: u64,
        }
        let words = ["stats", "--no-lock", "--json", "--mode=raw-data"];
        Ok(parse::<Totals>(&self.restic(PATIENCE, &words).run(stop)?)?.total_size)
    }

    /// Refuses if a snapshot is missing from `readable`. restic lists the others without failing.
    pub fn refuse_unreadable(&self, readable: &[Snapshot], stop: Stop<'_>) -> Result<(), Failure> {
        let ids = self.ids(stop)?;
        let unreadable = ids
            .into_iter()
            .find(|id| readable.iter().all(|s| s.id != *id));
        unreadable.map_or(Ok(()), |id| {
            Err(Failure::Failed(format!(
                "backup {id:.8} is damaged or has just been added, and may be the newest one: choose \
                 one with --at ID, from those that replctl restore --list prints"
            )))
        })
    }

    /// Lists all files of a snapshot.
    pub fn entries(&self, snapshot: &Snapshot, stop: Stop<'_>) -> Result<Vec<Entry>, Failure> {
        #[derive(Deserialize)]
        struct Found {
            matches: Vec<Entry>,
        }
        let words = ["find", "--json", "--snapshot", &snapshot.id, "*"];
        let found: Vec<Found> = parse(&self.reader(PATIENCE, &words).run(stop)?)?;
        Ok(found.into_iter().flat_map(|found| found.matches).collect())
    }

    /// Returns the call that restores the top directories `names` into `target`, and reads them back.
    pub fn download(&self, snapshot: &Snapshot, names: &[&str], target: &Path) -> Watched {
        let mut restic = self.reader(PATIENCE, &["restore", &snapshot.id, "--verify", "--target"]);
        restic
            .command
            .arg(target)
            .args(names.iter().map(|name| format!("--include=/{name}")));
        restic
    }

    /// Removes the locks of dead processes. A backup also works on storage that refuses this.
    pub fn unlock(&self, stop: Stop<'_>) {
        let _ = self.restic(OPEN_PATIENCE, &["unlock"]).run(stop);
    }

    /// Stores `dir` as a snapshot, and returns restic's summary. restic takes each file from the
    /// snapshot `parent` whose inode, size and times are the same there, and does not read it.
    pub fn store(
        &self,
        resource: &str,
        tags: &[String],
        parent: Option<&str>,
        dir: &Path,
        stop: Stop<'_>,
    ) -> Result<String, Failure> {
        // Without --force, restic would choose a parent itself.
        let parent = parent.map_or("--force".to_owned(), |id| format!("--parent={id}"));
        let words = [
            "backup",
            &parent,
            "--host",
            resource,
            "--tag",
            &tags.join(","),
            ".",
        ];
        let mut restic = self.restic(PATIENCE, &words);
        restic.command.current_dir(dir);
        let is_locked = |why: &Failure| Cause::Locked.is_in(&why.line());
        programs::poll(
            LOCK_PATIENCE,
            LOCK_PAUSE,
            || restic.run(stop),
            |result| !result.as_ref().is_err_and(is_locked),
        )
    }

    /// Runs a command that deletes or replaces the files of the `snapshots`.
    fn change(
        &self,
        words: &[&str],
        snapshots: &[&Snapshot],
        stop: Stop<'_>,
    ) -> Result<(), Failure> {
        // Without ids, restic would act on all snapshots.
        if snapshots.is_empty() {
            return Ok(());
        }
        let mut restic = self.restic(PATIENCE, words);
        restic.command.args(snapshots.iter().map(|s| &s.id));
        restic.run(stop)?;
        let ids = self.ids(stop)?;
        snapshots
            .iter()
            .find(|s| ids.contains(&s.id))
            .map_or(Ok(()), |kept| {
                let why = restic
                    .errors
                    .lines()
                    .next()
                    .unwrap_or("restic names no cause");
                Err(Failure::Failed(format!(
                    "the storage refuses to change backup {}: {why}",
                    kept.short_id
                )))
            })
    }

    /// Removes snapshots. Their data stays until [`Self::prune`].
    pub fn forget(&self, snapshots: &[&Snapshot], stop: Stop<'_>) -> Result<(), Failure> {
        self.change(&["forget"], snapshots, stop)
    }

    /// Gives snapshots of other clusters to `owner`. That changes their ids.
    pub fn retag(
        &self,
        snapshots: &[&Snapshot],
        owner: &Origin,
        stop: Stop<'_>,
    ) -> Result<(), Failure> {
        let mut options = BTreeSet::from([format!("--add={CLUSTER}{}", owner.cluster)]);
        for snapshot in snapshots {
            for tag in [CLUSTER, HISTORY] {
                options.extend(snapshot.tag(tag).map(|id| format!("--remove={tag}{id}")));
            }
        }
        let words = ["tag"]
            .into_iter()
            .chain(options.iter().map(String::as_str));
        self.change(&Vec::from_iter(words), snapshots, stop)
    }

    /// Deletes the data that no snapshot uses. That needs room for copies of partly used files.
    pub fn prune(&self, stop: Stop<'_>) -> Result<(), Failure> {
        self.restic(PATIENCE, &["prune"]).run(stop).map(drop)
    }

    /// Like [`Self::prune`], but copies at most `bytes`. It also needs room for a lock and an index.
    pub fn prune_within(&self, bytes: u64, stop: Stop<'_>) -> Result<(), Failure> {
        let words = [
            "prune",
            "--max-unused=0",
            &format!("--max-repack-size={bytes}"),
        ];
        self.restic(PATIENCE, &words).run(stop).map(drop)
    }
}
