//! A block device that replaces a file, and can hold back the writes of one process. It imitates a
//! disk that keeps retrying one write while it completes all other requests.
//!
//! The device is a loop device. A limit in the kernel's `blkio` controller blocks the writes, and
//! they stay blocked after the process is killed.

use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use tempfile::TempDir;
use tools::demo::scratch_dir;

use crate::BOUND;

const CONTROLLER: &str = "/sys/fs/cgroup/blkio";

/// A loop device that replaces a file. Dropping it detaches the device.
#[derive(Debug)]
pub struct Device {
    path: PathBuf,
    device: PathBuf,
    /// The cgroup of the process whose writes are held back.
    group: Option<PathBuf>,
    _home: TempDir,
}

impl Device {
    /// Returns the missing requirement if this machine cannot provide such a device.
    #[must_use]
    pub fn missing() -> Option<String> {
        let free = Command::new("losetup").arg("--find").output();
        if !free.is_ok_and(|output| output.status.success()) {
            return Some("needs loop devices, and root".to_owned());
        }
        let group = Path::new(CONTROLLER).join(format!("replicator-probe-{}", std::process::id()));
        let made = std::fs::create_dir(&group);
        let limits = limit(&group).exists();
        let removed = std::fs::remove_dir(&group);
        let works = made.is_ok() && limits && removed.is_ok();
        (!works).then(|| format!("needs the blkio controller in {CONTROLLER}, and root"))
    }

    /// Replaces the file at `path` by a device with the same contents. The file must not be open.
    ///
    /// # Panics
    /// If the device cannot be set up.
    #[must_use]
    pub fn replace_file(path: &Path) -> Self {
        let home = scratch_dir(None).unwrap_or_else(|error| panic!("{error}"));
        let backing = home.path().join("backing");
        std::fs::rename(path, &backing).expect("the file is there");
        let mut command = Command::new("losetup");
        command.args(["--find", "--show", "--direct-io=on"]);
        let output = command.arg(&backing).output().expect("losetup starts");
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "losetup: {message}");
        let device = String::from_utf8(output.stdout).expect("a path");
        let device = PathBuf::from(device.trim());
        symlink(&device, path).expect("in place of the file");
        Self {
            path: path.to_owned(),
            device,
            group: None,
            _home: home,
        }
    }

    /// Returns the path that the node opens.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Blocks all further writes of process `pid` to the device.
    ///
    /// # Panics
    /// If the cgroup cannot be set up.
    pub fn hold_writes_of(&mut self, pid: u32) {
        let name = self.device.file_name().expect("a device");
        let name = name.to_string_lossy().into_owned();
        let group = Path::new(CONTROLLER).join(format!("replicator-{}-{name}", std::process::id()));
        std::fs::create_dir(&group).expect("a group");
        self.group = Some(group.clone());
        self.set_limit(1).expect("a limit");
        std::fs::write(group.join("cgroup.procs"), pid.to_string()).expect("the process runs");
    }

    /// Lets all held writes complete, including those of a process that has exited.
    ///
    /// # Panics
    /// If the limit cannot be removed.
    pub fn release(&self) {
        self.set_limit(0).expect("no limit");
    }

    /// Sets the write limit in bytes per second. 0 removes the limit.
    fn set_limit(&self, bytes: u32) -> io::Result<()> {
        let Some(group) = &self.group else {
            return Ok(());
        };
        let name = self.device.file_name().expect("a device");
        let numbers = Path::new("/sys/block").join(name).join("dev");
        let numbers = std::fs::read_to_string(numbers)?;
        std::fs::write(limit(group), format!("{} {bytes}", numbers.trim()))
    }
}

fn limit(group: &Path) -> PathBuf {
    group.join("blkio.throttle.write_bps_device")
}

impl Drop for Device {
    fn drop(&mut self) {
        // Cleanup is best effort.
        let _ = self.set_limit(0);
        if let Some(group) = &self.group {
            let processes = std::fs::read_to_string(group.join("cgroup.procs"));
            for pid in processes.unwrap_or_default().lines() {
                let _ = std::fs::write(Path::new(CONTROLLER).join("cgroup.procs"), pid);
            }
            let start = Instant::now();
            // A process that has just exited stays in the cgroup for a moment.
            while std::fs::remove_dir(group).is_err() && start.elapsed() < BOUND {
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        }
        // The kernel detaches the device when its last user closes it.
        let _ = Command::new("losetup").arg("-d").arg(&self.device).status();
    }
}
