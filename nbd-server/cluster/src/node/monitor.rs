//! The socket for monitoring accounts. `repld` writes one [`Outcome`] to each connection as JSON,
//! and closes it. It never reads from a connection, so a client can request nothing else.

use std::fs::Permissions;
use std::io::{self, Read};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::unistd::Group;

use super::listen::{ListenError, unix_listener};
use super::unit_files::unit_file;
use crate::admin::nagios::Outcome;
use crate::host::unix;

/// The group whose members may connect. The package creates it.
pub const GROUP: &str = "replicator-monitor";
/// How long a client waits for the answer. Nagios and NRPE end a check after 10 s.
pub const TIMEOUT: Duration = Duration::from_secs(8);
const ANSWER_BYTES_MAX: u64 = 64 * 1024;

/// Returns the path of the socket, or `None` for a config that no unit reads.
pub fn socket(config: &Path) -> Option<PathBuf> {
    unit_file(config, "monitor.sock")
}

/// Binds the socket. Without [`GROUP`], only this user can connect. The lookup of the group can block.
///
/// # Errors
/// Returns the reason why the socket cannot be bound, or given to the group.
pub fn bind(path: &Path) -> Result<UnixListener, ListenError> {
    const SETTING: &str = "RuntimeDirectory= of the unit";
    let listener = unix_listener(path, SETTING)?;
    if let Ok(Some(group)) = Group::from_name(GROUP) {
        let opened = chown(path, None, Some(group.gid.as_raw()))
            .and_then(|()| std::fs::set_permissions(path, Permissions::from_mode(0o660)));
        opened.map_err(|source| ListenError::Unix {
            path: path.to_owned(),
            setting: SETTING,
            source,
        })?;
    }
    Ok(listener)
}

/// Reads the result of a check from the socket.
///
/// # Errors
/// Returns [`io::ErrorKind::WouldBlock`] after the time-out, or else the system's or the parser's error.
pub fn ask(path: &Path) -> io::Result<Outcome> {
    let stream = unix::connect(path, Some(Duration::from_secs(1)))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
    Ok(serde_json::from_slice(&answer)?)
}
