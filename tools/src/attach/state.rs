//! What is kept of an attached device: a directory under `/run`, with what it is attached to. nbdfuse's file and process are there
//! too. A restart of the host empties it, and takes the devices with it.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nbd_server::attached::{ROOT, SINCE_FILE, device_of, now_ms};

use super::{Wanted, Way, kernel};
use crate::Failure;

/// What is said of a device that was taken away by force; of an attached one it is two lines.
const TAKEN_AWAY: &str = "taken away\n";

/// A device, and its directory.
#[derive(Debug)]
pub(super) struct State {
    device: PathBuf,
    dir: PathBuf,
}

impl State {
    /// That of a device, by its name.
    pub(super) fn of(device: &Path) -> Self {
        let mut name = String::new();
        for c in device.to_string_lossy().trim_start_matches('/').chars() {
            match c {
                '/' => name.push('-'),
                '-' | '%' => name.push_str(&format!("%{:02x}", u32::from(c))),
                c => name.push(c),
            }
        }
        Self {
            device: device.to_owned(),
            dir: Path::new(ROOT).join(name),
        }
    }

    /// All that there are.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let dirs = fs::read_dir(ROOT).into_iter().flatten().flatten();
        dirs.filter_map(|dir| Some(Self::of(&device_of(dir.file_name().to_str()?))))
    }

    /// The name of its directory.
    #[cfg(test)]
    pub(super) fn name(&self) -> &str {
        self.dir.file_name().and_then(|name| name.to_str()).unwrap()
    }

    /// The device.
    pub(super) fn device(&self) -> &Path {
        &self.device
    }

    /// How it is attached, or would be if nothing was said.
    pub(super) fn way(&self) -> Way {
        if self.mount().exists() {
            return Way::Fuse;
        }
        Way::Auto.of(&self.device)
    }

    /// How what is attached is written down.
    pub(super) fn text(wanted: &Wanted<'_>) -> String {
        format!("{}\n{}\n", wanted.volume, wanted.socket.display())
    }

    /// What is attached, if that is known.
    pub(super) fn what(&self) -> Option<String> {
        // Somebody else may have attached something there since.
        if self.way() == Way::Kernel
            && let (Some(by), Ok(kept)) = (kernel::by(&self.device), fs::read_to_string(self.pid()))
            && by != kept
        {
            return None;
        }
        fs::read_to_string(self.dir.join("what")).ok()
    }

    /// Whether that is a volume, however its socket is called.
    pub(super) fn is_of(&self, wanted: &Wanted<'_>) -> bool {
        let real = |socket: &Path| fs::canonicalize(socket).unwrap_or_else(|_| socket.to_owned());
        self.what().is_some_and(|what| {
            what.trim_end()
                .split_once('\n')
                .is_some_and(|(volume, socket)| {
                    // The export without a name is the volume where there is only one.
                    let is_any = volume.is_empty() || wanted.volume.is_empty();
                    (is_any || volume == wanted.volume)
                        && real(Path::new(socket)) == real(wanted.socket)
                })
        })
    }

    /// Writes down what is going to be attached.
    pub(super) fn keep(&self, wanted: &Wanted<'_>) -> Result<(), Failure> {
        self.write("what", &Self::text(wanted))
    }

    /// Records that the device is connected now, so a `repld` that starts later knows it is dead.
    pub(super) fn keep_time(&self) -> Result<(), Failure> {
        self.write(SINCE_FILE, &now_ms().to_string())
    }

    /// Whether there is a record of the device, even an incomplete one.
    pub(super) fn exists(&self) -> bool {
        self.dir.exists()
    }

    /// Writes down that it was taken away by force, while the kernel keeps it for those who use it.
    pub(super) fn keep_taken_away(&self) -> Result<(), Failure> {
        self.write("what", TAKEN_AWAY)
    }

    /// Writes down which process attached a device of the kernel's client.
    pub(super) fn keep_by(&self, process: &str) -> Result<(), Failure> {
        self.write("pid", process)
    }

    /// Whether it was.
    pub(super) fn is_taken_away(&self) -> bool {
        self.what().is_some_and(|what| what == TAKEN_AWAY)
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let made = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir);
        made.and_then(|()| fs::write(self.dir.join(name), text))
            .map_err(|error| {
                Failure::Failed(format!(
                    "cannot write to {}: {error}; run replctl attach as root",
                    self.dir.display()
                ))
            })
    }

    /// Nothing is attached any more.
    pub(super) fn forget(&self) {
        for name in ["what", "pid", "loop", "seq", "log", SINCE_FILE] {
            let _ = fs::remove_file(self.dir.join(name));
        }
        // What is left keeps the directory, and is looked at by the next attempt.
        let _ = fs::remove_dir(self.mount());
        let _ = fs::remove_dir(&self.dir);
        let _ = fs::remove_dir(ROOT);
    }

    /// Where nbdfuse is mounted.
    pub(super) fn mount(&self) -> PathBuf {
        self.dir.join("fuse")
    }

    /// nbdfuse's file.
    pub(super) fn volume(&self) -> PathBuf {
        self.mount().join("volume")
    }

    /// Where the volume is read, and not from the cache of a device.
    pub(super) fn past_cache(&self) -> PathBuf {
        match self.way() {
            Way::Kernel => self.device.clone(),
            _ => self.volume(),
        }
    }

    /// Whether it is attached.
    pub(super) fn holds(&self) -> bool {
        self.way().holds(self)
    }

    /// nbdfuse's process; of a device of the kernel's client, the one that attached it.
    pub(super) fn pid(&self) -> PathBuf {
        self.dir.join("pid")
    }

    /// The loop device.
    pub(super) fn loop_device(&self) -> PathBuf {
        self.dir.join("loop")
    }

    /// Its number among all that loop devices ever were.
    pub(super) fn sequence(&self) -> PathBuf {
        self.dir.join("seq")
    }

    /// What nbdfuse says.
    pub(super) fn log(&self) -> PathBuf {
        self.dir.join("log")
    }
}
