//! The commands that replace a dead or lost mount. Its host supplies them, and the verdict's plan chooses
//! the host on which the volume is mounted again.

use serde::{Deserialize, Serialize};

/// The parts of the replacement of one device. Each is a shell line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remount {
    /// The export's name. The empty name refers to the only volume.
    pub(crate) volume: String,
    /// Fails the requests that were in flight, if the kernel would keep them waiting.
    pub(crate) disconnect: Option<String>,
    /// Removes the mounts and the device.
    pub(crate) remove: String,
    /// Sets the device and its mounts up as they were.
    pub(crate) restore: String,
    /// Does the same on a host that has never had them.
    pub(crate) elsewhere: String,
    /// Whether that line also promotes the node, as the mount helper does.
    #[serde(default)]
    pub(crate) promotes: bool,
}

/// The devices of the latest Primary, as another node remembers them. That host may be gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastMounts {
    pub host: String,
    pub epoch: u64,
    /// Identifies the `repld` that has reported them.
    pub started_ms: Option<u64>,
    pub devices: Vec<Remount>,
}
