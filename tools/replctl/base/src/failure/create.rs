//! The error type of `replctl create`.

use std::io;
use std::path::PathBuf;

use repl_cluster::config::{ConfigError, size};
use repl_cluster::host::lock::{ClaimError, LockError};
use repl_cluster::node::mounts::Unmounted;

/// The reason why a node was not created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// A volume or the journal does not fit its device.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory could not be locked, usually because `repld` is running.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// A path is below a mount point on which nothing is mounted.
    #[error(
        "{}: {why}; mount it first, or add --allow-unmounted to create the node on the parent \
         file system", place.display()
    )]
    Unmounted {
        /// The path of the file or directory.
        place: PathBuf,
        /// The mount point that lacks its file system.
        why: Unmounted,
    },
    /// The data directory belongs to another node.
    #[error(
        "{} belongs to node {found}, not to {meant}: run this command on the host of {meant}, or \
         correct --node. To discard the data of that node instead, remove the file first", path.display()
    )]
    OtherNode {
        /// The other node's metadata file.
        path: PathBuf,
        /// The node and resource that the metadata names.
        found: String,
        /// The requested node and its resource.
        meant: String,
    },
    /// A file of an existing node, or of an interrupted `create`, is in the way.
    #[error(
        "{} exists: this node was created before, or a create was interrupted. To use the node, start repld. \
         To destroy all its data and start empty, run replctl create --wipe", .0.display()
    )]
    Exists(PathBuf),
    /// Like [`Self::Exists`], for `--seed` and `--adopt`, which keep the stores.
    #[error(
        "{} is in the way: this node was created before, or a create was interrupted. To discard its journal, with \
         any writes that the stores lack, and keep what the stores hold, run replctl create {option} --wipe", path.display()
    )]
    BesideStores {
        /// The file that is in the way.
        path: PathBuf,
        /// The option that was given: `--seed` or `--adopt`.
        option: &'static str,
    },
    /// A device is not blank.
    #[error(
        "{} is not blank: its first or last MiB contains data. Choose another device. To destroy \
         everything on it instead, add --wipe to replctl create", .0.display()
    )]
    NotBlank(PathBuf),
    /// A store already holds data.
    #[error(
        "{} is not blank: it may hold files. To keep them, run replctl create --adopt (the first node of a new \
         resource) or replctl create --seed (a node that joins one). To destroy everything on it instead, run \
         replctl create --wipe", .0.display()
    )]
    StoreHasData(PathBuf),
    /// A store or journal belongs to another resource.
    #[error(
        "{} is {owner}: name another file or device in the config. If that resource is no longer used and its data \
         may be destroyed, remove {} first", path.display(), meta.display()
    )]
    OtherResource {
        /// The file or device.
        path: PathBuf,
        /// The role of the file, and the resource that uses it.
        owner: String,
        /// The metadata of that resource's node.
        meta: PathBuf,
    },
    /// DRBD marked the disk as Inconsistent or Outdated.
    #[error(
        "DRBD's metadata marks {} as {state}. Adopting it would copy that data to every node. Run create --adopt \
         on the host that was DRBD's last Primary, or let DRBD resync this disk first. If no better disk is left, \
         accept the loss with replctl create --adopt --allow-stale, and run fsck on the volume", path.display()
    )]
    StaleDrbd {
        /// The disk.
        path: PathBuf,
        /// DRBD's disk state, and its meaning.
        state: &'static str,
    },
    /// A file or device is in use.
    #[error(transparent)]
    InUse(#[from] ClaimError),
    /// A device does not exist.
    #[error("there is no device {}; create it, or correct the path in the config or the link to it", .0.display())]
    NoDevice(PathBuf),
    /// A path is neither a regular file nor a block device.
    #[error("{} is neither a regular file nor a block device; name another path", .0.display())]
    WrongType(PathBuf),
    /// A path is a device, but must be a regular file.
    #[error("{} is a device, but must be a regular file; remove it", .0.display())]
    NoFile(PathBuf),
    /// A seed is larger than its volume.
    #[error(
        "{} has {}, but its volume has only {}: a seed cannot be larger than its volume; correct \
         the size in the config, or use the right image", path.display(), size::texts(*bytes, *volume).0, size::texts(*bytes, *volume).1
    )]
    SeedTooLarge {
        /// The path of the seed.
        path: PathBuf,
        /// The size of the seed in bytes.
        bytes: u64,
        /// The size of the volume in bytes.
        volume: u64,
    },
    /// The data on an adopted device differs in size from the volume.
    #[error(
        "{} has {} of data{after}: set size = \"{}\" for its volume in the config file of every \
         node", path.display(),
        size::text(*data), size::format(*data)
    )]
    ImageSize {
        /// The device.
        path: PathBuf,
        /// The size of the data in bytes.
        data: u64,
        /// A phrase for the message if DRBD's metadata follows the data; otherwise empty.
        after: &'static str,
    },
    /// `--adopt` was given, but none of the stores exists.
    #[error("there is nothing to adopt: {} does not exist; set `store` of its volume to the disk or \
         image", .0.display())]
    NoImage(PathBuf),
    /// `--seed` or `--adopt` was given for a witness, which has no stores.
    #[error("a witness has no data: create it without {0}")]
    NoStores(&'static str),
    /// Two paths lead to the same file or device.
    #[error("{} and {} are the same file or device; set a separate path for each in the config", .0.display(), .1.display())]
    SamePlace(PathBuf, PathBuf),
    /// A file does not fit on its file system.
    #[error("no room for {} of {}: {source}; free some space, or reduce its size in the config", path.display(), size::text(*bytes))]
    NoSpace {
        /// The file that does not fit.
        path: PathBuf,
        /// The size of the file in bytes.
        bytes: u64,
        /// The underlying error.
        source: io::Error,
    },
    /// A thin pool cannot take the journal or the zeroes, or cannot keep a store unchanged.
    #[error("{0}")]
    ThinPool(String),
    /// A system call failed.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The failed operation, as a verb.
        what: &'static str,
        /// The file, device or directory of the operation.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The system's random number generator failed.
    #[error("cannot get random numbers from the system: {0}")]
    Random(getrandom::Error),
    /// A name is too long for the metadata.
    #[error("{0:?} is too long; names have at most 63 bytes")]
    LongName(String),
}
