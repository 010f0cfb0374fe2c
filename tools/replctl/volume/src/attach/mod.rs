//! `replctl attach` and `detach`: present a volume's NBD export as a block device.
//!
//! There are two methods. The kernel's NBD client provides `/dev/nbdN` ([`kernel`]). Without that
//! client, nbdfuse provides a file, a loop device uses the file, and the requested path links to
//! the loop device ([`fuse`]). Each method can also remove a partly attached device, even after the
//! server has stopped.
//!
//! A writable device has its volume's write lease ([`lease`]). A kernel device with a lease also
//! has a [`holder`], which reconnects it when its server has been lost. A device of the stock
//! `nbd-client` gets both by [`adoption`].
//!
//! Each attached device has a record under `/run` ([`state`]), so `detach` needs neither the config
//! nor the server. The resource agent `ocf:replicator:nbd` consists of these two verbs and
//! `attach --check`.

mod adoption;
pub mod agent;
mod attachment;
mod block;
mod choice;
mod detach;
mod devices;
mod existing;
pub mod flush;
mod fuse;
mod growth;
pub mod helper;
mod holder;
mod kernel;
mod last_users;
mod lease;
pub mod leftovers;
mod lock;
mod name;
mod nbd_device;
mod netlink;
mod others;
pub mod point;
mod probe;
mod programs;
mod queue;
mod sectors;
mod server;
mod state;

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use repl_base::Failure;
use repl_base::nodes::on_disk;
use repl_base::procedure::rollback::Rollback;
use repl_base::system::host::host_name;
use repl_base::system::owner::Owner;
use repl_base::system::paths::real;
use repl_base::system::programs::{CHANGE, finish, missing};
use repl_base::ui::help::seconds;
use repl_cluster::admin::client::{as_it_runs, status_of};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::bounded;
use repl_cluster::node::migration::Progress;

use block::{bytes, is_usable, user};
use detach::remove_device;
use existing::{check_attached, force_detached_message, lost_server_message};
use lease::Terms;
use lock::Lock;
use sectors::Sectors;
use state::State;

pub use adoption::adopt_devices;
pub use choice::{device_for, fail, lease_number, reconnects, uses_fuse, why_fuse, works};
pub use detach::{DetachArgs, detach};
pub(crate) use devices::mounts_of;
pub use devices::{
    Attached, attached, devices, fail_waiting, holder_obstacles, in_use, replace_holders,
    with_plain, without_lease,
};
pub use growth::{check_growable, follow_resize};
pub use holder::{HoldArgs, hold};
pub use last_users::await_last_users;
pub use probe::reader::read_device;

const BLOCK_BYTES_DEFAULT: u32 = 4096;
/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Attaches a volume's export as a block device; answers when the device is usable
#[derive(Debug, Args)]
pub struct AttachArgs {
    /// Name of the volume
    pub volume: String,
    /// /dev/nbdN (or nbdN), or for nbdfuse the path of the link to create
    device: PathBuf,
    /// Attach the volume as it was then: 10:15, "2026-03-01 10:15:30", "10m ago", latest, the name
    /// of a mark, or a record such as 3.1207
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true,
          conflicts_with_all = ["take_over", "local", "socket"])]
    pub at: Option<String>,
    /// The NBD client to use
    #[arg(long, value_enum, default_value_t = Method::Auto)]
    client: Method,
    /// Block size of the device [default: 4096, or 512 if the contents need that, or the sector size
    /// of a disk that this host has moved from DRBD]
    #[arg(long, value_name = "BYTES", value_parser = block_size)]
    block_size: Option<u32>,
    /// Attach read-only
    #[arg(long)]
    pub read_only: bool,
    /// Take the volume from another host or client that writes to it; their writes fail
    #[arg(long, conflicts_with = "read_only")]
    take_over: bool,
    /// Reconnect only to this host's repld, and never follow the Primary to another host
    #[arg(long)]
    local: bool,
    /// Use this NBD socket instead of the one in the config file
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Give up after this many seconds
    #[arg(long, value_name = "SECS", default_value_t = 10, value_parser = seconds(0))]
    timeout: u64,
    /// Only check: exit 0 if the volume is attached there, 1 if not
    #[arg(long)]
    pub check: bool,
}

impl AttachArgs {
    /// Returns the arguments of `replctl attach --timeout SECS VOLUME DEVICE`.
    fn plain(volume: &str, device: &Path, timeout: u64) -> Self {
        Self {
            volume: volume.to_owned(),
            device: device.to_owned(),
            at: None,
            client: Method::Auto,
            block_size: None,
            read_only: false,
            take_over: false,
            local: false,
            socket: None,
            timeout,
            check: false,
        }
    }

    fn sectors(&self, former_bytes: Option<u32>) -> Sectors {
        let preferred = Sectors::Preferred(former_bytes.unwrap_or(BLOCK_BYTES_DEFAULT));
        self.block_size.map_or(preferred, Sectors::Given)
    }

    /// Returns the device's full path, and the client that provides it.
    fn device_and_method(&self) -> Result<(PathBuf, Method), Failure> {
        let device = absolute(&self.device)?;
        let method = self.client.of(&device);
        if method == Method::Kernel && !kernel::is_nbd(&device) {
            return Err(usage!(
                "{} is not a kernel NBD device: use a name such as /dev/nbd0, or --client fuse",
                device.display()
            ));
        }
        Ok((device, method))
    }
}

/// The NBD client that provides the block device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Method {
    /// The kernel's client if DEVICE is /dev/nbdN, otherwise nbdfuse
    Auto,
    /// The kernel's client
    Kernel,
    /// nbdfuse and a loop device
    Fuse,
}

impl Method {
    /// Resolves `Auto` from the name of the device.
    fn of(self, device: &Path) -> Self {
        let is_nbd = kernel::is_nbd(device);
        match self {
            Self::Auto if is_nbd => Self::Kernel,
            Self::Auto => Self::Fuse,
            other => other,
        }
    }

    /// Returns whether the device is attached with this method.
    fn is_attached(self, state: &State) -> bool {
        match self {
            Self::Kernel => kernel::is_attached(state.device()),
            _ => fuse::is_attached(state),
        }
    }
}

/// The outcome of a successful detach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Detached {
    /// The device is gone, and can be attached again.
    Completely,
    /// The device still has users, which get I/O errors. The kernel keeps it until they close it.
    StillInUse,
}

fn block_size(text: &str) -> Result<u32, String> {
    match text {
        "512" => Ok(512),
        "4096" => Ok(4096),
        _ => Err("the block size must be 512 or 4096".to_owned()),
    }
}

/// The requested attachment: a volume, its server's socket, and the device.
struct AttachRequest<'a> {
    volume: &'a str,
    socket: &'a Path,
    device: &'a Path,
    sectors: Sectors,
    read_only: bool,
}

impl AttachRequest<'_> {
    /// Returns a name that identifies the volume on this host, whichever device is requested.
    fn lock_name(&self) -> PathBuf {
        let socket = real(self.socket);
        PathBuf::from(format!("{}:{}", socket.display(), self.volume))
    }
}

/// Refuses unless this host has the programs and the kernel module for `device`, and the device is
/// not attached.
pub fn check_free(device: &Path) -> Result<(), Failure> {
    let method = Method::Auto.of(device);
    programs::require(method, device)?;
    if method.is_attached(&State::of(device)) {
        let text = format!("{} is already attached", device.display());
        return Err(Failure::Failed(text));
    }
    Ok(())
}

/// Runs `replctl attach`. Retries until the time-out, and cleans up after each failed attempt.
pub fn attach(config: &Path, node: Option<String>, args: &AttachArgs) -> Result<(), Failure> {
    let (device, method) = args.device_and_method()?;
    let (socket, terms, former_bytes, name) = match &args.socket {
        Some(socket) => (socket.clone(), Terms::new(args, None), None, None),
        None => {
            let (config, node) = load(config, node, &args.volume)?;
            let terms = Terms::new(args, Some((&config, &node)));
            let former_bytes = former_sector_bytes(&node, &args.volume);
            let name = name::of(&config, &args.volume).filter(|_| !args.read_only);
            (as_it_runs(&node).nbd_socket(), terms, former_bytes, name)
        }
    };
    let request = AttachRequest {
        volume: &args.volume,
        socket: &socket,
        device: &device,
        sectors: args.sectors(former_bytes),
        read_only: args.read_only,
    };
    let state = State::of(&device);
    let mut deadline = Instant::now() + Duration::from_secs(args.timeout);
    if args.check {
        if method.is_attached(&state) {
            check_attached(&state, &request, true, deadline)?;
            agent::mark(&state);
            return Ok(());
        }
        bail!("{} is not attached", device.display());
    }
    // A forgotten point must not block a failover.
    if args.take_over || Owner::of_this_process().is_some() {
        leftovers::evict_point(&state);
    }
    if !method.is_attached(&state) {
        programs::require(method, &device)?;
    }
    let mut cause = None;
    loop {
        let refusal = {
            // A concurrent command could remove this attempt's device, or attach the volume twice.
            let Some(_device) = Lock::take(&device, deadline) else {
                return Err(busy(&device.display().to_string()));
            };
            let Some(_volume) = Lock::take(&request.lock_name(), deadline) else {
                return Err(busy(request.volume));
            };
            if method.is_attached(&state) {
                check_attached(&state, &request, false, deadline)?;
                args.block_size
                    .inspect(|bytes| warn_of_other_block_size(&device, *bytes));
                agent::mark(&state);
                return leftovers::mark(&state, request.socket);
            }
            if method == Method::Fuse && fuse::is_foreign(&device) {
                bail!(
                    "{} exists and is not a link to a loop device: choose another name",
                    device.display()
                );
            }
            // nbdfuse has exited, but its loop device is still in use.
            if fuse::live_loop_device(&state).is_some()
                && let Some(user) = user(&device)
            {
                return Err(Failure::Failed(if state.is_force_detached() {
                    force_detached_message(&device, Some(user))
                } else {
                    lost_server_message(&device)
                }));
            }
            // Remove the remains of an earlier attempt, or of a device that lost its server.
            remove_device(&state, state.method(), false)?;
            let clients = server::clients(request.socket, request.volume);
            if let Some(other) = others::find(&request, clients) {
                bail!(
                    "{} is already attached on this host, as {other}",
                    request.volume
                );
            }
            let mut rollback = Rollback::default();
            rollback.track_missing_parents(&device);
            let Err(failure) = create_device(&state, &request, method, &terms, &mut deadline)
            else {
                rollback.commit();
                name.inspect(|name| name::give(name, &device));
                if is_bare(&args.device) && !kernel::is_nbd(&device) {
                    eprintln!("replctl: the device is the link {}", device.display());
                }
                return Ok(());
            };
            // An attempt that the deadline cut short would hide the cause of the earlier ones.
            if cause.is_none() || Instant::now() < deadline {
                cause = Some(failure);
            }
            // udev may have the new loop device open, which must not keep nbdfuse running.
            remove_device(&state, method, method == Method::Fuse)?;
            // nbd-client and nbdfuse omit or garble the server's error message.
            server::refusal(&request)
        };
        if Instant::now() + PAUSE >= deadline {
            return Err(refusal.or(cause).expect("an attempt has failed"));
        }
        sleep(PAUSE);
    }
}

/// Returns the refusal for a device or volume whose lock another command holds.
fn busy(what: &str) -> Failure {
    failed!("another replctl is attaching or detaching {what}: try again")
}

/// Makes one attempt: records the device, takes the write lease, and connects the device.
fn create_device(
    state: &State,
    request: &AttachRequest<'_>,
    method: Method,
    terms: &Terms,
    deadline: &mut Instant,
) -> Result<(), Failure> {
    state.record(request)?;
    agent::mark(state);
    leftovers::mark(state, request.socket)?;
    let lease = lease::take(state, request, terms, deadline)?;
    let export = lease.as_ref().map(|lease| lease.export.as_str());
    // The lease keeps other writers from changing the contents.
    let block_bytes = Sectors::bytes(request, *deadline)?;
    lease::record_block_size(state, block_bytes)?;
    match method {
        Method::Kernel => kernel::attach(state, request, export, block_bytes, *deadline)?,
        _ => fuse::attach(state, request, export, block_bytes, *deadline)?,
    }
    state.record_time()
}

/// Warns if a device was attached before with another block size than the requested one.
fn warn_of_other_block_size(device: &Path, requested_bytes: u32) {
    let file = nbd_device::attribute(&real(device), "queue/logical_block_size");
    let text = bounded::text(file).unwrap_or_default();
    if let Ok(bytes) = text.trim().parse::<u32>()
        && bytes != requested_bytes
    {
        let shown = device.display();
        eprintln!(
            "replctl: warning: {shown} keeps its block size of {bytes}: to change it, run replctl \
             detach {shown} first"
        );
    }
}

/// Returns the config and this host's node, after checking that the node has the volume.
pub fn load(config: &Path, node: Option<String>, volume: &str) -> Result<(Config, Node), Failure> {
    let name = node.map_or_else(host_name, Ok)?;
    let config =
        repl_base::nodes::in_use::load(config, &name, repl_base::nodes::in_use::Renamed::Refuse)?;
    let (_, node): (_, &Node) = config.node(&name)?;
    if node.role == NodeRole::Witness {
        return Err(usage!("{name} is a witness: it has no volumes"));
    }
    let volumes = on_disk::volumes(&config, node);
    // `repld` can serve a new volume a moment before its superblock lists it.
    let is_served = || status_of(node).is_ok_and(|s| s.volumes.iter().any(|v| v.name == volume));
    if volumes.find(volume).is_none() && !is_served() {
        let known: Vec<_> = volumes.iter().map(|(_, v)| v.name.to_string()).collect();
        return Err(usage!(
            "there is no volume {volume:?}; the volumes are {}",
            known.join(", ")
        ));
    }
    let node = node.clone();
    Ok((config, node))
}

/// Returns whether the path has no directory part.
fn is_bare(device: &Path) -> bool {
    device.parent() == Some(Path::new(""))
}

/// Returns the full path of a device. `nbd0` means `/dev/nbd0`, as it does for nbd-client, unless a
/// link of that name is attached in the current directory.
fn absolute(device: &Path) -> Result<PathBuf, Failure> {
    let here = std::path::absolute(device);
    let in_dev = Path::new("/dev").join(device);
    let is_attached_here = here.as_ref().is_ok_and(|here| State::of(here).exists());
    if is_bare(device) && kernel::is_nbd(&in_dev) && !is_attached_here {
        return Ok(in_dev);
    }
    here.map_err(|error| usage!("{} is not a valid device path: {error}", device.display()))
}

/// Runs a program and returns its stdout. On failure, the error contains the program's output.
fn run(program: &str, args: &[&OsStr]) -> Result<String, Failure> {
    run_within(CHANGE, program, args)
}

fn run_within(limit: Duration, program: &str, args: &[&OsStr]) -> Result<String, Failure> {
    let output =
        finish(Command::new(program).args(args), limit).map_err(|error| match error.kind() {
            ErrorKind::NotFound => Failure::Failed(missing(program)),
            _ => failed!("cannot run {program}: {error}"),
        })?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    let printed = [text(&output.stdout), text(&output.stderr)].concat();
    Err(failed!("{program} failed ({}): {printed}", output.status))
}

/// Returns the sector size that a volume had under DRBD, if this host has moved it from there.
pub fn former_sector_bytes(node: &Node, volume: &str) -> Option<u32> {
    Progress::load(node)
        .ok()??
        .sector_bytes
        .get(volume)
        .copied()
}

#[cfg(test)]
mod tests;
