//! `init --from-drbd`: takes the hosts and volumes from a running DRBD resource, and prints the
//! steps of the migration. It changes no disk.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::symlink;
use std::path::Path;

use repl_base::Failure;
use repl_base::nodes::secret::to_paste;
use repl_base::procedure::rollback::Rollback;
use repl_base::system::drbd::{self, Disk, Resource, State};
use repl_base::system::paths::{create_private_dirs, real};
use repl_base::system::{programs, systemd};
use repl_cluster::config::{Config, DEFAULT_FILE, Node, NodeRole};
use repl_cluster::host::shell::quoted;
use repl_cluster::tls::identity::replctl;

use super::host::Host;
use super::plan::{self, Kind, PORT, Plan, Storage, nbd_address};
use super::steps::{Again, Steps};
use super::{InitArgs, Prepare};

/// A DRBD resource that is up on this host.
pub(super) struct Source {
    resource: Resource,
    state: State,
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

    /// Returns the replication port. DRBD keeps its ports until the end, for the way back.
    fn port(&self, given: Option<u16>, file: &Path) -> Result<u16, Failure> {
        let (of_drbd, rank) = self.resource.ports_and_rank();
        Self::choose_port(given, &of_drbd, rank, &ports_of_other_configs(file))
    }

    fn choose_port(
        given: Option<u16>,
        of_drbd: &[u16],
        rank: usize,
        of_configs: &[u16],
    ) -> Result<u16, Failure> {
        let is_free_of = |taken: &[u16], port: u16| {
            let nbd = nbd_address(SocketAddr::from(([0; 4], port))).port();
            !taken.contains(&port) && !taken.contains(&nbd)
        };
        // Each DRBD resource begins at another port, in whichever order they are prepared.
        let candidates = (PORT..u16::MAX).filter(|port| is_free_of(of_drbd, *port));
        let mut free = candidates
            .skip(rank)
            .filter(|port| is_free_of(of_configs, *port));
        match given.or_else(|| free.next()) {
            Some(port) if is_free_of(of_drbd, port) && is_free_of(of_configs, port) => Ok(port),
            port => Err(usage!(
                "DRBD or another resource uses port {}, or its NBD port: give another --port, the \
                 same on every host",
                port.unwrap_or(PORT)
            )),
        }
    }

    /// Returns the name and the address of a DRBD host. `given` are the nodes of `--node`.
    fn node(
        &self,
        of: &drbd::Host,
        given: &[plan::Node],
        host: &Host,
    ) -> Result<(String, IpAddr), Failure> {
        let (resource, ip) = (&self.resource.name, of.addresses[0].ip());
        let is_meant = |node: &&plan::Node| match &of.name {
            Some(name) => node.name == *name,
            None => node.address.ip() == ip,
        };
        if let Some(node) = given.iter().find(is_meant) {
            return Ok((node.name.clone(), node.address.ip()));
        }
        let Some(name) = &of.name else {
            let own = host.addresses.contains(&ip).then(|| host.name.clone());
            return own
                .or_else(|| look_up(ip, host))
                .map(|name| (name, ip))
                .ok_or_else(|| {
                    usage!(
                        "DRBD's resource {resource} has a floating host, and no name is known for \
                         {ip}: add --node NAME={ip}, where NAME is the output of hostname there"
                    )
                });
        };
        if of.addresses.len() > 1 {
            let all = Vec::from_iter(of.addresses.iter().map(|a| a.ip().to_string())).join(" and ");
            return Err(usage!(
                "DRBD reaches {name} at {all}, but a node has one address: add --node \
                 {name}=ADDRESS with an address that all hosts reach, and the same for each host"
            ));
        }
        Ok((name.clone(), ip))
    }

    /// Returns the plan of the config. Puts each choice into `args` that another host could make
    /// differently.
    pub(super) fn plan(
        &self,
        args: &mut InitArgs,
        host: &Host,
        file: &Path,
    ) -> Result<Plan, Failure> {
        let port = self.port(args.port, file)?;
        args.port = Some(port);
        let given = args.node.iter().map(|text| plan::node(text));
        let given: Vec<_> = given.collect::<Result<_, _>>()?;
        let mut nodes = Vec::new();
        for of in &self.resource.hosts {
            let (name, ip) = self.node(of, &given, host)?;
            if of.name.is_none() && given.iter().all(|node| node.name != name) {
                args.node.push(format!("{name}={ip}"));
            }
            let own = given.iter().filter(|node| node.name == name);
            let spare = own.flat_map(|node| &node.spare_addresses);
            let spare_addresses = spare.map(|address| (address.ip(), port).into()).collect();
            nodes.push(plan::Node {
                name,
                address: (ip, port).into(),
                spare_addresses,
                host_name: None,
                kind: if of.disks.is_empty() {
                    Kind::Witness
                } else {
                    Kind::Data
                },
            });
        }
        let is_used = |given: &&plan::Node| nodes.iter().any(|node| node.name == given.name);
        if let Some(unused) = given.iter().find(|given| !is_used(given)) {
            let hosts = Vec::from_iter(self.resource.hosts.iter().map(drbd::Host::label));
            return Err(usage!(
                "--node {} is none of DRBD's hosts, which are {}",
                unused.name,
                hosts.join(", ")
            ));
        }
        if self.resource.has_spare_paths {
            eprintln!(
                "replctl: warning: DRBD has several paths between two hosts; the config has only \
                 the addresses of the first"
            );
        }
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
        Plan::with(args, host, nodes, volumes)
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
        let created = create_private_dirs(&node.data_dir);
        created.map_err(|error| failed(&node.data_dir, error))?;
        let disks = self.resource.host(node).map_or(&[][..], |host| &host.disks);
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
        again: Again,
        prepare: Prepare,
    ) -> Result<String, Failure> {
        let (file, name) = (config.file.display(), &self.resource.name);
        let is_data = me.role == NodeRole::Data;
        let (under_pacemaker, stop_drbd) = prepare(me, name)?;
        if self.state.has_primary_peer() || !is_data {
            let paste = again.secret.as_ref().map(|secret| to_paste(secret) + "\n");
            return Ok(format!(
                "Wrote {file}. Run this on DRBD's Primary too, which prints the next steps:\n  {}\n{}",
                again.command,
                paste.unwrap_or_default()
            ));
        }
        let mut steps = Steps::new(format!(
            "Wrote {file}. DRBD is unchanged. Next steps, as root:"
        ));
        steps.add_again(config, "On every other data host:", &again);
        steps.add_enrolment(config);
        let (replctl, name, unit) = (replctl(config), quoted(name), systemd::repld_unit(config));
        let verb = |verb: &str| format!("{replctl} drbd {verb} {name}");
        steps.add(
            "On this host, to check the switch and see its steps. The service keeps running:",
            [verb("switch") + " --dry-run"],
        );
        let heading = match under_pacemaker {
            true => {
                "The switch, on this host. It disables DRBD's units, and converts Pacemaker's \
                 configuration; nothing is left to do with pcs or crm. The service stops, and \
                 starts again:"
            }
            false => {
                "The switch, on this host. Add --service UNIT for each unit that uses the disk, or \
                 stop the service before it and start it afterwards:"
            }
        };
        steps.add(heading, [verb("switch")]);
        steps.add(
            "Then on every other host, so that its old copy is not served:",
            stop_drbd,
        );
        steps.add(
            "Only to go back to DRBD with all new writes, before a host has joined, on this host:",
            [verb("switch-back")],
        );
        let repld = format!("repld --config {} &", quoted(&file.to_string()));
        steps.add(
            "New writes have one copy so far. To give up the way back, on every other host with a disk:",
            match unit {
                Some(_) => vec![verb("join") + " --start"],
                None => vec![verb("join"), repld.clone()],
            },
        );
        let start = unit.map_or(repld, |unit| format!("systemctl enable --now {unit}"));
        let runs_repld = |node: &&Node| node.role != NodeRole::Data && !node.runs_repl_witness();
        for witness in config.nodes.iter().filter(runs_repld) {
            let commands = [format!("{replctl} create"), start.clone()];
            steps.add(&format!("On {}:", witness.name), commands);
        }
        steps.add("Finally on this host:", [verb("finish")]);
        Ok(steps.into_text())
    }
}

/// Returns the ports of the configs beside `file`, and of those in the units' directory.
fn ports_of_other_configs(file: &Path) -> Vec<u16> {
    let dirs = [file, Path::new(DEFAULT_FILE)].map(Path::parent);
    let entries = dirs.into_iter().flatten().flat_map(std::fs::read_dir);
    let paths = entries.flatten().flatten().map(|entry| entry.path());
    let is_other =
        |path: &_| Path::extension(path).is_some_and(|e| e == "toml") && real(path) != real(file);
    let configs = paths.filter(|path| is_other(path.as_path()));
    let nodes = configs
        .flat_map(|path| Config::load(&path))
        .flat_map(|config| config.nodes);
    let own = nodes.filter(|node| !node.runs_repl_witness());
    let addresses = own.flat_map(|node| [Some(node.address), node.nbd_listen]);
    addresses.flatten().map(|address| address.port()).collect()
}

/// Returns the name of the host with this address, with a domain only if this host's name has one.
fn look_up(ip: IpAddr, host: &Host) -> Option<String> {
    let found = programs::ask("getent", &["hosts", &ip.to_string()]).ok()?;
    let name = found.split_whitespace().nth(1)?;
    let short = name.split('.').next().filter(|_| !host.name.contains('.'));
    Some(short.unwrap_or(name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    /// Returns a resource with a host for each list of disks.
    fn source(hosts: &[&[&str]]) -> Source {
        let host = |paths: &&[&str]| drbd::Host {
            name: Some("pbx-a".to_owned()),
            addresses: vec!["10.0.0.1:7788".parse().unwrap()],
            disks: Vec::from_iter((0..).zip(*paths).map(|(number, path)| Disk {
                number,
                minor: 9,
                path: path.into(),
            })),
        };
        Source {
            resource: Resource {
                name: "r0".to_owned(),
                hosts: hosts.iter().map(host).collect(),
                has_spare_paths: false,
            },
            state: State::parse("r0", "exists resource name:r0").unwrap(),
        }
    }

    #[test]
    fn volumes_are_numbered_only_if_there_are_several() {
        for (disks, expected) in [
            (&["/a"][..], &["data"][..]),
            (&["/a", "/b"], &["data0", "data1"]),
        ] {
            let source = source(&[&[], disks]);
            let names = source.resource.hosts[1]
                .disks
                .iter()
                .map(|disk| source.volume_name(disk));
            assert_eq!(Vec::from_iter(names), expected);
        }
    }

    #[test]
    fn only_a_volume_whose_path_differs_between_hosts_needs_a_link() {
        let source = source(&[&["/a", "/b"], &["/a", "/b"], &["/a", "/c"]]);
        let links = source.resource.hosts[0]
            .disks
            .iter()
            .map(|disk| source.needs_link(disk));
        assert_eq!(Vec::from_iter(links), [false, true]);
    }

    #[test]
    fn a_store_links_to_the_disk_of_this_host_and_replaces_no_other_link() {
        let mut site = repl_testing::Site::new("a");
        site.config.volumes[0].name = "data".to_owned();
        let link = |disks: &[&[&str]], rollback: &mut Rollback| {
            source(disks).link_disks(&site.config, site.node(), rollback)
        };
        link(&[&["/a"], &["/b"]], &mut Rollback::default()).unwrap();
        let mut rollback = Rollback::default();
        link(&[&["/a"], &["/a"]], &mut rollback).unwrap();
        assert!(
            site.names_in("a").is_empty(),
            "rolled back, and then not needed"
        );
        for _ in 0..2 {
            link(&[&["/a"], &["/b"]], &mut rollback).unwrap();
        }
        assert!(link(&[&["/b"], &["/a"]], &mut rollback).is_err());
        assert_eq!(
            std::fs::read_link(site.path("a/data.img")).unwrap(),
            Path::new("/a")
        );
    }

    #[test]
    fn a_port_and_its_nbd_port_are_free_and_each_resource_begins_at_another() {
        let port = |given, of_drbd: &[u16], rank, of_configs: &[u16]| {
            Source::choose_port(given, of_drbd, rank, of_configs).ok()
        };
        assert_eq!(port(None, &[7788], 0, &[]), Some(7789));
        assert_eq!(port(None, &[7789, 10810], 0, &[]), Some(7791));
        assert_eq!(port(None, &[], 0, &[7789, 10810]), Some(7791));
        // The first resource has its config already, or not yet.
        assert_eq!(port(None, &[7789], 1, &[7790]), Some(7791));
        assert_eq!(port(None, &[7789], 1, &[]), Some(7791));
        assert_eq!(port(Some(8000), &[7789], 1, &[7790]), Some(8000));
        assert_eq!(port(Some(7789), &[7789], 0, &[]), None);
        assert_eq!(port(Some(7789), &[], 0, &[10809]), None);
    }

    #[test]
    fn a_given_node_overrides_the_address_of_a_host_or_names_a_floating_one() {
        let host = Host {
            name: "here".to_owned(),
            addresses: vec!["10.0.0.1".parse().unwrap()],
            memory_bytes: None,
        };
        for (name, ips, given, expected) in [
            (Some("b"), &[2][..], "c=10.0.0.2", Some("b=10.0.0.2")),
            (Some("b"), &[2, 3], "b=10.0.0.9", Some("b=10.0.0.9")),
            (Some("b"), &[2, 3], "c=10.0.0.9", None),
            (None, &[1], "c=10.0.0.1", Some("c=10.0.0.1")),
            (None, &[1], "c=10.0.0.2", Some("here=10.0.0.1")),
        ] {
            let of = drbd::Host {
                name: name.map(str::to_owned),
                addresses: ips
                    .iter()
                    .map(|ip| SocketAddr::from(([10, 0, 0, *ip], 7788)))
                    .collect(),
                disks: Vec::new(),
            };
            let found = source(&[])
                .node(&of, &[plan::node(given).unwrap()], &host)
                .ok();
            assert_eq!(
                found.map(|(name, ip)| format!("{name}={ip}")).as_deref(),
                expected
            );
        }
    }
}
