//! A cluster's state file: the same superblock that `repld` keeps in `DATA_DIR/meta`.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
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
            let cause = error.to_string();
            // The rest of the core's message is advice for a node with `repld`.
            let cause = cause.split(". ").next().unwrap_or_default();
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
            format!("{shown} cannot be used ({cause}): {advice}")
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
    let new = path.with_extension("new");
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let file = options.open(&new)?;
    file.write_all_at(&format_witness(config.resource, name, incarnation), 0)?;
    file.sync_all()?;
    std::fs::rename(new, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
