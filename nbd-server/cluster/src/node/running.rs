//! Finds a running `repld` and the config that it uses, even if the config file is broken or gone.
//!
//! The daemon keeps the last config that it accepted in an anonymous file, which tools open through
//! `/proc/PID/fd`. That copy needs no known directory, ends with the process, and is readable only
//! by root and the daemon's user.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use clap::Parser;
use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use crate::config::{Config, decode};
use crate::host::bounded;
use crate::host::mounts::real;
use crate::host::threads::lock;
use crate::node::args::Args;

/// The name of the anonymous file.
const COPY_NAME: &str = "repld-config";

/// Keeps the anonymous file of this process open.
static COPY: Mutex<Option<File>> = Mutex::new(None);

#[derive(Serialize, Deserialize)]
struct ConfigCopy {
    node: String,
    text: String,
}

/// A `repld` process on this host.
#[derive(Debug)]
pub struct Running {
    /// The process id.
    pub pid: i32,
    /// The config that the process was started with, or that `adjust` accepted last.
    pub config: Config,
}

/// Publishes the config that this process has accepted, as the bytes of its file.
pub fn publish(node: &str, bytes: &[u8]) {
    let write = || -> io::Result<File> {
        let file = File::from(memfd_create(COPY_NAME, MFdFlags::MFD_CLOEXEC)?);
        let (node, text) = (node.to_owned(), decode(bytes).unwrap_or_default());
        let json = serde_json::to_vec(&ConfigCopy { node, text })?;
        io::Write::write_all(&mut &file, &json)?;
        Ok(file)
    };
    let file = write().inspect_err(|error| {
        tracing::warn!("cannot keep a copy of the config, so replctl depends on the file: {error}");
    });
    *lock(&COPY) = file.ok();
}

/// Finds the `repld` that was started with config file `file` as node `node`.
#[must_use]
pub fn find(file: &Path, node: &str) -> Option<Running> {
    let wanted = real(&std::path::absolute(file).ok()?);
    let entries = std::fs::read_dir("/proc").ok()?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    // Reading the command line of an arbitrary process can block; reading its name cannot.
    let is_repld = |pid: &i32| {
        bounded::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with(b"repld"))
    };
    pids.filter(is_repld).find_map(|pid| {
        config_file(pid).filter(|own| real(own) == wanted && sees_same_directory(pid, &wanted))?;
        let config = published(pid, file, node)?;
        Some(Running { pid, config })
    })
}

/// Returns the config that process `pid` has published for `node`.
#[must_use]
pub fn published(pid: i32, file: &Path, node: &str) -> Option<Config> {
    Config::parse(file, &published_text(pid, node)?).ok()
}

/// Returns the text of that config.
#[must_use]
pub fn published_text(pid: i32, node: &str) -> Option<String> {
    Some(config_copy(pid).filter(|copy| copy.node == node)?.text)
}

/// Returns the config that this process has published.
pub fn own(file: &Path) -> Option<Config> {
    let copy = lock(&COPY);
    let bytes = bounded::read(format!("/proc/self/fd/{}", copy.as_ref()?.as_raw_fd())).ok()?;
    drop(copy);
    Config::parse(
        file,
        &serde_json::from_slice::<ConfigCopy>(&bytes).ok()?.text,
    )
    .ok()
}

/// Whether process `pid` sees the same directory of `file` as this process. A `repld` in a
/// container can have the same path for another file.
fn sees_same_directory(pid: i32, file: &Path) -> bool {
    let dir = file.parent().unwrap_or(file);
    let id = |path: &Path| std::fs::metadata(path).map(|dir| (dir.dev(), dir.ino()));
    let theirs = Path::new(&format!("/proc/{pid}/root")).join(dir.strip_prefix("/").unwrap_or(dir));
    match (id(dir), id(&theirs)) {
        (Ok(ours), Ok(theirs)) => ours == theirs,
        // The directory may have been deleted.
        _ => true,
    }
}

/// Returns the config file that process `pid`, a `repld` of any version, was started with.
#[must_use]
pub fn config_file(pid: i32) -> Option<PathBuf> {
    let line = bounded::read(format!("/proc/{pid}/cmdline")).ok()?;
    let words = line.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    let file = Args::try_parse_from(words.map(OsStr::from_bytes))
        .ok()?
        .config;
    if file.is_absolute() {
        return Some(file);
    }
    let dir = std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
    Some(dir.join(file))
}

fn config_copy(pid: i32) -> Option<ConfigCopy> {
    let name = format!("/memfd:{COPY_NAME} (deleted)");
    let fds = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    fds.map(|fd| fd.path())
        .filter(|fd| std::fs::read_link(fd).is_ok_and(|target| target == Path::new(&name)))
        .find_map(|fd| serde_json::from_slice(&bounded::read(fd).ok()?).ok())
}
