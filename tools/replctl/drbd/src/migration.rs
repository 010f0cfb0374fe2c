//! The context of every `replctl drbd` verb, and the runner of a list of actions.

mod actions;

use std::fs::File;

use repl_base::Failure;
use repl_base::nodes::queries::{ask_each, other_hosts, reports_of};
use repl_base::procedure::unchanged;
use repl_base::system::drbd::{Host, drbdadm};
use repl_base::system::programs::change;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::primary::primary_among;
use repl_cluster::admin::{Membership, SilenceKind, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::shell::quoted;
use repl_cluster::host::{durable, lock_file};
use repl_cluster::node::migration::Step;
use repl_cluster::tls::identity::replctl;

pub(super) use self::actions::Actions;
use super::metadata::Place;
use super::record::Record;
use super::{Disk, Resource, State, peers};

/// One DRBD resource on this host, on its way to this cluster or back.
pub(super) struct Migration<'a> {
    pub(super) config: &'a Config,
    pub(super) node: &'a Node,
    pub(super) resource: Resource,
    /// The name of each volume, with its DRBD disk on this host.
    pub(super) volumes: Vec<(String, Disk)>,
    pub(super) record: Record,
    /// Keeps a second `replctl drbd` out.
    _lock: File,
}

impl<'a> Migration<'a> {
    pub(super) fn open(config: &'a Config, node: &'a Node, name: &str) -> Result<Self, Failure> {
        // Without the module, `drbdadm` may assume the wrong version of DRBD. If it cannot be
        // loaded, the commands that need it report that.
        let _ = change("modprobe", &["drbd"]);
        let resource = Resource::read(name)?;
        let volumes = resource.pair(config, node)?;
        repl_volume::create::refuse_unmounted(config, node)?;
        let path = node.data_dir.join("drbd.lock");
        let made = durable::create_dirs(&node.data_dir, 0o700);
        let lock = made
            .and_then(|()| lock_file::open(&path))
            .map_err(|error| {
                unchanged(format!(
                    "cannot write {}: {error}; run this as root",
                    path.display()
                ))
            })?;
        lock.try_lock().map_err(|_| {
            unchanged("another replctl drbd is running on this host; wait until it has ended")
        })?;
        Ok(Self {
            config,
            node,
            resource,
            volumes,
            record: Record::load(node, name)?,
            _lock: lock,
        })
    }

    /// Returns the name of the DRBD resource.
    pub(super) fn name(&self) -> &str {
        &self.resource.name
    }

    /// Returns the command line of a `replctl drbd` verb for this resource.
    pub(super) fn command(&self, verb: &str) -> String {
        let (replctl, name) = (replctl(self.config), quoted(self.name()));
        format!("{replctl} drbd {verb} {name}")
    }

    pub(super) fn step(&self) -> Step {
        self.record.step
    }

    /// Records that `step` has begun.
    pub(super) fn reach(&mut self, step: Step) -> Result<(), Failure> {
        self.record.save(self.node, step)
    }

    /// Whether the node has been created, and so owns the disks.
    pub(super) fn has_node(&self) -> bool {
        self.node.meta_path().exists()
    }

    /// Returns DRBD's state, or `None` if the resource is down on this host.
    pub(super) fn state(&self) -> Result<Option<State>, Failure> {
        State::read(self.name())
    }

    pub(super) fn drbdadm(&self, words: &[&str]) -> Result<(), Failure> {
        drbdadm(words, self.name()).map(drop)
    }

    pub(super) fn stop_drbd(&self) -> Result<(), Failure> {
        self.state()?.map_or(Ok(()), |_| self.drbdadm(&["down"]))
    }

    /// Returns DRBD's other hosts that have disks.
    pub(super) fn other_disk_hosts(&self) -> impl Iterator<Item = &Host> {
        peers::with_disks(&self.resource, self.node)
    }

    /// Returns the other hosts with a disk whose DRBD waits for a connection.
    pub(super) fn waiting_drbd_hosts(&self) -> Vec<String> {
        peers::waiting(&self.resource, self.node)
    }

    /// Whether this host has DRBD 9, and not 8.4.
    pub(super) fn has_drbd_nine(&self) -> Result<bool, Failure> {
        let first = self.volumes.first();
        first.map_or(Ok(false), |(_, disk)| Ok(Place::of(self, disk)?.is_nine()))
    }

    /// Returns why another data node runs but does not answer, such as another secret.
    pub(super) fn refusal_of_other_node(&self) -> Option<String> {
        let (config, me) = (self.config, self.node);
        let refusals = ask_each(other_hosts(config, me), |node| {
            let silence = Client::query_remote(config, me, node).err()?;
            (silence.kind == SilenceKind::Refused).then_some(silence.why)
        });
        refusals.into_iter().flatten().next()
    }

    /// Whether this host has joined, and has then received writes from after the switch.
    pub(super) fn has_received_writes(&self) -> bool {
        let has_others = || super::revert::other_copies(self).is_ok_and(|all| !all.is_empty());
        self.record.has_old_copy
            && (self.step() == Step::Finished || self.step() == Step::Joined && has_others())
    }

    /// Returns the report of another data node that has the writes since a switch.
    pub(super) fn other_member(&self) -> Option<Status> {
        other_reports(self.config, self.node)
            .find(|other| other.membership == Some(Membership::Member))
    }

    /// Returns the report of another node that is Primary.
    pub(super) fn other_primary(&self) -> Option<Status> {
        let reports = Vec::from_iter(other_reports(self.config, self.node));
        primary_among(&reports, |report| report).cloned()
    }
}

/// Returns the reports of the other data nodes that answer.
pub(super) fn other_reports<'a>(config: &'a Config, me: &'a Node) -> impl Iterator<Item = Status> {
    reports_of(config, me, other_hosts(config, me)).into_iter()
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::revert;
    use super::*;
    use repl_testing::Site;
    use repl_volume::create::{Contents, create};

    pub(crate) fn migration(site: &Site) -> Migration<'_> {
        Migration {
            config: &site.config,
            node: site.node(),
            resource: Resource {
                name: "r0".into(),
                hosts: Vec::new(),
                has_spare_paths: false,
            },
            volumes: Vec::new(),
            record: Record::default(),
            _lock: tempfile::tempfile().unwrap(),
        }
    }

    #[test]
    fn the_way_back_takes_a_smaller_volume_but_none_that_is_new_or_one_block_larger() {
        let site = Site::new("a");
        create(&site.config, site.node(), false, Contents::Zeroed).unwrap();
        for (name, adopted_kib, fits) in [
            ("db", 4096, true),
            ("db", 4100, true),
            ("db", 4092, false),
            ("rec", 4096, false),
        ] {
            let mut migration = migration(&site);
            migration
                .record
                .volume_bytes
                .insert(name.into(), adopted_kib << 10);
            assert_eq!(
                revert::check_node(&migration).is_ok(),
                fits,
                "{name} {adopted_kib}"
            );
        }
    }

    #[test]
    fn the_way_back_removes_the_node_and_keeps_its_stores() {
        let site = Site::new("a");
        create(&site.config, site.node(), false, Contents::Zeroed).unwrap();
        std::fs::write(site.path("a/meta.reverting"), "").unwrap();
        for _ in 0..2 {
            revert::remove_node_files(&migration(&site)).unwrap();
            assert_eq!(site.names_in("a"), ["db.img", "lock"]);
        }
    }

    #[test]
    fn no_action_runs_after_one_has_failed() {
        let (site, mut actions) = (Site::new("a"), Actions::default());
        actions.add("stop", |migration| migration.reach(Step::Stopping));
        actions.add("fail", |_| Err(unchanged("busy")));
        actions.add("erase", |migration| migration.reach(Step::Erasing));
        let mut migration = migration(&site);
        assert!(actions.run(&mut migration).is_err());
        assert_eq!(migration.step(), Step::Stopping);
    }

    const STEPS: [Step; 13] = [
        Step::Prepared,
        Step::Stopping,
        Step::Erasing,
        Step::Adopted,
        Step::Switched,
        Step::Joining,
        Step::Joined,
        Step::Finished,
        Step::Leaving,
        Step::Reverting,
        Step::Reverted,
        Step::Resyncing,
        Step::Back,
    ];

    /// Returns the steps at which `holds` is true.
    pub(crate) fn steps_where(
        site: &Site,
        holds: impl Fn(&mut Migration<'_>) -> bool,
    ) -> Vec<Step> {
        let at = |step: &Step| {
            let mut migration = migration(site);
            migration.record.step = *step;
            holds(&mut migration)
        };
        STEPS.into_iter().filter(at).collect()
    }

    /// Returns the texts of the actions that `add` adds.
    pub(crate) fn texts(add: impl FnOnce(&mut Actions)) -> Vec<String> {
        let mut actions = Actions::default();
        add(&mut actions);
        actions.texts().map(str::to_owned).collect()
    }

    #[test]
    fn a_refusal_says_that_nothing_was_changed_unless_it_is_a_usage_error() {
        use repl_base::procedure::refused;
        assert_eq!(
            refused(Failure::Failed("busy".into())).to_string(),
            "nothing was changed: busy"
        );
        assert!(matches!(
            refused(Failure::Usage("typo".into())),
            Failure::Usage(_)
        ));
    }

    #[test]
    fn only_another_host_with_a_disk_waits_with_its_data() {
        let site = Site::new("abw");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let disk = Disk {
            number: 0,
            minor: 0,
            path: "disk".into(),
        };
        let mut migration = migration(&site);
        for (name, disks, waiting) in [
            ("pbx-a", 1, ""),
            ("pbx-w", 0, ""),
            ("pbx-b", 1, "pbx-b"),
            ("pbx-c", 1, "pbx-b pbx-c"),
        ] {
            migration
                .resource
                .hosts
                .push(repl_base::system::drbd::Host {
                    name: Some(name.to_owned()),
                    addresses: vec![listener.local_addr().unwrap()],
                    disks: vec![disk.clone(); disks],
                });
            assert_eq!(migration.waiting_drbd_hosts().join(" "), waiting);
        }
        let others = other_hosts(&site.config, site.node()).map(|node| &node.name);
        assert_eq!(Vec::from_iter(others), ["pbx-b"]);
    }
}
