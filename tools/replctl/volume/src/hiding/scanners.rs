//! The programs that scan disks without udev, and the settings that keep them away from a store.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::paths::{paths_in, real, settings_text};
use repl_base::system::programs::{self, is_in_path};
use repl_base::system::systemd;
use repl_cluster::admin::Problem;

use super::contents::{ASSEMBLED, Contents, LVM, RAID};
use super::rules::LINKS;

const ZFS: &str = "zfs_member";
const ZFS_SCAN: &str = "zfs-import-scan.service";
/// How long LVM may scan. It also reads attached volumes, which may be waiting for their quorum.
const SCAN_LIMIT: Duration = Duration::from_secs(20);

/// The initramfs of the running kernel.
#[derive(Debug, Default)]
pub(super) struct Initramfs {
    is_dracut: bool,
    /// Whether it was built before the rules were written.
    is_old: bool,
    /// The rules, if a new build would omit them. initramfs-tools copies all of the admin's rules.
    omitted: Option<PathBuf>,
}

impl Initramfs {
    pub(super) fn find(rules: &Path) -> Option<Self> {
        let system = nix::sys::utsname::uname().ok()?;
        let release = system.release().display();
        let written = |file: &Path| file.metadata().and_then(|file| file.modified()).ok();
        let images = [
            format!("/boot/initrd.img-{release}"),
            format!("/boot/initramfs-{release}.img"),
        ];
        let built = images.iter().find_map(|image| written(image.as_ref()))?;
        let is_dracut = is_in_path("dracut") && !is_in_path("mkinitramfs");
        let settings = settings_of("/etc/dracut.conf");
        let is_listed =
            active_lines(&settings).any(|line| line.contains(&*rules.to_string_lossy()));
        Some(Self {
            is_dracut,
            is_old: written(rules) > Some(built),
            omitted: (is_dracut && !is_listed).then(|| rules.to_owned()),
        })
    }

    pub(super) fn command(&self) -> &'static str {
        match self.is_dracut {
            true => "dracut --force --regenerate-all",
            false => "update-initramfs -u -k all",
        }
    }

    fn remedy(&self) -> Option<String> {
        let command = self.command();
        match &self.omitted {
            Some(rules) => Some(format!(
                "add the line install_optional_items+=\" {} \" to /etc/dracut.conf.d/replicator.conf, and run {command}",
                rules.display()
            )),
            None => self.is_old.then(|| format!("run {command}")),
        }
    }
}

/// The scanners of this host, as far as the stores' contents concern them.
#[derive(Debug, Default)]
pub(super) struct Scanners {
    /// The devices that pass LVM's filters.
    seen_by_lvm: Vec<PathBuf>,
    /// With a devices file, LVM ignores its filters.
    has_devices_file: bool,
    /// The path and the text of mdadm's settings, if it is installed.
    mdadm: Option<(&'static str, String)>,
    imports_pools: bool,
    /// Set if systemd has not said whether ZFS scans.
    pub(super) unchecked: Option<Problem>,
    initramfs: Option<Initramfs>,
}

impl Scanners {
    pub(super) fn observe(all: &[&Contents], rules: &Path) -> Self {
        let has = |kind| all.iter().any(|contents| contents.kind == kind);
        let mdadm = match Path::new("/etc/mdadm").is_dir() {
            true => "/etc/mdadm/mdadm.conf",
            false => "/etc/mdadm.conf",
        };
        let scan = (has(ZFS) && systemd::is_present())
            .then(|| systemd::value(systemd::Property::UnitFileState, ZFS_SCAN));
        let imports_pools = scan.map_or(Ok(false), is_enabled);
        let every_path = || all.iter().map(|contents| contents.path.clone()).collect();
        Self {
            seen_by_lvm: match has(LVM) && is_in_path("lvm") {
                true => seen_by_lvm().unwrap_or_else(every_path),
                false => Vec::new(),
            },
            has_devices_file: Path::new("/etc/lvm/devices/system.devices").exists(),
            mdadm: is_in_path("mdadm").then(|| (mdadm, settings_of(mdadm))),
            imports_pools: imports_pools == Ok(true),
            unchecked: imports_pools.err(),
            initramfs: Initramfs::find(rules),
        }
    }

    /// Returns each scanner that finds these contents, with the remedy.
    pub(super) fn finding(
        &self,
        contents: &Contents,
        is_hidden: bool,
    ) -> Vec<(&'static str, String)> {
        let mut found = Vec::from_iter(match contents.kind.as_str() {
            LVM => self
                .for_lvm(&contents.path, is_hidden)
                .map(|remedy| ("LVM", remedy)),
            RAID => self
                .for_mdadm(&contents.uuid)
                .map(|remedy| ("mdadm", remedy)),
            ZFS if self.imports_pools => Some(("ZFS", format!("run systemctl disable {ZFS_SCAN}"))),
            _ => None,
        });
        if let Some(initramfs) = &self.initramfs
            && ASSEMBLED.contains(&contents.kind.as_str())
        {
            // The initramfs has copies of those programs' settings.
            for (_, remedy) in &mut found {
                *remedy += &format!("; then run {}", initramfs.command());
            }
            found.extend(
                initramfs
                    .remedy()
                    .filter(|_| is_hidden)
                    .map(|remedy| ("the initramfs", remedy)),
            );
        }
        found
    }

    fn for_lvm(&self, device: &Path, is_hidden: bool) -> Option<String> {
        let device = self
            .seen_by_lvm
            .iter()
            .find(|seen| *seen == device)?
            .display();
        if self.has_devices_file {
            return Some(format!("run lvmdevices --deldev {device}"));
        }
        let first = if is_hidden {
            ""
        } else {
            "hide it from udev first, and "
        };
        Some(format!(
            "{first}add global_filter = [ \"r|^/dev/{LINKS}/|\" ] to the section devices of \
             /etc/lvm/lvm.conf. An existing filter needs that pattern, and no \"a\" pattern that matches the store"
        ))
    }

    fn for_mdadm(&self, uuid: &str) -> Option<String> {
        let (file, settings) = self.mdadm.as_ref()?;
        // mdadm and blkid group the digits differently.
        let digits = |text: &str| text.to_lowercase().replace([':', '-', '.'], "");
        let ignores =
            |line: &str| line.contains("<ignore>") && digits(line).contains(&digits(uuid));
        (!active_lines(settings).any(ignores))
            .then(|| format!("add the line ARRAY <ignore> UUID={uuid} to {file}"))
    }
}

fn is_enabled(scan_state: Result<String, Failure>) -> Result<bool, Problem> {
    let state =
        scan_state.map_err(|why| Problem::unchecked("whether ZFS scans the stores", why))?;
    Ok(state.starts_with("enabled"))
}

fn seen_by_lvm() -> Option<Vec<PathBuf>> {
    let words = [
        "pvs",
        "--all",
        "--readonly",
        "--noheadings",
        "--options=pv_name",
    ];
    let names = programs::output(Command::new("lvm").args(words), SCAN_LIMIT).ok()?;
    Some(
        names
            .lines()
            .map(|name| real(name.trim().as_ref()))
            .collect(),
    )
}

/// Returns the text of a file, and of the files in its directory `FILE.d`.
fn settings_of(file: &str) -> String {
    let more = paths_in(format!("{file}.d"))
        .filter(|path| path.extension().is_some_and(|end| end == "conf"));
    Vec::from_iter(more.chain([file.into()]).map(settings_text)).join("\n")
}

fn active_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.split('#').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(scanners: &Scanners, kind: &str) -> String {
        let contents = Contents {
            path: "/dev/vdb".into(),
            kind: kind.into(),
            uuid: "0a-1b2c".into(),
            links: Vec::new(),
            failure: None,
        };
        String::from_iter(
            scanners
                .finding(&contents, true)
                .into_iter()
                .map(|(_, remedy)| remedy),
        )
    }

    #[test]
    fn a_scanner_is_named_only_while_it_finds_the_contents() {
        let mut host = Scanners {
            seen_by_lvm: vec!["/dev/vda".into()],
            ..Scanners::default()
        };
        assert_eq!(
            [LVM, RAID, ZFS].map(|kind| advice(&host, kind)),
            ["", "", ""]
        );
        host.seen_by_lvm.push("/dev/vdb".into());
        assert!(advice(&host, LVM).starts_with("add global_filter"));
        (host.has_devices_file, host.imports_pools) = (true, true);
        assert_eq!(advice(&host, LVM), "run lvmdevices --deldev /dev/vdb");
        assert!(advice(&host, ZFS).ends_with(ZFS_SCAN));
        assert_eq!(advice(&host, "ext4"), "");
        for (line, is_ignored) in [
            ("ARRAY <ignore> UUID=0A1B:2C\r\n", true),
            ("#ARRAY <ignore> UUID=0a1b:2c", false),
            ("ARRAY <ignore> UUID=1\nARRAY /dev/md0 UUID=0a1b:2c", false),
        ] {
            host.mdadm = Some(("file", line.into()));
            assert_eq!(advice(&host, RAID).is_empty(), is_ignored, "{line}");
        }
    }

    #[test]
    fn an_initramfs_needs_the_rules_only_for_contents_that_it_assembles() {
        let with = |is_dracut: bool, is_old, kind| {
            let omitted = is_dracut.then(|| "/r".into());
            let initramfs = Some(Initramfs {
                is_dracut,
                is_old,
                omitted,
            });
            advice(
                &Scanners {
                    initramfs,
                    ..Scanners::default()
                },
                kind,
            )
        };
        assert_eq!(with(false, true, LVM), "run update-initramfs -u -k all");
        assert_eq!(with(false, false, LVM) + &with(true, true, "ext4"), "");
        assert!(with(true, false, RAID).contains("install_optional_items+=\" /r \""));
    }

    #[test]
    fn a_silent_systemd_does_not_count_as_a_disabled_scan() {
        let states = ["enabled", "disabled", ""].map(|state| is_enabled(Ok(state.into())));
        assert_eq!(states, [Ok(true), Ok(false), Ok(false)]);
        assert!(is_enabled(Err(Failure::Failed("no answer".into()))).is_err());
    }
}
