//! The machines of one state, with a cluster that is installed as the guides say.

use std::fs;
use std::path::{Path, PathBuf};

use integration::{BOUND, programs};
use tools::demo::Finished;

use crate::faults::Fault;
use crate::init::{Init, Unit};
use crate::ledger::{Ledger, VOLUME_BYTES};
use crate::machine::{self, Machine, on_router};
use crate::plan::{Kind, Layout, Node, Plan};
use crate::{Outcome, alerts, declared, mounts, trace, verdict, wait_for};

pub(crate) const CONFIG: &str = "/etc/replicator/pbx.toml";
pub(crate) const UNDO_DIR: &str = "/var/lib/replicator/undo";
pub(crate) const LEASE_MS: u64 = 1500;
/// The exit code of `ssh` if it does not reach the machine.
pub(crate) const NO_SSH: i32 = 255;
/// How many lines of each log a failure prints.
const LOG_LINES: usize = 40;

pub(crate) struct Site {
    pub(crate) layout: Layout,
    pub(crate) has_failover: bool,
    pub(crate) ledger: Ledger,
    /// The injected faults that are not repaired yet, the oldest first.
    pub(crate) faults: Vec<Fault>,
    /// Whether the operator has told a node to go on without the others.
    pub(crate) has_forked: bool,
    has_paths: bool,
    /// The witness, if it has only the second network.
    far_witness: Option<Node>,
    has_undo: bool,
    is_declared: bool,
    pub(crate) has_mount: bool,
    has_networks: bool,
    dir: PathBuf,
    machines: Vec<Init>,
}

impl Site {
    pub(crate) fn new(dir: &Path, plan: &Plan) -> Self {
        let mut site = Self {
            layout: plan.layout,
            has_failover: plan.has_failover,
            ledger: Ledger::default(),
            faults: Vec::new(),
            has_forked: false,
            has_paths: plan.has_paths(),
            far_witness: plan.layout.witness().filter(|_| plan.has_direct_cable()),
            has_undo: plan.has_undo(),
            is_declared: plan.is_declared(),
            has_mount: plan.has_mount(),
            has_networks: plan.has_networks(),
            dir: machine::prepare(dir),
            machines: Vec::new(),
        };
        if site.is_declared {
            declared::hide_control_groups();
        }
        for (index, node) in plan.layout.nodes().iter().enumerate() {
            let address = format!("10.77.0.{}", index + 1);
            site.add_machine(node, node, address).machine.route();
        }
        for host in plan.layout.hosts() {
            site.ledger.watch(site.machine(host));
        }
        for node in plan.layout.nodes() {
            if site.has_paths {
                site.machine(node).add_spare_address();
            }
            site.machine(node).install_script("ssh", &site.ssh());
        }
        if let Some(witness) = site.far_witness {
            on_router(&format!(
                "ip rule add pref 6 iif {witness} to 10.77.0.0/25 blackhole"
            ));
        }
        site
    }

    /// Adds a machine that has the programs and the host name of `node`.
    pub(crate) fn add_machine(&mut self, name: Node, node: Node, address: String) -> Init {
        let machine = Machine::new(&self.dir, name, node, address);
        let this = std::env::current_exe().expect("a test knows its program");
        machine.install("systemctl", &this);
        machine.install_script("journalctl", "tail /run/log");
        machine.install_script("notify", alerts::SCRIPT);
        let (names, mut units) = if self.layout.with_repld().contains(&node) {
            (&["repld", "replctl", "repl-fence"][..], vec![Unit::Repld])
        } else {
            (&["repl-witness"][..], vec![Unit::Witness])
        };
        for name in names {
            machine.install(name, &programs().repld.with_file_name(name));
        }
        if self.layout.hosts().contains(&node) {
            machine.install("service", &this);
            if self.is_declared {
                declared::equip(&machine);
                units.extend([Unit::Phones, Unit::Web]);
            }
            if self.has_networks {
                declared::equip_networks(&machine);
            }
            units.push(match self.has_failover {
                true => Unit::Failover,
                false => Unit::Service,
            });
        }
        let init = Init::new(machine, units);
        init.power_on();
        self.machines.push(init.clone());
        init
    }

    /// Returns the stand-in for `ssh`. It reaches every machine that is on, whatever links are cut.
    /// It ignores the options, and refuses one that `replctl` is not known to pass.
    fn ssh(&self) -> String {
        let mut script = "while :; do case $1 in
                -T | -o?*) shift ;;
                -S) shift 2 ;;
                -Oexit) exit ;;
                --) shift; break ;;
                -*) echo \"ssh: no option $1\" >&2; exit 1 ;;
                *) break ;;
            esac; done
            case ${1#root@} in\n"
            .to_owned();
        for Init { machine, .. } in &self.machines {
            let (name, address, enter) = (machine.name, &machine.address, machine.enter());
            script += &format!(
                "{name} | {address}) shift; exec {enter} sh -c \
                 \"[ -e /run/on ] || exit {NO_SSH}; $*\" ;;\n"
            );
        }
        script + "esac; echo \"ssh: no host $1\" >&2; exit 1"
    }

    fn config(&self) -> String {
        let mut text = "resource = \"pbx\"\n".to_owned();
        for node in self.layout.nodes() {
            let is_far = self.far_witness == Some(node);
            let address = match is_far {
                true => self.machine(node).spare_address(),
                false => self.machine(node).address.clone(),
            };
            text += &format!("\n[[node]]\nname = \"{node}\"\naddress = \"{address}:7789\"\n");
            if self.has_paths && !is_far {
                let spare = self.machine(node).spare_address();
                text += &format!("spare_addresses = [\"{spare}:7789\"]\n");
            }
            if self.layout.witness() == Some(node) {
                text += "role = \"witness\"\n";
            } else if self.has_undo {
                text += &format!("undo_size = \"32MiB\"\nundo_dir = \"{UNDO_DIR}\"\n");
            }
            text += match self.layout.with_repld().contains(node) {
                true => {
                    "data_dir = \"/var/lib/replicator/pbx\"\nrun_dir = \"/run/replicator/pbx\"\n"
                }
                false => "daemon = \"repl-witness\"\n",
            };
        }
        text += alerts::SECTION;
        text += crate::outputs::SECTION;
        if self.has_networks {
            text += &declared::section_with_networks();
        } else if self.is_declared {
            text += declared::SECTION;
        } else if self.has_mount {
            text += mounts::SECTION;
        } else if self.has_failover {
            text += "\n[failover]\ncommand = \"/run/bin/service\"\n";
        }
        text + &format!(
            "\n[journal]\nsize = \"16MiB\"\n\n[policy]\nmemory = \"64MiB\"\n\
             lease_ms = {LEASE_MS}\ndrop_after_ms = {LEASE_MS}\ndisk_timeout_ms = 30000\n\n\
             [[volume]]\nname = \"data\"\nsize = {VOLUME_BYTES}\n"
        )
    }

    /// Installs the cluster, and returns when its service runs on `primary`.
    pub(crate) fn install(&self, primary: Node) -> Outcome {
        let first = self.machine(primary);
        fs::write(first.path(CONFIG), self.config()).expect("a config");
        self.demand(primary, "replctl certs new")?;
        for node in self.layout.with_repld() {
            if *node != primary {
                copy(first, self.machine(node), "/etc/replicator");
            }
            self.demand(node, "replctl create")?;
        }
        for init in &self.machines {
            init.start(init.daemon());
        }
        if self.layout.kind == Kind::ReplWitness {
            self.demand(
                primary,
                &format!(
                    "replctl certs witness | ssh {} repl-witness add",
                    self.witness()
                ),
            )?;
        }
        self.demand(primary, "replctl promote")?;
        if self.is_declared {
            self.demand(primary, declared::FORMAT)?;
        }
        for init in &self.machines {
            init.start_enabled();
        }
        self.await_writes("after the installation").map(drop)
    }

    pub(crate) fn witness(&self) -> Node {
        self.layout.witness().expect("a layout with a witness")
    }

    pub(crate) fn init(&self, name: &str) -> &Init {
        let init = self.machines.iter().find(|init| init.machine.name == name);
        init.unwrap_or_else(|| panic!("no machine is called {name}"))
    }

    pub(crate) fn machine(&self, name: &str) -> &Machine {
        &self.init(name).machine
    }

    /// Returns the nodes on which an operator can run `replctl` now.
    pub(crate) fn consoles(&self) -> Vec<Node> {
        let nodes = self.layout.with_repld().iter().copied();
        nodes.filter(|node| self.init(node).is_on()).collect()
    }

    /// Runs a command as the operator, and traces it.
    pub(crate) fn type_in(&self, host: &str, line: &str) -> Finished {
        let init = self.init(host);
        // Without `auto-failover` the service is the operator's, who stops it before a command
        // and starts it afterwards. Otherwise its connection would block every `demote`.
        let is_by_hand = init.runs(Unit::Service);
        if is_by_hand {
            init.stop(Unit::Service);
        }
        trace(format!("{host}# {line}"));
        let done = init.machine.run(line);
        if done.code != 0 {
            trace(format!("  exit {}: {}", done.code, done.message()));
        }
        if is_by_hand {
            init.start(Unit::Service);
        }
        done
    }

    /// Runs a command that the product has to accept.
    pub(crate) fn demand(&self, host: &str, line: &str) -> Outcome {
        match self.type_in(host, line) {
            done if done.code == 0 => Ok(()),
            done => Err(format!("`{line}` fails on {host}: {}", done.message())),
        }
    }

    /// Waits for a new acknowledged write, and returns its host.
    pub(crate) fn await_writes(&self, when: &str) -> Outcome<Node> {
        let mark = self.ledger.mark();
        wait_for(BOUND, || self.ledger.writer_since(mark).is_some());
        self.ledger.check()?;
        let writer = self.ledger.writer_since(mark);
        writer.ok_or_else(|| format!("the service does not run {when}"))
    }

    /// Cuts a machine's power. Its peers get no more packets from it, not even a reset.
    pub(crate) fn power_off(&self, name: &str) {
        on_router(&format!("ip rule add pref 1 iif {name} blackhole"));
        self.init(name).power_off();
    }

    /// Undoes [`Self::power_off`], but starts no unit.
    pub(crate) fn power_on(&self, name: &str) {
        self.init(name).power_on();
        on_router(&format!("ip rule del pref 1 iif {name} blackhole"));
    }

    pub(crate) fn boot(&self, name: &str) {
        self.power_on(name);
        self.init(name).start_enabled();
    }

    pub(crate) fn print_screens_and_logs(&self) {
        println!("--- faults that are not repaired: {:?}", self.faults);
        for host in self.consoles() {
            let screen = verdict::screen(self.machine(host), "");
            println!("--- {host}# replctl status --all\n{screen}");
        }
        for Init { machine, .. } in &self.machines {
            let log = fs::read_to_string(machine.path("/run/log")).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            println!("--- the end of the log of {}\n{end}", machine.name);
        }
    }
}

/// Loop devices would outlive the namespaces.
impl Drop for Site {
    fn drop(&mut self) {
        if self.is_declared || self.has_mount {
            self.machines.iter().for_each(Init::power_off);
        }
    }
}

/// Copies the contents of one of a machine's own directories to another machine.
pub(crate) fn copy(from: &Machine, to: &Machine, dir: &str) {
    let (from, to) = (from.path(dir), to.path(dir));
    on_router(&format!("cp -a '{}/.' '{}'", from.display(), to.display()));
}
