//! Brings the service back after a command was killed, or its host lost power.
//!
//! The durable record is an enabled unit, which exists only while the command runs. The unit waits
//! for the command's [`Lock`](super::Lock). If its own file still exists then, it runs the way back.
//! It needs only a shell, so it also works on a host with an older version.
//!
//! systemd repeats a failed rescue after 10 s, and starts it at most 60 times a day.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use repl_cluster::config::{Config, Node};
use repl_cluster::host::durable;

use super::lock::rescue_lock;
use crate::Failure;
use crate::system::tree::cannot;
use crate::system::{programs, systemd};

/// The arguments are the two locks, the unit's file and link, and the way back.
const SCRIPT: &str = r#"lock=$1 busy=$2 unit=$3 link=$4; shift 4
for file in "$lock" "$busy"; do
    (umask 77; dd if=/dev/null of="$file" oflag=nofollow status=none)
done
exec < "$lock"; flock 0; [ -e "$unit" ] || exit 0
exec 3< "$busy"; flock 3; "$@" 3<&-
rm -f "$link" "$unit"; sync "${unit%/*}""#;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rescue {
    pub unit: String,
    repld_unit: String,
    lock: PathBuf,
    command: Vec<String>,
}

impl Rescue {
    /// Returns the rescue of `verb` that runs `command`. `None` if no unit reads this config.
    pub fn new(config: &Config, verb: &str, lock: &Path, command: Vec<String>) -> Option<Self> {
        let instance = config.file.file_stem()?.display();
        Some(Self {
            unit: format!("replicator-rescue-{instance}-{verb}.service"),
            repld_unit: systemd::repld_unit(config)?,
            lock: lock.to_owned(),
            command,
        })
    }

    /// Returns the rescue that runs `replctl VERB --rescue` on this host.
    pub fn of_verb(config: &Config, node: &Node, verb: &str, lock: &Path) -> Option<Self> {
        Self::of_replctl(config, node, &[verb, "--rescue"], lock)
    }

    /// Like [`Self::of_verb`], for other arguments. The first one is the verb.
    pub fn of_replctl(config: &Config, node: &Node, args: &[&str], lock: &Path) -> Option<Self> {
        let mut replctl = programs::replctl(config, node);
        replctl.args(args);
        let words = std::iter::once(replctl.get_program()).chain(replctl.get_args());
        let command = words.map(|word| word.display().to_string()).collect();
        Self::new(config, args[0], lock, command).filter(|_| systemd::is_present())
    }

    pub fn file(&self) -> PathBuf {
        Path::new(systemd::UNITS_DIR).join(&self.unit)
    }

    /// Returns the link that starts the unit at a boot.
    pub fn link(&self) -> PathBuf {
        Path::new(systemd::UNITS_DIR)
            .join("multi-user.target.wants")
            .join(&self.unit)
    }

    /// Returns the contents of [`Self::file`].
    pub fn text(&self) -> String {
        let paths = [
            self.lock.clone(),
            rescue_lock(&self.lock),
            self.file(),
            self.link(),
        ];
        let paths = paths.map(|path| path.display().to_string());
        let words = paths.iter().chain(&self.command);
        let words = Vec::from_iter(words.map(|word| systemd::quoted(word))).join(" ");
        let (script, repld) = (systemd::quoted(SCRIPT), &self.repld_unit);
        format!(
            "# Written by replctl, and removed when its command has ended or was taken back.\n\
             [Unit]\n\
             Description=Bring the service back after an interrupted replctl\n\
             After=network-online.target {repld}.service\n\
             StartLimitIntervalSec=1d\n\
             StartLimitBurst=60\n\
             [Service]\n\
             Type=exec\n\
             ExecStart=/bin/sh -ec {script} rescue {words}\n\
             Restart=on-failure\n\
             RestartSec=10\n\
             # A container that the way back starts must outlive this unit.\n\
             KillMode=process\n"
        )
    }

    /// Writes and starts the unit. The caller holds the lock.
    pub(super) fn arm(&self) -> Result<(), Failure> {
        self.write().map_err(cannot("write", &self.file()))?;
        // This fails for a unit that is not loaded, and then has no start limit to reset.
        let _ = systemd::order(&["reset-failed"], &[&self.unit]);
        // The process of an earlier command may be about to exit, so a start would not be enough.
        systemd::order(&["restart"], &[&self.unit])
    }

    fn write(&self) -> io::Result<()> {
        let (file, link) = (self.file(), self.link());
        durable::write(&file, self.text().as_bytes(), 0o644, true)?;
        durable::create_dirs(&link.with_file_name(""), 0o755)?;
        match std::os::unix::fs::symlink(&file, &link) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => durable::sync_name(&link),
        }
    }

    pub(super) fn disarm(&self) -> Result<(), Failure> {
        for path in [self.link(), self.file()] {
            if path.symlink_metadata().is_ok() {
                durable::remove(&path).map_err(cannot("remove", &path))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::process::{Child, Command};

    use super::*;

    fn start(dir: &Path, way_back: &str) -> Child {
        let mut sh = Command::new("sh");
        sh.args(["-ec", SCRIPT, "rescue", "lock", "busy", "./unit", "link"]);
        sh.args(["sh", "-ec", way_back])
            .current_dir(dir)
            .spawn()
            .unwrap()
    }

    #[test]
    fn the_way_back_runs_under_the_lock_unless_the_command_has_removed_the_record() {
        for is_killed in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let [lock, unit, back] = ["lock", "unit", "back"].map(|name| dir.path().join(name));
            let lock = File::create(lock).unwrap();
            lock.lock().unwrap();
            fs::write(&unit, "").unwrap();
            let mut rescue = start(
                dir.path(),
                "flock -n lock true || flock -n busy true || touch back",
            );
            if !is_killed {
                fs::remove_file(&unit).unwrap();
            }
            lock.unlock().unwrap();
            assert!(rescue.wait().unwrap().success());
            assert_eq!((back.exists(), unit.exists()), (is_killed, false));
        }
    }

    #[test]
    fn the_record_outlives_a_failed_way_back() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("unit"), "").unwrap();
        assert!(!start(dir.path(), "false").wait().unwrap().success());
        assert!(dir.path().join("unit").exists());
    }
}
