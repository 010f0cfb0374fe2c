//! `init --from-drbd`: takes the hosts and volumes from a running DRBD resource, and prints the
//! steps of the migration. It changes no disk.

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::Path;

use nbd_server::config::{Config, Node, NodeRole};
use nbd_server::shell::quoted;
use nbd_server::tls::identity::replctl;

use super::host::Host;
use super::pacemaker::Conversion;
use super::plan::{self, Kind, PORT, Plan, Storage};
use super::steps::{Steps, until_one_fails};
use super::{InitArgs, start};
use crate::Failure;
use crate::drbd::cib::{Managed, is_device_of};
use crate::drbd::{Disk, Resource, State, sector_bytes};
use crate::rollback::Rollback;

/// The number of devices that `modprobe nbd` creates by default.
const NBD_DEVICES: u32 = 16;

/// A DRBD resource that is up on this host.
pub(super) struct Source {
    resource: Resource,
    state: State,
}

/// One volume on the host that adopts the disks.
pub(super) struct Volume<'a> {
    pub(super) name: String,
    pub(super) device: String,
    /// DRBD passes its disk's sector size on, so the file system was made for it.
    pub(super) sector_bytes: u32,
    disk: &'a Disk,
}

impl Source {
    pub(super) fn read(name: &str) -> Result<Self, Failure> {
        Ok(Self {
            resource: Resource::read(name)?,
            state: State::of_running(name)?,
        })
    }

    /// Returns the disks of each host that has any.
    fn all_disks(&self) -> impl Iterator<Item = &[Disk]> {
        let disks = self.resource.hosts.iter().map(|host| host.disks.as_slice());
        disks.filter(|disks| !disks.is_empty())
    }

    fn volume_name(&self, disk: &Disk) -> String {
        match self.all_disks().next() {
            Some([_]) => "data".to_owned(),
            _ => format!("data{}", disk.number),
        }
    }

    /// Whether the disk of a volume has different paths on the hosts. The config has one path for
    /// all of them, so the store is then a link in `data_dir`.
    fn needs_link(&self, disk: &Disk) -> bool {
        let mut all = self.all_disks().flatten();
        all.any(|other| other.number == disk.number && other.path != disk.path)
    }

    pub(super) fn plan(&self, args: &InitArgs, host: &Host) -> Result<Plan, Failure> {
        // DRBD keeps its port until the end, for the way back.
        let taken = self.resource.ports_in_use();
        let free = (PORT..).find(|port| !taken.contains(port));
        let port = args.port.or(free).unwrap_or(PORT);
        let nodes = self.resource.hosts.iter().map(|host| plan::Node {
            name: host.name.clone(),
            address: (host.address.ip(), port).into(),
            host_name: None,
            kind: if host.disks.is_empty() {
                Kind::Witness
            } else {
                Kind::Data
            },
        });
        let mut volumes = Vec::new();
        for disk in self.all_disks().next().unwrap_or_default() {
            let name = self.volume_name(disk);
            let store = match self.needs_link(disk) {
                true => format!("{}/{name}.disk", args.data_dir_text(false)),
                false => disk.path.display().to_string().replace('%', "%%"),
            };
            let storage = Storage {
                bytes: self.state.bytes(disk.number)?,
                device: Some(store),
            };
            volumes.push((name, storage));
        }
        Plan::with(args, host, nodes.collect(), volumes)
    }

    /// Creates `data_dir`, and the links that lead from the stores to this host's disks.
    pub(super) fn link_disks(
        &self,
        config: &Config,
        node: &Node,
        rollback: &mut Rollback,
    ) -> Result<(), Failure> {
        let failed = |path: &Path, error| super::not_written(path, &error);
        rollback.track_missing_parents(&node.lock_path());
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&node.data_dir);
        created.map_err(|error| failed(&node.data_dir, error))?;
        let disks = &self.resource.host(&node.name)?.disks;
        for disk in disks.iter().filter(|disk| self.needs_link(disk)) {
            let volume = config
                .volumes
                .iter()
                .find(|v| v.name == self.volume_name(disk));
            let link = node.store_path(volume.expect("the config was made from these disks"));
            if std::fs::read_link(&link).is_ok_and(|target| target == disk.path) {
                continue;
            }
            symlink(&disk.path, &link).map_err(|error| failed(&link, error))?;
            rollback.track_file(&link);
        }
        Ok(())
    }

    /// Returns the steps of the migration. `again` is the `init` command for the other hosts.
    pub(super) fn steps(
        &self,
        config: &Config,
        me: &Node,
        again: String,
    ) -> Result<String, Failure> {
        let (file, name) = (config.file.display(), &self.resource.name);
        let disks = &self.resource.host(&me.name)?.disks;
        if self.state.has_primary_peer() || disks.is_empty() {
            return Ok(format!(
                "Wrote {file}. Run this on DRBD's Primary too, which prints the next steps:\n  \
                 {again}\n"
            ));
        }
        // DRBD's minors differ between resources, so two migrated resources get different devices.
        let keeps_minors = disks.iter().all(|disk| disk.minor < NBD_DEVICES);
        let volumes = (0..).zip(disks).map(|(index, disk)| Volume {
            name: self.volume_name(disk),
            device: format!("/dev/nbd{}", if keeps_minors { disk.minor } else { index }),
            sector_bytes: sector_bytes(&disk.path),
            disk,
        });
        let volumes: Vec<_> = volumes.collect();
        let managed = Managed::read(name, disks).unwrap_or_else(|why| {
            if Path::new("/etc/corosync/authkey").exists() {
                eprintln!("replctl: warning: the steps below ignore Pacemaker, because {why}");
            }
            None
        });
        let mut steps = Steps::new(format!(
            "Wrote {file}. DRBD is unchanged. Next steps, as root:"
        ));
        steps.add("On every other host:", [again]);
        steps.add_enrolment(config);
        let commands = Commands {
            replctl: replctl(config),
            name: quoted(name),
            unit: start::unit(config),
            repld: format!(
                "{{ repld --config {} & }} && until {} status | grep -q . || ! kill -0 $!; do sleep 1; done",
                quoted(&file.to_string()),
                replctl(config)
            ),
        };
        let conversion = managed
            .as_ref()
            .map(|m| Conversion::new(config, me, m, &volumes));
        match &conversion {
            Some(conversion) => commands.switch_under_pacemaker(conversion, &mut steps),
            None => commands.switch_by_hand(name, &volumes, &mut steps),
        }
        commands.finish(config, me, conversion.as_ref(), &mut steps);
        Ok(steps.into_text())
    }
}

/// The words that the steps are made of.
struct Commands {
    replctl: String,
    /// The DRBD resource, quoted for a shell.
    name: String,
    unit: Option<String>,
    /// Starts `repld` where there is no unit, and waits until it answers or has exited.
    repld: String,
}

impl Commands {
    /// Returns `replctl drbd VERB`, and what `--start` would do if there is no unit for that.
    fn take_over(&self, verb: &str, without_unit: &[&str]) -> Vec<String> {
        let Self { replctl, name, .. } = self;
        let command = format!("{replctl} drbd {verb} {name}");
        if self.unit.is_some() {
            return vec![command + " --start"];
        }
        let rest = without_unit.iter().map(|verb| format!("{replctl} {verb}"));
        [command, self.repld.clone()]
            .into_iter()
            .chain(rest)
            .collect()
    }

    fn adopt(&self) -> Vec<String> {
        self.take_over("adopt", &["promote", "upgrade"])
    }

    fn revert(&self) -> [String; 2] {
        let stop = self
            .unit
            .as_ref()
            .map(|unit| format!("systemctl disable --now {unit}"));
        let revert = format!("{} drbd revert {}", self.replctl, self.name);
        [stop.unwrap_or_else(|| "# Stop repld.".to_owned()), revert]
    }

    fn stop_other_copies(&self, steps: &mut Steps) {
        let down = format!("drbdadm down {}", self.name);
        steps.add(
            "Then on every other host, so that its old copy is not served:",
            [down],
        );
    }

    fn switch_by_hand(&self, resource: &str, volumes: &[Volume<'_>], steps: &mut Steps) {
        let (mut before, mut after, mut back) = (vec!["modprobe nbd".to_owned()], vec![], vec![]);
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        for Volume {
            name,
            device,
            sector_bytes,
            disk,
        } in volumes
        {
            let replctl = &self.replctl;
            after.push(format!(
                "{replctl} attach --block-size {sector_bytes} {name} {device}"
            ));
            if let Some((dir, options)) = mount_of(&mounts, resource, disk) {
                before.push(format!("umount {dir}"));
                after.push(format!(
                    "mount -o {} {device} {dir}",
                    quoted(&(options + ",_netdev"))
                ));
                back.push(format!("umount {dir}"));
            }
            back.push(format!("{replctl} detach {device}"));
        }
        before.push(format!("drbdadm secondary {}", self.name));
        steps.add(
            "On every host, disable whatever promotes DRBD or mounts its file system at boot: \
             drbd.service, drbd-reactor, and lines in /etc/fstab, also those with UUID= or LABEL=.",
            [],
        );
        steps.add(
            "The switch, on this host. Stop the service before it, and start it afterwards:",
            until_one_fails([before, self.adopt(), after].concat()),
        );
        self.stop_other_copies(steps);
        steps.add(BACK, until_one_fails([back, self.revert().into()].concat()));
    }

    fn switch_under_pacemaker(&self, conversion: &Conversion<'_>, steps: &mut Steps) {
        conversion.prepare(steps);
        steps.add(
            "The switch, on this host. The service stops, and starts again:",
            conversion.switch(self.adopt()),
        );
        self.stop_other_copies(steps);
        steps.add(BACK, conversion.switch_back(self.revert().into()));
        let heading = "After going back, and after the steps that revert prints:";
        steps.add(heading, [conversion.end_of_switch_back()]);
    }

    fn finish(
        &self,
        config: &Config,
        me: &Node,
        conversion: Option<&Conversion<'_>>,
        steps: &mut Steps,
    ) {
        steps.add(
            "New writes have one copy so far. To give up the way back, on every other host with a disk:",
            self.take_over("join", &[]),
        );
        let mut others: Vec<_> = config.nodes.iter().filter(|n| n.name != me.name).collect();
        // A witness as the only other voter would be needed for every write.
        others.sort_by_key(|node| node.role != NodeRole::Data);
        let replctl = &self.replctl;
        for witness in others
            .iter()
            .filter(|n| n.role != NodeRole::Data && !n.runs_repl_witness())
        {
            let start = self
                .unit
                .as_ref()
                .map(|unit| format!("systemctl enable --now {unit}"));
            let commands = [
                format!("{replctl} create"),
                start.unwrap_or(self.repld.clone()),
            ];
            steps.add(&format!("On {}:", witness.name), commands);
        }
        let admit = |node: &&Node| {
            format!(
                "echo {0} | {replctl} replace {0} --timeout 86400",
                node.name
            )
        };
        let allow = conversion
            .into_iter()
            .flat_map(Conversion::allow_other_hosts);
        steps.add(
            "Finally on this host:",
            until_one_fails(others.iter().map(admit).chain(allow).collect()),
        );
    }
}

const BACK: &str =
    "Only to go back to DRBD with all new writes, before a host has joined, on this host:";

/// Returns the directory, quoted for a shell, and the options with which a DRBD volume is mounted.
fn mount_of(mounts: &str, resource: &str, disk: &Disk) -> Option<(String, String)> {
    mounts
        .lines()
        .find_map(|line| match *Vec::from_iter(line.split(' ')) {
            [device, dir, _, options, ..] if is_device_of(device, resource, disk) => {
                let escapes = [("\\040", " "), ("\\011", "\t"), ("\\134", "\\")];
                let dir = escapes
                    .iter()
                    .fold(dir.to_owned(), |dir, (from, to)| dir.replace(from, to));
                Some((quoted(&dir), options.to_owned()))
            }
            _ => None,
        })
}
