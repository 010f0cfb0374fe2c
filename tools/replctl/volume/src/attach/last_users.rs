//! Keeps a disk that was mounted by hand in service during a shutdown, until its last user has ended.
//!
//! systemd tries each unmount once, and a unit that is not ordered after the mount makes that fail.
//! `replicator-unmount.service` runs this, and stops before `repld` and the holders do.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_base::Failure;
use repl_base::system::host::host_name;
use repl_base::system::paths::{entries_in, real};
use repl_base::system::programs::{ask, finish};
use repl_base::system::{descriptors, processes, systemd};
use repl_cluster::config::{Config, DEFAULT_FILE};
use repl_cluster::host::{bounded, mount_table};
use repl_cluster::node::attached::used_devices;

use super::holder::shutdown::{PATIENCE, Stall};
use super::{DetachArgs, block, lease, nbd_device};

const UNIT: &str = "replicator-unmount.service";
const PAUSE: Duration = Duration::from_millis(250);
/// The pause while other units stop, which can take minutes. Each look starts `systemctl`.
const SLOW_PAUSE: Duration = Duration::from_secs(1);
/// The time between the signals to a user that no unit stops, and after the last of them.
const GRACE: Duration = Duration::from_secs(10);
/// How long one attempt to unmount is awaited. It goes on while it writes the cache out.
const UNMOUNT_WAIT: Duration = Duration::from_secs(1);

/// Returns when no such device is in use, or none of its users can be ended.
pub fn await_last_users() -> Result<(), Failure> {
    if !systemd::is_shutting_down() {
        return Ok(());
    }
    let me = host_name()?;
    let files = entries_in(Path::new(DEFAULT_FILE).with_file_name("")).map(|file| file.path());
    let configs = files.filter(|file| file.extension().is_some_and(|kind| kind == "toml"));
    let own = |file: PathBuf| {
        let config = Config::load(&file).ok()?;
        let node = config.node(&me).ok()?.1.clone();
        (!lease::is_managed(&config, &node)).then_some(node)
    };
    let nodes = Vec::from_iter(configs.filter_map(own));
    let used = || {
        let devices = nodes.iter().flat_map(used_devices);
        Vec::from_iter(devices.map(|device| device.path().to_owned()))
    };
    let mut left = Vec::from_iter(used().into_iter().map(Device::new));
    while !left.is_empty() {
        let (is_last, used) = (is_only_job(), used());
        left.retain_mut(|device| used.contains(&device.path) && device.advance(is_last));
        sleep(if is_last { PAUSE } else { SLOW_PAUSE });
    }
    Ok(())
}

/// Whether the shutdown waits only for this unit. The other users then stop after the disk, or never.
fn is_only_job() -> bool {
    let jobs = ask("systemctl", &["list-jobs", "--no-legend", "--full"]).unwrap_or_default();
    let mut running = jobs
        .lines()
        .filter(|job| job.trim_end().ends_with(" running"));
    running.all(|job| job.contains(UNIT))
}

struct Device {
    path: PathBuf,
    stall: Stall,
    /// Since when nothing else has stopped, and the device has done no I/O.
    idle_since: Option<Instant>,
    /// The last signal to its users.
    sent: Option<Signal>,
    stat: String,
}

impl Device {
    fn new(path: PathBuf) -> Self {
        Self {
            path,
            stall: Stall::new(Instant::now()),
            idle_since: None,
            sent: None,
            stat: String::new(),
        }
    }

    /// Takes the next step. Returns whether the device is worth a further wait.
    fn advance(&mut self, is_last: bool) -> bool {
        let (now, shown) = (Instant::now(), self.path.display());
        let stat = bounded::text(nbd_device::attribute(&real(&self.path), "stat"));
        let stat = stat.unwrap_or_default();
        if self.stall.length(true, &stat, now) >= PATIENCE {
            eprintln!("replctl: warning: {shown} does not answer, so its unwritten data is lost");
            let _ = super::detach(&DetachArgs {
                device: self.path.clone(),
                force: true,
                timeout: 5,
            });
            return false;
        }
        if !is_last {
            self.idle_since = None;
            return true;
        }
        for mount in block::mounts(&self.path).iter().rev() {
            let mut umount = Command::new("umount");
            let umount = umount.args(["--internal-only", "--no-canonicalize", "--recursive"]);
            let _ = finish(umount.arg(&mount.point), UNMOUNT_WAIT);
        }
        let users = users(&self.path);
        // Without a user, I/O is the unmount's.
        if std::mem::replace(&mut self.stat, stat) != self.stat && users.is_empty() {
            self.idle_since = None;
        }
        let waited = now - *self.idle_since.get_or_insert(now);
        let signal = match self.sent {
            None if !users.is_empty() && waited >= 2 * PAUSE => Signal::SIGTERM,
            Some(Signal::SIGTERM) if waited >= GRACE => Signal::SIGKILL,
            // LVM, LUKS and swap keep a device until the end of the shutdown.
            _ if waited >= GRACE || users.is_empty() && waited >= 4 * PAUSE => {
                let _ = finish(&mut Command::new("sync"), GRACE);
                return false;
            }
            _ => return true,
        };
        for pid in users {
            let name = processes::name(pid).unwrap_or_default();
            eprintln!(
                "replctl: warning: sending {signal} to {name} ({pid}), which still uses {shown}"
            );
            let _ = kill(Pid::from_raw(pid), signal);
        }
        (self.sent, self.idle_since) = (Some(signal), Some(now));
        true
    }
}

/// Returns the processes that have the device open, or a file or their directory on it.
fn users(device: &Path) -> Vec<i32> {
    let source = real(device);
    let uses = |pid: &i32| {
        let table = mount_table::parse(&processes::read(pid, "mountinfo").unwrap_or_default());
        let points = Vec::from_iter(table.iter().filter(|mount| mount.source == source));
        let link = |name| std::fs::read_link(processes::dir(pid).join(name)).ok();
        let open = descriptors::paths(*pid).unwrap_or_default();
        let mut paths = open
            .into_iter()
            .chain(["cwd", "exe"].into_iter().filter_map(link));
        paths.any(|path| points.iter().any(|mount| path.starts_with(&mount.point)))
            || block::has_open(&processes::dir(pid), device)
    };
    let own = [1, std::process::id().cast_signed()];
    Vec::from_iter(
        processes::all()
            .filter(|pid| !own.contains(pid))
            .filter(uses),
    )
}
