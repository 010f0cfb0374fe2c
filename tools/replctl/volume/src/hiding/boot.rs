//! The devices that a boot waits for, and whether one of them is on a given disk.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::mounts;
use repl_base::system::paths::paths_in;
use repl_cluster::host::fstab;
use repl_cluster::host::mount_table::unescape;

use super::contents::Contents;
use super::devices::{Device, Devices};
use super::links::link_of_tag;
use super::text_of;

pub(super) const FSTAB: &str = "/etc/fstab";
const CRYPTTAB: &str = "/etc/crypttab";
const KERNEL_OPTIONS: &str = "/proc/cmdline";
const UNITS: &str = "/etc/systemd/system";
/// With one of these options, a missing device does not lead to the emergency shell.
const OPTIONAL: [&str; 4] = ["noauto", "nofail", "_netdev", "x-systemd.automount"];

/// A setting that names a device, such as a line of fstab.
#[derive(Debug)]
pub(super) struct Entry {
    /// Names the setting in a sentence.
    pub(super) place: String,
    /// The device. A tag is replaced by its link.
    pub(super) source: PathBuf,
    /// `mount` scans all disks for a tag whose link is missing.
    pub(super) is_tag: bool,
    pub(super) is_required: bool,
}

impl Entry {
    fn new(place: String, source: &str, options: &str) -> Option<Self> {
        let plain = unescape(source);
        let link = plain
            .to_string_lossy()
            .split_once('=')
            .and_then(|(tag, value)| {
                let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
                link_of_tag(tag, unquoted('"').or(unquoted('\'')).unwrap_or(value))
            });
        Some(Self {
            place,
            is_tag: link.is_some(),
            source: Some(link.unwrap_or(plain)).filter(|path| path.is_absolute())?,
            is_required: !options.split(',').any(|option| OPTIONAL.contains(&option)),
        })
    }
}

pub(super) fn parse_fstab(text: &str) -> Vec<Entry> {
    parse_table(FSTAB, 0, text)
}

/// fstab and crypttab have their options in the fourth field, and the device in the first or second.
fn parse_table(file: &str, source_field: usize, text: &str) -> Vec<Entry> {
    let entry = |line: fstab::Line<'_>| {
        let fields = [line.source, line.point];
        let place = format!("line {} of {file} ({})", line.number, fields.join(" "));
        Entry::new(place, fields[source_field], line.options)
    };
    fstab::lines(text).filter_map(entry).collect()
}

fn parse_unit(file: &Path, text: &str) -> Option<Entry> {
    let value = |key| fstab::unit_value(text, key);
    let place = format!("the unit {}", file.file_name()?.display());
    // systemd starts an enabled unit despite `noauto`, and a target that requires it always waits.
    let is_wanted = file.parent().and_then(Path::extension) != Some("requires".as_ref());
    let options = value("Options").unwrap_or_default().split(',');
    let options = options.filter(|option| is_wanted && ["nofail", "_netdev"].contains(option));
    Entry::new(place, value("What")?, &Vec::from_iter(options).join(","))
}

fn parse_kernel_options(text: &str) -> Option<Entry> {
    let source = text
        .split_ascii_whitespace()
        .find_map(|word| word.strip_prefix("resume="))?;
    Entry::new(format!("the kernel's option resume={source}"), source, "")
}

/// A device that a boot waits for.
#[derive(Debug)]
struct Need {
    entry: Entry,
    /// The device that has the entry's name now, unless it is missing at the next boot.
    present: Option<PathBuf>,
}

/// All that the boot of this host waits for.
#[derive(Debug)]
pub(super) struct Needs(Vec<Need>);

impl Needs {
    pub(super) fn read(all: &Devices) -> Result<Self, Failure> {
        let mut entries = parse_fstab(&text_of(FSTAB.as_ref())?);
        entries.extend(parse_table(CRYPTTAB, 1, &text_of(CRYPTTAB.as_ref())?));
        entries.extend(parse_kernel_options(&text_of(KERNEL_OPTIONS.as_ref())?));
        let has_end = |path: &Path, ends: [&str; 2]| {
            ends.iter()
                .any(|end| path.extension() == Some(end.as_ref()))
        };
        let lists = paths_in(UNITS).filter(|dir| has_end(dir, ["wants", "requires"]));
        let of_targets = lists.filter(|dir| dir.to_string_lossy().contains(".target."));
        for unit in of_targets
            .flat_map(paths_in)
            .filter(|unit| has_end(unit, ["mount", "swap"]))
        {
            entries.extend(parse_unit(&unit, &text_of(&unit)?));
        }
        // A boot finds no volume of a replicated disk, and nothing that is built on one.
        let volumes = all.0.iter().filter(|device| device.is_replicated());
        let late = Vec::from_iter(
            volumes
                .flat_map(|volume| all.stack(volume))
                .map(Device::node),
        );
        let table = mounts::read().map_err(Failure::Failed)?;
        let need = |entry: Entry| {
            let target = mounts::real(&table, &entry.source);
            let is_present = || !late.contains(&&*target) && target.exists();
            target
                .starts_with("/dev")
                .then(is_present)
                .map(|is_present| Need {
                    present: is_present.then(|| target.clone()),
                    entry,
                })
        };
        entries.retain(|entry| entry.is_required);
        Ok(Self(entries.into_iter().filter_map(need).collect()))
    }

    /// Returns the first setting that needs this disk, or may need it.
    pub(super) fn place_for(&self, disk: &Device, all: &Devices) -> Result<Option<&str>, Failure> {
        let parts = all.with_partitions(disk);
        // udev's database lacks what was written through the volume since the boot.
        let contents = parts.iter().map(|part| Contents::of(part.node()));
        Ok(self.find(&parts, &contents.collect::<Result<Vec<_>, _>>()?))
    }

    fn find(&self, parts: &[&Device], contents: &[Contents]) -> Option<&str> {
        let is_named = |need: &&Need| {
            let source = &need.entry.source;
            let is_part = |part: &&Device| {
                need.present.as_deref() == Some(part.node())
                    || part.links().any(|link| source == link)
            };
            parts.iter().any(is_part) || contents.iter().any(|own| own.links.contains(source))
        };
        // Only an activation would show the names inside LVM or a RAID.
        let may_be_inside = |need: &&Need| {
            need.present.is_none() && contents.iter().any(Contents::may_hold_devices)
        };
        let need = self
            .0
            .iter()
            .find(is_named)
            .or_else(|| self.0.iter().find(may_be_inside))?;
        Some(&need.entry.place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_the_same_however_it_was_typed_and_saved() {
        for line in [
            "LABEL=a\\040b/ü /srv ext4 ro,nofail",
            "\u{feff}LABEL=\"a\\040b/ü\"\t/srv ext4 nofail\r\n",
            " # LABEL=x /old\r\n\r\nproc /proc\nword\n  LABEL='a\\040b/ü' /srv ext4 noauto 0 2",
            "/dev/disk/by-label/a\\x20b\\x2fü /srv ext4 _netdev",
        ] {
            let [entry] = &parse_fstab(line)[..] else {
                panic!("{line}")
            };
            assert_eq!(entry.source, Path::new("/dev/disk/by-label/a\\x20b\\x2fü"));
            let place = format!("line {} of /etc/fstab", line.lines().count());
            assert!(
                !entry.is_required && entry.place.starts_with(&place),
                "{line}"
            );
        }
    }

    #[test]
    fn crypttab_a_unit_and_the_kernel_s_options_name_devices_too() {
        let unit = "[Mount]\r\n#What=/dev/old\r\nWhat = /dev/disk/by-uuid/1\r\nWhere=/srv\r\n";
        for entry in [
            parse_table(CRYPTTAB, 1, "# name\ndata UUID=1 none luks").pop(),
            parse_unit("srv.mount".as_ref(), unit),
            parse_kernel_options("root=/dev/sda1 resume=UUID=1 quiet\n"),
        ] {
            let entry = entry.unwrap();
            assert!(entry.is_required && entry.source == Path::new("/dev/disk/by-uuid/1"));
        }
        let optional = parse_unit("a.swap".as_ref(), "What=/dev/a\nOptions=nofail");
        assert!(!optional.unwrap().is_required);
        for (file, option) in [
            ("a.wants/b.mount", "noauto"),
            ("a.requires/b.mount", "nofail"),
        ] {
            let text = format!("What=/dev/a\nOptions={option}");
            assert!(parse_unit(file.as_ref(), &text).unwrap().is_required);
        }
    }

    #[test]
    fn a_disk_is_needed_by_any_of_its_names_and_perhaps_by_a_missing_device() {
        let all = Devices::sample(&["sdb", "sdb/sdb1 DEVLINKS=/dev/disk/by-partuuid/p"]);
        for (source, present, kind, is_needed) in [
            ("UUID=1", None, "ext4", true),
            ("UUID=1", Some("/dev/sdc"), "ext4", true),
            ("PARTUUID=p", None, "ext4", true),
            ("/dev/own", Some("/dev/sdb1"), "ext4", true),
            ("UUID=2", None, "ext4", false),
            ("/dev/vg/lv", None, "LVM2_member", true),
            ("/dev/vg/lv", Some("/dev/dm-0"), "LVM2_member", false),
        ] {
            let needs = Needs(vec![Need {
                entry: Entry::new(String::new(), source, "defaults").unwrap(),
                present: present.map(PathBuf::from),
            }]);
            let contents = Contents {
                kind: kind.into(),
                links: vec!["/dev/disk/by-uuid/1".into()],
                ..Contents::default()
            };
            let found = needs.find(&all.with_partitions(&all.0[0]), &[contents]);
            assert_eq!(found.is_some(), is_needed, "{source} {kind}");
        }
    }
}
