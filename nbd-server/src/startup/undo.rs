//! Keeps a start from destroying undo points. Only a confirmed `adjust` may do that.

use std::sync::mpsc::channel;
use std::time::Duration;

use replicator::internal::undo::{Catalogue, PointError};

use super::superblock;
use crate::config::limits::UNDO_BYTES_MIN;
use crate::config::undo::Settings;
use crate::config::{BLOCK_BYTES, Config, Node};
use crate::host::{clock, threads};
use crate::node::points::Files;

/// How long the disks of the undo files may delay the start.
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
const DAY_MS: u64 = 86_400_000;

/// Returns the config that node `me` starts with instead of `file`, if the undo settings of `file`
/// would destroy points. That config has the earlier settings.
#[must_use]
pub fn keeping_points(file: &Config, me: usize) -> Option<Config> {
    let node = &file.nodes[me];
    let recorded = node.recorded_undo();
    if recorded.as_ref() == Some(&node.undo) || !superblock(node)?.has_undo {
        return None;
    }
    let ((sender, result), node, known) = (channel(), node.clone(), recorded.clone());
    let look = move || drop(sender.send(settings_to_keep(&node, known.as_ref())));
    // Without a thread the sender is dropped, which counts like a disk that hangs.
    drop(threads::spawn("undo", look));
    let mut config = file.clone();
    config.nodes[me].undo = result.recv_timeout(LOOK_TIMEOUT).unwrap_or(recorded)?;
    Some(config)
}

/// Finds the file with the node's points, and returns its settings unless the config's lose nothing.
///
/// The file decides about its place and size, because the record may be missing or behind.
fn settings_to_keep(node: &Node, recorded: Option<&Settings>) -> Option<Settings> {
    let wanted = &node.undo;
    let dirs = recorded.map(|settings| settings.dir.clone()).into_iter();
    for dir in dirs.chain([wanted.dir.clone(), None]) {
        let path = node.undo_path_in(dir.as_deref());
        let bytes = path.metadata().map_or(0, |file| file.len());
        if bytes < UNDO_BYTES_MIN || !bytes.is_multiple_of(BLOCK_BYTES) {
            continue;
        }
        let is_wanted_file = (&dir, Some(bytes)) == (&wanted.dir, wanted.bytes);
        if is_wanted_file && recorded.is_none_or(|old| old.keep_ms <= wanted.keep_ms) {
            return None;
        }
        let age_ms = match Catalogue::load(&mut Files::unchecked(node, path)) {
            Err(PointError::Withdrawn) => continue,
            // The error may pass, and the data thread reads the file again.
            Err(_) => None,
            Ok(catalogue) => catalogue.points.iter().map(|point| point.time).min(),
        }
        .map(|oldest| clock::time_of_day().0.saturating_sub(oldest.0));
        if is_wanted_file && age_ms.is_some_and(|ms| ms <= wanted.keep_ms) {
            return None;
        }
        let enough_ms = || (age_ms.unwrap_or(0).next_multiple_of(DAY_MS)).max(wanted.keep_ms);
        return Some(Settings {
            bytes: Some(bytes),
            keep_ms: recorded.map_or_else(enough_ms, |old| old.keep_ms),
            dir,
        });
    }
    None
}
