//! Chooses a backup, and downloads it to a local directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use nbd_server::config::size;
use nbd_server::internal::host::durable;

use crate::Failure;
use crate::service::backups::description::{self, Contents, Description, Volume};
use crate::service::backups::restic::{Repository, Snapshot};
use crate::system::tree::{self, Survey, cannot};
use crate::system::watched::Stop;
use crate::ui::when::{Clock, When};

/// Marks a directory as a download. It names the backup once that is complete and checked.
const RECEIPT: &str = ".downloaded";
const OTHER_BACKUP: &str = "restic check examines the repository, and --at chooses another backup";

/// One backup, with only the volumes that are wanted.
pub(super) struct Source {
    repository: Repository,
    pub(super) snapshot: Snapshot,
    pub(super) description: Description,
}

/// Returns the backup with the id or mark `at`, or the last one of `resource` before that time.
fn choose<'a>(
    all: &'a [Snapshot],
    resource: Option<&str>,
    at: Option<&str>,
) -> Result<&'a Snapshot, Failure> {
    let refuse = |why: String| {
        Failure::Failed(format!(
            "{why}; replctl restore --list shows the ids for --at"
        ))
    };
    let at = at.unwrap_or("latest").trim();
    // The marks of two resources can have the same name.
    let is_meant =
        |s: &Snapshot| resource.is_none_or(|own| s.hostname == own) || s.id.starts_with(at);
    if let Some(named) = all.iter().find(|s| s.is_named(at) && is_meant(s)) {
        return Ok(named);
    }
    let when: When = at
        .parse()
        .map_err(|why: &str| Failure::Usage(why.to_owned()))?;
    let limit = match when.time(&Clock::system())? {
        _ if when.is_latest() => None,
        None => {
            return Err(refuse(format!(
                "{at:?} is neither a time nor the id of a backup"
            )));
        }
        time => time,
    };
    let resource = match (resource, all) {
        (_, []) => return Err(Failure::Failed("the repository has no backups".to_owned())),
        (Some(name), _) => name,
        (None, [first, rest @ ..]) if rest.iter().all(|s| s.hostname == first.hostname) => {
            &first.hostname
        }
        _ => {
            return Err(refuse(
                "the repository has backups of several resources".to_owned(),
            ));
        }
    };
    // The list shows whole seconds.
    let is_early = |s: &Snapshot| limit.is_none_or(|limit| s.time().0 / 1000 <= limit.0 / 1000);
    let found = all.iter().rfind(|s| s.hostname == resource && is_early(s));
    let before = limit.map_or(String::new(), |_| format!(" before {when}"));
    found.ok_or_else(|| {
        refuse(format!(
            "the repository has no backup of {resource}{before}"
        ))
    })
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

    pub(super) fn text(&self) -> String {
        let clock = Clock::system();
        let line =
            |s: &Snapshot| format!("{}  {}  {}\n", s.short_id, clock.time(s.time()), s.hostname);
        self.snapshots.iter().map(line).collect()
    }

    /// Reads the description of one backup. An empty list of `volumes` means all.
    pub(super) fn select(
        self,
        resource: Option<&str>,
        at: Option<&str>,
        volumes: &[String],
    ) -> Result<Source, Failure> {
        let (repository, stop): (_, Stop<'_>) = (self.repository, &|| Ok(()));
        if at.is_none_or(|at| self.snapshots.iter().all(|s| !s.id.starts_with(at))) {
            repository.refuse_unreadable(&self.snapshots, stop)?;
        }
        let snapshot = choose(&self.snapshots, resource, at)?.clone();
        let id = &snapshot.short_id;
        let mut description = Description::fetch(&repository, &snapshot, stop).map_err(|why| {
            Failure::Failed(format!("backup {id} is unreadable: {why}; {OTHER_BACKUP}"))
        })?;
        let found = &mut description.volumes;
        if let Some(name) = volumes
            .iter()
            .find(|name| found.iter().all(|v| v.name != **name))
        {
            return Err(Failure::Usage(format!(
                "backup {id} has no volume {name:?}"
            )));
        } else if found.is_empty() {
            return Err(Failure::Failed(format!(
                "backup {id} has no directory for a volume: restore it with restic"
            )));
        }
        found.retain(|volume| volumes.is_empty() || volumes.contains(&volume.name));
        Ok(Source {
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
        let mut needed = Survey {
            bytes: more_bytes,
            ..Survey::default()
        };
        for contents in self.volumes().map(|volume| volume.contents) {
            // restic writes holes as zeroes, and a last block takes its whole size.
            needed.bytes += contents.file_bytes + 4096 * contents.inodes;
            needed.files += contents.inodes;
        }
        let place = dir.ancestors().find(|dir| dir.exists()).unwrap_or(dir);
        needed.check_room(place, &Survey::of(self.places(dir))?, remedy)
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
        fs::read_to_string(dir.join(RECEIPT)).is_ok_and(|text| text == self.receipt())
            && self.check_totals(dir).is_ok()
    }

    /// Downloads the backup durably, and checks every byte. `dir` must be empty, or a download.
    pub(super) fn download(&self, dir: &Path, stop: Stop<'_>) -> Result<(), Failure> {
        let receipt = dir.join(RECEIPT);
        if !receipt.exists()
            && dir
                .read_dir()
                .is_ok_and(|mut all| all.any(|e| e.is_ok_and(|e| e.file_name() != "lost+found")))
        {
            return Err(Failure::Failed(format!(
                "{} is not empty: name a new directory",
                dir.display()
            )));
        }
        let created = durable::create_dirs(dir, 0o700).and_then(|()| File::create(&receipt));
        let lock = created
            .and_then(|file| file.sync_all().map(|()| file))
            .map_err(cannot("write to", dir))?;
        lock.try_lock()
            .map_err(|_| Failure::Failed(format!("another restore writes to {}", dir.display())))?;
        self.places(dir)
            .iter()
            .try_for_each(|old| tree::remove(old))?;
        let names = [self.names(), vec![description::DIR]].concat();
        let mut restic = self.repository.download(&self.snapshot, &names, dir);
        restic.total_bytes = Some(self.volumes().map(|v| v.contents.file_bytes).sum());
        let downloaded = restic.run(stop);
        stop()?;
        downloaded
            .and_then(|_| self.check_totals(dir))
            .map_err(|why| {
                Failure::Failed(format!(
                    "backup {} cannot be restored: {why}; {OTHER_BACKUP}",
                    self.snapshot.short_id
                ))
            })?;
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
                return Err(Failure::Failed(format!(
                    "it has {found} of {}, but the volume had {wanted}",
                    volume.name
                )));
            }
        }
        Ok(())
    }
}

/// Deletes `dir` if it is a download. The emptied receipt goes last, so that this can be repeated.
pub(super) fn remove_download(dir: &Path) -> Result<(), Failure> {
    let receipt = dir.join(RECEIPT);
    if !tree::exists(&receipt)? {
        return Ok(());
    }
    let entries = File::create(receipt)
        .and_then(|file| file.sync_all())
        .and_then(|()| dir.read_dir());
    for entry in entries.map_err(cannot("remove", dir))?.flatten() {
        if entry.file_name() != RECEIPT {
            tree::remove(&entry.path())?;
        }
    }
    tree::remove(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_id_selects_the_backup_of_another_resource() {
        let all = [("a1", "pbx"), ("a2", "pbx"), ("a3", "other")].map(|(id, hostname)| {
            let time = format!("2020-01-0{}T02:00:00.5+01:00", &id[1..]);
            let mark = format!("backup 2020-01-0{} 00:59:57", &id[1..]);
            let json = serde_json::json!({
                "id": id, "short_id": id, "hostname": hostname, "time": time, "tags": [mark]
            });
            serde_json::from_value(json).unwrap()
        });
        for (resource, at, expected) in [
            (Some("pbx"), None, Some("a2")),
            (Some("pbx"), Some("a3"), Some("a3")),
            (Some("pbx"), Some("2020-01-02 01:00:00 UTC"), Some("a2")),
            (Some("pbx"), Some("2020-01-02 00:59:59 UTC"), Some("a1")),
            (Some("pbx"), Some("2019-01-01 10:00"), None),
            (Some("pbx"), Some("backup 2020-01-02 00:59:57"), Some("a2")),
            (Some("pbx"), Some("2020-01-02 00:59:57"), Some("a2")),
            (Some("pbx"), Some("backup 2020-01-03 00:59:57"), None),
            (Some("pbx"), Some("a9"), None),
            (Some("new"), None, None),
            (None, None, None),
        ] {
            assert_eq!(
                choose(&all, resource, at).ok().map(|s| s.id.as_str()),
                expected,
                "{at:?}"
            );
        }
    }
}
