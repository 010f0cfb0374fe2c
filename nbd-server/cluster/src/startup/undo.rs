//! Keeps a start from destroying undo points. Only a confirmed `adjust` may do that.

use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use replicator::undo::catalogue::{Catalogue, PointError};

use super::superblock;
use crate::config::limits::UNDO_BYTES_MIN;
use crate::config::undo::Settings;
use crate::config::{BLOCK_BYTES, Config, Node};
use crate::host::{clock, threads};
use crate::node::points::Files;

/// How long the disks of the undo files may delay the start.
const LOOK_TIMEOUT: Duration = Duration::from_secs(5);
const DAY_MS: u64 = 86_400_000;
/// The longest `keep` that a config accepts.
const KEEP_MS_MAX: u64 = 3650 * DAY_MS;

/// Returns the config that node `me` starts with instead of `file`, if the undo settings of `file`
/// would destroy points. That config has the earlier settings.
#[must_use]
pub fn keeping_points(file: &Config, me: usize) -> Option<Config> {
    let node = &file.nodes[me];
    let recorded = node.recorded_undo();
    if recorded.as_ref() == Some(&node.undo) || !superblock(node)?.has_undo {
        return None;
    }
    let load = |node: &Node, path| Catalogue::load(&mut Files::unchecked(node, path));
    let mut config = file.clone();
    config.nodes[me].undo = look(node, recorded, LOOK_TIMEOUT, load)?;
    Some(config)
}

/// Returns the settings to keep, as far as the disks show them within `timeout`.
fn look(
    node: &Node,
    recorded: Option<Settings>,
    timeout: Duration,
    load: impl Fn(&Node, PathBuf) -> Result<Catalogue, PointError> + Send + 'static,
) -> Option<Settings> {
    let ((sender, answers), node, known) = (channel(), node.clone(), recorded.clone());
    let search = move || {
        let on_file = |settings| drop(sender.send(Some(settings)));
        drop(sender.send(settings_to_keep(&node, known.as_ref(), on_file, load)));
    };
    // Without a thread the sender is dropped, which counts like a disk that hangs.
    drop(threads::spawn("undo", search));
    let deadline = Instant::now() + timeout;
    let next = || answers.recv_timeout(deadline - Instant::now()).ok();
    std::iter::from_fn(next).last().unwrap_or(recorded)
}

/// Finds the file with the node's points, and returns its settings unless the config's lose nothing.
/// Before it reads a file, it gives `on_file` settings that keep all points of that file.
///
/// The file decides about its place and size, because the record may be missing or behind.
fn settings_to_keep(
    node: &Node,
    recorded: Option<&Settings>,
    on_file: impl Fn(Settings),
    load: impl Fn(&Node, PathBuf) -> Result<Catalogue, PointError>,
) -> Option<Settings> {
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
        let keeping = |enough_ms| Settings {
            bytes: Some(bytes),
            keep_ms: recorded.map_or(enough_ms, |old| old.keep_ms),
            dir: dir.clone(),
        };
        on_file(keeping(KEEP_MS_MAX));
        let age_ms = match load(node, path) {
            Err(PointError::Withdrawn) => continue,
            // The error may pass, and the data thread reads the file again.
            Err(_) => return Some(keeping(KEEP_MS_MAX)),
            Ok(catalogue) => catalogue.points.iter().map(|point| point.time).min(),
        }
        .map(|oldest| clock::time_of_day().0.saturating_sub(oldest.0));
        if is_wanted_file && age_ms.is_some_and(|ms| ms <= wanted.keep_ms) {
            return None;
        }
        let days_ms = age_ms.unwrap_or(0).next_multiple_of(DAY_MS);
        return Some(keeping(days_ms.max(wanted.keep_ms)));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::Site;

    #[test]
    fn a_file_whose_disk_hangs_is_kept_without_a_record() {
        let site = Site::new("a");
        let node = site.node();
        std::fs::create_dir_all(&node.data_dir).unwrap();
        let file = std::fs::File::create(node.undo_path()).unwrap();
        file.set_len(UNDO_BYTES_MIN).unwrap();
        let (_release, released) = channel::<()>();
        let hang = move |_: &Node, _| {
            let _ = released.recv();
            Err(PointError::Withdrawn)
        };
        let kept = look(node, None, Duration::from_secs(1), hang).unwrap();
        assert_eq!(
            (kept.bytes, kept.keep_ms),
            (Some(UNDO_BYTES_MIN), KEEP_MS_MAX)
        );
    }
}
