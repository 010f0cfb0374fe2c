//! The record of an attached device: a directory under `/run` that names the volume and socket.
//!
//! The directory also holds the write lease, the holder's files, and nbdfuse's mount point, pid
//! file and log. A reboot removes both the records and the devices.

use std::path::{Path, PathBuf};
use std::{fs, io};

use repl_base::Failure;
use repl_base::system::paths::{create_private_dirs, entries_in, real};
use repl_cluster::admin::lease::KnownRecord;
use repl_cluster::host::bounded;
use repl_cluster::node::attached::holder::{LOCK_FILE, REPORT_FILE, Report};
use repl_cluster::node::attached::{
    FAILED_FILE, FORMER_FILE, HOLDER_FILE, ROOT, SINCE_FILE, device_of, now_ms,
};

use super::{AttachRequest, Method, nbd_device};

/// The contents of the file `what` after a forced detach. For an attached device it has two lines.
const FORCE_DETACHED: &str = "taken away\n";

/// The file with the newest committed record that a holder has learnt.
const KNOWN_FILE: &str = "known-record";

/// The name of nbdfuse's file for a point. udev recognizes the point's loop device by it.
pub const POINT_FILE_NAME: &str = "replicator-point";

/// An empty file in the record.
#[derive(Debug, Clone, Copy)]
pub(super) enum Mark {
    /// The device needs a holder.
    Held,
    /// A forced detach was put off. The device fails unless `repld` completes its restart.
    FailAfterRestart,
    /// `detach` has asked the kernel to disconnect the device if nothing has it open.
    Detaching,
    /// The device shows a point, not the live volume.
    Point,
    /// The agent `ocf:replicator:nbd` manages the device.
    Agent,
    /// `nbd-client` has connected the device.
    Adopted,
}

impl Mark {
    pub(super) fn file(self) -> &'static str {
        match self {
            Self::Held => HOLDER_FILE,
            Self::FailAfterRestart => "fail-after-restart",
            Self::Detaching => "detaching",
            Self::Point => "point",
            Self::Agent => "agent",
            Self::Adopted => repl_cluster::node::attached::ADOPTED_FILE,
        }
    }
}

/// A device and the directory of its record. Neither has to exist.
#[derive(Debug)]
pub(super) struct State {
    device: PathBuf,
    dir: PathBuf,
}

impl State {
    /// Returns the state of a device. The directory's name is the escaped path of the device.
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

    /// Returns every device that has a record on this host.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        entries_in(ROOT).filter_map(|dir| Some(Self::of(&device_of(dir.file_name().to_str()?))))
    }

    /// Returns the device `NAME` in `dir`, with an empty record beside it.
    #[cfg(test)]
    pub(super) fn in_dir(dir: &tempfile::TempDir, name: &str) -> Self {
        let device = dir.path().join(name);
        let dir = dir.path().join(format!("{name}.record"));
        fs::create_dir(&dir).unwrap();
        Self { device, dir }
    }

    /// Returns the name of the record's directory.
    #[cfg(test)]
    pub(super) fn name(&self) -> &str {
        self.dir.file_name().and_then(|name| name.to_str()).unwrap()
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn device(&self) -> &Path {
        &self.device
    }

    /// Returns the method that attached the device, or the default method for its name.
    pub(super) fn method(&self) -> Method {
        if self.mount().exists() {
            return Method::Fuse;
        }
        Method::Auto.of(&self.device)
    }

    /// Returns the contents of the file `what`: the volume and the socket, one per line.
    pub(super) fn text(request: &AttachRequest<'_>) -> String {
        format!("{}\n{}\n", request.volume, request.socket.display())
    }

    /// Returns the recorded volume and socket. Returns `None` if the record is missing or stale.
    pub(super) fn recorded(&self) -> Option<String> {
        // Another program may have attached the device since the record was written.
        if self.method() == Method::Kernel
            && let (Some(attaching_pid), Ok(kept)) = (
                nbd_device::attaching_pid(&self.device),
                bounded::text(self.pid()),
            )
            && attaching_pid != kept
        {
            return None;
        }
        bounded::text(self.dir.join("what")).ok()
    }

    /// Returns the two lines of [`Self::recorded`]. A device that was detached by force has none.
    pub(super) fn volume_and_socket(&self) -> Option<(String, PathBuf)> {
        let what = self.recorded()?;
        let (volume, socket) = what.trim_end().split_once('\n')?;
        Some((volume.to_owned(), socket.into()))
    }

    /// Returns the socket of the device's `repld`, also after a forced detach.
    pub(super) fn socket(&self) -> Option<PathBuf> {
        let former = || {
            let what = bounded::text(self.dir.join(FORMER_FILE)).ok()?;
            what.lines().nth(1).map(PathBuf::from)
        };
        let present = self.volume_and_socket().map(|(_, socket)| socket);
        present.or_else(former)
    }

    /// Returns the recorded volume, if the device belongs to the `repld` at `socket`.
    pub(super) fn volume_at(&self, socket: &Path) -> Option<String> {
        let (volume, server) = self.volume_and_socket()?;
        (real(&server) == real(socket)).then_some(volume)
    }

    /// Returns whether the record names the requested volume. Links in socket paths are resolved.
    pub(super) fn is_of(&self, request: &AttachRequest<'_>) -> bool {
        self.has_volume(request.volume, request.socket)
    }

    /// Like [`Self::is_of`], for a volume of the `repld` at `socket`.
    pub(super) fn has_volume(&self, volume: &str, socket: &Path) -> bool {
        // An empty export name selects the only volume.
        let is_meant = |name: String| name.is_empty() || volume.is_empty() || name == volume;
        self.volume_at(socket).is_some_and(is_meant)
    }

    /// Records the volume and socket. Call this before attaching.
    pub(super) fn record(&self, request: &AttachRequest<'_>) -> Result<(), Failure> {
        self.write("what", &Self::text(request))
    }

    /// Records when the device connected. A `repld` that starts later can then report it as dead.
    pub(super) fn record_time(&self) -> Result<(), Failure> {
        self.write(SINCE_FILE, &now_ms().to_string())
    }

    /// Records which failover command uses the device.
    pub(super) fn record_command(&self, text: &str) -> Result<(), Failure> {
        self.write("command", text)
    }

    /// Returns the text of [`Self::record_command`], if a failover command uses the device.
    pub(super) fn command(&self) -> Option<String> {
        bounded::text(self.dir.join("command")).ok()
    }

    /// Records how the mount helper has mounted the device.
    pub(super) fn record_mount(&self, line: &str) -> Result<(), Failure> {
        self.write(repl_cluster::node::attached::MOUNT_LINE_FILE, line)
    }

    /// Returns whether the device has a record, even an incomplete one.
    pub(super) fn exists(&self) -> bool {
        self.dir.exists()
    }

    /// Records that the device was detached by force, but is still in use.
    pub(super) fn record_forced_detach(&self) -> Result<(), Failure> {
        // `repld` needs the volume to report the dead mount. A full `/run` must not fail the detach.
        if let Some(what) = self.recorded().filter(|what| what != FORCE_DETACHED) {
            let _ = self.write(FORMER_FILE, &what);
        }
        self.write("what", FORCE_DETACHED)
    }

    /// Records the pid of the process that attached a kernel NBD device.
    pub(super) fn record_pid(&self, process: &str) -> Result<(), Failure> {
        self.write("pid", process)
    }

    /// Returns whether the device was detached by force while it was in use.
    pub(super) fn is_force_detached(&self) -> bool {
        self.recorded().is_some_and(|what| what == FORCE_DETACHED)
    }

    pub(super) fn has(&self, mark: Mark) -> bool {
        self.dir.join(mark.file()).exists()
    }

    pub(super) fn set(&self, mark: Mark) -> Result<(), Failure> {
        self.write(mark.file(), "")
    }

    pub(super) fn clear(&self, mark: Mark) {
        let _ = fs::remove_file(self.dir.join(mark.file()));
    }

    /// Returns whether a holder is to keep the device connected. None may be running.
    pub(super) fn is_held(&self) -> bool {
        self.has(Mark::Held) && self.failure().is_none()
    }

    /// Records why the device must never reconnect. The first reason stays.
    pub(super) fn record_failure(&self, why: &str) {
        let file = self.dir.join(FAILED_FILE);
        // If `/run` is full, removing the mark has the same effect on the next holder.
        if !file.exists() && self.replace(&file, why).is_err() {
            self.clear(Mark::Held);
        }
    }

    /// Returns the reason why the device must never reconnect, if there is one.
    pub(super) fn failure(&self) -> Option<String> {
        bounded::text(self.dir.join(FAILED_FILE)).ok()
    }

    pub(super) fn record_report(&self, report: &Report) -> io::Result<()> {
        self.replace(&self.report(), &serde_json::to_string(report)?)
    }

    /// Saves the known record for the next holder, which names an older one if this fails.
    pub(super) fn record_known(&self, known: KnownRecord) {
        if let Ok(text) = serde_json::to_string(&known) {
            let _ = self.replace(&self.dir.join(KNOWN_FILE), &text);
        }
    }

    pub(super) fn known_record(&self) -> Option<KnownRecord> {
        serde_json::from_slice(&bounded::read(self.dir.join(KNOWN_FILE)).ok()?).ok()
    }

    /// Replaces a file of the record, so that no reader sees a part of it.
    pub(super) fn replace(&self, file: &Path, text: &str) -> io::Result<()> {
        let mut new = tempfile::NamedTempFile::new_in(&self.dir)?;
        io::Write::write_all(&mut new, text.as_bytes())?;
        new.persist(file).map(drop).map_err(|error| error.error)
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let made = create_private_dirs(&self.dir);
        made.and_then(|()| fs::write(self.dir.join(name), text))
            .map_err(|error| {
                failed!(
                    "cannot write to {}: {error}; run replctl attach as root",
                    self.dir.display()
                )
            })
    }

    /// Returns the path of the file with the queue's settings from before the attach.
    pub(super) fn former_queue(&self) -> PathBuf {
        self.dir.join("former-queue")
    }

    /// Removes the record.
    pub(super) fn remove(&self) {
        // Without this mark no holder starts, whichever other files are left.
        self.clear(Mark::Held);
        for file in entries_in(&self.dir) {
            if file.path() != self.mount() {
                let _ = fs::remove_file(file.path());
            }
        }
        // A directory that is still in use stays, and the next `attach` or `detach` cleans it up.
        let _ = fs::remove_dir(self.mount());
        let _ = fs::remove_dir(&self.dir);
        let _ = fs::remove_dir(ROOT);
    }

    /// Returns nbdfuse's mount point.
    pub(super) fn mount(&self) -> PathBuf {
        self.dir.join("fuse")
    }

    /// Returns the file as which nbdfuse presents the volume.
    pub(super) fn volume(&self) -> PathBuf {
        let is_point = self.has(Mark::Point);
        self.mount()
            .join(if is_point { POINT_FILE_NAME } else { "volume" })
    }

    /// Returns the path at which direct reads reach the server, not a cache.
    pub(super) fn uncached_path(&self) -> PathBuf {
        match self.method() {
            Method::Kernel => self.device.clone(),
            _ => self.volume(),
        }
    }

    /// Returns whether the device is attached.
    pub(super) fn is_attached(&self) -> bool {
        self.method().is_attached(self)
    }

    /// Returns the file with the pid of nbdfuse, or of the process that attached a kernel NBD
    /// device.
    pub(super) fn pid(&self) -> PathBuf {
        self.dir.join("pid")
    }

    /// Returns the file with the path of the loop device.
    pub(super) fn loop_device(&self) -> PathBuf {
        self.dir.join("loop")
    }

    /// Returns the file with the `diskseq` of the loop device.
    pub(super) fn sequence(&self) -> PathBuf {
        self.dir.join("seq")
    }

    /// Returns the file with the write lease.
    pub(super) fn lease(&self) -> PathBuf {
        self.dir.join("lease")
    }

    /// Returns the file that the running holder locks.
    pub(super) fn holder_lock(&self) -> PathBuf {
        self.dir.join(LOCK_FILE)
    }

    /// Returns the file with the holder's report.
    pub(super) fn report(&self) -> PathBuf {
        self.dir.join(REPORT_FILE)
    }

    /// Returns the file with the output of nbdfuse, or of a holder that is no unit.
    pub(super) fn log(&self) -> PathBuf {
        self.dir.join("log")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_device_keeps_its_first_reason_and_gets_no_holder_again() {
        let dir = tempfile::tempdir().unwrap();
        let state = State {
            device: dir.path().join("device"),
            dir: dir.path().join("record"),
        };
        state.set(Mark::Held).unwrap();
        assert!(state.is_held());
        state.record_failure("the lease has ended");
        state.record_failure("no server");
        state.set(Mark::Held).unwrap();
        assert!(!state.is_held());
        assert_eq!(state.failure().as_deref(), Some("the lease has ended"));
    }

    #[test]
    fn a_record_matches_its_own_volume_at_its_own_socket() {
        use crate::attach::tests::request;
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let [socket, link, other] = ["socket", "link", "other"].map(|name| dir.path().join(name));
        fs::write(&socket, "").unwrap();
        std::os::unix::fs::symlink(&socket, &link).unwrap();
        assert!(!state.is_of(&request("db", &socket)));
        for (recorded, asked, is_match) in [
            (("db", &socket), ("db", &socket), true),
            (("db", &link), ("db", &socket), true),
            (("db", &socket), ("db", &link), true),
            (("db", &socket), ("", &socket), true),
            (("", &socket), ("db", &socket), true),
            (("db", &socket), ("db2", &socket), false),
            (("db", &socket), ("db", &other), false),
            (("", &socket), ("", &other), false),
        ] {
            state.record(&request(recorded.0, recorded.1)).unwrap();
            assert_eq!(
                state.is_of(&request(asked.0, asked.1)),
                is_match,
                "{recorded:?} {asked:?}"
            );
        }
    }

    #[test]
    fn a_device_that_was_detached_by_force_belongs_to_no_volume() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let request = crate::attach::tests::request("", dir.path());
        assert!(!state.is_force_detached());
        state.record(&request).unwrap();
        assert!(!state.is_force_detached());
        state.record_forced_detach().unwrap();
        assert!(state.is_force_detached() && !state.is_of(&request));
    }

    #[test]
    fn each_mark_is_set_and_cleared_alone() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let marks = [Mark::Held, Mark::FailAfterRestart, Mark::Detaching];
        for (index, mark) in marks.into_iter().enumerate() {
            state.set(mark).unwrap();
            assert_eq!(
                marks.map(|mark| state.has(mark)),
                [0, 1, 2].map(|n| n == index)
            );
            assert_eq!(state.is_held(), index == 0);
            state.clear(mark);
        }
    }

    #[test]
    fn the_mount_point_of_nbdfuse_overrides_the_name_of_the_device() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        let state = State {
            device: "/dev/nbd0".into(),
            ..state
        };
        assert_eq!(
            (state.method(), state.uncached_path()),
            (Method::Kernel, "/dev/nbd0".into())
        );
        fs::create_dir(state.mount()).unwrap();
        assert_eq!(
            (state.method(), state.uncached_path()),
            (Method::Fuse, state.volume())
        );
    }

    #[test]
    fn the_next_holder_reads_the_last_known_record() {
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        assert_eq!(state.known_record(), None);
        for text in [r#"{"epoch": 1, "seq": 9}"#, r#"{"epoch": 2, "seq": 10}"#] {
            let known = serde_json::from_str(text).unwrap();
            state.record_known(known);
            assert_eq!(state.known_record(), Some(known));
        }
    }

    #[test]
    fn only_its_owner_can_read_a_record() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let state = State::in_dir(&dir, "device");
        fs::remove_dir(state.dir()).unwrap();
        assert!(!state.exists());
        state.record_time().unwrap();
        assert_eq!(
            fs::metadata(state.dir()).unwrap().permissions().mode() & 0o777,
            0o700
        );
    }
}
