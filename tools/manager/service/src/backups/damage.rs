//! The calls of restic that find damage in a repository, remove it, or read around it.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use repl_base::Failure;
use repl_base::system::paths::{entries_in, real};
use repl_base::system::tree::{self, cannot};
use repl_base::system::watched::{Stop, Watched};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::cause::Cause;
use super::restic::{PATIENCE, Repository, parse};
use super::snapshot::Snapshot;

/// The directory of a repository that takes its damaged files. restic ignores it.
const ASIDE: &str = "replctl-damaged";

/// The data that a check reads, besides the structure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    Nothing,
    /// A file's name decides its part, so the parts 1 to `of` cover all data.
    Part {
        number: u64,
        of: u64,
    },
    All,
}

/// The error output of a check that has found damage.
pub struct Damage(String);

impl Damage {
    /// Returns the start of restic's first complaint.
    pub fn summary(&self) -> String {
        let line = self.0.trim().lines().next().unwrap_or_default();
        let line = repl_base::text::line(line.trim_end_matches(':'));
        let rest = if line.chars().count() > 120 {
            "..."
        } else {
            ""
        };
        format!("{line:.120}{rest}")
    }

    /// Returns the data files that were read to their end, and have a wrong checksum.
    pub fn changed_packs(&self) -> BTreeSet<&str> {
        let is_proof = |line: &&str| {
            let line = line.to_lowercase();
            line.starts_with("pack id does not match")
                || line.starts_with("pack ") && line.contains("unexpected pack id")
        };
        self.0
            .lines()
            .filter(is_proof)
            .filter_map(|line| ids(line).next())
            .collect()
    }

    /// Returns the pieces of files that the index lacks.
    fn lost_blobs(&self) -> BTreeSet<&str> {
        let lines = self
            .0
            .lines()
            .filter(|line| line.ends_with("not found in index"));
        lines.filter_map(|line| ids(line).last()).collect()
    }
}

fn ids(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_ascii_hexdigit())
        .filter(|word| word.len() == 64)
}

/// Returns a pattern for `path`, in which restic has replaced the bytes that are not UTF-8.
fn pattern(path: &str) -> String {
    let piece = |c| match c {
        '*' | '?' | '[' | ']' | '\\' => format!("\\{c}"),
        char::REPLACEMENT_CHARACTER => "?".to_owned(),
        _ => c.to_string(),
    };
    path.chars().map(piece).collect()
}

impl Repository {
    /// Checks the structure, and reads `share` from the storage. Fails if the check cannot run.
    pub fn check(&self, share: Share, stop: Stop<'_>) -> Result<Option<Damage>, Failure> {
        // restic's lock would be exclusive. It would stop the backups of other clusters, and cannot
        // be written to full storage.
        let mut restic = self.restic(PATIENCE, &["check", "--no-lock"]);
        restic.command.args(match share {
            Share::Nothing => None,
            Share::Part { number, of } => Some(format!("--read-data-subset={number}/{of}")),
            Share::All => Some("--read-data".to_owned()),
        });
        let mut check = || {
            let Err(why) = restic.run(stop) else {
                return Ok(None);
            };
            let errors = std::mem::take(&mut restic.errors);
            match Cause::Damaged.is_in(&errors) {
                true => Ok(Some(Damage(errors))),
                false => Err(why),
            }
        };
        match check()? {
            // An outage, or the expiry of another cluster, also makes files vanish during a check.
            Some(damage) if damage.changed_packs().is_empty() => check(),
            found => Ok(found),
        }
    }

    /// Returns the ids of all data files.
    pub fn packs(&self, stop: Stop<'_>) -> Result<BTreeSet<String>, Failure> {
        let list = self.reader(PATIENCE, &["list", "packs"]).run(stop)?;
        Ok(ids(&list).map(str::to_owned).collect())
    }

    /// Makes the next read of a data file reach the storage, and not this host's page cache.
    pub fn uncache_pack(&self, id: &str) {
        let path = self
            .directory()
            .map(|dir| dir.join(format!("data/{id:.2}/{id}")));
        // The read itself reports a file that cannot be opened.
        if let Some(file) = path.and_then(|path| File::open(path).ok()) {
            let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
    }

    /// Reads these data files from the storage. A file's id is the checksum of its contents.
    pub fn check_packs(&self, ids: &[&str], stop: Stop<'_>) -> Result<Option<Damage>, Failure> {
        for &id in ids {
            let mut restic = self.reader(PATIENCE, &["cat", "pack", id]);
            let sum = match restic.run_for_bytes(stop) {
                Ok(bytes) => Sha256::digest(bytes),
                // The expiry of another cluster can remove a file at any time.
                Err(_) if !self.packs(stop)?.contains(id) => continue,
                Err(why) => return Err(why),
            };
            if hex::encode(sum) != id {
                return Ok(Some(Damage(format!("Pack ID does not match, want {id}"))));
            }
        }
        Ok(None)
    }

    /// Makes the index list only data that exists, so that the next backup sends the rest again.
    pub fn rebuild_index(&self, stop: Stop<'_>) -> Result<(), Failure> {
        let words: &[_] = match self.version(stop)? >= (0, 16) {
            true => &["repair", "index", "--no-cache"],
            false => &["rebuild-index", "--no-cache"],
        };
        self.restic(PATIENCE, words).run(stop).map(drop)
    }

    /// Takes data files out of use. From 0.17 on, restic keeps their sound pieces.
    pub fn remove_packs(&self, ids: &BTreeSet<&str>, stop: Stop<'_>) -> Result<(), Failure> {
        if ids.is_empty() {
            return Ok(());
        } else if self.version(stop)? < (0, 17) {
            self.set_aside(&Vec::from_iter(
                ids.iter().map(|id| format!("data/{id:.2}/{id}")),
            ))?;
            return self.rebuild_index(stop);
        }
        // restic copies the files to its working directory.
        let dir = tempfile::tempdir().map_err(cannot("write to", &std::env::temp_dir()))?;
        let mut restic = self.restic(PATIENCE, &["repair", "packs", "--no-cache"]);
        restic.command.args(ids).current_dir(&dir);
        restic.run(stop).map(drop)
    }

    /// Takes the snapshots out of use whose own file is damaged, and returns their ids.
    pub fn remove_unreadable(&self, stop: Stop<'_>) -> Result<Vec<String>, Failure> {
        let (mut ids, readable) = (self.ids(stop)?, self.snapshots(stop)?);
        ids.retain(|id| readable.iter().all(|s| s.id != *id));
        self.set_aside(&Vec::from_iter(
            ids.iter().map(|id| format!("snapshots/{id}")),
        ))?;
        Ok(ids)
    }

    /// Returns the data files that were moved away. Their sound pieces can then be restored again.
    pub fn put_packs_back(&self, stop: Stop<'_>) -> Result<(), Failure> {
        let Some(dir) = self.directory().map(real) else {
            return Ok(());
        };
        for file in entries_in(dir.join(ASIDE)) {
            let name = file.file_name().to_string_lossy().into_owned();
            if let Some(id) = ids(&name).next().filter(|_| name.starts_with("data-")) {
                tree::relocate(&file.path(), &dir.join(format!("data/{id:.2}/{id}")))?;
            }
        }
        self.rebuild_index(stop)
    }

    /// Moves away files of the repository that restic has no command for.
    fn set_aside(&self, files: &[String]) -> Result<(), Failure> {
        files.iter().try_for_each(|file| {
            let dir = self.directory().ok_or_else(|| {
                Failure::Failed(format!(
                    "this restic cannot remove damaged files: first save the old files that you need \
                     with replctl restore --to. Then move the damaged ones out of {} with the \
                     storage's own tools, and repeat the command. They are {}",
                    self.place(),
                    files.join(", ")
                ))
            })?;
            let dir = real(dir);
            tree::relocate(
                &dir.join(file),
                &dir.join(ASIDE).join(file.replace('/', "-")),
            )
        })
    }

    /// Whether the index has all data of a snapshot. An outage is a failure, and no answer.
    pub fn is_complete(&self, snapshot: &Snapshot, stop: Stop<'_>) -> Result<bool, Failure> {
        let words = ["stats", "--no-lock", "--mode=raw-data", &snapshot.id];
        let mut restic = self.restic(PATIENCE, &words);
        let is_loss = |line: &str| {
            line.ends_with("not found in repository")
                || line.contains("blob <") && line.ends_with("not found")
        };
        match restic.run(stop) {
            Err(_) if restic.errors.lines().any(is_loss) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Returns the files of a snapshot whose data the index lacks.
    pub fn incomplete_files(
        &self,
        snapshot: &Snapshot,
        stop: Stop<'_>,
    ) -> Result<BTreeSet<String>, Failure> {
        #[derive(Deserialize)]
        struct Found {
            path: String,
        }
        let Some(damage) = self.check(Share::Nothing, stop)? else {
            return Ok(BTreeSet::new());
        };
        let mut restic = self.reader(
            PATIENCE,
            &["find", "--json", "--snapshot", &snapshot.id, "--blob"],
        );
        restic.command.args(damage.lost_blobs());
        let found: Vec<Found> = parse(&restic.run(stop)?)?;
        Ok(found.into_iter().map(|found| found.path).collect())
    }

    /// Returns the call that restores all of a snapshot except the `paths`.
    pub fn download_except<'a>(
        &self,
        snapshot: &Snapshot,
        paths: impl Iterator<Item = &'a String>,
        target: &Path,
    ) -> Watched {
        let mut restic = self.download(snapshot, &[], target);
        restic
            .command
            .args(paths.map(|path| format!("--exclude={}", pattern(path))));
        restic
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wrong_checksum_condemns_a_data_file() {
        let [a, b, c] = ["a", "b", "c"].map(|digit| digit.repeat(64));
        let damage = Damage(format!(
            "Pack ID does not match, want {a}, got {c}\n\
             pack {b} contains 2 errors: [blob {c}: failed unexpected pack id {c}]\n\
             pack {c} failed to download: timeout\n\
             pack {c} contains 1 errors: [partial download error: timeout]\n  \
             tree {c}: file \"unexpected pack id {c}\" blob {a} not found in index\n"
        ));
        assert_eq!(damage.changed_packs(), [&*a, &*b].into());
        assert_eq!(damage.lost_blobs(), [&*a].into());
    }
}
