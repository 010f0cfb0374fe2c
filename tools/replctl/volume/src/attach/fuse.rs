//! Attaches a volume with nbdfuse and a loop device, for kernels that have no NBD client.

use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_base::Failure;
use repl_base::system::programs::poll;
use repl_base::system::{mounts, processes};
use repl_cluster::host::child::{self, Waited};
use repl_cluster::host::{bounded, mount_table};

use super::probe::{self, Answer};
use super::state::State;
use super::{AttachRequest, Detached, PAUSE, bytes, run, user};

/// How long nbdfuse may take to exit after it is unmounted.
const END_TIMEOUT: Duration = Duration::from_secs(2);

fn failed(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    failed!("{}: {what}: {error}", path.display())
}

/// Returns whether nbdfuse runs, the link leads to its loop device, and that device is usable.
pub(super) fn is_attached(state: &State) -> bool {
    let device = state.device();
    let target = fs::read_link(device).ok();
    process(state).is_some()
        && target.is_some()
        && target == live_loop_device(state)
        // The gate asks from inside a unit, which with `PrivateDevices=` may not open the device.
        && loop_attribute(state, "size").is_some_and(|sectors| sectors.trim() != "0")
}

/// Returns whether `device` exists and is not a link to a loop device.
pub(super) fn is_foreign(device: &Path) -> bool {
    let is_loop = |target: PathBuf| target.to_string_lossy().starts_with("/dev/loop");
    match fs::symlink_metadata(device) {
        Err(_) => false,
        Ok(_) => !fs::read_link(device).is_ok_and(is_loop),
    }
}

/// Starts nbdfuse, sets up the loop device and creates the link. On success the device is usable.
///
/// `leased` is the export name with the write lease, if there is one.
pub(super) fn attach(
    state: &State,
    request: &AttachRequest<'_>,
    leased: Option<&str>,
    block_bytes: u32,
    deadline: Instant,
) -> Result<(), Failure> {
    let (mount, pid) = (state.mount(), state.pid());
    fs::create_dir_all(&mount).map_err(|error| failed("cannot be created", &mount, &error))?;
    let log = state.log();
    let not_created = |error| failed("cannot be created", &log, &error);
    let output = File::create(&log).map_err(not_created)?;
    let again = output.try_clone().map_err(not_created)?;
    let export = leased.unwrap_or(request.volume);
    let uri = repl_cluster::nbd_client::Uri::unix(export, request.socket).to_string();
    let volume = state.volume();
    // `setsid` lets nbdfuse outlive this command and the login session.
    let mut child = Command::new("setsid")
        .args(["nbdfuse".as_ref(), "-P".as_ref(), pid.as_os_str()])
        .args(request.read_only.then_some("-r"))
        // Each connection with a lease closes the earlier ones.
        .args(leased.map(|_| "--connections=1"))
        .args([volume.as_os_str(), uri.as_ref()])
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(again)
        .spawn()
        .map_err(|error| failed!("cannot run nbdfuse: {error}"))?;
    // nbdfuse writes its pid file after mounting. Until then only `child` can stop the process.
    await_mount(&mut child, state, deadline)?;
    let size = block_bytes.to_string();
    let made = run(
        "losetup",
        &[
            "--show".as_ref(),
            "-b".as_ref(),
            size.as_ref(),
            "-f".as_ref(),
            volume.as_os_str(),
        ],
    )?;
    let kept = state.loop_device();
    if let Err(error) = fs::write(&kept, &made) {
        // `detach` finds a loop device only through this file.
        let _ = run("losetup", &["-d".as_ref(), made.as_ref()]);
        return Err(failed("cannot be written", &kept, &error));
    }
    record_diskseq(state);
    if let Some(dir) = request.device.parent() {
        fs::create_dir_all(dir).map_err(|error| failed("cannot be created", dir, &error))?;
    }
    let _ = fs::remove_file(request.device);
    symlink(&made, request.device)
        .map_err(|error| failed("cannot be created", request.device, &error))?;
    if is_attached(state) {
        return Ok(());
    }
    Err(failed!(
        "{} was attached, but disappeared at once: {}",
        request.device.display(),
        read_log(state)
    ))
}

fn read_log(state: &State) -> String {
    bounded::text(state.log()).unwrap_or_default()
}

fn await_mount(child: &mut Child, state: &State, deadline: Instant) -> Result<(), Failure> {
    let is_mounted = || fs::metadata(state.pid()).is_ok_and(|file| file.len() > 0);
    let left = deadline.saturating_duration_since(Instant::now());
    let why = match child::wait(child, left, is_mounted) {
        Waited::Done => return Ok(()),
        Waited::Exited => read_log(state),
        Waited::TimedOut => "repld did not answer in time".to_owned(),
    };
    let _ = child.kill();
    let _ = child.wait();
    Err(failed!("nbdfuse failed: {}", why.trim()))
}

/// Returns the pid of nbdfuse if it still runs.
///
/// The pid may have been reused, even by another nbdfuse, so the command line is compared too.
fn process(state: &State) -> Option<i32> {
    let pid = bounded::text(state.pid()).ok()?;
    let pid = pid.trim().parse::<i32>().ok().filter(|pid| *pid > 1)?;
    let words = bounded::read(processes::dir(pid).join("cmdline")).ok()?;
    let volume = state.volume();
    let is_match = |word: &[u8]| word == volume.as_os_str().as_bytes();
    words.split(|byte| *byte == 0).any(is_match).then_some(pid)
}

/// Reads a sysfs attribute of the recorded loop device.
fn loop_attribute(state: &State, what: &str) -> Option<String> {
    let device = bounded::text(state.loop_device()).ok()?;
    let name = Path::new(device.trim()).file_name()?;
    bounded::text(Path::new("/sys/block").join(name).join(what)).ok()
}

/// Records the loop device's `diskseq`. The kernel reuses device names, but never this number.
fn record_diskseq(state: &State) {
    if let Some(number) = loop_attribute(state, "diskseq") {
        let _ = fs::write(state.sequence(), number);
    }
}

/// Returns the recorded loop device if it is still backed by nbdfuse's file. The loop device can
/// outlive nbdfuse.
pub(super) fn live_loop_device(state: &State) -> Option<PathBuf> {
    let backing = loop_attribute(state, "loop/backing_file")?;
    // After nbdfuse has exited, the backing file has lost its path, and only `diskseq` matches.
    let number = bounded::text(state.sequence()).ok();
    let is_match = backing.starts_with(state.volume().to_str()?)
        || number.is_some_and(|number| loop_attribute(state, "diskseq") == Some(number));
    let device = bounded::text(state.loop_device()).ok()?;
    is_match.then(|| PathBuf::from(device.trim()))
}

/// Removes the loop device, mount, nbdfuse process and link, as far as they exist.
///
/// With `force`, a loop device that is in use does not stop the removal. Its users get I/O errors,
/// and the kernel removes the device when the last user closes it.
pub(super) fn detach(state: &State, force: bool) -> Result<Detached, Failure> {
    let device = state.device();
    if let Some(loop_device) = live_loop_device(state) {
        record_diskseq(state);
        run("losetup", &["-d".as_ref(), loop_device.as_os_str()])?;
    }
    // `losetup -d` succeeds on a device that is in use, but only defers the removal.
    let left = live_loop_device(state);
    if let Some(left) = &left
        && !force
    {
        bail!("{} ({}) is still in use", device.display(), left.display());
    }
    let mount = state.mount();
    if mounts::table().iter().any(|m| m.point == mount) {
        let unmount = |options: &[&str]| {
            let mut args = Vec::from_iter(options.iter().map(std::ffi::OsStr::new));
            args.push(mount.as_os_str());
            run("umount", &args).map(drop)
        };
        // AppArmor can limit where fusermount3 unmounts. `-ci` avoids any access to a dead server.
        unmount(&["-ci"]).or_else(|_| unmount(&["-ci", "--lazy"]))?;
    }
    stop_nbdfuse(state);
    if let Some(left) = left
        && user(&left).is_some()
    {
        // The kernel caches nbdfuse's file for about a second. Wait until reads fail.
        let read = || probe::test_reads(&left, bytes(&left));
        poll(END_TIMEOUT, PAUSE, read, |answer| *answer == Answer::Errors);
        // Keep the link: the operator or cluster manager finds the mount by this name.
        return Ok(Detached::StillInUse);
    }
    let kept = bounded::text(state.loop_device()).ok();
    let target = fs::read_link(device).ok();
    if target.is_some() && target == kept.map(|kept| PathBuf::from(kept.trim())) {
        let _ = fs::remove_file(device);
    }
    Ok(Detached::Completely)
}

/// Kills nbdfuse, which fails the requests that wait for its server.
pub(super) fn kill_nbdfuse(state: &State) {
    if let Some(pid) = process(state) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

/// Stops nbdfuse with SIGTERM, or with SIGKILL after [`END_TIMEOUT`].
pub(super) fn stop_nbdfuse(state: &State) {
    if let Some(pid) = process(state) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    if poll(END_TIMEOUT, PAUSE / 4, || process(state), Option::is_none).is_some() {
        kill_nbdfuse(state);
    }
}

/// Returns the mount point of the file system that holds `file`, if that file system is FUSE.
pub(super) fn mount_of(mounts: &str, file: &Path) -> Option<PathBuf> {
    let mount = mount_table::holding(mounts, file)?;
    mount.kind.starts_with("fuse").then_some(mount.point)
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn only_a_link_to_a_loop_device_may_be_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["missing", "loop", "file", "dangling"].map(|name| dir.path().join(name));
        symlink("/dev/loop999", &paths[1]).unwrap();
        fs::write(&paths[2], "").unwrap();
        symlink("elsewhere", &paths[3]).unwrap();
        assert_eq!(
            paths.map(|path| is_foreign(&path)),
            [false, false, true, true]
        );
    }

    #[test]
    fn a_reused_pid_is_not_taken_for_nbdfuse() {
        use std::io::Read;
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let other = State::in_dir(&dir, "other");
        let mut command = Command::new("sh");
        command
            .args(["-c", "echo; read line"])
            .arg(state.volume())
            .arg(other.volume().join("more"));
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let found = [state, other].map(|state| {
            state.record_pid(&format!("{}\n", child.id())).unwrap();
            process(&state)
        });
        child.wait().unwrap();
        assert_eq!(found, [i32::try_from(child.id()).ok(), None]);
    }
}
