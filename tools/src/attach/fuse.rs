//! nbdfuse and a loop device, for hosts whose kernel has no NBD client.

use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nbd_server::lossy;
use nbd_server::mounts::unescape;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::probe::{self, Answer};
use super::state::State;
use super::{Gone, PAUSE, Wanted, bytes, is_usable, run, user};
use crate::Failure;

/// How long nbdfuse may take to end once it is unmounted.
const END_TIMEOUT: Duration = Duration::from_secs(2);

fn failed(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::Failed(format!("{}: {what}: {error}", path.display()))
}

/// Whether all of it is there.
pub(super) fn holds(state: &State) -> bool {
    let device = state.device();
    let target = fs::read_link(device).ok();
    process(state).is_some() && target.is_some() && target == laid(state) && is_usable(device)
}

/// Whether something else is where the link goes.
pub(super) fn is_foreign(device: &Path) -> bool {
    let is_loop = |target: PathBuf| target.to_string_lossy().starts_with("/dev/loop");
    match fs::symlink_metadata(device) {
        Err(_) => false,
        Ok(_) => !fs::read_link(device).is_ok_and(is_loop),
    }
}

/// Attaches it; it is usable then.
pub(super) fn attach(state: &State, wanted: &Wanted<'_>, deadline: Instant) -> Result<(), Failure> {
    let (mount, pid) = (state.mount(), state.pid());
    fs::create_dir_all(&mount).map_err(|error| failed("cannot be created", &mount, &error))?;
    let log = state.log();
    let output = File::create(&log).map_err(|error| failed("cannot be created", &log, &error))?;
    let again = output
        .try_clone()
        .map_err(|error| failed("cannot be created", &log, &error))?;
    let uri = nbd_server::nbd::client::Uri::unix(wanted.volume, wanted.socket).to_string();
    let volume = state.volume();
    // It outlives this command, and the session that it is given in.
    let mut child = Command::new("setsid")
        .args(["nbdfuse".as_ref(), "-P".as_ref(), pid.as_os_str()])
        .args(wanted.read_only.then_some("-r"))
        .args([volume.as_os_str(), uri.as_ref()])
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(again)
        .spawn()
        .map_err(|error| Failure::Failed(format!("cannot run nbdfuse: {error}")))?;
    // It writes its number down when the file is there; until then it is ours to end.
    await_mount(&mut child, state, deadline)?;
    let size = wanted.block_size.to_string();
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
    fs::write(&kept, &made).map_err(|error| failed("cannot be written", &kept, &error))?;
    number(state);
    if let Some(dir) = wanted.device.parent() {
        fs::create_dir_all(dir).map_err(|error| failed("cannot be created", dir, &error))?;
    }
    let _ = fs::remove_file(wanted.device);
    symlink(&made, wanted.device)
        .map_err(|error| failed("cannot be created", wanted.device, &error))?;
    if holds(state) {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "{} was attached, but disappeared at once: {}",
        wanted.device.display(),
        said(state)
    )))
}

fn said(state: &State) -> String {
    fs::read_to_string(state.log()).unwrap_or_default()
}

fn await_mount(child: &mut Child, state: &State, deadline: Instant) -> Result<(), Failure> {
    loop {
        if fs::metadata(state.pid()).is_ok_and(|file| file.len() > 0) {
            return Ok(());
        }
        let ended = child.try_wait().ok().flatten();
        if ended.is_none() && Instant::now() < deadline {
            sleep(PAUSE / 4);
            continue;
        }
        let _ = child.kill();
        let _ = child.wait();
        let why = match ended {
            Some(_) => said(state),
            None => "repld did not answer in time".to_owned(),
        };
        return Err(Failure::Failed(format!("nbdfuse failed: {}", why.trim())));
    }
}

/// nbdfuse's process, if it lives. Another one may have its number by now, also another nbdfuse.
fn process(state: &State) -> Option<i32> {
    let pid = fs::read_to_string(state.pid()).ok()?;
    let pid = pid.trim().parse::<i32>().ok().filter(|pid| *pid > 1)?;
    let words = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let volume = state.volume();
    let is_it = |word: &[u8]| word == volume.as_os_str().as_bytes();
    words.split(|byte| *byte == 0).any(is_it).then_some(pid)
}

/// What the kernel says of the loop device.
fn about(state: &State, what: &str) -> Option<String> {
    let device = fs::read_to_string(state.loop_device()).ok()?;
    let name = Path::new(device.trim()).file_name()?;
    fs::read_to_string(Path::new("/sys/block").join(name).join(what)).ok()
}

/// Writes down which one of all loop devices that ever were it is: its name is another one's later.
fn number(state: &State) {
    if let Some(number) = about(state, "diskseq") {
        let _ = fs::write(state.sequence(), number);
    }
}

/// The loop device that was laid over nbdfuse's file, while it is there: that may be longer than nbdfuse is.
pub(super) fn laid(state: &State) -> Option<PathBuf> {
    let backing = about(state, "loop/backing_file")?;
    // When nbdfuse is gone the file has no path any more.
    let number = fs::read_to_string(state.sequence()).ok();
    let is_it = backing.starts_with(state.volume().to_str()?)
        || number.is_some_and(|number| about(state, "diskseq") == Some(number));
    let device = fs::read_to_string(state.loop_device()).ok()?;
    is_it.then(|| PathBuf::from(device.trim()))
}

/// Takes away whatever there is of it. By force also what is in use: that gets errors from now on, and the loop device goes with its
/// last user.
pub(super) fn detach(state: &State, by_force: bool) -> Result<Gone, Failure> {
    let device = state.device();
    if let Some(laid) = laid(state) {
        number(state);
        run("losetup", &["-d".as_ref(), laid.as_os_str()])?;
    }
    // One that is in use goes when its last user does: that is none that is gone.
    let left = laid(state);
    if let Some(left) = &left
        && !by_force
    {
        return Err(Failure::Failed(format!(
            "{} ({}) is still in use",
            device.display(),
            left.display()
        )));
    }
    let mount = state.mount();
    let mounts = lossy::read("/proc/self/mountinfo").unwrap_or_default();
    if mounted(&mounts).any(|(place, _)| place == mount) {
        let unmount = |lazy: &[&str]| {
            let mut args: Vec<&std::ffi::OsStr> = vec!["-u".as_ref()];
            args.extend(
                lazy.iter()
                    .map(|word| <str as AsRef<std::ffi::OsStr>>::as_ref(word)),
            );
            args.push(mount.as_os_str());
            run("fusermount3", &args).map(drop)
        };
        unmount(&[]).or_else(|_| unmount(&["-z"]))?;
    }
    end(state);
    if let Some(left) = left
        && user(&left).is_some()
    {
        // For a second the kernel still believes what it has of nbdfuse's file.
        let deadline = Instant::now() + END_TIMEOUT;
        while probe::ask(&left, bytes(&left)) != Answer::Errors && Instant::now() < deadline {
            sleep(PAUSE);
        }
        // Whoever is to unmount what is mounted from it looks for it by this name.
        return Ok(Gone::ButForUsers);
    }
    let kept = fs::read_to_string(state.loop_device()).ok();
    let target = fs::read_link(device).ok();
    if target.is_some() && target == kept.map(|kept| PathBuf::from(kept.trim())) {
        let _ = fs::remove_file(device);
    }
    Ok(Gone::Wholly)
}

/// Ends nbdfuse, if it does not by itself.
fn end(state: &State) {
    let deadline = Instant::now() + END_TIMEOUT;
    if let Some(pid) = process(state) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    while let Some(pid) = process(state) {
        if Instant::now() >= deadline {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            return;
        }
        sleep(PAUSE / 4);
    }
}

/// The places and types of what is mounted.
fn mounted(mounts: &str) -> impl Iterator<Item = (PathBuf, &str)> {
    mounts.lines().filter_map(|line| {
        let (place, kind) = line.split_once(" - ")?;
        Some((unescape(place.split(' ').nth(4)?), kind.split(' ').next()?))
    })
}

/// Where the FUSE file system of a file is mounted; `None` if the file is of another one.
pub(super) fn mount_of(mounts: &str, file: &Path) -> Option<PathBuf> {
    let around = mounted(mounts).filter(|(place, _)| file.starts_with(place));
    // What was mounted last hides the others.
    let (place, kind) = around.max_by_key(|(place, _)| place.as_os_str().len())?;
    kind.starts_with("fuse").then_some(place)
}
