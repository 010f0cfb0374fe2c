//! `replctl attach` and `detach`: a volume's export as a block device, for a file system on top.
//!
//! There are two ways to one. The kernel's client makes `/dev/nbdN` of an export. Where the kernel has none, nbdfuse makes a file of
//! it, a loop device is laid over that, and the device is a link to the loop device. Each way knows how to attach, how to tell whether
//! that holds, and how to take it away again, also half of it, and also when the server is gone. What was attached is kept in a
//! directory under `/run`, so that detaching needs no config, no server, and nobody who remembers.
//!
//! The resource agent `ocf:replicator:nbd` is these two verbs and `attach --check`.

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
use nbd_server::admin::client::as_it_runs;
use nbd_server::config::{Node, NodeRole};
use nbd_server::lossy;
use nbd_server::mounts::unescape;
use nix::fcntl::OFlag;
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::cli::host_name;
use crate::known;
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
    #[arg(long, value_enum, default_value_t = Way::Auto)]
    client: Way,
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

/// Who makes a device of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Way {
    /// The kernel's client if DEVICE is /dev/nbdN, otherwise nbdfuse
    Auto,
    /// The kernel's client
    Kernel,
    /// nbdfuse and a loop device
    Fuse,
}

impl Way {
    /// The way for a device.
    fn of(self, device: &Path) -> Self {
        let is_nbd = kernel::is_nbd(device);
        match self {
            Self::Auto if is_nbd => Self::Kernel,
            Self::Auto => Self::Fuse,
            other => other,
        }
    }

    /// Whether a device is attached so.
    fn holds(self, state: &State) -> bool {
        match self {
            Self::Kernel => kernel::holds(state.device()),
            _ => fuse::holds(state),
        }
    }
}

/// How far a device is gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Gone {
    /// It can be attached again.
    Wholly,
    /// Some still use it, and get errors; until they end the kernel keeps it.
    ButForUsers,
}

fn block_size(text: &str) -> Result<u32, String> {
    match text {
        "512" => Ok(512),
        "4096" => Ok(4096),
        _ => Err("the block size must be 512 or 4096".to_owned()),
    }
}

/// What is to be attached where.
struct Wanted<'a> {
    volume: &'a str,
    socket: &'a Path,
    device: &'a Path,
    block_size: u32,
    read_only: bool,
}

impl Wanted<'_> {
    /// A name for the volume, whatever its device is called.
    fn place(&self) -> PathBuf {
        let socket = std::fs::canonicalize(self.socket).unwrap_or_else(|_| self.socket.to_owned());
        PathBuf::from(format!("{}:{}", socket.display(), self.volume))
    }
}

/// `replctl attach`.
pub(crate) fn attach(
    config: &Path,
    node: Option<String>,
    args: &AttachArgs,
) -> Result<(), Failure> {
    let device = absolute(&args.device)?;
    let way = args.client.of(&device);
    if way == Way::Kernel && !kernel::is_nbd(&device) {
        return Err(Failure::Usage(format!(
            "{} is not a kernel NBD device: use a name such as /dev/nbd0, or --client fuse",
            device.display()
        )));
    }
    let socket = match &args.socket {
        Some(socket) => socket.clone(),
        None => socket_of(config, node, &args.volume)?,
    };
    let wanted = Wanted {
        volume: &args.volume,
        socket: &socket,
        device: &device,
        block_size: args.block_size,
        read_only: args.read_only,
    };
    let state = State::of(&device);
    if args.check {
        if way.holds(&state) {
            return judge(&state, &wanted, true);
        }
        return Err(Failure::Failed(format!(
            "{} is not attached",
            device.display()
        )));
    }
    if !way.holds(&state) {
        programs::require(way, &device)?;
    }
    let deadline = Instant::now() + Duration::from_secs(args.timeout);
    loop {
        let failure = {
            let busy = |what: &str| {
                Failure::Failed(format!(
                    "another replctl is attaching or detaching {what}: try again"
                ))
            };
            // Another attempt would take away what this one makes, or not see it.
            let Some(_device) = Lock::take(&device, deadline) else {
                return Err(busy(&device.display().to_string()));
            };
            let Some(_volume) = Lock::take(&wanted.place(), deadline) else {
                return Err(busy(wanted.volume));
            };
            if way.holds(&state) {
                return judge(&state, &wanted, false);
            }
            if way == Way::Fuse && fuse::is_foreign(&device) {
                return Err(Failure::Failed(format!(
                    "{} exists and is not a link to a loop device: choose another name",
                    device.display()
                )));
            }
            // nbdfuse is gone, and somebody still uses the loop device.
            if fuse::laid(&state).is_some()
                && let Some(user) = user(&device)
            {
                return Err(Failure::Failed(if state.is_taken_away() {
                    taken_away(&device, Some(user))
                } else {
                    lost(&device)
                }));
            }
            // What a former attempt, or a server that is gone, left behind.
            clear(&state, state.way(), false)?;
            let clients = server::clients(&wanted);
            if let Some(other) = others::find(&wanted, clients) {
                return Err(Failure::Failed(format!(
                    "{} is already attached on this host, as {other}",
                    wanted.volume
                )));
            }
            let tried = state.keep(&wanted).and_then(|()| match way {
                Way::Kernel => kernel::attach(&state, &wanted, deadline),
                _ => fuse::attach(&state, &wanted, deadline),
            });
            let Err(failure) = tried.and_then(|()| state.keep_time()) else {
                warn(&wanted, clients);
                if is_bare(&args.device) && !kernel::is_nbd(&device) {
                    eprintln!("replctl: the device is the link {}", device.display());
                }
                return Ok(());
            };
            clear(&state, way, false)?;
            // The programs that attach leave out what the server says, or garble it.
            server::refusal(&wanted).unwrap_or(failure)
        };
        if Instant::now() + PAUSE >= deadline {
            return Err(failure);
        }
        sleep(PAUSE);
    }
}

/// Says that somebody else may write to the volume, as who restores a backup does.
fn warn(wanted: &Wanted<'_>, clients: Option<u32>) {
    if clients > Some(0) {
        eprintln!(
            "replctl: other clients are connected to {}: their writes would damage a file system \
             mounted from {}; detach the volume before you restore a backup",
            wanted.volume,
            wanted.device.display()
        );
    }
}

/// What is said of a device that was detached by force.
fn taken_away(device: &Path, user: Option<String>) -> String {
    format!(
        "{} was detached by force, but is still held by {}: stop or unmount that first",
        device.display(),
        user.unwrap_or_else(|| "a process that has it open".to_owned())
    )
}

/// What is said of a device that has lost its server.
fn lost(device: &Path) -> String {
    let shown = device.display();
    format!(
        "{shown} is attached, but its server has stopped or restarted, so reads fail. Stop or \
         unmount what uses it, run replctl detach {shown}, and attach it again"
    )
}

/// Whether what a device is attached to is what is wanted there, and still serves it.
fn judge(state: &State, wanted: &Wanted<'_>, only_asks: bool) -> Result<(), Failure> {
    let device = wanted.device;
    let shown = device.display();
    let served = kernel::server(device);
    let why = match state.what() {
        Some(_) if state.is_taken_away() => taken_away(device, user(device)),
        Some(what) if !state.is_of(wanted) => format!(
            "{shown} is attached to something else, {}: run replctl detach {shown} first",
            what.trim().replace('\n', " at ")
        ),
        None if served.is_some() => format!(
            "{shown} is already attached by {}: choose another device",
            served.unwrap_or_default()
        ),
        None if !only_asks => format!(
            "{shown} is already attached, but not by replctl: use it as it is, or run replctl \
             detach {shown} first"
        ),
        _ if wanted.read_only && !is_read_only(device) => {
            format!("{shown} is already attached read-write: run replctl detach {shown} first")
        }
        _ => match server::link(state, wanted) {
            Link::Lost => lost(device),
            Link::Errors if !only_asks => format!(
                "{shown} is attached, but reads from {} fail for all clients: see replctl status",
                wanted.volume
            ),
            _ => return Ok(()),
        },
    };
    Err(Failure::Failed(why))
}

/// `replctl detach`: succeeds also if nothing is attached.
pub(crate) fn detach(args: &DetachArgs) -> Result<(), Failure> {
    let device = absolute(&args.device)?;
    let state = State::of(&device);
    let way = state.way();
    let timeout = Duration::from_secs(args.timeout);
    let deadline = Instant::now() + timeout;
    if way == Way::Kernel
        && state.what().is_none()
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
    // Whoever attaches it for long does not keep it from being taken away.
    let _lock = Lock::take(&device, Instant::now() + timeout / 2);
    if !state.exists() && !way.holds(&state) {
        let attached: Vec<_> = State::all().filter(State::holds).collect();
        eprintln!("replctl: {}", not_attached(&device, &attached));
        return Ok(());
    }
    loop {
        let used = if args.force { None } else { user_of(&state) };
        let tried = match used {
            Some(user) => Err(Failure::Failed(format!(
                "{} is in use by {user}: stop or unmount that first",
                device.display()
            ))),
            None => clear(&state, way, args.force),
        };
        let Err(failure) = tried else { return Ok(()) };
        if Instant::now() + PAUSE >= deadline {
            return Err(failure);
        }
        sleep(PAUSE);
    }
}

/// The warning for a `detach` that has nothing to do, which may be due to a typing mistake.
fn not_attached(device: &Path, attached: &[State]) -> String {
    let names = attached.iter().map(|s| s.device().display().to_string());
    let others = match names.collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => names,
        names => format!("; attached on this host: {names}"),
    };
    let device = device.display();
    format!("warning: {device} is not attached, so nothing was detached{others}")
}

/// Takes away whatever there is of an attached device; by force also from those who use it.
fn clear(state: &State, way: Way, by_force: bool) -> Result<(), Failure> {
    let gone = match way {
        Way::Kernel => kernel::detach(state.device(), by_force)?,
        _ => fuse::detach(state, by_force)?,
    };
    if gone == Gone::ButForUsers {
        return state.keep_taken_away();
    }
    state.forget();
    Ok(())
}

/// The NBD socket of the node's `repld`.
fn socket_of(config: &Path, node: Option<String>, volume: &str) -> Result<PathBuf, Failure> {
    let name = node.map_or_else(host_name, Ok)?;
    let config = crate::in_use::load(config, &name, crate::in_use::Renamed::Refuse)?;
    let (_, node): (_, &Node) = config.node(&name)?;
    if node.role == NodeRole::Witness {
        return Err(Failure::Usage(format!(
            "{name} is a witness: it has no volumes"
        )));
    }
    let volumes = known::volumes(&config, node);
    if volumes.find(volume).is_none() {
        let known: Vec<_> = volumes.iter().map(|(_, v)| v.name.to_string()).collect();
        return Err(Failure::Usage(format!(
            "there is no volume {volume:?}; the volumes are {}",
            known.join(", ")
        )));
    }
    Ok(as_it_runs(node).nbd_socket())
}

/// Whether a device is named without a directory.
fn is_bare(device: &Path) -> bool {
    device.parent() == Some(Path::new(""))
}

/// The full path of a device. `nbd0` means `/dev/nbd0`, as it does for nbd-client, unless a link of
/// that name is attached in the current directory.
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

/// A volume of which a device was made here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attached {
    /// Its name.
    pub(crate) volume: String,
    /// The device.
    pub(crate) device: String,
    /// Where the file system on it is mounted.
    pub(crate) mounted: Vec<String>,
}

/// The volumes of a node that are attached on this host.
pub(crate) fn attached(node: &Node) -> Vec<Attached> {
    let socket = as_it_runs(node).nbd_socket();
    let attached = State::all().filter_map(|state| {
        let what = state.what()?;
        let (volume, server) = what.trim_end().split_once('\n')?;
        (Path::new(server) == socket && state.holds()).then(|| Attached {
            volume: volume.to_owned(),
            device: state.device().display().to_string(),
            mounted: mounted_at(state.device()),
        })
    });
    attached.collect()
}

/// Where the file system on a block device is mounted.
fn mounted_at(device: &Path) -> Vec<String> {
    let number = block(device).and_then(|block| std::fs::read_to_string(block.join("dev")).ok());
    let mounts = lossy::read("/proc/self/mountinfo").unwrap_or_default();
    let place = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, _, dev, _, place, ..] if number.as_ref().is_some_and(|number| dev == number.trim()) => {
            Some(unescape(place).display().to_string())
        }
        _ => None,
    };
    mounts.lines().filter_map(place).collect()
}

/// What the kernel says of a block device.
fn block(device: &Path) -> Option<PathBuf> {
    let target = std::fs::canonicalize(device).ok()?;
    Some(Path::new("/sys/class/block").join(target.file_name()?))
}

fn is_read_only(device: &Path) -> bool {
    let ro = block(device).and_then(|block| std::fs::read_to_string(block.join("ro")).ok());
    ro.is_some_and(|ro| ro.trim() != "0")
}

/// Who uses a block device, as far as can be seen without touching it.
fn user(device: &Path) -> Option<String> {
    if let Some(place) = mounted_at(device).first() {
        return Some(format!("the file system at {place}"));
    }
    let block = block(device)?;
    let mut holders = std::fs::read_dir(block.join("holders")).ok()?;
    if let Some(holder) = holders.find_map(Result::ok) {
        return Some(holder.file_name().to_string_lossy().into_owned());
    }
    // Nobody else can have it for himself then.
    let alone = OFlag::O_EXCL | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let opened = File::options()
        .read(true)
        .custom_flags(alone.bits())
        .open(device);
    let is_taken = |error: std::io::Error| error.kind() == ErrorKind::ResourceBusy;
    let taken = "a mount in a container, a mounted partition, swap, LVM, RAID or a file system of several disks";
    opened.is_err_and(is_taken).then(|| taken.to_owned())
}

/// Who uses what is attached at a device. Where the link leads may be another one's loop device by now.
fn user_of(state: &State) -> Option<String> {
    if state.loop_device().exists() && fuse::laid(state).is_none() {
        return None;
    }
    user(state.device())
}

/// How large a block device is, without opening it.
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

/// Runs a program to its end; what it said if it failed.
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
    let said = [text(&output.stdout), text(&output.stderr)].concat();
    Err(Failure::Failed(format!(
        "{program} failed ({}): {said}",
        output.status
    )))
}

/// Whether there is something to be read from a device.
fn is_usable(device: &Path) -> bool {
    let end = File::open(device).and_then(|mut file| file.seek(SeekFrom::End(0)));
    end.is_ok_and(|bytes| bytes > 0)
}

#[cfg(test)]
mod tests;
