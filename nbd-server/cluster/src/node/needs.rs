//! Observes which [`Need`]s this host lacks. It only looks for files, and runs no program.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::attached::{self, UsedDevice};
use super::sandbox::unit::{self, Unit};
use crate::admin::facts::Seen;
use crate::admin::facts::needs::{Client, Equipment, Need};
use crate::config::{Config, Node};
use crate::host::{lossy, program};

/// The directories in which a host has its software.
struct Places {
    programs: Vec<PathBuf>,
    units: Vec<PathBuf>,
    init_scripts: PathBuf,
    /// The directory above `proc`, `sys`, `lib` and `boot`.
    root: PathBuf,
}

/// Returns the first of the files that exists. A link is not followed, because its target may lie
/// outside the sandbox of `repld`.
fn first(files: impl IntoIterator<Item = PathBuf>) -> Seen<Option<PathBuf>> {
    for file in files {
        match file.symlink_metadata() {
            Ok(_) => return Ok(Some(file)),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            Err(error) => return Err(format!("cannot look for {}: {error}", file.display())),
        }
    }
    Ok(None)
}

impl Places {
    fn of_this_host() -> Self {
        let own = std::env::var_os("PATH").unwrap_or_default();
        let programs = std::env::split_paths(program::PATH).chain(std::env::split_paths(&own));
        Self {
            programs: programs.collect(),
            units: unit::search_path(),
            init_scripts: "/etc/init.d".into(),
            root: "/".into(),
        }
    }

    /// Whether the running kernel's own files show that it has no such module. The sandbox of `repld`
    /// hides the modules, which leaves the kernel's config. A container has neither, and its host may
    /// load the module later. So a file that cannot be read proves no lack.
    fn lacks_module(&self, name: &str) -> bool {
        let read = |file: &str| lossy::read(self.root.join(file)).ok();
        if self.root.join("sys/module").join(name).exists() {
            return false;
        }
        // Hardened hosts disable modules with such a line. `blacklist` only stops the automatic load.
        let settings = std::fs::read_dir(self.root.join("etc/modprobe.d"));
        let files = settings
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let mut texts = files
            .filter(|file| file.extension().is_some_and(|end| end == "conf"))
            .flat_map(lossy::read);
        let disables = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
            ["install", module, command] if module == name => ["true", "false"]
                .iter()
                .any(|end| Path::new(command).ends_with(end)),
            _ => false,
        };
        if texts.any(|text| text.lines().any(disables)) {
            return true;
        }
        let release = read("proc/sys/kernel/osrelease").unwrap_or_default();
        let list = |kind| read(&format!("lib/modules/{}/modules.{kind}", release.trim()));
        if let Some(loadable) = list("dep") {
            let all = loadable + &list("builtin").unwrap_or_default();
            return !all.contains(&format!("/{name}.ko"));
        }
        let unset = format!("# CONFIG_BLK_DEV_{} is not set", name.to_uppercase());
        read(&format!("boot/config-{}", release.trim())).is_some_and(|text| text.contains(&unset))
    }

    fn has(&self, need: &Need) -> Seen<bool> {
        let found = match need {
            Need::Module(name) => return Ok(!self.lacks_module(name)),
            Need::MountPoint(path) => return Ok(!path.is_file()),
            Need::Agent(path) => first([path.clone()]),
            Need::Program(name) => {
                let found = first(self.programs.iter().map(|dir| dir.join(name)))?;
                let may_run = |file: std::fs::Metadata| file.permissions().mode() & 0o111 != 0;
                return Ok(found.is_some_and(|file| file.symlink_metadata().is_ok_and(may_run)));
            }
            Need::Unit(name) => {
                let names = unit::file_names(name);
                let files = names
                    .iter()
                    .flat_map(|name| self.units.iter().map(move |dir| dir.join(name)));
                // systemd makes a unit of an init script.
                let script = name.strip_suffix(".service");
                first(files.chain(script.map(|stem| self.init_scripts.join(stem))))
            }
        };
        let is_masked = |file: &Path| {
            file.read_link()
                .is_ok_and(|to| to == Path::new("/dev/null"))
        };
        Ok(found?.is_some_and(|file| !is_masked(&file)))
    }

    /// Adds the programs that the units start. A program outside `PATH` may lie on the volume.
    fn with_programs(&self, mut needs: BTreeSet<Need>) -> BTreeSet<Need> {
        let program = |need: &Need| {
            let Need::Unit(name) = need else { return None };
            let command = Unit::load(&self.units, name)?.list("ExecStart");
            let path = Path::new(command.first()?);
            let name = path.file_name()?.to_str()?.to_owned();
            let is_in_path = self
                .programs
                .iter()
                .any(|dir| Some(&**dir) == path.parent());
            is_in_path.then_some(Need::Program(name))
        };
        needs.extend(Vec::from_iter(needs.iter().filter_map(program)));
        needs
    }

    fn lacking(&self, needs: BTreeSet<Need>) -> Seen<BTreeSet<Need>> {
        let mut lacks = BTreeSet::new();
        for need in needs {
            if !self.has(&need)? {
                lacks.insert(need);
            }
        }
        Ok(lacks)
    }

    /// With `takes_any_client`, one complete client is enough.
    fn equipment(&self, needs: BTreeSet<Need>, takes_any_client: bool) -> Seen<Equipment> {
        let needs = self.with_programs(needs);
        let clients = BTreeSet::from_iter(Client::ALL.into_iter().flat_map(Client::needs));
        let mut lacks = self.lacking(&clients | &needs)?;
        let is_complete = |client: Client| client.needs().all(|need| !lacks.contains(&need));
        if takes_any_client && Client::ALL.into_iter().any(is_complete) {
            lacks = &lacks - &clients;
        }
        Ok(Equipment { needs, lacks })
    }
}

/// Returns those of `needs` that this host lacks.
///
/// # Errors
/// The reason why a directory cannot be searched.
pub fn lacking(needs: BTreeSet<Need>) -> Result<BTreeSet<Need>, String> {
    let places = Places::of_this_host();
    places.lacking(places.with_programs(needs))
}

/// `needs` are those of Pacemaker's resources, if it has any.
pub(super) fn observe(config: &Config, node: &Node, mut needs: BTreeSet<Need>) -> Seen<Equipment> {
    if needs.is_empty() {
        let devices = attached::observe_used(node)?;
        let clients = devices.iter().filter_map(UsedDevice::writing_client);
        needs.extend(clients.flat_map(Client::needs));
    }
    // `auto-failover` chooses the client of a `[service]` on each host.
    Places::of_this_host().equipment(needs, config.service.is_some())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn host(files: &[&str]) -> (tempfile::TempDir, Places) {
        let top = tempfile::tempdir().unwrap();
        let dir = |name| {
            std::fs::create_dir(top.path().join(name)).unwrap();
            top.path().join(name)
        };
        let places = Places {
            programs: vec![dir("bin")],
            units: vec![dir("etc"), dir("lib")],
            init_scripts: dir("init"),
            root: top.path().to_owned(),
        };
        for file in files {
            write(&top.path().join(file), "");
        }
        (top, places)
    }

    fn write(path: &Path, text: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    }

    #[test]
    fn a_unit_needs_its_program_unless_that_may_lie_on_the_volume() {
        let (top, places) = host(&["bin/good", "bin/closed"]);
        let dir = top.path();
        std::fs::set_permissions(dir.join("bin/closed"), PermissionsExt::from_mode(0o644)).unwrap();
        for (program, is_lacking) in [
            ("bin/good", false),
            ("bin/closed", true),
            ("bin/none", true),
            ("srv/none", false),
        ] {
            let text = format!("[Service]\nExecStart={} -f", dir.join(program).display());
            write(&dir.join("lib/pbx@.service"), &text);
            let needs = places.with_programs([Need::Unit("pbx@1.service".into())].into());
            assert_eq!(
                places.lacking(needs).unwrap().len(),
                usize::from(is_lacking),
                "{program}"
            );
        }
    }

    #[test]
    fn only_a_file_is_in_the_way_of_a_mount() {
        let (top, places) = host(&["file"]);
        let has = |name| {
            places
                .has(&Need::MountPoint(top.path().join(name)))
                .unwrap()
        };
        assert_eq!(["bin", "none", "file"].map(has), [true, true, false]);
    }

    #[test]
    fn a_unit_may_be_a_template_or_an_init_script_and_must_not_be_masked() {
        let (top, places) = host(&["lib/a.service", "lib/b@.service", "init/c", "lib/d.service"]);
        symlink("/dev/null", top.path().join("etc/d.service")).unwrap();
        let has = |name| places.has(&Need::Unit(format!("{name}.service"))).unwrap();
        assert_eq!(
            ["a", "b@1.5-main", "c", "d", "e", "a@1"].map(has),
            [true, true, true, false, false, false]
        );
    }

    #[test]
    fn a_directory_that_cannot_be_searched_proves_no_lack() {
        let (top, places) = host(&[]);
        symlink("loop", top.path().join("loop")).unwrap();
        let has = |path| places.has(&Need::Agent(top.path().join(path)));
        assert_eq!(has("none/agent"), Ok(false));
        assert!(has("loop/agent").is_err());
    }

    #[test]
    fn a_protected_service_takes_either_client() {
        for (files, takes_any_client, count) in [
            (&["bin/nbd-client"][..], true, 0),
            (&["bin/nbd-client"], false, 4),
            (&["bin/losetup", "bin/setsid", "bin/fusermount3"], true, 2),
        ] {
            let (_top, places) = host(files);
            let found = places.equipment(BTreeSet::new(), takes_any_client);
            assert_eq!(found.unwrap().lacks.len(), count, "{files:?}");
        }
    }

    #[test]
    fn a_kernel_lacks_its_client_only_if_its_own_files_show_that() {
        let [dep, builtin] = [
            "lib/modules/6.1/modules.dep",
            "lib/modules/6.1/modules.builtin",
        ];
        let other = (dep, "kernel/drivers/block/rnbd.ko.xz:");
        let unset = ("boot/config-6.1", "# CONFIG_BLK_DEV_NBD is not set");
        let module = Need::Module("nbd".into());
        for (files, is_lacking) in [
            (&[][..], false),
            (&[("lib/modules/5.10/modules.dep", "")], false),
            (&[(dep, "extra/nbd.ko.xz:"), unset], false),
            (&[other, (builtin, "kernel/drivers/block/nbd.ko")], false),
            (&[other, unset, ("sys/module/nbd/refcnt", "0")], false),
            (&[("boot/config-6.1", "CONFIG_BLK_DEV_NBD=m")], false),
            (
                &[(
                    "etc/modprobe.d/a.conf",
                    "blacklist nbd\n# install nbd /bin/true",
                )],
                false,
            ),
            (
                &[("etc/modprobe.d/a.conf", "install nbd /bin/false\r\n")],
                true,
            ),
            (&[other], true),
            (&[unset], true),
        ] {
            let (top, places) = host(&["bin/nbd-client"]);
            let write = |(file, text): &(&str, &str)| write(&top.path().join(file), text);
            write(&("proc/sys/kernel/osrelease", "6.1\n"));
            files.iter().for_each(write);
            let lacks = |takes_any_client| {
                let found = places.equipment(BTreeSet::new(), takes_any_client);
                found.unwrap().lacks.contains(&module)
            };
            assert_eq!([false, true].map(lacks), [is_lacking; 2], "{files:?}");
            for program in Client::Fuse.programs() {
                write(&(&format!("bin/{program}"), ""));
            }
            assert_eq!([false, true].map(lacks), [is_lacking, false], "{files:?}");
        }
        assert!(Client::Fuse.needs().all(|need| need != module));
    }
}
