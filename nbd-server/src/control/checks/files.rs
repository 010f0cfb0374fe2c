//! Probes for faults in this node's files that `repld` would otherwise notice only at its next
//! start or at a later write: it works with open descriptors, which survive a deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::statvfs::{FsFlags, statvfs};
use repl_cluster::admin::{Problem, Role, Severity, faults, undo_kept};
use repl_cluster::config::{Config, ConfigError};
use repl_cluster::host::file_id::FileId;
use repl_cluster::host::memo::Memo;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::node::running;
use repl_cluster::tls::identity::Identity;

use crate::control::common::{Probes, Subject};

const DATA_PERIOD: Duration = Duration::from_secs(1);
const SPACE_PERIOD: Duration = Duration::from_secs(2);
const START_PERIOD: Duration = Duration::from_secs(5);
/// How long a mistake in the config file counts as an edit in progress.
const EDIT_TIME: Duration = Duration::from_secs(600);

/// A file system is nearly full with less than a twentieth free, but never with this much.
const ENOUGH_BYTES: u64 = 1 << 30;

/// Starts the periodic checks. They are separate, so that one hung disk does not hide other faults.
pub(super) fn watch(probes: &Probes) {
    let mut open = OpenFiles::default();
    probes
        .with_pauses()
        .follow("data-files", DATA_PERIOD, watch_data, move |s| {
            open.check(s)
        });
    let mut full = BTreeSet::new();
    probes.start("space", SPACE_PERIOD, move |s| space(s, &mut full));
    let mut start = StartFiles::default();
    probes.follow("start-files", START_PERIOD, watch_config, move |s| {
        start.check(s)
    });
}

/// Returns the node's files, each with its least size.
fn data_files(subject: &Subject) -> Vec<(PathBuf, u64)> {
    let node = &subject.node;
    let mut data = vec![
        (node.meta_path(), 1),
        (node.journal_path(), 1),
        (node.sums_path(), 1),
    ];
    data.push((node.stage_path(), 0));
    let volumes = subject.status.volumes.iter();
    data.extend(volumes.map(|v| (node.store_of(&v.name), v.size)));
    data
}

fn watch_data(subject: &Subject, watch: &PathWatch) {
    watch.add_file(&subject.node.lock_path());
    data_files(subject)
        .iter()
        .for_each(|(path, _)| watch.add_file(path));
}

/// The secret and the certificates are usually beside the config file.
fn watch_config(subject: &Subject, watch: &PathWatch) {
    if let Some(dir) = subject.config.file.parent() {
        watch.add_entries(dir);
    }
}

/// Returns whether this process has the file open, or `None` if that is unknown.
fn is_open(id: FileId) -> Option<bool> {
    let mut descriptors = fs::read_dir("/proc/self/fd").ok()?.flatten();
    Some(descriptors.any(|entry| FileId::at(&entry.path()) == Some(id)))
}

/// Compares the paths of the node's files with the files that `repld` has open.
#[derive(Debug, Default)]
struct OpenFiles {
    /// The file that was open under each path.
    known: BTreeMap<PathBuf, FileId>,
    /// The faults from the previous check. Resizing or removing a volume changes its files before
    /// the status shows that, so a fault counts only when two checks agree.
    suspected: Vec<String>,
}

impl OpenFiles {
    fn check(&mut self, subject: &Subject) -> Vec<Problem> {
        let node = &subject.node;
        let data = data_files(subject);
        let lock = node.lock_path();
        let is_used = |path: &PathBuf| *path == lock || data.iter().any(|(used, _)| used == path);
        self.known.retain(|path, _| is_used(path));

        let faults: Vec<_> = data
            .iter()
            .filter_map(|(path, bytes)| self.fault(path, *bytes))
            .collect();
        let lock_fault = self.fault(&lock, 0);
        let before = std::mem::replace(&mut self.suspected, faults.clone());
        let name = &node.name;

        let confirmed: Vec<_> = faults
            .iter()
            .filter(|fault| before.contains(fault))
            .collect();
        let finding = match (confirmed.as_slice(), lock_fault) {
            ([first, more @ ..], _) => {
                let cause = match more.len() {
                    _ if !node.data_dir.exists() => {
                        format!("data_dir {} was deleted or moved", node.data_dir.display())
                    }
                    0 => (*first).clone(),
                    count => format!("{first} (and {count} more of its files)"),
                };
                faults::data_file_gone(name, &cause)
            }
            ([], Some(fault)) if faults.is_empty() => {
                faults::lock_file_gone(&node.resource, name, &fault)
            }
            ([], _) => return Vec::new(),
        };
        vec![finding]
    }

    /// Returns the fault of a path. A path that was never open is ignored: a witness has no
    /// journal.
    fn fault(&mut self, path: &Path, bytes_min: u64) -> Option<String> {
        let known = self.known.get(path).copied();
        let what = match fs::metadata(path) {
            Ok(metadata) => {
                let id = FileId::of(&metadata);
                if known != Some(id) && !is_open(id)? {
                    "was replaced by another file".to_owned()
                } else {
                    // A file that was already too small at the start has its own message.
                    if !metadata.is_file() || metadata.len() >= bytes_min {
                        self.known.insert(path.to_owned(), id);
                        return None;
                    }
                    "was truncated".to_owned()
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => "was deleted or moved".to_owned(),
            Err(error) => format!("cannot be found ({error})"),
        };
        known.map(|_| format!("{} {what}", path.display()))
    }
}

/// Checks the file systems of `data_dir` and of the stores that are files. `full` holds those that
/// were nearly full at the previous check.
fn space(subject: &Subject, full: &mut BTreeSet<u64>) -> Vec<Problem> {
    let (node, name) = (&subject.node, &subject.node.name);
    let stores = node.stores.iter().map(|store| &store.path);
    let stores = stores.filter(|path| path.is_file());
    let were_full = std::mem::take(full);
    let (mut seen, mut findings) = (BTreeSet::new(), Vec::new());
    for path in [&node.data_dir].into_iter().chain(stores) {
        let (Ok(metadata), Ok(stat)) = (fs::metadata(path), statvfs(path)) else {
            continue;
        };
        let device = metadata.dev();
        if !seen.insert(device) {
            continue;
        }
        // `disks` reports a read-only file system.
        if stat.flags().contains(FsFlags::ST_RDONLY) {
            continue;
        }
        let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
        let (free, total) = (bytes(stat.blocks_available()), bytes(stat.blocks()));
        if let Some(limit) = nearly_full(free, total, were_full.contains(&device)) {
            full.insert(device);
            findings.push(faults::little_space(name, path, limit));
        } else if stat.files() > 0 && stat.files_available() == 0 {
            findings.push(faults::no_inodes(name, path));
        }
    }
    findings
}

/// If the file system is nearly full, returns the free bytes at which the finding ends. That
/// threshold is higher than the one that raises the finding, so that it does not flap.
fn nearly_full(free_bytes: u64, total_bytes: u64, was_full: bool) -> Option<u64> {
    let raise = (total_bytes / 20).min(ENOUGH_BYTES);
    let clear = raise + raise / 4;
    (free_bytes < if was_full { clear } else { raise }).then_some(clear)
}

/// The files that `repld` reads only when it starts or reloads its config.
#[derive(Debug, Default)]
struct StartFiles {
    /// A program that embeds the daemon may have no config file.
    had_config: bool,
    parsed: Memo<Vec<u8>, Result<Config, ConfigError>>,
}

impl StartFiles {
    fn check(&mut self, subject: &Subject) -> Vec<Problem> {
        let Subject {
            config,
            node,
            status,
        } = subject;
        let (name, mut findings) = (&node.name, Vec::new());
        self.had_config |= config.file.exists();
        let bytes = Config::read(&config.file);
        let parse = |bytes: &Vec<u8>| Config::from_bytes(&config.file, bytes);
        let in_file = bytes
            .as_ref()
            .and_then(|bytes| self.parsed.get(bytes.clone(), parse).as_ref());
        if let Some(error) = in_file.err().filter(|_| self.had_config) {
            // A new mistake is usually an edit in progress. On a standby it would go unnoticed.
            let is_standby = config.failover.is_some() && status.role != Role::Primary;
            let changed = fs::metadata(&config.file).and_then(|file| file.modified());
            let is_new = changed.is_ok_and(|at| at.elapsed().unwrap_or_default() < EDIT_TIME);
            let severity = if is_new && !is_standby {
                Severity::Notice
            } else {
                Severity::Degraded
            };
            findings.push(faults::bad_config(severity, name, error));
        }
        findings.extend(in_file.ok().and_then(|file| kept_undo(subject, file)));
        // An expired certificate has its own finding.
        let ends = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let expired = status
            .certificate_ends
            .is_some_and(|at| ends(at) < SystemTime::now());
        if let Ok(next) = in_file
            && let Ok((_, node)) = next.node(name)
            && let Err(error) = Identity::load(next, node)
            && !expired
        {
            findings.push(faults::bad_identity(name, error));
        }
        findings
    }
}

/// Reports the undo settings that the start has kept, until `file` has them too or a reload has
/// replaced them. A later edit that waits for its `adjust` is no finding.
fn kept_undo(Subject { config, node, .. }: &Subject, file: &Config) -> Option<Problem> {
    let active = config.undo_file(node)?;
    let differs = |other: &Config| {
        let found = other.node(&node.name);
        found.is_ok_and(|(_, node)| other.undo_file(node).as_ref() != Some(&active))
    };
    (differs(file) && differs(&running::own(&config.file)?))
        .then(|| undo_kept(config, &node.name, &active))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_deleted_replaced_or_truncated_while_it_is_open_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let (path, aside) = (dir.path().join("journal"), dir.path().join("aside"));
        let mut files = OpenFiles::default();
        assert_eq!(files.fault(&path, 4), None, "it was never open");
        fs::write(&path, "data").unwrap();
        let _open = fs::File::open(&path).unwrap();
        let mut is = |words: &str| {
            let fault = files.fault(&path, 4).unwrap_or_default();
            assert!(
                fault.ends_with(words) && fault.is_empty() == words.is_empty(),
                "{fault}"
            );
        };
        is("");
        fs::rename(&path, &aside).unwrap();
        is("was deleted or moved");
        fs::copy(&aside, &path).unwrap();
        is("was replaced by another file");
        fs::rename(&aside, &path).unwrap();
        is("");
        fs::write(&path, "").unwrap();
        is("was truncated");
    }

    #[test]
    fn nearly_full_depends_on_the_size_and_does_not_flap() {
        const MIB: u64 = 1 << 20;
        assert_eq!(nearly_full(31 * MIB, 600 * MIB, false), None);
        assert!(nearly_full(29 * MIB, 600 * MIB, false).is_some());
        assert!(nearly_full(31 * MIB, 600 * MIB, true).is_some());
        assert_eq!(nearly_full(40 * MIB, 600 * MIB, true), None);
        assert_eq!(nearly_full(2048 * MIB, 1 << 42, false), None);
        assert_eq!(nearly_full(0, 0, false), None, "the size is unknown");
    }

    #[test]
    fn a_store_that_is_one_byte_short_is_reported_by_the_second_check_until_it_is_whole() {
        let bench = crate::control::testing::Bench::new(1);
        let (mut subject, mut files) = (bench.subject(), OpenFiles::default());
        subject.status.volumes[0].size = 4096;
        let store = fs::File::create(bench.site.path("a/db.img")).unwrap();
        for (bytes, findings) in [(4096, 0), (4095, 0), (4095, 1), (4096, 0), (4095, 0)] {
            store.set_len(bytes).unwrap();
            assert_eq!(files.check(&subject).len(), findings, "{bytes}");
        }
        subject.status.volumes.clear();
        assert_eq!(files.check(&subject), []);
        assert!(files.known.is_empty(), "a removed volume is forgotten");
    }

    #[test]
    fn a_broken_config_or_secret_is_reported_until_it_is_corrected() {
        let bench = crate::control::testing::Bench::new(1);
        let (subject, mut files) = (bench.subject(), StartFiles::default());
        let mut check = || Vec::from_iter(files.check(&subject).iter().map(|f| f.severity));
        let (file, secret) = (&subject.config.file, bench.site.path("pbx.secret"));
        assert_eq!(check(), [], "there never was a file");
        fs::write(file, "resource =").unwrap();
        assert_eq!(check(), [Severity::Notice]);
        fs::remove_file(file).unwrap();
        assert_eq!(check(), [Severity::Degraded]);
        fs::write(file, &bench.site.text).unwrap();
        fs::write(&secret, "half a secret").unwrap();
        assert_eq!(check().len(), 1);
        fs::remove_file(secret).unwrap();
        assert_eq!(check(), []);
    }

    #[test]
    fn every_open_file_is_watched_and_only_the_loss_of_the_lock_spares_the_service() {
        let bench = crate::control::testing::Bench::new(1);
        for name in ["meta", "journal", "sums", "stage", "lock"] {
            let (subject, mut files) = (bench.subject(), OpenFiles::default());
            let path = subject.node.data_dir.join(name);
            fs::write(&path, "x").unwrap();
            let _open = fs::File::open(&path).unwrap();
            assert_eq!(files.check(&subject), []);
            fs::remove_file(&path).unwrap();
            files.check(&subject);
            let spares = Vec::from_iter(files.check(&subject).iter().map(|f| f.spares_service));
            assert_eq!(spares, [name == "lock"], "{name}");
        }
    }

    #[test]
    fn a_finding_begins_below_a_twentieth_and_ends_a_quarter_above_that() {
        let cases = [(100, false), (99, false), (124, true), (125, true)];
        assert_eq!(
            cases.map(|(free, was_full)| nearly_full(free, 2000, was_full)),
            [None, Some(125), Some(125), None]
        );
    }
}
