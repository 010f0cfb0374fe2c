//! A file system on a disk with the limits of a cloud's ordinary volume. The disk is a loop device
//! on `integration/real/queued_disk.py`, which has those limits.

use std::fs::{self, File};
use std::ops::{Add, Sub};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};

use crate::error::{BenchError, io_error};

const MEDIUM: &str = include_str!("../../integration/real/queued_disk.py");
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);

/// The bytes that a disk has moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The bytes read.
    pub read_bytes: u64,
    /// The bytes written.
    pub written_bytes: u64,
}

impl Add for Traffic {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            read_bytes: self.read_bytes + other.read_bytes,
            written_bytes: self.written_bytes + other.written_bytes,
        }
    }
}

impl Sub for Traffic {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            read_bytes: self.read_bytes - earlier.read_bytes,
            written_bytes: self.written_bytes - earlier.written_bytes,
        }
    }
}

/// Runs a program, and returns its output without the last newline.
pub fn output(command: &mut Command) -> Result<String, BenchError> {
    let ended = command.stdin(Stdio::null()).output();
    let message = match ended {
        Ok(ended) if ended.status.success() => {
            return Ok(String::from_utf8_lossy(&ended.stdout).trim_end().to_owned());
        }
        Ok(ended) => String::from_utf8_lossy(&ended.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    let program = format!("{command:?}");
    Err(BenchError::Program { program, message })
}

/// A mounted disk. Dropping it unmounts the disk, so end its users first.
#[derive(Debug)]
pub struct CloudDisk {
    server: Child,
    medium: PathBuf,
    device: Option<PathBuf>,
    mount_point: PathBuf,
}

impl CloudDisk {
    /// Mounts a new ext4 of `bytes`, whose contents are in the sparse file `image`.
    pub fn mount(image: &Path, bytes: u64, mount_point: &Path) -> Result<Self, BenchError> {
        if !geteuid().is_root() {
            let why = "a disk with a cloud's limits needs root, for its loop device";
            return Err(BenchError::Unusable(why.to_owned()));
        }
        let medium = image.with_extension("medium");
        File::create(&medium)
            .and_then(|_| File::create(image)?.set_len(bytes))
            .and_then(|()| fs::create_dir_all(mount_point))
            .map_err(|source| io_error("create", image, source))?;
        let options = ["-q", "-m0", "-N4096", "-Jsize=64"];
        output(Command::new("mkfs.ext4").args(options).arg(image))?;
        // A real disk needs no processor time, so this one must not wait for any.
        let server = Command::new("nice")
            .args(["-n", "-15", "/usr/bin/python3", "-S", "-c", MEDIUM])
            .args([image, &medium, Path::new("cloud")])
            .stdin(Stdio::null())
            // Ctrl-C must not end the disk before its unmount.
            .process_group(0)
            .spawn()
            .map_err(|source| io_error("serve", image, source))?;
        let mut disk = Self {
            server,
            medium,
            device: None,
            mount_point: mount_point.to_owned(),
        };
        disk.await_medium()?;
        let options = ["--find", "--show", "--direct-io=on"];
        let device = output(Command::new("losetup").args(options).arg(&disk.medium))?;
        let device = disk.device.insert(device.into());
        // ext4 would zero its inode tables in the background, which would count as traffic.
        let mut mount = Command::new("mount");
        output(mount.arg("-onoinit_itable").arg(device).arg(mount_point))?;
        Ok(disk)
    }

    fn await_medium(&mut self) -> Result<(), BenchError> {
        let began = Instant::now();
        while !self.medium.metadata().is_ok_and(|file| file.len() > 0) {
            if began.elapsed() > MOUNT_TIMEOUT || !matches!(self.server.try_wait(), Ok(None)) {
                let why = "a disk with a cloud's limits needs python3 and /dev/fuse";
                return Err(BenchError::Unusable(why.to_owned()));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Lifts the limits, to prepare a measurement quickly, or restores them.
    pub fn set_limited(&self, is_limited: bool) -> Result<(), BenchError> {
        let signal = match is_limited {
            true => Signal::SIGUSR2,
            false => Signal::SIGUSR1,
        };
        // The child has not been reaped, so its pid cannot have been reused.
        kill(Pid::from_raw(self.server.id().cast_signed()), signal)
            .map_err(|errno| io_error("signal the server of", &self.medium, errno.into()))
    }

    /// Returns the traffic of all programs since the mount, as the kernel counts it.
    pub fn traffic(&self) -> Result<Traffic, BenchError> {
        let name = self.device.as_deref().and_then(Path::file_name);
        let path = Path::new("/sys/block").join(name.expect("the disk is mounted"));
        let path = path.join("stat");
        let text = fs::read_to_string(&path).map_err(|source| io_error("read", &path, source))?;
        let bytes = |field| {
            let sectors = text.split_whitespace().nth(field);
            let sectors = sectors.and_then(|text| text.parse::<u64>().ok());
            512 * sectors.expect("the kernel's documented format")
        };
        Ok(Traffic {
            read_bytes: bytes(2),
            written_bytes: bytes(6),
        })
    }
}

impl Drop for CloudDisk {
    fn drop(&mut self) {
        // Cleanup is best effort.
        let _ = output(Command::new("umount").arg("--lazy").arg(&self.mount_point));
        if let Some(device) = &self.device {
            let _ = output(Command::new("losetup").arg("--detach").arg(device));
        }
        let _ = output(Command::new("umount").arg("--lazy").arg(&self.medium));
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
