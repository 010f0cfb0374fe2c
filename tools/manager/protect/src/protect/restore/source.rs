//! Chooses a backup, and downloads it to a local directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::anchor::Anchor;
use repl_base::system::tree::{self, TreeStats, cannot};
use repl_base::system::watched::Stop;
use repl_base::ui::when::Clock;
use repl_cluster::config::size;
use repl_cluster::host::{bounded, lock_file};
use repl_service::backups::choice::{Reader, Refusal, doubt};
use repl_service::backups::description::{self, Contents, Description, Volume};
use repl_service::backups::restic::Repository;
use repl_service::backups::snapshot::Snapshot;

use super::destination::{self, RECEIPT};
use super::salvage;

const OTHER_BACKUP: &str =
    "--at chooses another backup, and replctl backup --repair repairs the repository";

/// One backup, with only the volumes that are wanted.
pub(super) struct Source {
    pub(super) repository: Repository,
    pub(super) snapshot: Snapshot,
    pub(super) description: Description,
    /// The names of the backup's other volumes.
    pub(super) unwanted: Vec<String>,
    /// The reasons why the operator may have meant another backup.
    pub(super) warnings: Vec<String>,
    purpose: Purpose,
    /// Why a trial has derived the description from the list of files.
    unreadable: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Only a complete backup is of use.
    Restore,
    /// The undamaged files of a damaged backup are wanted too.
    Trial,
}

/// A repository, with its snapshots.
pub(super) struct Listing {
    repository: Repository,
    snapshots: Vec<Snapshot>,
}

impl Listing {
    pub(super) fn read(file: &Path) -> Result<Self, Failure> {
        let repository = Repository::from_file(file)?;
        repository.open(&|| Ok(()))?;
        Ok(Self {
            snapshots: repository.snapshots(&|| Ok(()))?,
            repository,
        })
    }

    pub(super) fn text(&self, reader: &Reader<'_>) -> String {
        let clock = Clock::system();
        let line = |s: &Snapshot| {
            let (time, cluster) = (clock.time(s.time()), s.cluster_name());
            let own = if reader.owns(s) { " (this one)" } else { "" };
            format!(
                "{}  {time}  {}  cluster {cluster}{own}\n",
                s.short_id, s.hostname
            )
        };
        self.snapshots.iter().map(line).collect()
    }

    /// Reads the description of one backup. An empty list of `volumes` means all.
    pub(super) fn select(
        self,
        reader: &Reader<'_>,
        at: Option<&str>,
        volumes: &[String],
        purpose: Purpose,
    ) -> Result<Source, Refusal> {
        let (repository, stop): (_, Stop<'_>) = (self.repository, &|| Ok(()));
        if at.is_none_or(|at| self.snapshots.iter().all(|s| !s.has_id(at.trim()))) {
            repository.refuse_unreadable(&self.snapshots, stop)?;
        }
        let choice = reader.choose(&self.snapshots, at)?;
        let snapshot = choice.snapshot.clone();
        let id = &snapshot.short_id;
        let (mut description, unreadable) = match Description::fetch(&repository, &snapshot, stop) {
            Ok(description) => (description, None),
            Err(why) => {
                let entries =
                    (purpose == Purpose::Trial).then(|| repository.entries(&snapshot, stop));
                let entries = entries
                    .and_then(Result::ok)
                    .ok_or_else(|| failed!("backup {id} is unreadable: {why}; {OTHER_BACKUP}"))?;
                (Description::derive(entries), Some(why.line()))
            }
        };
        if let Some(rival) = choice.rival
            && Description::fetch(&repository, rival, stop)
                .is_ok_and(|other| other.is_unrelated_to(&description))
        {
            let why = "the backups have different file systems, and may be of several clusters";
            return Err(doubt(why, [&snapshot, rival]));
        }
        let found = &mut description.volumes;
        if let Some(name) = volumes
            .iter()
            .find(|name| found.iter().all(|v| v.name != **name))
        {
            return Err(usage!("backup {id} has no volume {name:?}").into());
        } else if found.is_empty() {
            return Err(failed!(
                "backup {id} has no directory for a volume: restore it with restic"
            )
            .into());
        }
        let unwanted = found.extract_if(.., |v| !volumes.is_empty() && !volumes.contains(&v.name));
        Ok(Source {
            unwanted: unwanted.map(|volume| volume.name).collect(),
            warnings: choice.warnings,
            purpose,
            unreadable,
            repository,
            snapshot,
            description,
        })
    }
}

impl Source {
    pub(super) fn time(&self) -> String {
        Clock::system().time(self.snapshot.time())
    }

    pub(super) fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.description.volumes.iter()
    }

    pub(super) fn names(&self) -> Vec<&str> {
        self.volumes().map(|volume| volume.name.as_str()).collect()
    }

    /// Describes the backup for the operator.
    pub(super) fn text(&self) -> String {
        let Snapshot {
            short_id, hostname, ..
        } = &self.snapshot;
        let mut text = format!(
            "Backup {short_id} of {hostname}, from {}, in {}:\n",
            self.time(),
            self.repository.place()
        );
        for volume in &self.description.volumes {
            let (size, contents) = (size::format(volume.size_bytes), volume.contents);
            let files = format!(
                "{} in {} files",
                size::text(contents.file_bytes),
                contents.files
            );
            let facts = match &volume.file_system {
                None => format!("={size}: an image"),
                Some(_) if volume.size_bytes == 0 => format!(": {files}"),
                Some(system) => format!("={size}: {}, {files}", system.kind),
            };
            text += &format!("  volume {}{facts}\n", volume.name);
        }
        text.extend(
            self.description
                .hosts()
                .map(|hosts| format!("  hosts {hosts}\n")),
        );
        let service = self.description.config.get("service");
        for key in ["address", "units"] {
            text.extend(
                service
                    .and_then(|s| s.get(key))
                    .map(|value| format!("  {key} {value}\n")),
            );
        }
        let versions = self.description.traits.versions.iter();
        text.extend(versions.map(|(program, version)| format!("  {program} {version}\n")));
        text
    }

    /// Refuses unless the file system of `dir` can take the download, and `more_bytes`.
    pub(super) fn check_room(
        &self,
        dir: &Path,
        more_bytes: u64,
        remedy: &str,
    ) -> Result<(), Failure> {
        let mut needed = TreeStats {
            bytes: more_bytes,
            ..TreeStats::default()
        };
        for contents in self.volumes().map(|volume| volume.contents) {
            // restic writes holes as zeroes, and a last block takes its whole size.
            needed.bytes += contents.file_bytes + 4096 * contents.inodes;
            needed.files += contents.inodes;
        }
        let place = dir.ancestors().find(|dir| dir.exists()).unwrap_or(dir);
        needed.check_room(place, &TreeStats::of(self.places(dir))?, remedy)
    }

    fn places(&self, dir: &Path) -> Vec<PathBuf> {
        self.names()
            .into_iter()
            .chain([description::DIR])
            .map(|name| dir.join(name))
            .collect()
    }

    fn receipt(&self) -> String {
        format!("{} {}\n", self.snapshot.id, self.names().join(" "))
    }

    /// Whether an earlier run has left the complete download in `dir`.
    pub(super) fn is_in(&self, dir: &Path) -> bool {
        bounded::text(dir.join(RECEIPT)).is_ok_and(|text| text == self.receipt())
            && self.check_totals(dir).is_ok()
    }

    /// Downloads the backup durably, and checks every byte. `dir` is from [`destination`].
    pub(super) fn download(&self, dir: &Path, stop: Stop<'_>) -> Result<(), Failure> {
        let receipt = dir.join(RECEIPT);
        destination::refuse_other_files(dir)?;
        let lock = lock_file::open(&receipt).map_err(cannot("write to", dir))?;
        lock.try_lock()
            .map_err(|_| failed!("another restore writes to {}", dir.display()))?;
        lock.set_len(0)
            .and_then(|()| lock.sync_all())
            .map_err(cannot("write to", dir))?;
        self.places(dir)
            .iter()
            .try_for_each(|old| tree::remove(old))?;
        let names = [self.names(), vec![description::DIR]].concat();
        let mut restic = self.repository.download(&self.snapshot, &names, dir);
        restic.total_bytes = Some(self.volumes().map(|v| v.contents.file_bytes).sum());
        let downloaded = restic.run(stop);
        stop()?;
        let checked = downloaded.and_then(|_| self.check_totals(dir));
        if let Some(why) = self
            .unreadable
            .clone()
            .or(checked.err().map(|why| why.line()))
        {
            let rest = match self.purpose {
                Purpose::Restore => "--to DIR saves its undamaged files".to_owned(),
                Purpose::Trial => salvage::run(self, dir, restic.errors)?
                    .unwrap_or_else(|| format!("The files in {} may be incomplete", dir.display())),
            };
            bail!(
                "backup {} cannot be restored: {}. {rest}; {OTHER_BACKUP}",
                self.snapshot.short_id,
                why.replace(char::is_control, " ")
            );
        }
        tree::sync(dir)?;
        fs::write(&receipt, self.receipt()).map_err(cannot("write", &receipt))
    }

    /// restic also stores a snapshot if it could not read some files.
    fn check_totals(&self, dir: &Path) -> Result<(), Failure> {
        for volume in &self.description.volumes {
            let totals = |c: Contents| format!("{} bytes in {} files", c.file_bytes, c.files);
            let found = totals(Contents::of(&dir.join(&volume.name))?.0);
            let wanted = totals(volume.contents);
            if found != wanted {
                bail!(
                    "it has {found} of {}, but the volume had {wanted}",
                    volume.name
                );
            }
        }
        Ok(())
    }
}

/// Deletes `dir` if it is a download. The emptied receipt goes last, so that this can be repeated.
pub(super) fn remove_download(dir: &Path) -> Result<(), Failure> {
    let own = Anchor::open(dir).ok().filter(Anchor::is_closed);
    let Some(own) = own.filter(|own| own.path().join(RECEIPT).exists()) else {
        return Ok(());
    };
    let entries = File::create(own.path().join(RECEIPT))
        .and_then(|file| file.sync_all())
        .and_then(|()| dir.read_dir());
    for entry in entries.map_err(cannot("remove", dir))?.flatten() {
        if entry.file_name() != RECEIPT {
            tree::remove(&entry.path())?;
        }
    }
    tree::remove(dir)
}
