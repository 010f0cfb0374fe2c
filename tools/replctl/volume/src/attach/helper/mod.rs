//! `mount.replicator` and `umount.replicator`, which `mount` and `umount` run for this type of file
//! system. They put `promote` and `attach` before the mount, and undo both after the unmount.

mod line;
mod owner;

use std::ffi::{CString, OsString};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::nodes::send::send;
use repl_base::system::paths::real;
use repl_base::system::programs::{UNLIMITED, make_change, require};
use repl_base::system::step::Cancel;
use repl_base::system::tree::cannot;
use repl_base::system::{blkid, mounts, signals};
use repl_cluster::admin::client::{Client, as_it_runs, status_of};
use repl_cluster::admin::protocol::Request;
use repl_cluster::admin::{ExitCode, Role};
use repl_cluster::config::{Config, Node};
use repl_cluster::node::attached::MOUNT_ROLE_FILE;

use super::lock::Lock;
use super::state::{Mark, State};
use super::{AttachArgs, DetachArgs, block, lease, server};
use line::Line;

/// The exit code of `mount` and `umount` for a failure.
const FAILED: u8 = 32;
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";
/// The option with which `mount` creates a missing mount point.
const MAKE_POINT: &str = "X-mount.mkdir";
/// The time for a promotion, and for an attach or a detach.
const STEP_SECONDS: u64 = 10;
/// How long to wait for another mount of the same resource. systemd allows a mount 90 s.
const LOCK_TIMEOUT: Duration = Duration::from_secs(40);
/// A volume counts as blank only if this much of its start is zero.
const BLANK_BYTES: usize = 1 << 20;

/// Runs the helper if this program has its name, and returns the exit code.
pub fn run_if_named(args: &[OsString]) -> Option<u8> {
    let name = Path::new(args.first()?).file_name()?.to_str()?;
    if !matches!(name, "mount.replicator" | "umount.replicator") {
        return None;
    }
    // After the `exec` below, `ps` would show the process as "exe".
    let _ = CString::new(name).map(|name| nix::sys::prctl::set_name(&name));
    let result = match name {
        // `mount` and `umount` remove that variable.
        _ if std::env::var_os("PATH").is_none() => {
            let mut again = Command::new("/proc/self/exe");
            let error = again.arg0(name).args(&args[1..]).env("PATH", PATH).exec();
            Err(failed!("cannot run itself: {error}"))
        }
        "mount.replicator" => Line::parse(args).and_then(|line| mount(&line)),
        _ => unmount(&args[1..]),
    };
    Some(result.map_or_else(
        |failure| {
            eprintln!("{name}: {}", failure.line());
            FAILED
        },
        |()| 0,
    ))
}

/// Keeps a mount from relying on a role that an unmount is giving up.
fn lock(socket: &Path) -> Result<Lock, Failure> {
    let name = real(socket).with_file_name("mounts");
    Lock::take(&name, Instant::now() + LOCK_TIMEOUT)
        .ok_or_else(|| failed!("another mount or umount of this disk is running: try again"))
}

fn mount(line: &Line) -> Result<(), Failure> {
    let (config, node) = super::load(&line.config, line.node.clone(), &line.volume)?;
    let (device, point) = (super::device_for(&node, &line.volume), real(&line.point));
    if line.is_fake {
        return Ok(());
    } else if line.is_remount() {
        return make_change(&mut line.command(&real(&device)), UNLIMITED);
    }
    // A unit of a managed service may ask for the mount that its manager has just made.
    if super::works(&device) && block::mounts(&device).iter().any(|m| m.point == point) {
        return Ok(());
    }
    if lease::is_managed(&config, &node) {
        let manager = config
            .failover
            .as_ref()
            .map_or("Pacemaker", |_| "auto-failover");
        bail!(
            "{manager} decides where {} is mounted: see replctl status --all",
            line.source
        );
    }
    let is_interrupted = signals::termination_flag().map_err(|error| failed!("{error}"))?;
    take(line, &config, &node, &|| {
        is_interrupted.load(Ordering::Relaxed)
    })?;
    if let Some(why) = super::why_fuse() {
        eprintln!(
            "mount.replicator: warning: this mount uses nbdfuse, and fails if repld restarts, \
             because {why}"
        );
    }
    Ok(())
}

/// Mounts a volume for `protect`, which is taking the service from `auto-failover`, or has not given
/// it yet. The last unmount gives up the role.
pub fn mount_for(
    config: &Config,
    node: &Node,
    volume: &str,
    point: &Path,
    options: &str,
) -> Result<(), Failure> {
    let source = format!("{}/{volume}", config.resource);
    let others = options.split(',').filter(|option| *option != MAKE_POINT);
    let mut line = Line::of(&source, point, others.chain([MAKE_POINT]), false)?;
    (line.config, line.node) = (config.file.clone(), Some(node.name.clone()));
    take(&line, config, node, &|| false)?;
    // `mount` would add this record. Without it, a remount erases the option that runs our unmount.
    let words = [
        "--fake",
        "--internal-only",
        "-t",
        "replicator",
        "-o",
        "_netdev",
    ];
    let _ = crate::mount::mount(&words, &[source.as_ref(), point]);
    let file = role_file(&as_it_runs(node).nbd_socket());
    File::create(&file)
        .map(drop)
        .map_err(cannot("create", &file))
}

/// Keeps this node Primary after its last unmount.
pub fn keep_role(node: &Node) {
    let _ = fs::remove_file(role_file(&as_it_runs(node).nbd_socket()));
}

/// Promotes, attaches and mounts. After a failure, it undoes its own steps.
fn take(line: &Line, config: &Config, node: &Node, cancel: Cancel<'_>) -> Result<(), Failure> {
    let socket = as_it_runs(node).nbd_socket();
    let _lock = lock(&socket)?;
    let device = super::device_for(node, &line.volume);
    let was_attached = super::works(&device);
    let status = status_of(node)?;
    let is_primary = status.role == Role::Primary;
    let go_on = || match cancel() {
        true => Err(failed!("interrupted, so {} is not mounted", line.source)),
        false => Ok(()),
    };
    let steps = || {
        owner::refuse_follower(&node.name, &status.write_leases, &line.volume)?;
        if !is_primary {
            owner::refuse_other(config, node)?;
            go_on()?;
            promote(node, &socket)?;
        }
        go_on()?;
        let args = AttachArgs::plain(&line.volume, &device, STEP_SECONDS);
        // The other host's device may connect while `attach` waits for its lease.
        super::attach(&line.config, line.node.clone(), &args).or_else(|failure| {
            let leases = status_of(node)?.write_leases;
            owner::refuse_follower(&node.name, &leases, &line.volume).and(Err(failure))
        })?;
        go_on()?;
        provide_file_system(line, config, &device)?;
        go_on()?;
        if block::mounts(&device).is_empty() {
            State::of(&device).record_mount(&line.repetition())?;
        }
        make_change(&mut line.command(&real(&device)), UNLIMITED)
    };
    steps().inspect_err(|_| {
        let detached = match was_attached {
            true => Ok(()),
            false => detach(&device),
        };
        let demoted = detached.and_then(|()| match is_primary {
            true => Ok(()),
            false => give_up_role(&socket),
        });
        if let Err(failure) = demoted {
            eprintln!("mount.replicator: warning: {}", failure.line());
        }
    })
}

fn role_file(socket: &Path) -> PathBuf {
    socket.with_file_name(MOUNT_ROLE_FILE)
}

fn promote(node: &Node, socket: &Path) -> Result<(), Failure> {
    let file = role_file(socket);
    File::create(&file).map_err(cannot("create", &file))?;
    let timeout_ms = STEP_SECONDS * 1000;
    send(node, &Request::PromoteToMount { timeout_ms })
}

/// Demotes the node if a mount has promoted it, and no device is left.
fn give_up_role(socket: &Path) -> Result<(), Failure> {
    if !role_file(socket).exists() || super::devices::records(socket).next().is_some() {
        return Ok(());
    }
    let demote = || -> Result<_, Failure> {
        let mut client = Client::connect(&server::admin_socket(socket))?;
        match client.request(&Request::Demote { force: false })? {
            repl_cluster::admin::protocol::Response::Done { .. } => Ok(()),
            other => Err(Failure::of(other)),
        }
    };
    match demote() {
        // A stopped `repld` starts as a Secondary.
        Err(failure) if failure.exit_code() != ExitCode::Unreachable => Err(failed!(
            "this host stays Primary until you run replctl demote: {}",
            failure.line()
        )),
        _ => Ok(()),
    }
}

fn detach(device: &Path) -> Result<(), Failure> {
    if !State::of(device).exists() {
        return Ok(());
    }
    super::detach(&DetachArgs {
        device: device.to_owned(),
        force: false,
        timeout: STEP_SECONDS,
    })
}

/// Makes a file system on a blank volume, if the option `mkfs` asks for that.
fn provide_file_system(line: &Line, config: &Config, device: &Path) -> Result<(), Failure> {
    if blkid::kind(device)?.is_some() {
        return Ok(());
    }
    let (volume, mut start) = (&line.volume, vec![0; BLANK_BYTES]);
    let read = File::open(device).and_then(|mut file| file.read_exact(&mut start));
    read.map_err(cannot("read", device))?;
    if start.iter().any(|byte| *byte != 0) {
        bail!(
            "{volume} has data, but no known file system: to examine it, run {0} promote && {0} \
             attach {volume} /dev/nbd0",
            repl_cluster::tls::identity::replctl(config)
        );
    }
    let Some(kind) = &line.mkfs else {
        let again = line.repetition();
        bail!("{volume} is blank: to make a file system, run {again} -o mkfs=ext4");
    };
    let program = format!("mkfs.{kind}");
    require(&[&program])?;
    make_change(Command::new(program).arg("-q").arg(device), UNLIMITED).inspect_err(|_| {
        // The next attempt must find the volume blank.
        let file = File::options().write(true).open(device);
        let _ = file.and_then(|mut file| file.write_all(&start).and_then(|()| file.sync_all()));
    })
}

/// `args` are a mount point or a device, and the options of `umount`.
fn unmount(args: &[OsString]) -> Result<(), Failure> {
    let target = args
        .first()
        .ok_or_else(|| usage!("no mount point is given"))?;
    let (target, table) = (Path::new(target), mounts::read().map_err(Failure::Failed)?);
    let top = (table.iter()).rfind(|mount| mount.point == target || mount.source == target);
    let is_its = |state: &State| top.is_some_and(|top| real(state.device()) == top.source);
    let state = State::all().find(is_its);
    let socket = state.as_ref().and_then(State::socket);
    let _lock = socket.as_deref().map(lock).transpose()?;
    // A signal between the steps would leave the role behind.
    let _delayed = signals::termination_flag();
    let mut umount = Command::new("umount");
    make_change(umount.arg("--internal-only").args(args), UNLIMITED)?;
    let (Some(state), Some(socket)) = (state, socket) else {
        return Ok(());
    };
    let device = state.device();
    // A device of `nbd-client` was there before the mount, and its unit relies on it.
    if !block::mounts(device).is_empty() || state.has(Mark::Adopted) {
        return Ok(());
    }
    let is_lazy = args.iter().any(|arg| arg == "-l");
    let detached = match block::user(device).filter(|_| is_lazy) {
        Some(_) => Err(failed!("a program still uses the file system")),
        None => detach(device),
    };
    // The file system is unmounted, which is all that the exit code of `umount` says.
    if let Err(failure) = detached {
        eprintln!(
            "umount.replicator: warning: {}. This host keeps the volume until you run replctl \
             detach {} && replctl demote",
            failure.line(),
            device.display()
        );
    } else if let Err(failure) = give_up_role(&socket) {
        eprintln!("umount.replicator: warning: {}", failure.line());
    } else if super::devices::records(&socket).next().is_none() {
        let _ = fs::remove_file(role_file(&socket));
    }
    Ok(())
}
