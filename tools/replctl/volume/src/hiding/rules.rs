//! The text of a resource's udev rules. Its comments are also the record of the hidden disks.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::devices::Device;
use super::identity::Identity;
use super::links;

pub(super) const DIR: &str = "/etc/udev/rules.d";
/// The property that has the resource's name on each hidden device.
pub(super) const MARK: &str = "REPLICATOR_STORE";
/// The type that replaces that of the contents.
const TYPE: &str = "replicator_store";
/// The directory in `/dev` with a link to each hidden device.
pub(super) const LINKS: &str = "replicator-stores";

/// The number of links that are restored one by one. udev drops a value of more than 1,024 bytes.
const SINGLE_LINKS: usize = 8;

/// The name sorts after the last rules that probe a disk, `63-md-raid-arrays`, and before the first
/// ones that assemble, `64-btrfs`. A disk has no serial number before the rules that probe it.
pub(super) fn file(resource: &str) -> PathBuf {
    Path::new(DIR).join(format!("63-replicator-stores-{resource}.rules"))
}

/// One hidden store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) volume: String,
    pub(super) disk: Identity,
    /// The links that stay because the config uses them.
    pub(super) kept_links: Vec<String>,
}

impl Entry {
    pub(super) fn hides(&self, device: &Device) -> bool {
        self.disk.matches(device)
            || self
                .disk
                .of_paths()
                .is_some_and(|paths| paths.matches(device))
    }

    /// Whether udev's database has neither the type nor a link of the device's contents. The host's
    /// own rules can run after ours.
    pub(super) fn is_in_effect(&self, device: &Device) -> bool {
        let is_kept = |link: &str| self.kept_links.iter().any(|kept| kept == link);
        device.property("ID_FS_TYPE") == TYPE
            && device
                .links()
                .all(|link| !links::is_of_contents(link) || is_kept(link))
    }

    fn selection(&self) -> String {
        let record = serde_json::to_string(self).expect("all keys are strings");
        let paths = self.disk.of_paths();
        let rule = |disk: &Identity| format!("{}, GOTO=\"replicator_store\"\n", disk.conditions());
        format!(
            "# {record}\n{}",
            String::from_iter([&self.disk].into_iter().chain(&paths).map(rule))
        )
    }

    fn restorations(&self) -> impl Iterator<Item = String> {
        self.kept_links.iter().map(|link| {
            // The attached volume claims the same link, and must not get it.
            let priority = match links::is_of_contents(link) {
                true => ", OPTIONS+=\"link_priority=200\"",
                false => "",
            };
            let name = link
                .trim_start_matches("/dev/")
                .replace('%', "%%")
                .replace('$', "$$")
                .replace('"', "\\\"");
            format!(
                "{}, SYMLINK+=\"{name}\"{priority}\n",
                self.disk.conditions()
            )
        })
    }
}

pub(super) fn entries(text: &str) -> Vec<Entry> {
    let entry = |line: &str| serde_json::from_str(line.strip_prefix("# ")?).ok();
    text.lines().filter_map(entry).collect()
}

/// Returns a rule that removes the links which match a shell pattern. Debian 12's udev has no
/// `SYMLINK-=`. If the shell fails, all links stay.
fn without_links(pattern: &str) -> String {
    let single = (1..=SINGLE_LINKS).map(|number| format!("SYMLINK+=\"%c{{{number}}}\", "));
    format!(
        r#"PROGRAM=="/bin/sh -fc 'for l in $$DEVLINKS; do case $$l in {pattern}) ;; *) printf \"%%s \" $${{l#/dev/}} ;; esac; done'", \
    SYMLINK="{LINKS}/%k", {}SYMLINK+="%c{{{}+}}""#,
        String::from_iter(single),
        SINGLE_LINKS + 1
    )
}

/// Returns the rules, or an empty text if nothing is hidden.
pub(super) fn text(resource: &str, entries: &[Entry]) -> String {
    if entries.is_empty() {
        return String::new();
    }
    let selections = String::from_iter(entries.iter().map(Entry::selection));
    let restorations = String::from_iter(entries.iter().flat_map(Entry::restorations));
    let of_table = without_links("*/by-partuuid/*|*/by-partlabel/*|/dev/gpt-auto-*");
    let of_contents = without_links("*/by-uuid/*|*/by-label/*");
    format!(
        r#"# Written by replctl, which overwrites edits. Keeps this host from using the contents of the stores
# of the replicated disk {resource}, because such writes would not be replicated.
ACTION=="remove", GOTO="replicator_end"
SUBSYSTEM!="block", GOTO="replicator_end"
ENV{{{MARK}}}=="?*", GOTO="replicator_end"

{selections}
# A partition inside a store is a part of its contents.
ENV{{DEVTYPE}}=="partition", IMPORT{{parent}}="{MARK}"
ENV{{{MARK}}}!="{resource}", ENV{{{MARK}}}="", GOTO="replicator_end"
{of_table}
ENV{{ID_PART_ENTRY_UUID}}="", ENV{{ID_PART_ENTRY_NAME}}="", ENV{{ID_PART_GPT_AUTO_ROOT}}=""

LABEL="replicator_store"
{of_contents}
# Without a type, bcache would probe the disk again. Without a usage, systemd would wait for an
# encrypted one.
ENV{{{MARK}}}="{resource}", ENV{{ID_FS_TYPE}}="{TYPE}", ENV{{ID_FS_USAGE}}="raid", ENV{{UDISKS_IGNORE}}="1"
ENV{{ID_FS_UUID}}="", ENV{{ID_FS_UUID_ENC}}="", ENV{{ID_FS_UUID_SUB}}="", ENV{{ID_FS_UUID_SUB_ENC}}=""
ENV{{ID_FS_LABEL}}="", ENV{{ID_FS_LABEL_ENC}}="", ENV{{ID_FS_VERSION}}=""
{restorations}
LABEL="replicator_end"
"#
    )
}
