//! The file through which the hosts exchange the footprint and their edits.
//!
//! The file is too large for a report. So the report has only its checksum, and another data host reads
//! the file through `repld` when that changes.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::bounded;
use repl_cluster::manager::admin::files::{Stamp, summary_path};
use serde::{Deserialize, Serialize};

use super::edits::Outline;
use super::footprint::Footprint;

const BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// Only the active host sends one.
    pub footprint: Option<Footprint>,
    /// This host's edits.
    pub edits: Vec<Outline>,
    /// The edits of other hosts that the service has too.
    pub used: Vec<Outline>,
    /// The paths of a standby that would replace files which the active host has lost.
    pub spares: BTreeSet<PathBuf>,
}

/// Replaces a file in `run_dir`, which only root and the account of `repld` can then read.
pub fn write_private(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let dir = file.with_file_name(".");
    let mut draft = tempfile::NamedTempFile::new_in(&dir)?;
    draft.write_all(bytes)?;
    fchown(draft.as_file(), Some(dir.metadata()?.uid()), None)?;
    Ok(draft.persist(file).map(drop)?)
}

/// Reads a file of another data host in parts. `request` gets the offset of each part.
pub fn fetch_text(
    config: &Config,
    me: &Node,
    peer: &str,
    request: fn(u64) -> Request,
) -> Result<String, Failure> {
    let (mut client, mut text) = (
        Client::connect_remote(config, me, config.node(peer)?.1)?,
        String::new(),
    );
    while text.len() < BYTES_MAX {
        match client.request(&request(text.len() as u64))? {
            Response::FileSummary(Ok(part)) if part.is_empty() => break,
            Response::FileSummary(part) => text += &part.map_err(Failure::Failed)?,
            other => return Err(Failure::of(other)),
        }
    }
    Ok(text)
}

impl Summary {
    pub fn publish(&self, node: &Node) -> io::Result<Stamp> {
        let (bytes, path) = (serde_json::to_vec(self)?, summary_path(&node.run_dir));
        if !bounded::read(&path).is_ok_and(|old| old == bytes) {
            write_private(&path, &bytes)?;
        }
        Ok(Stamp::of(&bytes))
    }

    /// Fails if the file no longer has that `stamp`. The peer then reports a new one.
    pub fn fetch(config: &Config, me: &Node, peer: &str, stamp: Stamp) -> Result<Self, Failure> {
        let text = fetch_text(config, me, peer, |offset_bytes| Request::FileSummary {
            offset_bytes,
        })?;
        if Stamp::of(text.as_bytes()) != stamp {
            return Err(Failure::Failed("they keep changing".to_owned()));
        }
        serde_json::from_str(&text).map_err(|_| Failure::UnexpectedAnswer)
    }
}
