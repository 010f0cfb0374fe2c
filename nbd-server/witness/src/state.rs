//! A cluster's state file: the same superblock that `repld` keeps in `DATA_DIR/meta`.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use repl_cluster::host::durable;
use replicator::ReplicaConfig;
use replicator::io::{BlockRead, DiskError};
use replicator::meta::label::format_witness;
use replicator::meta::superblock::MetaError;
use replicator::recover::{RecoverError, Recovered, recover_witness};
use replicator::types::Incarnation;

#[derive(Clone, Debug)]
pub(super) struct StateFile(Arc<File>);

impl StateFile {
    /// Opens the file and recovers the witness. A missing file is created with a new incarnation,
    /// whose vote does not count until an operator admits it (protocol S3). This blocks.
    pub(super) fn recover(
        path: &Path,
        config: &ReplicaConfig,
    ) -> Result<(Self, Recovered), String> {
        let shown = path.display();
        let open = || {
            if !path.try_exists()? {
                create(path, config)?;
            }
            let file = OpenOptions::new().read(true).write(true).open(path)?;
            // The writes of a killed process may not be durable yet.
            file.sync_all()?;
            // After a failed write, the page cache can have bytes that the disk lacks.
            posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
            io::Result::Ok(Self(Arc::new(file)))
        };
        let mut file = open().map_err(|error| format!("cannot open {shown}: {error}"))?;
        let recovered = recover_witness(&mut file, config).map_err(|error| {
            let name = config.nodes[usize::from(config.me.0)];
            let advice = match error {
                RecoverError::TooOld { .. } | RecoverError::Meta(MetaError::Version(_)) => {
                    "keep this file".to_owned()
                }
                RecoverError::Meta(MetaError::Read(DiskError::Os(_))) => {
                    "fix the disk, and restart repl-witness".to_owned()
                }
                _ => format!(
                    "remove it, restart repl-witness, and run `replctl replace {name}` on the \
                     Primary"
                ),
            };
            format!("{shown} cannot be used ({error}): {advice}")
        })?;
        Ok((file, recovered))
    }

    /// Writes durably. This blocks.
    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let written = self.0.write_all_at(bytes, offset);
        written
            .and_then(|()| self.0.sync_data())
            .map_err(disk_error)
    }
}

impl BlockRead for StateFile {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.0.read_exact_at(buffer, offset).map_err(disk_error)
    }
}

fn disk_error(error: io::Error) -> DiskError {
    error.raw_os_error().map_or(DiskError::Short, DiskError::Os)
}

fn create(path: &Path, config: &ReplicaConfig) -> io::Result<()> {
    let mut random = [0; 16];
    getrandom::fill(&mut random)?;
    let incarnation = Incarnation(u128::from_le_bytes(random));
    let name = config.nodes[usize::from(config.me.0)];
    durable::write_under_lock(path, &format_witness(config.resource, name, incarnation))
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_cluster::admin::roster::Roster;

    #[test]
    fn a_write_fails_if_only_its_sync_fails() {
        // This device takes every write, and refuses a sync.
        let file = OpenOptions::new().write(true).open("/dev/null").unwrap();
        assert_eq!(
            StateFile(Arc::new(file)).write(0, &[1]),
            Err(DiskError::Os(nix::libc::EINVAL))
        );
    }

    #[test]
    fn an_existing_file_is_never_replaced_and_serves_only_its_own_witness() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pbx.state");
        let recovers = |resource, me: &str| {
            let (data_nodes, witnesses) = (["a".to_owned()].into(), [me.to_owned()].into());
            let roster = Roster {
                lease_ms: 1000,
                data_nodes,
                witnesses,
            };
            StateFile::recover(&path, &roster.first_config(resource, me)).is_ok()
        };
        assert!(recovers("pbx", "w"));
        let created = std::fs::read(&path).unwrap();
        assert!(recovers("pbx", "w") && !recovers("pbx2", "w") && !recovers("pbx", "x"));
        assert!(std::fs::read(&path).unwrap() == created);

        std::fs::write(&path, "").unwrap();
        assert!(!recovers("pbx", "w"));
        std::fs::remove_file(&path).unwrap();
        assert!(recovers("pbx", "w"));
        assert!(
            std::fs::read(&path).unwrap() != created,
            "a new file is a new incarnation"
        );
    }
}
