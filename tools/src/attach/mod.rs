//! `replctl attach` and `detach`: present a volume's NBD export as a block device.
//!
//! There are two methods. The kernel's NBD client provides `/dev/nbdN` ([`kernel`]). Without that
//! client, nbdfuse provides a file, a loop device uses the file, and the requested path links to
//! the loop device ([`fuse`]). Each method can also remove a partly attached device, even after the
//! server has stopped.
//!
//! Each attached device has a record under `/run` ([`state`]), so `detach` needs neither the config
//! nor the server. The resource agent `ocf:replicator:nbd` consists of these two verbs and
//! `attach --check`.

mod fuse;
mod kernel;
mod lock;
mod others;
mod probe;
mod programs;
mod server;
mod state;

use std::fs::File;
use std::io::{ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use nbd_server::admin::client::{as_it_runs, status_of};
use nbd_server::config::{Node, NodeRole};
use nbd_server::lossy;
use nbd_server::mounts::unescape;
use nix::fcntl::OFlag;
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::cli::host_name;
use crate::on_disk;
use crate::rollback::Rollback;
use lock::Lock;
use server::Link;
use state::State;

/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Attaches a volume's export as a block device; answers when the device is usable
#[derive(Debug, Args)]
pub(crate) struct AttachArgs {
    /// Name of the volume
    volume: String,
    /// /dev/nbdN (or nbdN), or for nbdfuse the path of the link to create
    device: PathBuf,
    /// The NBD client to use
    #[arg(long, value_enum, default_value_t = Method::Auto)]
    client: Method,
    /// Block size of the device; use 512 for a file system that was made on 512-byte sectors
    #[arg(long, value_name = "BYTES", default_value_t = 4096, value_parser = block_size)]
    block_size: u32,
    /// Attach read-only
    #[arg(long)]
    read_only: bool,
    /// Use this NBD socket instead of the one in the config file
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Give up after this many seconds
    #[arg(long, value_name = "SECS", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(0..=86_400))]
    timeout: u64,
    /// Only check: exit 0 if the volume is attached there, 1 if not
    #[arg(long)]
    check: bool,
}

/// Takes a device that was attached away
#[derive(Debug, Args)]
pub(crate) struct DetachArgs {
    /// The device to detach
    device: PathBuf,
    /// Detach even while mounted; data that is not yet written is lost
    #[arg(long)]
    force: bool,
    /// Give up after this many seconds
    #[arg(long, value_name = "SECS", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(0..=86_400))]
    timeout: u64,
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
    block_size: u32,
    read_only: bool,
}

impl AttachRequest<'_> {
    /// Returns a name that identifies the volume on this host, whichever device is requested.
    fn lock_name(&self) -> PathBuf {
        let socket = std::fs::canonicalize(self.socket).unwrap_or_else(|_| self.socket.to_owned());
        PathBuf::from(format!("{}:{}", socket.display(), self.volume))
    }
}

/// Runs `replctl attach`. Retries until the time-out, and cleans up after each failed attempt.
pub(crate) fn attach(
    config: &Path,
    node: Option<String>,
    args: &AttachArgs,
) -> Result<(), Failure> {
    let device = absolute(&args.device)?;
    let method = args.client.of(&device);
    if method == Method::Kernel && !kernel::is_nbd(&device) {
        return Err(Failure::Usage(format!(
            "{} is not a kernel NBD device: use a name such as /dev/nbd0, or --client fuse",
            device.display()
        )));
    }
    let socket = match &args.socket {
        Some(socket) => socket.clone(),
        None => socket_of(config, node, &args.volume)?,
    };
    let request = AttachRequest {
        volume: &args.volume,
        socket: &socket,
        device: &device,
        block_size: args.block_size,
        read_only: args.read_only,
    };
    let state = State::of(&device);
    if args.check {
        if method.is_attached(&state) {
            return check_attached(&state, &request, true);
        }
        return Err(Failure::Failed(format!(
            "{} is not attached",
            device.display()
        )));
    }
    if !method.is_attached(&state) {
        programs::require(method, &device)?;
    }
    let deadline = Instant::now() + Duration::from_secs(args.timeout);
    let mut cause = None;
    loop {
        let refusal = {
            let busy = |what: &str| {
                Failure::Failed(format!(
                    "another replctl is attaching or detaching {what}: try again"
                ))
            };
            // A concurrent command could remove this attempt's device, or attach the volume twice.
            let Some(_device) = Lock::take(&device, deadline) else {
                return Err(busy(&device.display().to_string()));
            };
            let Some(_volume) = Lock::take(&request.lock_name(), deadline) else {
                return Err(busy(request.volume));
            };
            if method.is_attached(&state) {
                return check_attached(&state, &request, false);
            }
            if method == Method::Fuse && fuse::is_foreign(&device) {
                return Err(Failure::Failed(format!(
                    "{} exists and is not a link to a loop device: choose another name",
                    device.display()
                )));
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
            let clients = server::clients(&request);
            if let Some(other) = others::find(&request, clients) {
                return Err(Failure::Failed(format!(
                    "{} is already attached on this host, as {other}",
                    request.volume
                )));
            }
            let mut rollback = Rollback::default();
            rollback.track_missing_parents(&device);
            let tried = state.record(&request).and_then(|()| match method {
                Method::Kernel => kernel::attach(&state, &request, deadline),
                _ => fuse::attach(&state, &request, deadline),
            });
            let Err(failure) = tried.and_then(|()| state.record_time()) else {
                rollback.commit();
                warn_of_other_clients(&request, clients);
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

/// Warns if other clients, such as a backup being restored, may write to the volume.
fn warn_of_other_clients(request: &AttachRequest<'_>, clients: Option<u32>) {
    if clients > Some(0) {
        eprintln!(
            "replctl: other clients are connected to {}: their writes would damage a file system \
             mounted from {}; detach the volume before you restore a backup",
            request.volume,
            request.device.display()
        );
    }
}

/// Returns the message for a device that was detached by force but is still in use.
fn force_detached_message(device: &Path, user: Option<String>) -> String {
    format!(
        "{} was detached by force, but is still held by {}: stop or unmount that first",
        device.display(),
        user.unwrap_or_else(|| "a process that has it open".to_owned())
    )
}

/// Returns the message for a device that has lost its server.
fn lost_server_message(device: &Path) -> String {
    let shown = device.display();
    format!(
        "{shown} is attached, but its server has stopped or restarted, so reads fail. Stop or \
         unmount what uses it, run replctl detach {shown}, and attach it again"
    )
}

/// Checks that an attached device matches the request and is still connected.
///
/// `check_only` is `--check`. It also accepts a device that `replctl` did not attach, and a server
/// that fails reads for all clients.
fn check_attached(
    state: &State,
    request: &AttachRequest<'_>,
    check_only: bool,
) -> Result<(), Failure> {
    let device = request.device;
    let shown = device.display();
    let served = kernel::server(device);
    let why = match state.recorded() {
        Some(_) if state.is_force_detached() => force_detached_message(device, user(device)),
        Some(what) if !state.is_of(request) => format!(
            "{shown} is attached to something else, {}: run replctl detach {shown} first",
            what.trim().replace('\n', " at ")
        ),
        None if served.is_some() => format!(
            "{shown} is already attached by {}: choose another device",
            served.unwrap_or_default()
        ),
        None if !check_only => format!(
            "{shown} is already attached, but not by replctl: use it as it is, or run replctl \
             detach {shown} first"
        ),
        _ if request.read_only && !is_read_only(device) => {
            format!("{shown} is already attached read-write: run replctl detach {shown} first")
        }
        _ => match server::link(state, request) {
            Link::Lost => lost_server_message(device),
            Link::Errors if !check_only => format!(
                "{shown} is attached, but reads from {} fail for all clients: see replctl status",
                request.volume
            ),
            _ => return Ok(()),
        },
    };
    Err(Failure::Failed(why))
}

/// Runs `replctl detach`. Succeeds if nothing is attached.
pub(crate) fn detach(args: &DetachArgs) -> Result<(), Failure> {
    let device = absolute(&args.device)?;
    let state = State::of(&device);
    let method = state.method();
    let timeout = Duration::from_secs(args.timeout);
    let deadline = Instant::now() + timeout;
    if method == Method::Kernel
        && state.recorded().is_none()
        && let Some(server) = kernel::server(&device)
    {
        let text = format!(
            "{} is served by {server} and was not attached by replctl, so it stays attached",
            device.display()
        );
        if !args.force {
            return Err(Failure::Failed(text));
        }
        eprintln!("replctl: {text}");
        return Ok(());
    }
    // A slow `attach` must not block the detach, so continue without the lock after a while.
    let _lock = Lock::take(&device, Instant::now() + timeout / 2);
    if !state.exists() && !method.is_attached(&state) {
        let attached: Vec<_> = State::all().filter(State::is_attached).collect();
        eprintln!("replctl: {}", not_attached(&device, &attached));
        return Ok(());
    }
    loop {
        let used = if args.force {
            None
        } else {
            recorded_device_user(&state)
        };
        let tried = match used {
            Some(user) => Err(Failure::Failed(format!(
                "{} is in use by {user}: stop or unmount that first",
                device.display()
            ))),
            None => remove_device(&state, method, args.force),
        };
        let Err(failure) = tried else { return Ok(()) };
        if Instant::now() + PAUSE >= deadline {
            return Err(failure);
        }
        sleep(PAUSE);
    }
}

/// Returns the warning for a `detach` with nothing to do, which may be due to a typing mistake.
fn not_attached(device: &Path, attached: &[State]) -> String {
    let names = attached.iter().map(|s| s.device().display().to_string());
    let others = match names.collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => names,
        names => format!("; attached on this host: {names}"),
    };
    let device = device.display();
    format!("warning: {device} is not attached, so nothing was detached{others}")
}

/// Removes a fully or partly attached device and its record. With `force`, also if it is in use.
fn remove_device(state: &State, method: Method, force: bool) -> Result<(), Failure> {
    let detached = match method {
        Method::Kernel => kernel::detach(state.device(), force)?,
        _ => fuse::detach(state, force)?,
    };
    if detached == Detached::StillInUse {
        return state.record_forced_detach();
    }
    state.remove();
    Ok(())
}

/// Returns the NBD socket of the node's `repld`, after checking that the node has the volume.
fn socket_of(config: &Path, node: Option<String>, volume: &str) -> Result<PathBuf, Failure> {
    let name = node.map_or_else(host_name, Ok)?;
    let config = crate::in_use::load(config, &name, crate::in_use::Renamed::Refuse)?;
    let (_, node): (_, &Node) = config.node(&name)?;
    if node.role == NodeRole::Witness {
        return Err(Failure::Usage(format!(
            "{name} is a witness: it has no volumes"
        )));
    }
    let volumes = on_disk::volumes(&config, node);
    // `repld` can serve a new volume a moment before its superblock lists it.
    let is_served = || status_of(node).is_ok_and(|s| s.volumes.iter().any(|v| v.name == volume));
    if volumes.find(volume).is_none() && !is_served() {
        let known: Vec<_> = volumes.iter().map(|(_, v)| v.name.to_string()).collect();
        return Err(Failure::Usage(format!(
            "there is no volume {volume:?}; the volumes are {}",
            known.join(", ")
        )));
    }
    Ok(as_it_runs(node).nbd_socket())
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
    here.map_err(|error| {
        Failure::Usage(format!(
            "{} is not a valid device path: {error}",
            device.display()
        ))
    })
}

/// A volume that is attached on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attached {
    /// The name of the volume.
    pub(crate) volume: String,
    /// The path of the device.
    pub(crate) device: String,
    /// The mount points of the file system on the device.
    pub(crate) mounted: Vec<String>,
}

/// Returns the volumes of a node that are attached on this host.
pub(crate) fn attached(node: &Node) -> Vec<Attached> {
    let socket = as_it_runs(node).nbd_socket();
    let attached = State::all().filter_map(|state| {
        let what = state.recorded()?;
        let (volume, server) = what.trim_end().split_once('\n')?;
        (Path::new(server) == socket && state.is_attached()).then(|| Attached {
            volume: volume.to_owned(),
            device: state.device().display().to_string(),
            mounted: mounted_at(state.device()),
        })
    });
    attached.collect()
}

/// Returns the mount points of the file system on a block device.
fn mounted_at(device: &Path) -> Vec<String> {
    let number = block(device).and_then(|block| std::fs::read_to_string(block.join("dev")).ok());
    let mounts = lossy::read("/proc/self/mountinfo").unwrap_or_default();
    let mount_point = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, _, dev, _, mount_point, ..]
            if number.as_ref().is_some_and(|number| dev == number.trim()) =>
        {
            Some(unescape(mount_point).display().to_string())
        }
        _ => None,
    };
    mounts.lines().filter_map(mount_point).collect()
}

/// Returns the sysfs directory of a block device.
fn block(device: &Path) -> Option<PathBuf> {
    let target = std::fs::canonicalize(device).ok()?;
    Some(Path::new("/sys/class/block").join(target.file_name()?))
}

fn is_read_only(device: &Path) -> bool {
    let ro = block(device).and_then(|block| std::fs::read_to_string(block.join("ro")).ok());
    ro.is_some_and(|ro| ro.trim() != "0")
}

/// Describes a user of a block device, such as a mount. Does no I/O on the device, which may hang.
fn user(device: &Path) -> Option<String> {
    if let Some(mount_point) = mounted_at(device).first() {
        return Some(format!("the file system at {mount_point}"));
    }
    let block = block(device)?;
    let mut holders = std::fs::read_dir(block.join("holders")).ok()?;
    if let Some(holder) = holders.find_map(Result::ok) {
        return Some(holder.file_name().to_string_lossy().into_owned());
    }
    // An exclusive open fails if the kernel has claimed the device for a user that is not visible
    // here.
    let exclusive = OFlag::O_EXCL | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let opened = File::options()
        .read(true)
        .custom_flags(exclusive.bits())
        .open(device);
    let is_taken = |error: std::io::Error| error.kind() == ErrorKind::ResourceBusy;
    let taken = "a mount in a container, a mounted partition, swap, LVM, RAID or a file system of several disks";
    opened.is_err_and(is_taken).then(|| taken.to_owned())
}

/// Describes a user of the recorded device. Ignores a loop device whose number was reused.
fn recorded_device_user(state: &State) -> Option<String> {
    if state.loop_device().exists() && fuse::live_loop_device(state).is_none() {
        return None;
    }
    user(state.device())
}

/// Returns the size of a block device without opening it, or 0 if the size is unknown.
fn bytes(device: &Path) -> u64 {
    const SECTOR_BYTES: u64 = 512;
    let sectors = || {
        let target = std::fs::canonicalize(device).ok()?;
        let size = Path::new("/sys/class/block")
            .join(target.file_name()?)
            .join("size");
        std::fs::read_to_string(size)
            .ok()?
            .trim()
            .parse::<u64>()
            .ok()
    };
    sectors().unwrap_or(0) * SECTOR_BYTES
}

/// Runs a program and returns its stdout. On failure, the error contains the program's output.
fn run(program: &str, args: &[&std::ffi::OsStr]) -> Result<String, Failure> {
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| match error.kind() {
            ErrorKind::NotFound => Failure::Failed(programs::missing(program)),
            _ => Failure::Failed(format!("cannot run {program}: {error}")),
        })?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    let printed = [text(&output.stdout), text(&output.stderr)].concat();
    Err(Failure::Failed(format!(
        "{program} failed ({}): {printed}",
        output.status
    )))
}

/// Returns whether the device can be opened and has a size.
fn is_usable(device: &Path) -> bool {
    let end = File::open(device).and_then(|mut file| file.seek(SeekFrom::End(0)));
    end.is_ok_and(|bytes| bytes > 0)
}

#[cfg(test)]
mod tests;
