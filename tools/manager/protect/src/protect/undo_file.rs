//! The `[undo]` table that `protect` adds to the config, and removes again with the section.

use std::os::unix::fs::MetadataExt;
use std::str::FromStr;

use repl_base::Failure;
use repl_cluster::admin::client::status_of;
use repl_cluster::config::limits::UNDO_BYTES_MIN;
use repl_cluster::config::size;
use repl_cluster::manager::admin::inventory::Step;
use repl_cluster::manager::node::protection::read_parts;
use repl_service::hosts::Host;
use repl_volume::undo::sizing::size_within;
use toml::Table;

use super::job::Job;

/// The value of `--undo-size`: bytes, or no file.
#[derive(Debug, Clone, Copy)]
pub(super) struct UndoSize(Option<u64>);

impl FromStr for UndoSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match size::parse(text) {
            _ if text == "none" => Ok(Self(None)),
            Ok(bytes) if bytes >= UNDO_BYTES_MIN && bytes % 4096 == 0 => Ok(Self(Some(bytes))),
            Ok(_) => Err("give a multiple of 4KiB from 16MiB on, or none".to_owned()),
            Err(why) => Err(why.to_string()),
        }
    }
}

/// Chooses the size for this run: the `wanted` one, that of `model`, or one that fits the disk.
/// Returns a warning if the disk is too small for that.
pub(super) fn choose(
    job: &mut Job<'_>,
    wanted: Option<UndoSize>,
    model: Option<&Host<'_>>,
) -> Result<Option<String>, Failure> {
    let (report, me) = (status_of(job.node)?, &job.node.name);
    let text = read_parts(job.config).map_err(Failure::Failed)?.rest;
    if is_decided(&text, me) {
        return Ok(wanted.map(|_| "--undo-size has no effect: set the size in the config.".into()));
    }
    let is_chosen = match job.record.step {
        Step::Idle => job.record.undo_bytes.is_some(),
        step => step.continuation().is_some(),
    };
    if wanted.is_none() && is_chosen {
        return Ok(None);
    } else if wanted.is_none() && job.record.step == Step::Protected && job.config.service.is_some()
    {
        job.record.undo_bytes = None;
        return Ok(None);
    }
    let free_bytes = repl_check::free_bytes(&job.config.undo_path(job.node)).unwrap_or(0);
    let data_bytes = report.volumes.iter().map(|volume| volume.size).sum();
    let stores = job
        .config
        .volumes
        .iter()
        .flat_map(|v| job.node.store_path(v).metadata());
    let hole_bytes = stores
        .map(|store| store.len().saturating_sub(store.blocks() * 512))
        .sum();
    let room_bytes = room(free_bytes, hole_bytes, data_bytes);
    let asked = wanted
        .map(|size| size.0)
        .or(model.map(|host| host.undo_bytes));
    let bytes = match asked {
        Some(Some(bytes)) if wanted.is_some() && bytes > free_bytes / 10 * 9 => {
            let free = size::text(free_bytes);
            bail!("{me} has only {free} free: lower --undo-size");
        }
        // Hosts with similar disks get the same config.
        Some(bytes) if wanted.is_some() || bytes <= Some(room_bytes + room_bytes / 2) => bytes,
        _ => size_within(data_bytes, room_bytes),
    };
    job.record.undo_bytes = bytes;
    Ok(match bytes {
        _ if asked == Some(bytes) => None,
        Some(_) => model.map(|host| {
            format!(
                "{me} has less room than {}, so its undo file is smaller.",
                host.node.name
            )
        }),
        None => Some(format!(
            "{me} has no room for an undo file, so it can neither undo a mistake nor make a backup. \
             Free some space or set undo_dir, and then set [undo] size."
        )),
    })
}

/// Returns half of the space that full stores and a full resync leave, but at least a tenth of the
/// free space. Most volumes are far from full.
fn room(free_bytes: u64, hole_bytes: u64, data_bytes: u64) -> u64 {
    (free_bytes.saturating_sub(hole_bytes + data_bytes) / 2).max(free_bytes / 10)
}

/// Whether the config turns undo on or off for this node.
fn is_decided(text: &str, name: &str) -> bool {
    let config: Table = text.parse().unwrap_or_default();
    let mut nodes = config
        .get("node")
        .and_then(|n| n.as_array())
        .into_iter()
        .flatten();
    config.contains_key("undo")
        || nodes
            .any(|node| node.get("name") == Some(&name.into()) && node.get("undo_size").is_some())
}

/// Returns the table after an empty line, with the line ends of `text`.
pub(super) fn table(text: &str, bytes: Option<u64>) -> String {
    let end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let table = |bytes| format!("{end}[undo]{end}size = \"{}\"{end}", size::format(bytes));
    bytes.map(table).unwrap_or_default()
}

/// Adds the table, unless the config has one.
pub(super) fn add(text: &str, bytes: Option<u64>) -> String {
    let is_missing = text
        .parse()
        .is_ok_and(|config: Table| !config.contains_key("undo"));
    text.to_owned() + &table(text, bytes.filter(|_| is_missing))
}

/// Removes the table if it is still as [`add`] wrote it, and no backup needs it.
pub(super) fn remove(text: &str, bytes: Option<u64>) -> String {
    let edited = text.replacen(&table(text, bytes), "", 1);
    let mut wanted: Table = text.parse().unwrap_or_default();
    wanted.remove("undo");
    match !wanted.contains_key("backup") && edited.parse() == Ok(wanted) {
        true => edited,
        false => text.to_owned(),
    }
}

/// Whether the table that `protect` added has left the config file, so that its points may go.
pub(super) fn is_removed(job: &Job<'_>) -> bool {
    job.record.undo_bytes.is_some()
        && read_parts(job.config).is_ok_and(|parts| !is_decided(&parts.rest, &job.node.name))
}

/// Returns the warning for `protect --undo`, if that removes the table.
pub(super) fn loss(job: &Job<'_>) -> Option<String> {
    let text = read_parts(job.config).ok()?.rest;
    (remove(&text, job.record.undo_bytes) != text)
        .then(|| "[undo] is removed from the config, which deletes this host's points.".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_leaves_unless_the_operator_relies_on_it() {
        let bytes = Some(1 << 30);
        for text in ["a = 1\n", "[policy]\r\na = 1\r\n", "a = 1"] {
            let added = add(text, bytes);
            assert!(is_decided(&added, "a") && !is_decided(text, "a"));
            assert_eq!(add(&added, bytes), added);
            assert_eq!(remove(&added, bytes), text);
            assert_eq!(remove(&added, None), added);
            for more in ["keep = '1d'\n", "[backup]\n"] {
                let changed = added.clone() + more;
                assert_eq!(remove(&changed, bytes), changed);
            }
        }
        let off = "[[node]]\nname = 'a'\nundo_size = 'none'";
        assert!(is_decided(off, "a") && !is_decided(off, "b"));
    }

    #[test]
    fn a_tight_disk_still_gets_a_small_file() {
        assert_eq!([200, 60].map(|free| room(free, 32, 32)), [68, 6]);
    }
}
