//! Why a config is refused, in sentences that say what to write instead.

use std::io;
use std::path::PathBuf;

use super::{
    Character, DATA_NODES_MAX, DISK_TIMEOUT_MS_RANGE, DROP_AFTER_MS_RANGE, JOURNAL_BYTES_MIN,
    LEASE_MS_RANGE, MEMORY_BYTES_MIN, NAME_BYTES_MAX, SOCKET_PATH_BYTES_MAX, VOLUME_BYTES_MAX,
    VOLUMES_MAX, WITNESSES_MAX, size,
};

/// Why a config file could not be used. Its text is one line.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file could not be read.
    #[error("{}: cannot read the config: {source}; {}", file.display(), where_else(source))]
    Read {
        /// The file.
        file: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The file is far too large to be a config.
    #[error("{}: is over 1 MiB, too large for a config file; pass the right file with --config FILE", file.display())]
    TooLarge {
        /// The file.
        file: PathBuf,
    },
    /// Something in the file is refused.
    #[error("{}:{line}: {refusal}", file.display())]
    Refused {
        /// The file.
        file: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// What is wrong there and what to write instead.
        refusal: Box<Refusal>,
    },
    /// The node that was asked for is not in the file.
    #[error("{}: there is no node {name:?}; its nodes are {known}: name one with --node NAME", file.display())]
    NoSuchNode {
        /// The file.
        file: PathBuf,
        /// The name that was asked for.
        name: String,
        /// The names that are there.
        known: String,
    },
}

/// What is wrong in a config and what to write instead.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// Bytes that are no text.
    #[error("is not text; pass the config file with --config FILE")]
    NotText,
    /// A file without any setting.
    #[error(
        "the config file is empty{}; copy it from another host of the resource, or create one with replctl init",
        if *.has_comments { " except for comments" } else { "" }
    )]
    Empty {
        /// Whether the file has comments.
        has_comments: bool,
    },
    /// A character that came with a copy from elsewhere.
    #[error("has {character}{}", so_have(*.more))]
    Character {
        /// The character.
        character: Character,
        /// How many lines after this one have such characters.
        more: usize,
    },
    /// Something is refused in a line with a character that may be the reason.
    #[error("{refusal}; the line has {character}")]
    BesideCharacter {
        /// What is refused.
        refusal: Box<Refusal>,
        /// The character.
        character: Character,
    },
    /// The marks around a text in Markdown.
    #[error("begins with {0}, a Markdown code fence: remove this line and the closing one")]
    Fence(&'static str),
    /// Not TOML.
    #[error("is not TOML: {0}")]
    Syntax(String),
    /// A key nobody knows, with the nearest one that is known.
    #[error("unknown key {key:?} in {place}; did you mean {nearest:?}?")]
    UnknownKeyNear {
        /// The key.
        key: String,
        /// The table.
        place: &'static str,
        /// The nearest known key.
        nearest: &'static str,
    },
    /// A key nobody knows.
    #[error("unknown key {key:?} in {place}; valid keys are {known}")]
    UnknownKey {
        /// The key.
        key: String,
        /// The table.
        place: &'static str,
        /// The keys that are known.
        known: String,
    },
    /// A key that has to be there.
    #[error("{place} has no {key:?}; add {example}")]
    Missing {
        /// The table.
        place: &'static str,
        /// The key.
        key: &'static str,
        /// What to write.
        example: &'static str,
    },
    /// A value of another type.
    #[error("{key} is {found}; expected {example}")]
    WrongType {
        /// The key.
        key: &'static str,
        /// The type that was found.
        found: &'static str,
        /// What to write.
        example: &'static str,
    },
    /// A word that is none of the known ones.
    #[error("{key} = {found:?} is unknown; use {known}")]
    UnknownWord {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
        /// The words that are known.
        known: &'static str,
    },
    /// A name with characters that names do not have.
    #[error(
        "{key} {found:?} is not a valid name; use 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' or '-', starting with a letter or digit"
    )]
    BadName {
        /// What is being named.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// Two things with one name.
    #[error("two {what}s are named {name:?}; give each a different name")]
    DuplicateName {
        /// `node` or `volume`.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// No `[[node]]` or no `[[volume]]`.
    #[error("there is no {what}; add at least one [[{what}]]")]
    None {
        /// `node` or `volume`.
        what: &'static str,
    },
    /// Too many data nodes.
    #[error("there are {0} data nodes; remove some, at most {DATA_NODES_MAX} are supported")]
    TooManyDataNodes(usize),
    /// Witnesses only.
    #[error("all nodes are witnesses, which store no data; set role = \"data\" for at least one")]
    NoDataNode,
    /// Too many witnesses.
    #[error("there are {0} witnesses; remove some, at most {WITNESSES_MAX} are supported")]
    TooManyWitnesses(usize),
    /// Too many volumes.
    #[error("there are {0} volumes; remove some, at most {VOLUMES_MAX} are supported")]
    TooManyVolumes(usize),
    /// A size that can not be read.
    #[error("{key}: {source}")]
    Size {
        /// The key.
        key: &'static str,
        /// What is wrong with it.
        source: size::SizeError,
    },
    /// A size that is no whole number of blocks.
    #[error(
        "{key} is {bytes} bytes, which is not a multiple of 4 KiB; use {}", whole_blocks(*bytes)
    )]
    SizeUnaligned {
        /// The key.
        key: &'static str,
        /// The size.
        bytes: u64,
    },
    /// A journal that is too small.
    #[error(
        "the journal is {}, but the minimum is {}; set size = \"16MiB\" or more",
        size::texts(*.0, JOURNAL_BYTES_MIN).0, size::text(JOURNAL_BYTES_MIN)
    )]
    JournalTooSmall(u64),
    /// Too little memory.
    #[error(
        "memory is {}, but the minimum is {}; set memory = \"64MiB\" or more",
        size::texts(*.0, MEMORY_BYTES_MIN).0, size::text(MEMORY_BYTES_MIN)
    )]
    MemoryTooSmall(u64),
    /// A volume without a byte.
    #[error("the volume's size is 0; set a size, for example size = \"8GiB\"")]
    VolumeEmpty,
    /// A volume that is too large.
    #[error("{key} is {}, but the maximum is {}", size::texts(*bytes, VOLUME_BYTES_MAX).0, size::text(VOLUME_BYTES_MAX))]
    TooLarge {
        /// The key.
        key: &'static str,
        /// The size.
        bytes: u64,
    },
    /// A number outside its range.
    #[error(
        "lease_ms = {found} is out of range; use {} to {} milliseconds",
        LEASE_MS_RANGE.start(), LEASE_MS_RANGE.end()
    )]
    LeaseOutOfRange {
        /// The value.
        found: i128,
    },
    /// A number outside its range.
    #[error(
        "disk_timeout_ms = {found} is out of range; use {} to {} milliseconds",
        DISK_TIMEOUT_MS_RANGE.start(), DISK_TIMEOUT_MS_RANGE.end()
    )]
    DiskTimeoutOutOfRange {
        /// The value.
        found: i128,
    },
    /// A number outside its range.
    #[error(
        "drop_after_ms = {found} is out of range; use {} to {} milliseconds, or 0 for never",
        DROP_AFTER_MS_RANGE.start(), DROP_AFTER_MS_RANGE.end()
    )]
    DropAfterOutOfRange {
        /// The value.
        found: i128,
    },
    /// A number outside its range.
    #[error("{key} = {found} is out of range; use {least} to {most} milliseconds")]
    OutOfRange {
        /// The key.
        key: &'static str,
        /// The value.
        found: i128,
        /// The least.
        least: u32,
        /// The most.
        most: u32,
    },
    /// A handler where nobody's word would help, or where I/O does not wait for it.
    #[error(
        "handler: needs exactly two data nodes, no witness and on_no_quorum = \"suspend-io\"; with more nodes a majority decides, so remove [fencing]"
    )]
    HandlerForTwo,
    /// A command and a unit.
    #[error("unit: command is also set; keep only one of the two")]
    TwoServices,
    /// A unit that is to be started early.
    #[error(
        "unit: early = true needs a command, because a unit cannot be told when the node becomes Primary; replace unit with command, or remove early"
    )]
    EarlyUnit,
    /// An address with a host name, or none at all.
    #[error(
        "{key} = {found:?} is not an address; use \"IP:PORT\", for example \"10.0.0.1:7789\" or \"[fd00::1]:7789\"; host names are not supported"
    )]
    BadAddress {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// Port 0.
    #[error("{key} = {found:?} has port 0; set the port to listen on, for example 7789")]
    PortZero {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// 0.0.0.0 or [::].
    #[error(
        "address = {0:?} is a wildcard, which peers cannot connect to; use the node's own address, for example \"10.0.0.1:7789\""
    )]
    Unspecified(String),
    /// One address used twice, or all addresses of a host beside one of them.
    #[error("the address {address} is already used by node {node:?}; use another address or port")]
    DuplicateAddress {
        /// The address.
        address: String,
        /// Who has it.
        node: String,
    },
    /// A path that a socket can not have.
    #[error(
        "{key} makes the socket path {path:?} {} bytes long, but the maximum is {SOCKET_PATH_BYTES_MAX}; use a shorter {key}", path.len()
    )]
    SocketPathTooLong {
        /// The key.
        key: &'static str,
        /// The path.
        path: String,
    },
    /// A path that is empty, relative or has a NUL.
    #[error("{key} = {found:?} is not an absolute path; start it with /")]
    BadPath {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// A `%` that is not `%n`.
    #[error(
        "{key} = {found:?} has a % that is not %n; use %n for the node's name, or %% for a literal %"
    )]
    BadPercent {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// Two things would write to one path.
    #[error("{what} and {other} would both use {path:?} on node {node:?}; give each its own path")]
    DuplicatePath {
        /// What is declared here.
        what: String,
        /// The path.
        path: String,
        /// The node where they meet.
        node: String,
        /// What uses it already.
        other: String,
    },
    /// A volume or journal that does not fit its device.
    #[error(
        "{what} is {}, larger than {path} with {}; set size = \"{}\" or less, or use a larger device", size::texts(*bytes, *device_bytes).0, size::texts(*bytes, *device_bytes).1,
        size::format(device_bytes / 4096 * 4096)
    )]
    LargerThanDevice {
        /// The volume or the journal.
        what: String,
        /// Its configured size.
        bytes: u64,
        /// The device.
        path: String,
        /// The device's size.
        device_bytes: u64,
    },
    /// A certificate without its key, or the like.
    #[error(
        "[tls] needs ca, cert and key together, but {missing} is missing; set all three, or remove them and use the secret from `replctl certs new`"
    )]
    TlsIncomplete {
        /// The key that is missing.
        missing: &'static str,
    },
    /// Metrics for everybody.
    #[error(
        "listen {found:?} under [metrics] is not a loopback address or an absolute path; metrics have no access control, so set listen = \"127.0.0.1:9783\" or listen = \"/run/replicator/%n-metrics.sock\""
    )]
    MetricsListen {
        /// The value.
        found: String,
    },
    /// An address that only one host has.
    #[error(
        "listen = {found:?} under [web] is the address of one host, but this file is the same on every host. Use \"0.0.0.0:9784\" for all \
         addresses, or \"127.0.0.1:9784\" for local access only"
    )]
    WebListen {
        /// The value.
        found: String,
    },
    /// Something else than the hash of a password.
    #[error(
        "{name} under [web.passwords] is not a password hash. Replace the line with the output of: replctl web --hash-password {name}"
    )]
    NoHash {
        /// Whose it is.
        name: String,
    },
    /// Too many of something under `[web]`.
    #[error("[web] has {count} {what}, but 1 to {most} are allowed")]
    WebCount {
        /// What is counted.
        what: &'static str,
        /// How many there are.
        count: usize,
        /// How many there can be.
        most: usize,
    },
    /// A unit that is to be started by commands.
    #[error(
        "a service with unit cannot have status, start or stop, because systemd controls it. Remove unit, or remove the commands"
    )]
    UnitAndCommands,
    /// Certificates are given.
    #[deprecated(note = "certificates are read")]
    #[error("TLS is not supported; remove {0}")]
    Tls(&'static str),
    /// A network address without TLS and without consent.
    #[deprecated(note = "such an address is encrypted")]
    #[error("{key} {address} is not loopback and there is no TLS")]
    NeedsInsecure {
        /// The key.
        key: &'static str,
        /// The address.
        address: String,
    },
}

/// Says that a character is not the only one.
fn so_have(more: usize) -> String {
    match more {
        0 => String::new(),
        1 => "; another line has such characters too".to_owned(),
        more => format!("; {more} other lines have such characters too"),
    }
}

/// The sizes of whole blocks next to one that is none.
fn whole_blocks(bytes: u64) -> String {
    let below = bytes / 4096 * 4096;
    let above = size::format(below.saturating_add(4096));
    match below {
        0 => above,
        _ => format!("{} or {above}", size::format(below)),
    }
}

/// Where to get a config that can not be read.
fn where_else(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => {
            "copy it from another host, create the first one with `replctl init`, or name the file with --config FILE"
        }
        _ => "name the file with --config FILE",
    }
}
