//! Machines in namespaces, and the router between them.
//!
//! A machine has its own name, network, `/run`, and the product's directories in `/etc` and
//! `/var/lib`. So a printed command runs exactly as it is printed.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tools::demo::{Finished, finish};

/// The limit for one command. The product's own time-outs are shorter.
const COMMAND_BOUND: Duration = Duration::from_secs(120);
const PATH: &str = "/run/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const OWN_DIRECTORIES: &str =
    "/etc/replicator /etc/systemd/system /var/lib/replicator /var/lib/repl-witness /run";

/// Adds the mount points without changing the real machine, and makes this namespace a router.
/// `$1` is a scratch directory.
const PREPARE: &str = r#"
    mount -t tmpfs none "$1"
    for dir in /etc /var/lib; do
        mkdir -p "$1/upper$dir" "$1/work$dir"
        mount -t overlay none -o "lowerdir=$dir,upperdir=$1/upper$dir,workdir=$1/work$dir" $dir
    done
    mkdir -p /etc/replicator /etc/systemd/system /var/lib/replicator /var/lib/repl-witness
    cd /proc/sys/net/ipv4
    echo 1 > ip_forward; echo 0 > conf/all/rp_filter; echo 0 > conf/default/rp_filter
    ip link set lo up
    ip address add 10.77.0.254/32 dev lo
"#;

/// Returns an `unshare` command for one state. All its processes end with the first one, and
/// with the calling thread.
pub(crate) fn unshare() -> Command {
    let is_root = nix::unistd::geteuid().is_root();
    // The clusters have time-outs, so they get the processor first where that is allowed.
    let mut command = Command::new("nice");
    command.args(["-n", if is_root { "-10" } else { "0" }]);
    command.args(["setpriv", "--pdeathsig", "KILL", "unshare"]);
    if !is_root {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["--net", "--mount", "--pid", "--kill-child", "--mount-proc"]);
    command.arg("--").stdin(Stdio::null());
    command
}

/// Returns the missing requirement if the test cannot run here.
pub(crate) fn missing() -> Option<&'static str> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let script = format!(
        "{PREPARE} ip link add type veth; ip rule add to 10.77.0.1 blackhole
        ss -V; nsenter -V; prlimit -V"
    );
    let mut command = unshare();
    let output = command.args(["sh", "-ec", &script, "sh"]).arg(dir.path());
    let works = output.output().is_ok_and(|output| output.status.success());
    (!works).then_some("needs namespaces, overlayfs, iproute2 and util-linux")
}

/// Prepares the namespaces of [`unshare`]. Returns the directory for the machines' files.
pub(crate) fn prepare(dir: &Path) -> PathBuf {
    assert_eq!(std::process::id(), 1, "not in namespaces of its own");
    let memory = dir.join("m");
    fs::create_dir(&memory).expect("a mount point");
    on_router(&format!("set -- '{}'{PREPARE}", memory.display()));
    // In memory, the states do not wait for each other's syncs. That needs Linux 6.6.
    match tools::demo::probe_direct_io(&memory) {
        Ok(()) => memory,
        Err(_) => dir.to_owned(),
    }
}

/// Runs a script of the test itself, outside the machines.
pub(crate) fn on_router(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output();
    let output = output.expect("sh starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}: {errors}");
}

#[derive(Clone)]
pub(crate) struct Machine {
    /// The name in the trace, and of the router's interface to this machine.
    pub(crate) name: &'static str,
    pub(crate) address: String,
    root: PathBuf,
    /// The process that keeps the namespaces.
    holder: u32,
}

impl Machine {
    /// Creates a machine with a cable to the router, which does not route to it yet.
    pub(crate) fn new(dir: &Path, name: &'static str, hostname: &str, address: String) -> Self {
        let root = dir.join(name);
        let script = format!(
            r#"for dir in {OWN_DIRECTORIES}; do mkdir -p "$1$dir"; mount --bind "$1$dir" $dir; done
            mkdir /run/bin; hostname {hostname}; echo; exec sleep infinity"#
        );
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "--uts", "sh", "-ec", &script, "sh"]);
        #[expect(clippy::zombie_processes, reason = "it ends with the namespace")]
        let mut holder = (command.arg(&root).stdout(Stdio::piped()).spawn()).expect("unshare");
        let mut ready = BufReader::new(holder.stdout.take().expect("piped")).lines();
        assert!(ready.next().is_some(), "no namespaces for {name}");
        let holder = holder.id();
        on_router(&format!(
            "ip link add name {name} up type veth peer name eth0 netns {holder}
            nsenter -t {holder} -n sh -ec 'ip link set lo up; ip link set eth0 up
                ip address add {address}/32 dev eth0
                ip route add default via 10.77.0.254 dev eth0 onlink'"
        ));
        Self {
            name,
            address,
            root,
            holder,
        }
    }

    /// Routes the machine's address to it.
    pub(crate) fn route(&self) {
        on_router(&format!("ip route add {} dev {}", self.address, self.name));
    }

    /// Returns the machine's address in the second network.
    pub(crate) fn spare_address(&self) -> String {
        self.address.replace("10.77.", "10.78.")
    }

    /// Gives the machine that address, and routes it.
    pub(crate) fn add_spare_address(&self) {
        let spare = self.spare_address();
        self.must(&format!(
            "ip address add {spare}/32 dev eth0 && \
             ip route add 10.78.0.0/24 via 10.77.0.254 dev eth0 onlink src {spare}"
        ));
        on_router(&format!("ip route add {spare} dev {}", self.name));
    }

    /// Connects two machines by a cable of their own, with these addresses at its ends.
    pub(crate) fn wire(ends: [(&Self, &str); 2]) {
        let [one, other] = ends.map(|(machine, _)| machine.holder);
        on_router(&format!(
            "ip link add name eth1 netns {one} type veth peer name eth1 netns {other}"
        ));
        for (index, (machine, address)) in ends.iter().enumerate() {
            let peer = ends[1 - index].1;
            machine.must(&format!(
                "ip address add {address} peer {peer} dev eth1 && ip link set eth1 up"
            ));
        }
    }

    /// Returns the test's path to a file in one of the machine's own directories.
    pub(crate) fn path(&self, inside: &str) -> PathBuf {
        self.root.join(inside.trim_start_matches('/'))
    }

    pub(crate) fn install(&self, name: &str, program: &Path) {
        let program = fs::canonicalize(program).expect("the program is built");
        symlink(program, self.path("/run/bin").join(name)).expect("a link");
    }

    pub(crate) fn install_script(&self, name: &str, script: &str) {
        let path = self.path("/run/bin").join(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("a script");
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("a mode");
    }

    /// Returns the words that run the rest of a command line on this machine.
    pub(crate) fn enter(&self) -> String {
        format!("nsenter -t {} -n -m -u", self.holder)
    }

    /// Returns a command that runs a shell line on this machine.
    pub(crate) fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("env");
        command.args(self.enter().split(' '));
        command.args(["sh", "-c", line]).stdin(Stdio::null());
        command.env_clear().env("PATH", PATH).env("NO_COLOR", "1");
        command
    }

    pub(crate) fn run(&self, line: &str) -> Finished {
        let never = AtomicBool::new(false);
        finish(&mut self.shell(line), COMMAND_BOUND, &never).expect("nsenter starts")
    }

    /// Runs a line of the test itself, which cannot fail because of the product.
    pub(crate) fn must(&self, line: &str) {
        let done = self.run(line);
        assert!(done.code == 0, "{}# {line}: {}", self.name, done.message());
    }

    /// Signals the machine's processes that `which` selects by their directory in `/proc`. That
    /// lists only the processes of this state.
    pub(crate) fn signal(&self, signal: Signal, which: impl Fn(&Path) -> bool) {
        let namespace = |dir: &Path| fs::read_link(dir.join("ns/uts")).ok();
        let own = namespace(&Path::new("/proc").join(self.holder.to_string()));
        for entry in fs::read_dir("/proc").expect("/proc").flatten() {
            if let Ok(pid) = entry.file_name().to_string_lossy().parse::<u32>()
                && pid != self.holder
                && namespace(&entry.path()) == own
                && which(&entry.path())
            {
                // The process may have ended meanwhile.
                let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
            }
        }
    }
}
