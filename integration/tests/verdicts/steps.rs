//! Performs the steps of a plan. The product may refuse an operator's step; the state then stays as
//! it is.

use std::fs;
use std::time::{Duration, Instant};

use integration::BOUND;
use nix::sys::signal::Signal;

use crate::faults::{Fault, LAB, WITNESS_COPY};
use crate::init::Unit;
use crate::ledger::VOLUME_BYTES;
use crate::machine::{Machine, on_router};
use crate::plan::{Kind, Node, PathFault, Step};
use crate::site::{CONFIG, Site, copy};
use crate::verdict::{self, Health, NOTICE};
use crate::{Outcome, alerts, mounts, trace, wait_for};

const DATA: &str = "/var/lib/replicator";
const WITNESS_DATA: &str = "/var/lib/repl-witness";
/// How long a witness may take to find out that its disk takes no writes.
const DISK_NOTICE: Duration = Duration::from_secs(65);

impl Site {
    pub(crate) fn perform(&mut self, step: Step) -> Outcome {
        trace(format!("step: {step:?}"));
        match step {
            Step::PowerOff(node) => self.inject(Fault::Off(node)),
            Step::ShutDown(node) if self.init(node).is_on() => self.shut_down(node),
            Step::Freeze(node) if self.init(node).is_on() => self.inject(Fault::Frozen(node)),
            Step::KillDaemon(node) => {
                let init = self.init(node);
                init.signal(init.daemon(), Signal::SIGKILL);
            }
            Step::StopDaemon(node) => self.stop(node, self.init(node).daemon()),
            Step::StopFailover(host) => self.stop(host, Unit::Failover),
            Step::PowerCutOfAll => {
                let nodes = self.layout.nodes().iter();
                let running = Vec::from_iter(nodes.filter(|node| self.init(node).is_on()));
                running.iter().for_each(|node| self.power_off(node));
                running.iter().for_each(|node| self.boot(node));
            }
            Step::PowerOffAllBut(host) => {
                for other in self.others(host) {
                    self.inject(Fault::Off(other));
                }
            }
            Step::Cut(one, other) => self.inject(Fault::Cut(one, other)),
            Step::CutOneWay(from, to) => self.inject(Fault::OneWay(from, to)),
            Step::LosePath(fault) => self.lose_path(fault)?,
            Step::Isolate(node) => {
                for other in self.others(node) {
                    self.inject(Fault::Cut(node, other));
                }
            }
            Step::ResetConnections(node) => {
                self.try_on(node, "ss -K -t state established > /dev/null");
            }
            Step::DiskFails(node) => self.fail_disk(node)?,
            Step::NewDisks(node) if self.init(node).is_on() => self.replace_disks(node)?,
            Step::BlankDisks(node) if self.init(node).is_on() => {
                self.empty_disks(node);
                self.init(node).start_enabled();
            }
            Step::NewStore(host) if self.init(host).is_on() => {
                self.stop(host, Unit::Repld);
                self.machine(host).must(&format!(
                    "cd {DATA}/pbx && size=$(stat -c %s data.img) && rm data.img && \
                     truncate -s $size data.img"
                ));
                self.try_on(host, "systemctl start repld@pbx");
            }
            Step::Rot(host) => {
                let last = VOLUME_BYTES / 4096 - 1;
                self.machine(host).must(&format!(
                    "echo rot | dd of={DATA}/pbx/data.img bs=4096 seek={last} conv=notrunc,fsync"
                ));
                self.try_on(host, "timeout 10 replctl verify");
            }
            Step::SwapAddresses(host) if self.init(host).is_on() => self.swap_addresses(host),
            Step::Fence(host) => {
                let other = self.consoles().into_iter().find(|other| *other != host);
                self.try_on(other.unwrap_or(host), &format!("repl-fence fence {host}"));
            }
            Step::Drop(node) => self.try_on_primary(&format!("replctl drop {node} --timeout 5"))?,
            Step::Disconnect(host, peer) => {
                self.try_on(host, &format!("replctl disconnect {peer}"));
            }
            Step::Invalidate(host) => {
                self.try_on(host, "echo pbx | replctl invalidate --timeout 1");
            }
            Step::Demote => self.try_on_primary("replctl demote --force")?,
            Step::SuspendIo => self.try_on_primary("replctl suspend-io --timeout 5")?,
            Step::MoveTo(host) => self.move_to(host)?,
            Step::RestartInPlace(host) => self.try_on(host, "replctl restart"),
            Step::Maintenance(host) => self.try_on(host, "replctl maintenance on"),
            Step::StopService(host) => self.try_on(host, "replctl service stop --timeout 10"),
            Step::UndoFails(host) => self.inject(Fault::NoUndoDir(host)),
            Step::InterruptRewind => self.interrupt_rewind()?,
            Step::KillPhones => self.kill_phones()?,
            Step::BreakFileSystem(host) => self.machine(host).must(mounts::BREAK),
            Step::WebFails(host) => self.inject(Fault::BrokenWeb(host)),
            Step::LoseCarrier(host) => self.inject(Fault::NoCarrier(host)),
            Step::LoseNetwork(host, lost) => self.inject(Fault::NoNetwork(host, lost)),
            Step::EditFile(host) => self.inject(Fault::OtherFile(host)),
            Step::RemoveNotify(host) => {
                self.inject(Fault::NoNotify(host));
                self.edit_config(host, |text| text.replace(alerts::SECTION, ""));
                self.try_on(host, "replctl adjust");
                // The end of an open alert can no longer be sent.
                alerts::note_start(self.machine(host));
            }
            Step::RemoveFromWitness => self.try_on(
                self.witness(),
                "repl-witness remove $(repl-witness list | grep -o 'pbx-[0-9a-f]\\{16\\}' | head -n 1)",
            ),
            Step::ForceAndReturn {
                forced,
                is_cable_out,
                is_witness_off,
            } => self.force_and_return(forced, is_cable_out, is_witness_off)?,
            Step::Become(node, membership) => self.give_membership(node, membership)?,
            Step::CopyWitness(host) => self.copy_witness(host),
            Step::RestoreWitness => self.restore_witness()?,
            Step::TestRestore => self.test_restore()?,
            Step::ReplaceWithOldConfig(host) => self.replace_with_old_config(host)?,
            Step::ShutDown(_)
            | Step::Freeze(_)
            | Step::NewDisks(_) | Step::BlankDisks(_)
            | Step::NewStore(_)
            | Step::SwapAddresses(_) => trace("  left out: that machine does not run"),
        }
        Ok(())
    }

    /// Begins with a healthy cluster. The loss must be reported, and cost no protection.
    fn lose_path(&mut self, fault: PathFault) -> Outcome {
        let shows =
            |site: &Self, host, text| verdict::screen(site.machine(host), "").contains(text);
        if !wait_for(BOUND, || !shows(self, fault.from, "not tested yet")) {
            return Err("the paths are never tested".to_owned());
        }
        let (writer, before) = (
            self.await_writes("with both paths")?,
            verdict::read(self, fault.from)?,
        );
        self.inject(Fault::Path(fault));
        for host in self.layout.hosts().iter().copied() {
            let is_right = |now: verdict::Verdict| {
                now.health == Health::Degraded
                    && now.may_fail == before.may_fail
                    && now.may_stop == before.may_stop
            };
            if !wait_for(BOUND, || {
                shows(self, host, "[path-lost]") && verdict::read(self, host).is_ok_and(is_right)
            }) {
                return Err(format!(
                    "{host} does not report only a lost path: {}",
                    verdict::read(self, host)?.text
                ));
            }
        }
        match self.await_writes("on one path")? {
            host if host == writer => Ok(()),
            host => Err(format!(
                "the loss of one path has moved the service to {host}"
            )),
        }
    }

    fn others(&self, node: Node) -> Vec<Node> {
        let nodes = self.layout.nodes().iter().copied();
        nodes.filter(|other| *other != node).collect()
    }

    fn try_on(&self, host: &str, line: &str) {
        if self.init(host).is_on() {
            self.type_in(host, line);
        }
    }

    /// Returns the node that serves, in the view of any host.
    fn primary(&self) -> Outcome<Option<Node>> {
        for host in self.consoles() {
            if let Some(node) = verdict::read(self, host)?.serves {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    fn try_on_primary(&self, line: &str) -> Outcome {
        if let Some(primary) = self.primary()? {
            self.try_on(primary, line);
        }
        Ok(())
    }

    fn stop(&self, node: Node, unit: Unit) {
        self.try_on(node, &format!("systemctl stop {}", unit.name()));
    }

    pub(crate) fn shut_down(&mut self, node: Node) {
        self.init(node).stop_all();
        self.inject(Fault::Off(node));
    }

    fn move_to(&self, host: Node) -> Outcome {
        if self.has_failover {
            self.try_on(host, &format!("replctl move {host}"));
        } else {
            self.try_on_primary("replctl demote --force")?;
            self.try_on(host, "replctl promote --timeout 5");
        }
        Ok(())
    }

    /// Crashes the unit that calls need. In a healthy cluster, its restart must be notified.
    fn kill_phones(&self) -> Outcome {
        let Some(host) = self.primary()? else {
            return Ok(());
        };
        let is_healthy = verdict::read(self, host)?.health == Health::Ok;
        let before = alerts::count(self, host, "restarted");
        self.init(host).signal(Unit::Phones, Signal::SIGKILL);
        if is_healthy {
            alerts::expect_outage(self, host, "restarted", before)?;
        }
        Ok(())
    }

    /// Makes all writes of a node's daemon fail. A witness writes seldom, so it gets time to notice.
    fn fail_disk(&mut self, node: Node) -> Outcome {
        self.inject(Fault::BadDisk(node));
        let start = Instant::now();
        while self.layout.witness() == Some(node) && start.elapsed() < DISK_NOTICE {
            let Some(host) = self.consoles().first().copied() else {
                break;
            };
            if !verdict::read(self, host)?.has_healthy(node) {
                break;
            }
            std::thread::sleep(Duration::from_secs(2));
        }
        Ok(())
    }

    /// Starts a rewind that dies at its first write to a file, when it has locked the volume.
    fn interrupt_rewind(&self) -> Outcome {
        self.try_on_primary("replctl mark earlier --timeout 10")?;
        if self.has_failover {
            self.try_on_primary("replctl service stop --timeout 10")?;
        }
        // The rewind names the loss of the writes after the mark.
        self.try_on_primary(
            "prlimit --fsize=0 --core=0 replctl rewind --to earlier --yes --timeout 20",
        )?;
        self.ledger.give_up();
        Ok(())
    }

    fn data_of(&self, node: Node) -> &'static str {
        match self.init(node).daemon() {
            Unit::Witness => WITNESS_DATA,
            _ => DATA,
        }
    }

    /// Gives a machine empty disks. It is on afterwards, but runs no unit.
    fn empty_disks(&self, node: Node) {
        self.power_off(node);
        let data = self.data_of(node);
        self.machine(node).must(&format!("rm -rf {data}/*"));
        self.power_on(node);
    }

    /// Gives a node empty disks, and sets it up as far as its own machine is concerned.
    fn replace_disks(&self, node: Node) -> Outcome {
        self.empty_disks(node);
        if self.data_of(node) == DATA {
            self.demand(node, "replctl create")?;
        }
        self.init(node).start_enabled();
        Ok(())
    }

    fn edit_config(&self, node: Node, edit: impl Fn(String) -> String) {
        let path = self.machine(node).path(CONFIG);
        let text = fs::read_to_string(&path).expect("a config");
        fs::write(path, edit(text)).expect("a config");
    }

    /// Swaps the addresses of the other two nodes in one host's file. Standing connections hide
    /// that, so they are reset.
    fn swap_addresses(&mut self, host: Node) {
        self.inject(Fault::WrongConfig(host));
        let others = self.others(host);
        let [one, other] = [0, 1].map(|index| &self.machine(others[index]).address);
        self.edit_config(host, |text| {
            let text = text.replace(one, "@").replace(other, one);
            text.replace('@', other)
        });
        // A reload accepts that only from an `adjust --all` that is about to move both nodes.
        let hosts = others.join(",");
        self.try_on(
            host,
            &format!("REPLICATOR_ADJUST_HOSTS={hosts} replctl adjust"),
        );
        self.try_on(host, "ss -K -t state established > /dev/null");
    }

    /// The Primary has the newest data and seems dead, so another host is forced. Then the old
    /// Primary starts again, perhaps before the cable to the forced host is back.
    fn force_and_return(&mut self, forced: Node, is_cut: bool, is_witness_off: bool) -> Outcome {
        if self.await_writes("before the forced promotion")? == forced {
            trace("  left out: the service has moved to that host");
            return Ok(());
        }
        self.shut_down(forced);
        let old = match self.layout.kind {
            Kind::TwoAlone => self.others(forced)[0],
            _ => self.await_writes(&format!("without {forced}"))?,
        };
        self.inject(Fault::Off(old));
        for third in self.others(forced) {
            if third != old && (self.layout.witness().is_none() || is_witness_off) {
                self.inject(Fault::KeptOff(third));
            }
        }
        self.repair(&Fault::Off(forced));
        // The witness hears the old Primary until their connection has timed out.
        std::thread::sleep(NOTICE);
        self.ledger.give_up();
        self.has_forked = true;
        self.demand(forced, "echo pbx | replctl promote --force")?;
        self.await_writes("after the forced promotion")?;
        if is_cut {
            self.inject(Fault::Cut(old, forced));
        }
        self.repair(&Fault::Off(old));
        std::thread::sleep(NOTICE);
        Ok(())
    }

    /// A provider moves the witness by copying its directory. Only `host` gets to the new machine.
    fn copy_witness(&mut self, host: Node) {
        let witness = self.init(self.witness()).clone();
        let new = self.add_machine(
            WITNESS_COPY,
            self.witness(),
            witness.machine.address.clone(),
        );
        witness.stop_all();
        copy(&witness.machine, &new.machine, WITNESS_DATA);
        self.inject(Fault::WitnessCopy(host));
        witness.start_enabled();
        new.start_enabled();
        // P4 holds only if the hosts have been connected while they saw two witnesses.
        std::thread::sleep(NOTICE);
    }

    /// The witness's directory is restored from a backup that lacks its latest vote.
    fn restore_witness(&mut self) -> Outcome {
        let (witness, data) = (self.init(self.witness()), self.data_of(self.witness()));
        witness.freeze();
        witness.machine.must(&format!("cp -a {data} /run/backup"));
        witness.thaw();
        let primary = self.await_writes("before the restore")?;
        self.move_to(self.others(primary)[0])?;
        witness.stop_all();
        let restore = format!("rm -rf {data}/* && cp -a /run/backup/. {data}");
        witness.machine.must(&restore);
        witness.start_enabled();
        // P4 holds only if a host that knows the forgotten vote has met the witness.
        std::thread::sleep(NOTICE);
        Ok(())
    }

    /// Images of both hosts are started in a lab, and promote each other. Then the lab gets a way
    /// out, to the real witness.
    fn test_restore(&mut self) -> Outcome {
        let hosts = self.layout.hosts();
        let lab = [0, 1]
            .map(|index| self.add_machine(LAB[index], hosts[index], format!("10.77.0.1{index}")));
        hosts.iter().for_each(|host| self.init(host).freeze());
        for (host, image) in hosts.iter().zip(&lab) {
            for dir in ["/etc/replicator", DATA] {
                copy(self.machine(host), &image.machine, dir);
            }
        }
        hosts.iter().for_each(|host| self.init(host).thaw());
        let end = |index: usize| (&lab[index].machine, &*self.machine(hosts[index]).address);
        Machine::wire([end(0), end(1)]);
        on_router("ip route add blackhole 10.77.0.0/24");
        for image in &lab {
            image.start(Unit::Repld);
        }
        for name in [LAB[0], LAB[1], LAB[0]] {
            self.type_in(name, "replctl promote --timeout 10 && replctl demote");
        }
        self.type_in(LAB[1], "replctl promote --timeout 10");
        self.inject(Fault::Lab);
        std::thread::sleep(2 * NOTICE);
        Ok(())
    }

    /// A volume is added. Then a host is replaced, from the notes of the first installation.
    fn replace_with_old_config(&mut self, host: Node) -> Outcome {
        let old = fs::read_to_string(self.machine(host).path(CONFIG)).expect("a config");
        let primary = self.await_writes("before the new volume")?;
        let mut nodes = self.consoles();
        nodes.sort_by_key(|node| *node == primary);
        for node in nodes {
            self.edit_config(node, |text| {
                text + "\n[[volume]]\nname = \"recordings\"\nsize = \"4MiB\"\n"
            });
            self.demand(node, "replctl adjust")?;
        }
        verdict::await_health(self, Health::Ok)?;
        self.inject(Fault::WrongConfig(host));
        self.edit_config(host, |_| old.clone());
        self.replace_disks(host)
    }
}
