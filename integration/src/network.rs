//! Hosts in separate network namespaces, connected by a bridge whose links can be cut. A cut link
//! drops packets silently, like a broken switch.
//!
//! The test must run in a private network namespace, with the right to create more.
//! [`Network::rerun_in_namespaces`] reruns a test in such a namespace, as root or in a user
//! namespace.

use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tools::cluster::Host;

use crate::{BOUND, PROGRAMS_DIR, programs};

/// The environment variable that is set when this process runs in private namespaces.
const PRIVATE: &str = "REPLICATOR_OWN_NETWORK";

/// A set of hosts and the bridge between them.
#[derive(Debug)]
pub struct Network {
    holders: Vec<Child>,
}

impl Network {
    /// Returns the missing requirement if this machine cannot provide such a network.
    #[must_use]
    pub fn missing() -> Option<String> {
        if Self::is_private() {
            return None;
        }
        for (program, option) in [
            ("ip", "-V"),
            ("nft", "-v"),
            ("unshare", "-V"),
            ("nsenter", "-V"),
        ] {
            if !succeeds(Command::new(program).arg(option)) {
                return Some(format!("needs {program}"));
            }
        }
        let script = "ip link add br0 type bridge && nft add table bridge probe";
        let works = succeeds(unshare(true).args(["sh", "-c", script]));
        (!works).then(|| "needs network namespaces with bridges and nftables".to_owned())
    }

    /// Returns the missing requirement if a test cannot mount a small tmpfs in a private namespace.
    #[must_use]
    pub fn missing_for_mounts() -> Option<String> {
        if Self::is_private() {
            return None;
        }
        let script = "mount -t tmpfs none /mnt && \
                      dd if=/dev/zero of=/mnt/probe bs=4096 count=1 oflag=direct";
        let works = succeeds(unshare(false).args(["sh", "-c", script]));
        (!works).then(|| "needs mount namespaces, and O_DIRECT on tmpfs (Linux 6.6)".to_owned())
    }

    /// Returns whether this process was started by [`Self::rerun_in_namespaces`].
    #[must_use]
    pub fn is_private() -> bool {
        std::env::var_os(PRIVATE).is_some()
    }

    /// Reruns one test of this program in a private mount namespace, and with `network` also in a
    /// private network namespace. Returns whether the test passed.
    ///
    /// # Panics
    /// If `unshare` cannot be started.
    #[must_use]
    pub fn rerun_in_namespaces(network: bool, test: &str) -> bool {
        let programs = programs().repld.parent().expect("in a directory");
        let this = std::env::current_exe().expect("a test knows its program");
        let status = unshare(network)
            .arg(this)
            .args(["--exact", test])
            .env(PRIVATE, "1")
            .env(PROGRAMS_DIR, programs)
            .stdin(Stdio::null())
            .status();
        status.expect("unshare starts").success()
    }

    /// Creates a network of `hosts` hosts.
    ///
    /// # Panics
    /// If the network cannot be set up.
    #[must_use]
    pub fn new(hosts: usize) -> Self {
        assert!(Self::is_private(), "not in the machine's own network");
        run(&["ip", "link", "set", "lo", "up"]);
        run(&["ip", "link", "add", "switch", "type", "bridge"]);
        run(&["ip", "link", "set", "switch", "up"]);
        run(&[
            "nft",
            "add table bridge links; \
             add set bridge links cut { type ipv4_addr . ipv4_addr; }; \
             add chain bridge links forward { type filter hook forward priority 0; }; \
             add rule bridge links forward ip saddr . ip daddr @cut drop",
        ]);
        let mut network = Self {
            holders: Vec::new(),
        };
        for host in 0..hosts {
            network.add(host);
        }
        network
    }

    fn add(&mut self, host: usize) {
        let mut command = Command::new("unshare");
        command.args(["--net", "sleep", "1000000"]);
        let holder = command.stdin(Stdio::null()).spawn();
        let pid = {
            self.holders.push(holder.expect("unshare starts"));
            self.holders[host].id()
        };
        let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        let start = Instant::now();
        while namespace(&pid.to_string()) == namespace("self") {
            assert!(start.elapsed() < BOUND, "no namespace for host {host}");
            std::thread::sleep(Duration::from_millis(2));
        }
        let (port, pid) = (format!("port{host}"), pid.to_string());
        run(&[
            "ip", "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &pid,
        ]);
        run(&["ip", "link", "set", &port, "master", "switch", "up"]);
        let address = format!("{}/24", address(host));
        for command in [
            &["ip", "link", "set", "lo", "up"][..],
            &["ip", "address", "add", &address, "dev", "eth0"],
            &["ip", "link", "set", "eth0", "up"],
        ] {
            let mut whole: Vec<String> = enter(&pid);
            whole.extend(command.iter().map(ToString::to_string));
            run(&whole.iter().map(String::as_str).collect::<Vec<_>>());
        }
    }

    /// Sets the MTU of all hosts. The bridge still drops packets above 1500 bytes.
    ///
    /// # Panics
    /// If `ip` fails.
    pub fn set_mtu(&self, bytes: u32) {
        for holder in &self.holders {
            let mut command = enter(&holder.id().to_string());
            // Segmentation offload is turned off, so that the bridge sees the packets of a real
            // wire.
            let set = format!("ip link set eth0 mtu {bytes} gso_max_segs 1");
            command.extend(set.split(' ').map(str::to_owned));
            run(&command.iter().map(String::as_str).collect::<Vec<_>>());
        }
    }

    /// Returns the hosts, for a cluster's spec.
    #[must_use]
    pub fn hosts(&self) -> Vec<Host> {
        let hosts = self.holders.iter().enumerate();
        hosts
            .map(|(host, holder)| Host {
                address: address(host),
                enter: enter(&holder.id().to_string()),
            })
            .collect()
    }

    /// Drops all packets from `from` to `to`.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        let pair = format!("{{ {} . {} }}", address(from), address(to));
        run(&["nft", "add", "element", "bridge", "links", "cut", &pair]);
    }

    /// Drops all packets between two hosts, in both directions.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn cut(&self, left: usize, right: usize) {
        self.cut_one_way(left, right);
        self.cut_one_way(right, left);
    }

    /// Cuts a host off from all others.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn isolate(&self, host: usize) {
        for other in (0..self.holders.len()).filter(|other| *other != host) {
            self.cut(host, other);
        }
    }

    /// Restores all links.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn heal(&self) {
        run(&["nft", "flush", "set", "bridge", "links", "cut"]);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            // A namespace is destroyed when its last process exits.
            let _ = holder.kill();
            let _ = holder.wait();
        }
    }
}

fn address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(host + 1).expect("few hosts"))
}

fn enter(pid: &str) -> Vec<String> {
    vec!["nsenter".into(), format!("--net=/proc/{pid}/ns/net")]
}

/// Returns an `unshare` command. Append the program to run in the new namespaces.
fn unshare(network: bool) -> Command {
    let mut command = Command::new("unshare");
    if !nix::unistd::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    if network {
        command.arg("--net");
    }
    command.args(["--mount", "--"]);
    command
}

fn succeeds(command: &mut Command) -> bool {
    let command = command.stdin(Stdio::null()).stdout(Stdio::null());
    let status = command.stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

fn run(command: &[&str]) {
    let status = Command::new(command[0]).args(&command[1..]).status();
    let status = status.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(status.success(), "{command:?}: {status}");
}
