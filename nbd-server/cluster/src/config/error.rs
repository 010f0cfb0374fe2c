//! Config errors. Each message says what is wrong and how to correct it.

use std::io;
use std::path::PathBuf;

use super::{
    Character, DATA_NODES_MAX, DISK_TIMEOUT_MS_RANGE, DROP_AFTER_MS_RANGE, JOURNAL_BYTES_MIN,
    LEASE_MS_RANGE, MEMORY_BYTES_MIN, NAME_BYTES_MAX, NotText, SOCKET_PATH_BYTES_MAX,
    VOLUME_BYTES_MAX, VOLUMES_MAX, WITNESSES_MAX, size,
};

/// An error in loading a config file. The message is a single line.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("{}: cannot read the config: {source}; {}", file.display(), read_advice(source, others))]
    Read {
        /// The config file.
        file: PathBuf,
        /// The I/O error.
        source: io::Error,
        /// The host's configs, if the file belongs among them.
        others: Vec<PathBuf>,
    },
    /// The file is far too large to be a config.
    #[error("{}: is over 1 MiB, too large for a config file; pass the right file with --config FILE", file.display())]
    TooLarge {
        /// The config file.
        file: PathBuf,
    },
    /// The file's content is invalid.
    #[error("{}:{line}: {}", file.display(), shortened(refusal))]
    Refused {
        /// The config file.
        file: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The problem on that line, and its remedy.
        refusal: Box<Refusal>,
    },
    /// The requested node is not in the file.
    #[error("{}: there is no node {name:?}; its nodes are {known}: name one with --node NAME", file.display())]
    NoSuchNode {
        /// The config file.
        file: PathBuf,
        /// The requested name.
        name: String,
        /// The names of the file's nodes, separated by commas.
        known: String,
    },
    /// The requested node has no `repld`.
    #[error(
        "{name} runs repl-witness, not repld: use repl-witness on its host, or run this for a data node"
    )]
    RunsReplWitness {
        /// The node's name.
        name: String,
    },
}

/// A problem in the content of a config. Each message includes the remedy.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Refusal {
    /// The file cannot be decoded.
    #[error(
        "{0}; save it as UTF-8 with Unix line ends, or pass the config file with --config FILE"
    )]
    NotText(NotText),
    /// The file has no settings.
    #[error(
        "the config file is empty{}; copy it from another host of the resource, or create one with replctl init",
        if *.has_comments { " except for comments" } else { "" }
    )]
    Empty {
        /// Whether the file has comments.
        has_comments: bool,
    },
    /// A line has an invisible or non-ASCII character, usually from copy and paste.
    #[error("has {character}{}", more_lines(*.more))]
    Character {
        /// The character.
        character: Character,
        /// The number of later lines that also have such characters.
        more: usize,
    },
    /// A line is invalid and also has a non-ASCII character that may be the cause.
    #[error("{refusal}; the line has {character}")]
    BesideCharacter {
        /// The problem that the parser found.
        refusal: Box<Refusal>,
        /// The character.
        character: Character,
    },
    /// A line is a Markdown code fence that was pasted with the config.
    #[error("begins with {0}, a Markdown code fence: remove this line and the closing one")]
    Fence(&'static str),
    /// The file is not valid TOML.
    #[error("is not TOML: {0}")]
    Syntax(String),
    /// A key is unknown, but resembles a known key.
    #[error("unknown key {key:?} in {place}; did you mean {nearest:?}?")]
    UnknownKeyNear {
        /// The key.
        key: String,
        /// The table that has the key.
        place: &'static str,
        /// The nearest known key.
        nearest: &'static str,
    },
    /// A key is unknown and resembles no known key.
    #[error("unknown key {key:?} in {place}; valid keys are {known}")]
    UnknownKey {
        /// The key.
        key: String,
        /// The table that has the key.
        place: &'static str,
        /// The valid keys of the table, separated by commas.
        known: String,
    },
    /// A required key is missing.
    #[error("{place} has no {key:?}; add {example}")]
    Missing {
        /// The table that lacks the key.
        place: &'static str,
        /// The key.
        key: &'static str,
        /// An example of a valid setting.
        example: &'static str,
    },
    /// A value has the wrong type.
    #[error("{key} is {found}; expected {example}")]
    WrongType {
        /// The key.
        key: &'static str,
        /// The type that was found.
        found: &'static str,
        /// An example of a valid setting.
        example: &'static str,
    },
    /// A key has no effect beside another one.
    #[error("{key} has no effect beside {chosen}; remove one of them")]
    ExcludedKey {
        /// The key without an effect.
        key: &'static str,
        /// The key that excludes it.
        chosen: &'static str,
    },
    /// A string is not one of the accepted values.
    #[error("{key} = {found:?} is unknown; use {known}")]
    UnknownWord {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
        /// A description of the accepted values.
        known: &'static str,
    },
    /// A name is empty, too long, or has an invalid character.
    #[error(
        "{key} {found:?} is not a valid name; use 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' or '-', starting with a letter or digit"
    )]
    BadName {
        /// The key that holds the name.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// Two nodes, volumes or services have the same name.
    #[error("two {what}s are named {name:?}; give each a different name")]
    DuplicateName {
        /// `node`, `volume` or `service`.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// The file has no `[[node]]` or no `[[volume]]`.
    #[error("there is no {what}; add at least one [[{what}]]")]
    None {
        /// `node` or `volume`.
        what: &'static str,
    },
    /// Too many data nodes.
    #[error("there are {0} data nodes; remove some, at most {DATA_NODES_MAX} are supported")]
    TooManyDataNodes(usize),
    /// All nodes are witnesses.
    #[error("all nodes are witnesses, which store no data; set role = \"data\" for at least one")]
    NoDataNode,
    /// Too many witnesses.
    #[error("there are {0} witnesses; remove some, at most {WITNESSES_MAX} are supported")]
    TooManyWitnesses(usize),
    /// A node with `daemon = "repl-witness"` is no witness.
    #[error("repl-witness stores no data: add role = \"witness\", or remove daemon")]
    ReplWitnessWithData,
    /// A node with `daemon = "repl-witness"` has this key, which only `repld` reads.
    #[error("repl-witness has its own directory, and serves no volumes: remove {0}")]
    ReplWitnessKey(&'static str),
    /// Two nodes have `daemon = "repl-witness"`.
    #[error(
        "only one node can run repl-witness, because two could not connect to each other: run repld on this witness"
    )]
    SecondReplWitness,
    /// Too many volumes.
    #[error("there are {0} volumes; remove some, at most {VOLUMES_MAX} are supported")]
    TooManyVolumes(usize),
    /// A size cannot be parsed.
    #[error("{key}: {source}")]
    Size {
        /// The key.
        key: &'static str,
        /// The parse error.
        source: size::SizeError,
    },
    /// A size is not a multiple of 4 KiB.
    #[error(
        "{key} is {bytes} bytes, which is not a multiple of 4 KiB; use {}", aligned_sizes(*bytes)
    )]
    SizeUnaligned {
        /// The key.
        key: &'static str,
        /// The size.
        bytes: u64,
    },
    /// The journal is smaller than the minimum.
    #[error(
        "the journal is {}, but the minimum is {}; set size = \"16MiB\" or more",
        size::texts(*.0, JOURNAL_BYTES_MIN).0, size::text(JOURNAL_BYTES_MIN)
    )]
    JournalTooSmall(u64),
    /// `memory` is below the minimum.
    #[error(
        "memory is {}, but the minimum is {}; set it to \"64MiB\" or more",
        size::texts(*.0, MEMORY_BYTES_MIN).0, size::text(MEMORY_BYTES_MIN)
    )]
    MemoryTooSmall(u64),
    /// An undo file is smaller than the minimum.
    #[error(
        "the undo file is {}, below the minimum; set {key} = \"16MiB\" or more. To turn undo off, remove [undo], or set undo_size = \"none\" for one node",
        size::format(*bytes)
    )]
    UndoTooSmall {
        /// The key.
        key: &'static str,
        /// The size.
        bytes: u64,
    },
    /// A witness has this key, which only a data node can have.
    #[error("a witness stores no data, so it has no undo file: remove {0}")]
    UndoOnWitness(&'static str),
    /// A volume has size 0.
    #[error("the volume's size is 0; set a size, for example size = \"8GiB\"")]
    VolumeEmpty,
    /// A size is above the maximum.
    #[error("{key} is {}, but the maximum is {}", size::texts(*bytes, VOLUME_BYTES_MAX).0, size::text(VOLUME_BYTES_MAX))]
    TooLarge {
        /// The key.
        key: &'static str,
        /// The size.
        bytes: u64,
    },
    /// `lease_ms` is out of range.
    #[error(
        "lease_ms = {found} is out of range; use {} to {} milliseconds",
        LEASE_MS_RANGE.start(), LEASE_MS_RANGE.end()
    )]
    LeaseOutOfRange {
        /// The value.
        found: i128,
    },
    /// `disk_timeout_ms` is out of range.
    #[error(
        "disk_timeout_ms = {found} is out of range; use {} to {} milliseconds",
        DISK_TIMEOUT_MS_RANGE.start(), DISK_TIMEOUT_MS_RANGE.end()
    )]
    DiskTimeoutOutOfRange {
        /// The value.
        found: i128,
    },
    /// `drop_after_ms` is out of range.
    #[error(
        "drop_after_ms = {found} is out of range; use {} to {} milliseconds, or 0 for never",
        DROP_AFTER_MS_RANGE.start(), DROP_AFTER_MS_RANGE.end()
    )]
    DropAfterOutOfRange {
        /// The value.
        found: i128,
    },
    /// A duration in milliseconds is out of range.
    #[error("{key} = {found} is out of range; use {least} to {most} milliseconds")]
    OutOfRange {
        /// The key.
        key: &'static str,
        /// The value.
        found: i128,
        /// The minimum.
        least: u32,
        /// The maximum.
        most: u32,
    },
    /// A fence-peer handler is set, but the cluster is not exactly two data nodes with
    /// `on_no_quorum = "suspend-io"`.
    #[error(
        "handler: needs exactly two data nodes, no witness and on_no_quorum = \"suspend-io\"; with more nodes a majority decides, so remove [fencing]"
    )]
    HandlerForTwo,
    /// `[failover]` has both `command` and `unit`.
    #[error("unit: command is also set; keep only one of the two")]
    TwoServices,
    /// `[service]` has an invalid value, or `[failover]` contradicts it. This variant is no
    /// interface.
    #[error("{0}")]
    Service(String),
    /// A value is not of the form `IP:PORT`. Host names are not accepted.
    #[error(
        "{key} = {found:?} is not an address; use \"IP:PORT\", for example \"10.0.0.1:7789\" or \"[fd00::1]:7789\"; host names are not supported, except as \"NAME:PORT\" in the address of a witness"
    )]
    BadAddress {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// An address has port 0.
    #[error("{key} = {found:?} has port 0; set the port to listen on, for example 7789")]
    PortZero {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// A node's address is a wildcard: `0.0.0.0` or `[::]`.
    #[error(
        "address = {0:?} is a wildcard, which peers cannot connect to; use the node's own address, for example \"10.0.0.1:7789\""
    )]
    Unspecified(String),
    /// A node has too many spare addresses.
    #[error(
        "spare_addresses has more than {} entries; remove the last ones",
        super::addresses::SPARE_ADDRESSES_MAX
    )]
    TooManySpareAddresses,
    /// An address is used twice, or a wildcard address overlaps another address.
    #[error("the address {address} is already used by node {node:?}; use another address or port")]
    DuplicateAddress {
        /// The address.
        address: String,
        /// The node that already uses the address.
        node: String,
    },
    /// A path is too long for a Unix socket.
    #[error(
        "{key} makes the socket path {path:?} {} bytes long, but the maximum is {SOCKET_PATH_BYTES_MAX}; use a shorter {key}", path.len()
    )]
    SocketPathTooLong {
        /// The key.
        key: &'static str,
        /// The path.
        path: String,
    },
    /// A path is empty, relative or contains a NUL.
    #[error("{key} = {found:?} is not an absolute path; start it with /")]
    BadPath {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// A path has a `%` that is neither `%n` nor `%%`.
    #[error(
        "{key} = {found:?} has a % that is not %n; use %n for the node's name, or %% for a literal %"
    )]
    BadPercent {
        /// The key.
        key: &'static str,
        /// The value.
        found: String,
    },
    /// Two files or sockets of a node have the same path.
    #[error("{what} and {other} would both use {path:?} on node {node:?}; give each its own path")]
    DuplicatePath {
        /// The file or socket that this line declares.
        what: String,
        /// The path.
        path: String,
        /// The node on which the paths collide.
        node: String,
        /// The file or socket that already uses the path.
        other: String,
    },
    /// A volume or the journal is larger than its device.
    #[error(
        "{what} is {}, larger than {path} with {}; set size = \"{}\" or less, or use a larger device", size::texts(*bytes, *device_bytes).0, size::texts(*bytes, *device_bytes).1,
        size::format(device_bytes / 4096 * 4096)
    )]
    LargerThanDevice {
        /// The volume or the journal.
        what: String,
        /// The configured size.
        bytes: u64,
        /// The device.
        path: String,
        /// The device's size.
        device_bytes: u64,
    },
    /// `[tls]` sets some of `ca`, `cert` and `key`, but not all three.
    #[error(
        "[tls] needs ca, cert and key together, but {missing} is missing; set all three, or remove them and use the secret from `replctl certs new`"
    )]
    TlsIncomplete {
        /// The key that is missing.
        missing: &'static str,
    },
    /// The metrics address is neither a loopback address nor an absolute path.
    #[error(
        "listen {found:?} under [metrics] is not a loopback address or an absolute path; without token_sha256, metrics have no access control, so set listen = \"127.0.0.1:9783\" or listen = \"/run/replicator/%n-metrics.sock\". For a central Prometheus, run replctl certs metrics NAME"
    )]
    MetricsListen {
        /// The value.
        found: String,
    },
    /// The metrics address does not fit a token.
    #[error(
        "listen {found:?} under [metrics] does not fit token_sha256, which needs a TCP address that every host has; set listen = \"0.0.0.0:9783\""
    )]
    MetricsTlsListen {
        /// The value.
        found: String,
    },
    /// The `[web]` address is specific to one host, although all hosts share the file.
    #[error(
        "listen = {found:?} under [web] is the address of one host, but this file is the same on every host. Use \"0.0.0.0:9784\" for all \
         addresses, or \"127.0.0.1:9784\" for local access only"
    )]
    WebListen {
        /// The value.
        found: String,
    },
    /// A value under `[web.passwords]` is not a password hash.
    #[error(
        "{name} under [web.passwords] is not a password hash. Replace the line with the output of: replctl web --hash-password {name}"
    )]
    NoHash {
        /// The user's name.
        name: String,
    },
    /// `[web]` has no passwords, or too many passwords or services.
    #[error("[web] has {count} {what}, but 1 to {most} are allowed")]
    WebCount {
        /// `passwords` or `services`.
        what: &'static str,
        /// The number in the file.
        count: usize,
        /// The maximum.
        most: usize,
    },
    /// A `[[web.service]]` has both a unit and commands.
    #[error(
        "a service with unit cannot have status, start or stop, because systemd controls it. Remove unit, or remove the commands"
    )]
    UnitAndCommands,
}

/// Returns the end of the message for a file with `more` other affected lines.
fn more_lines(more: usize) -> String {
    match more {
        0 => String::new(),
        1 => "; another line has such characters too".to_owned(),
        more => format!("; {more} other lines have such characters too"),
    }
}

/// Returns a refusal without the middle of a very long value. Its end has the remedy.
fn shortened(refusal: &Refusal) -> String {
    const KEPT_BYTES: usize = 500;
    let text = refusal.to_string();
    if text.len() <= 3 * KEPT_BYTES {
        return text;
    }
    let start = &text[..text.floor_char_boundary(KEPT_BYTES)];
    let end = &text[text.floor_char_boundary(text.len() - KEPT_BYTES)..];
    format!("{start}...{end}")
}

/// Suggests the multiples of 4 KiB below and above an unaligned size.
fn aligned_sizes(bytes: u64) -> String {
    let below = bytes / 4096 * 4096;
    let above = size::format(below.saturating_add(4096));
    match below {
        0 => above,
        _ => format!("{} or {above}", size::format(below)),
    }
}

/// Returns the advice for a config file that cannot be read.
fn read_advice(error: &io::Error, others: &[PathBuf]) -> String {
    match error.kind() {
        io::ErrorKind::NotFound if !others.is_empty() => {
            let options = others.iter().map(|file| format!("--config {}", file.display()));
            let options = Vec::from_iter(options).join(" or ");
            format!("choose a resource of this host with {options}, or copy the file from another host")
        }
        io::ErrorKind::NotFound => {
            "copy it from another host, create the first one with `replctl init`, or name the file with --config FILE".to_owned()
        }
        io::ErrorKind::PermissionDenied => "run this as root, for example with sudo".to_owned(),
        _ => "name the file with --config FILE".to_owned(),
    }
}
