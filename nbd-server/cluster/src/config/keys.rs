//! Every key of the config file, in one table.
//!
//! The parser accepts exactly these keys, and `pbx.toml(5)` is generated from them.

use std::ops::RangeInclusive;

use super::{
    DISCONNECT_CLIENTS_AFTER_MS_RANGE, DISK_TIMEOUT_MS_DEFAULT, DISK_TIMEOUT_MS_RANGE,
    DROP_AFTER_MS_DEFAULT, DROP_AFTER_MS_RANGE, JOURNAL_BYTES_MIN, LEASE_MS_DEFAULT,
    LEASE_MS_RANGE, MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN, limits,
};

/// A table of the config file, such as `[policy]`.
#[derive(Debug)]
pub struct Section {
    /// The header as it is written in the file; empty for the keys before the first table.
    pub header: &'static str,
    /// The purpose of the table.
    pub about: &'static str,
    /// The table's keys, without nested tables.
    pub keys: &'static [Key],
}

/// A key of the config file.
#[derive(Debug)]
pub struct Key {
    /// The name in the file.
    pub name: &'static str,
    /// The effect of the key.
    pub about: &'static str,
    values: Values,
    unset: Unset,
}

/// The values that a key accepts.
#[derive(Debug)]
enum Values {
    Described(&'static str),
    Milliseconds(RangeInclusive<u32>),
    MillisecondsOrZero(RangeInclusive<u32>),
    BytesAtLeast(u64),
}

/// The result of leaving a key out.
#[derive(Debug)]
enum Unset {
    Required,
    Described(&'static str),
    /// A default, as TOML text.
    Literal(&'static str),
    Milliseconds(u32),
    Bytes(u64),
}

impl Key {
    /// Describes the accepted values.
    #[must_use]
    pub fn values(&self) -> String {
        match &self.values {
            Values::Described(text) => (*text).to_owned(),
            Values::Milliseconds(range) => format!("{} to {}", range.start(), range.end()),
            Values::MillisecondsOrZero(range) => {
                format!("0, or {} to {}", range.start(), range.end())
            }
            Values::BytesAtLeast(bytes) => format!("a size of at least {} MiB", bytes >> 20),
        }
    }

    /// Describes the default. Returns `None` if the key is required.
    #[must_use]
    pub fn default(&self) -> Option<String> {
        match self.unset {
            Unset::Described(text) => Some(text.to_owned()),
            _ => self.default_toml().map(|toml| format!("`{toml}`")),
        }
    }

    /// The default as TOML text, if it is a fixed value.
    fn default_toml(&self) -> Option<String> {
        match self.unset {
            Unset::Required | Unset::Described(_) => None,
            Unset::Literal(toml) => Some(toml.to_owned()),
            Unset::Milliseconds(ms) => Some(ms.to_string()),
            Unset::Bytes(bytes) => Some(format!("\"{}MiB\"", bytes >> 20)),
        }
    }
}

impl Section {
    /// The table's name with its parents, such as `web.service`.
    fn path(&self) -> &'static str {
        self.header.trim_matches(['[', ']'])
    }

    /// The names that may appear in this table: its keys and its nested tables.
    pub(super) fn names(&self) -> Vec<&'static str> {
        let nested = SECTIONS.iter().filter_map(|section| {
            let (parent, name) = section
                .path()
                .rsplit_once('.')
                .unwrap_or(("", section.path()));
            (parent == self.path() && !name.is_empty()).then_some(name)
        });
        self.keys.iter().map(|key| key.name).chain(nested).collect()
    }
}

/// All tables, in the order of the manual.
pub const SECTIONS: &[&Section] = &[
    &TOP,
    &NODE,
    &VOLUME,
    &JOURNAL,
    &UNDO,
    &POLICY,
    &TLS,
    &SCRUB,
    &BACKUP,
    &SERVICE,
    &FAILOVER,
    &FENCING,
    &WATCHDOG,
    &NOTIFY,
    &METRICS,
    &WEB,
    &WEB_PASSWORDS,
    &WEB_SERVICE,
];

const NAME: Values = Values::Described(
    "up to 63 letters, digits, `.`, `_` and `-`, starting with a letter or digit",
);
const PATH: Values = Values::Described("an absolute path");
const NODE_PATH: Values = Values::Described("an absolute path; `%n` is the node's name");
const ADDRESS: Values = Values::Described("`\"IPv4:PORT\"` or `\"[IPv6]:PORT\"`, not a host name");
const BOOLEAN: Values = Values::Described("`true` or `false`");
const SHELL_LINE: Values = Values::Described("a shell command line");
const NONE: Unset = Unset::Described("none");

pub(super) const DEFAULT_MEMORY: &str = "default_memory";

pub(super) const TOP: Section = Section {
    header: "",
    about: "These keys come before the first table.",
    keys: &[
        Key {
            name: "resource",
            about: "The name of the cluster. It cannot change after `replctl create`.",
            values: NAME,
            unset: Unset::Required,
        },
        // Scripts append their own `[policy]` to the file of `init`, and TOML allows a table only once.
        Key {
            name: DEFAULT_MEMORY,
            about: "The default of `[policy] memory`. `replctl init` writes it on a small host. \
                    Hosts may differ in it.",
            values: Values::BytesAtLeast(MEMORY_BYTES_MIN),
            unset: Unset::Bytes(MEMORY_BYTES_DEFAULT),
        },
    ],
};

pub(super) const NODE: Section = Section {
    header: "[[node]]",
    about: "One table for each host: 1 to 5 data nodes, and up to 3 witnesses.",
    keys: &[
        Key {
            name: "name",
            about: "The name that `hostname` prints on the host. With any other name, every \
                    command needs `--node`.",
            values: NAME,
            unset: Unset::Required,
        },
        Key {
            name: "address",
            about: "The replication address, at which the other nodes reach this one.",
            values: Values::Described(
                "`\"IPv4:PORT\"` or `\"[IPv6]:PORT\"`; for a witness also `\"HOSTNAME:PORT\"`",
            ),
            unset: Unset::Required,
        },
        Key {
            name: "spare_addresses",
            about: "Further addresses of this node, in order of preference. The other nodes use \
                    them while `address` does not work.",
            values: Values::Described("a list of up to 3 `\"IPv4:PORT\"` or `\"[IPv6]:PORT\"`"),
            unset: NONE,
        },
        Key {
            name: "data_dir",
            about: "The directory for the metadata, the checksums, and any journal or store \
                    that is a file.",
            values: NODE_PATH,
            unset: Unset::Required,
        },
        Key {
            name: "run_dir",
            about: "The directory for the sockets `admin.sock` and `nbd.sock`. A socket's path \
                    can have at most 107 bytes. A change needs a restart of `repld`.",
            values: NODE_PATH,
            unset: Unset::Required,
        },
        Key {
            name: "nbd_listen",
            about: "Also serves NBD over TCP at this address.",
            values: ADDRESS,
            unset: Unset::Described("only the Unix socket"),
        },
        Key {
            name: "role",
            about: "A witness votes but has no journal, stores or NBD server. A node keeps the \
                    role that it was created with.",
            values: Values::Described("`\"data\"` or `\"witness\"`"),
            unset: Unset::Literal("\"data\""),
        },
        Key {
            name: "daemon",
            about: "The program that runs the node. One witness can run `repl-witness`; it then \
                    has only `name`, `address`, `role` and this key. A change needs a restart of \
                    `repld`.",
            values: Values::Described("`\"repld\"` or `\"repl-witness\"`"),
            unset: Unset::Literal("\"repld\""),
        },
        Key {
            name: "undo_size",
            about: "The size of this data node's undo file. It also applies without `[undo]`.",
            values: Values::Described("a size of at least 16 MiB, or `\"none\"`"),
            unset: Unset::Described("`size` under `[undo]`"),
        },
        Key {
            name: "undo_dir",
            about: "An existing directory for this data node's undo file, such as one on another \
                    disk. A change destroys the node's points.",
            values: NODE_PATH,
            unset: Unset::Described("`data_dir`"),
        },
    ],
};

pub(super) const VOLUME: Section = Section {
    header: "[[volume]]",
    about: "One table for each volume, 1 to 16 in all.",
    keys: &[
        Key {
            name: "name",
            about: "The volume's name, which is also its NBD export name. A volume cannot be \
                    renamed.",
            values: NAME,
            unset: Unset::Required,
        },
        Key {
            name: "size",
            about: "The volume's size. `replctl adjust` on the Primary grows a volume to this size.",
            values: Values::Described("a size of up to 1024 TiB"),
            unset: Unset::Required,
        },
        Key {
            name: "store",
            about: "The file or block device that holds the volume's raw image.",
            values: NODE_PATH,
            unset: Unset::Described("`DATA_DIR/NAME.img`"),
        },
        Key {
            name: "read_only",
            about: "Refuses all writes from clients, for example to an archive. Attach clients \
                    again after a change.",
            values: BOOLEAN,
            unset: Unset::Literal("false"),
        },
        Key {
            name: "multi_writer",
            about: "Lets several clients write at the same time, as a cluster file system or the \
                    live migration of a virtual machine needs. Two writers corrupt ext4 and XFS. \
                    Connect clients again after a change.",
            values: BOOLEAN,
            unset: Unset::Literal("false"),
        },
    ],
};

pub(super) const JOURNAL: Section = Section {
    header: "[journal]",
    about: "Every write goes to the journal before it is acknowledged. This table is required.",
    keys: &[
        Key {
            name: "size",
            about: "The journal's size, fixed by `replctl create`. A node that misses more writes \
                    than the journal holds needs a resync.",
            values: Values::BytesAtLeast(JOURNAL_BYTES_MIN),
            unset: Unset::Required,
        },
        Key {
            name: "device",
            about: "The file or block device that holds the journal. A partition or a whole disk \
                    makes each commit cheaper than a file does.",
            values: NODE_PATH,
            unset: Unset::Described("`DATA_DIR/journal`"),
        },
    ],
};

pub(super) const UNDO: Section = Section {
    header: "[undo]",
    about: "With this table, each data node saves a block's old contents before overwriting it, \
            so that you can look at an earlier point of the volumes, or rewind to it.",
    keys: &[
        Key {
            name: "size",
            about: "The size of each data node's undo file. The space is reserved at once. A \
                    change destroys the node's points.",
            values: Values::BytesAtLeast(limits::UNDO_BYTES_MIN),
            unset: Unset::Required,
        },
        Key {
            name: "keep",
            about: "Points older than this are erased. A full file drops points earlier.",
            values: Values::Described(
                "a whole number with `d`, `h`, `m` or `s`, up to `\"3650d\"`",
            ),
            unset: Unset::Literal("\"14d\""),
        },
    ],
};

pub(super) const POLICY: Section = Section {
    header: "[policy]",
    about: "Time-outs, and the behaviour during faults.",
    keys: &[
        Key {
            name: "on_no_quorum",
            about: "Whether I/O waits or fails while the Primary reaches no majority.",
            values: Values::Described("`\"suspend-io\"` or `\"io-error\"`"),
            unset: Unset::Literal("\"suspend-io\""),
        },
        Key {
            name: "ack",
            about: "A write is always durable on a majority before it is acknowledged. With \
                    `\"all\"` it also waits for every connected node that is keeping up.",
            values: Values::Described("`\"majority\"` or `\"all\"`"),
            unset: Unset::Literal("\"majority\""),
        },
        Key {
            name: "lease_ms",
            about: "How long a Primary may serve without contact to a majority. A failover waits \
                    this long for a lost Primary.",
            values: Values::Milliseconds(LEASE_MS_RANGE),
            unset: Unset::Milliseconds(LEASE_MS_DEFAULT),
        },
        Key {
            name: "disk_timeout_ms",
            about: "How long a disk may leave a request unanswered before it counts as failed.",
            values: Values::Milliseconds(DISK_TIMEOUT_MS_RANGE),
            unset: Unset::Milliseconds(DISK_TIMEOUT_MS_DEFAULT),
        },
        Key {
            name: "drop_after_ms",
            about: "With two data nodes and a witness, the Primary drops a data node that makes \
                    no progress for this long, and continues alone. A promotion also leaves out \
                    such a node. The node returns automatically once it has caught up. 0 never \
                    drops a node.",
            values: Values::MillisecondsOrZero(DROP_AFTER_MS_RANGE),
            unset: Unset::Milliseconds(DROP_AFTER_MS_DEFAULT),
        },
        Key {
            name: "continue_alone",
            about: "A Primary that is the only member keeps serving while the witness is away. \
                    The witness then cannot stop it for `promote --force`, which asks you to \
                    confirm that it is off. It needs the key on all data nodes.",
            values: BOOLEAN,
            unset: Unset::Literal("false"),
        },
        Key {
            name: "disconnect_clients_after_ms",
            about: "A Primary disconnects its NBD clients this long after its lease has expired, \
                    so that file systems get errors instead of hanging. 0 never disconnects them.",
            values: Values::Milliseconds(DISCONNECT_CLIENTS_AFTER_MS_RANGE),
            unset: Unset::Described("`0`, or `500` with `unit` under `[failover]`"),
        },
        Key {
            name: "resync_without_room",
            about: "The action when `data_dir` has no space to stage a resync. With `\"wait\"` the \
                    node keeps its older, consistent data and retries. With `\"in-place\"` the \
                    resync writes directly to the stores. Until it finishes, the node is \
                    Inconsistent and cannot be promoted, even with `--force`.",
            values: Values::Described("`\"wait\"` or `\"in-place\"`"),
            unset: Unset::Literal("\"wait\""),
        },
        Key {
            name: "memory",
            about: "The buffer memory that `repld` allocates and locks at its start. A change \
                    needs a restart of `repld`.",
            values: Values::BytesAtLeast(MEMORY_BYTES_MIN),
            unset: Unset::Described("`default_memory`"),
        },
    ],
};

pub(super) const TLS: Section = Section {
    header: "[tls]",
    about: "Encryption of TCP connections. Without this table, they are encrypted with the secret \
            beside the config file. Set all of `ca`, `cert` and `key`, or none.",
    keys: &[
        Key {
            name: "insecure",
            about: "Also accepts unencrypted connections. Without a secret or certificates, all \
                    traffic is unencrypted.",
            values: BOOLEAN,
            unset: Unset::Literal("false"),
        },
        Key {
            name: "secret",
            about: "The file with the cluster's secret.",
            values: NODE_PATH,
            unset: Unset::Described("the config file's path, with `.secret` instead of `.toml`"),
        },
        Key {
            name: "ca",
            about: "A PEM file with the trusted certificate authorities, if you use your own.",
            values: NODE_PATH,
            unset: NONE,
        },
        Key {
            name: "cert",
            about: "A PEM file with the node's certificate and any intermediate certificates.",
            values: NODE_PATH,
            unset: NONE,
        },
        Key {
            name: "key",
            about: "A PEM file with the node's private key, without a password.",
            values: NODE_PATH,
            unset: NONE,
        },
    ],
};

pub(super) const SCRUB: Section = Section {
    header: "[scrub]",
    about: "The periodic verification that the Primary starts. It also runs without this table.",
    keys: &[
        Key {
            name: "every",
            about: "The time from the end of one verification to the start of the next.",
            values: Values::Described("a whole number with `d`, `h`, `m` or `s`, or `\"off\"`"),
            unset: Unset::Literal("\"7d\""),
        },
        Key {
            name: "rate",
            about: "The most that a verification reads per second. 0 reads as fast as the client \
                    load allows.",
            values: Values::Described("a size"),
            unset: Unset::Bytes(limits::SCRUB_RATE_DEFAULT),
        },
    ],
};

pub(super) const BACKUP: Section = Section {
    header: "[backup]",
    about: "The backup that `replctl backup` and `replicator-backup@.timer` run. It needs `[undo]`. \
            Set either `restic` or `command`. `replctl backup --enable` writes this table.",
    keys: &[
        Key {
            name: "restic",
            about: "The file with restic's repository and password. All volumes are stored there.",
            values: PATH,
            unset: NONE,
        },
        Key {
            name: "keep",
            about: "Every backup stays in the repository for this long.",
            values: Values::Described("a whole number with `d` or `h`"),
            unset: Unset::Described("`\"14d\"`, with `restic`"),
        },
        Key {
            name: "keep_months",
            about: "The last backup of this many months stays too.",
            values: Values::Described("0 to 240"),
            unset: Unset::Described("`6`, with `restic`"),
        },
        Key {
            name: "read_percent",
            about: "Each backup reads back its new data, and at least this share of the rest. With \
                    0 it reads no data, and checks only the structure.",
            values: Values::Described("0 to 100"),
            unset: Unset::Described("all up to 1 GiB, or else enough to read all in 28 days"),
        },
        Key {
            name: "command",
            about: "The program that copies the volumes. It must exit 0 only if the copy is good.",
            values: PATH,
            unset: NONE,
        },
        Key {
            name: "mount",
            about: "The volumes whose file systems are mounted for the program.",
            values: Values::Described("a list such as `[\"data\"]`"),
            unset: NONE,
        },
        Key {
            name: "every",
            about: "The period in which one backup is due. `status` warns after two periods \
                    without a good one.",
            values: Values::Described("a whole number with `d` or `h`"),
            unset: Unset::Literal("\"1d\""),
        },
        Key {
            name: "hour",
            about: "The hour of the local day from which the periods are counted.",
            values: Values::Described("0 to 23"),
            unset: Unset::Literal("2"),
        },
        Key {
            name: "timeout",
            about: "A backup that takes longer is ended, and counts as failed.",
            values: Values::Described("a whole number with `d`, `h`, `m` or `s`"),
            unset: Unset::Literal("\"12h\""),
        },
    ],
};

const PROVIDER: Key = Key {
    name: "provider",
    about: "The program that makes a cloud route an address to the service's host.",
    values: Values::Described(
        "`\"aws-elastic-ip IP\"`, `\"aws-private-ip IP\"`, `\"hetzner-floating-ip IP\"`, or an \
         absolute path with arguments",
    ),
    unset: NONE,
};

pub(crate) const SERVICE: Section = Section {
    header: "[service]",
    about: "The parts of a service that `replctl auto-failover` sets up on the Primary. \
            `replctl protect` writes this table. It implies `[failover]`, and excludes `unit` \
            and `command` there. A list has up to 64 entries. After a change, run \
            `replctl adjust --all`.",
    keys: &[
        Key {
            name: "mount",
            about: "The mount point of each volume that the service uses.",
            values: Values::Described("a table such as `{ data = \"/srv/pbx\" }`"),
            unset: Unset::Required,
        },
        Key {
            name: "directories",
            about: "Directories that live on the first mounted volume, or on the named ones. \
                    `/etc/asterisk` becomes a bind mount of `/srv/pbx/etc/asterisk`.",
            values: Values::Described("a list of paths, or a table with a list for each volume"),
            unset: NONE,
        },
        Key {
            name: "address",
            about: "The virtual addresses, IPv4 or IPv6.",
            values: Values::Described("`\"IP/PREFIX\"`, or a list of those"),
            unset: NONE,
        },
        Key {
            name: "interface",
            about: "The network interface for the virtual addresses.",
            values: Values::Described("a name such as `\"eth1\"`"),
            unset: Unset::Described("the interface that is in the address's network"),
        },
        Key {
            name: "send_from_address",
            about: "Makes the virtual address the source of the units' traffic, so that a server \
                    can listen on `0.0.0.0`. It applies from the service's next start.",
            values: BOOLEAN,
            unset: Unset::Literal("false"),
        },
        Key {
            name: "units",
            about: "The systemd units, in the order in which they start.",
            values: Values::Described("a list such as `[\"mariadb\", \"asterisk\"]`"),
            unset: NONE,
        },
        Key {
            name: "links",
            about: "Paths that must lead to one of the directories on every host.",
            values: Values::Described("a list of absolute paths"),
            unset: Unset::Described("none"),
        },
        Key {
            name: "carry",
            about: "Files and small directories that follow the service through the first volume. \
                    `replctl files carry` adds them.",
            values: Values::Described("a list of absolute paths"),
            unset: Unset::Described("none"),
        },
        Key {
            name: "compare",
            about: "Further files and directories that must be equal on all hosts.",
            values: Values::Described("a list of absolute paths"),
            unset: Unset::Described("those that the service uses"),
        },
        Key {
            name: "local",
            about: "Paths of which each host may have its own copy. They are neither audited nor compared.",
            values: Values::Described("a list of absolute paths"),
            unset: Unset::Described("none"),
        },
        Key {
            name: "essential",
            about: "Units that calls need even while the probe passes. The service moves if one \
                    of them keeps failing.",
            values: Values::Described("a list such as `[\"rtpengine\"]`"),
            unset: Unset::Described("none; without a probe, all units"),
        },
        Key {
            name: "probe",
            about: "Tests the running service. One that fails is restarted, and then moved.",
            values: Values::Described(
                "`\"sip:IP[:PORT]\"`, `\"tcp:IP:PORT\"` or `\"command:LINE\"`",
            ),
            unset: Unset::Described("only the units' states count"),
        },
        Key {
            name: "calls",
            about: "How the calls are counted, so that a planned stop can wait for them.",
            values: Values::Described(
                "`\"asterisk\"`, `\"freeswitch\"` or `\"command:SHELL LINE\"`",
            ),
            unset: NONE,
        },
        Key {
            name: "recover_calls",
            about: "Makes FreeSWITCH continue its calls after a failover. It applies from the \
                    server's next start.",
            values: BOOLEAN,
            unset: Unset::Literal("false"),
        },
        Key {
            name: "gateway",
            about: "An address in the phones' network that answers ping. A host that loses it \
                    hands the service to a host that reaches it.",
            values: Values::Described("an IP address"),
            unset: NONE,
        },
        Key {
            name: "other_gateways",
            about: "An address that answers ping in each other network, such as a carrier's. A host \
                    that loses one hands the service over at a moment without calls.",
            values: Values::Described("a list of IP addresses"),
            unset: Unset::Described("only the links count"),
        },
        Key {
            name: "network_move_wait_ms",
            about: "How long a move to a host that reaches more networks waits for a moment \
                    without calls. The move then ends the calls.",
            values: Values::Milliseconds(limits::NETWORK_MOVE_WAIT.range),
            unset: Unset::Described("no limit"),
        },
        PROVIDER,
        Key {
            name: "prefer",
            about: "The host that gets the service when the choice is free.",
            values: Values::Described("a data node's name"),
            unset: NONE,
        },
    ],
};

pub(crate) const FAILOVER: Section = Section {
    header: "[failover]",
    about: "The service that `replctl auto-failover` keeps running on the Primary. Set either \
            `unit` or `command`, unless the config has `[service]`. After a change, run \
            `replctl restart` on each host. For another `unit` or `command`, restart both `repld` \
            and `replctl auto-failover` with systemd instead.",
    keys: &[
        Key {
            name: "command",
            about: "A program that runs the service in the foreground and stops on SIGTERM.",
            values: PATH,
            unset: NONE,
        },
        Key {
            name: "unit",
            about: "A systemd unit to start and stop.",
            values: Values::Described("a unit name such as `\"pbx.target\"`"),
            unset: NONE,
        },
        Key {
            name: "early",
            about: "Has no effect, and can be removed.",
            values: BOOLEAN,
            unset: Unset::Literal("false"),
        },
        Key {
            name: "start_delay_ms",
            about: "How long a new Primary waits before it starts the service. The service on \
                    the old Primary gets this much more time to stop.",
            values: Values::Milliseconds(limits::START_DELAY.range),
            unset: Unset::Described("`0`, or `1500` with `unit`"),
        },
        Key {
            name: "stop_timeout_ms",
            about: "How long the service may take for a planned stop.",
            values: Values::Milliseconds(limits::STOP_TIMEOUT.range),
            unset: Unset::Milliseconds(limits::STOP_TIMEOUT.default),
        },
        PROVIDER,
    ],
};

pub(super) const FENCING: Section = Section {
    header: "[fencing]",
    about: "An optional fence-peer handler. It needs exactly two data nodes, no witness, and \
            `on_no_quorum = \"suspend-io\"`.",
    keys: &[
        Key {
            name: "handler",
            about: "A program that powers off the lost peer. It gets DRBD's environment \
                    variables, and exits 7 once the peer is off.",
            values: PATH,
            unset: Unset::Required,
        },
        Key {
            name: "timeout_ms",
            about: "The handler is killed after this time.",
            values: Values::Milliseconds(limits::HANDLER_TIMEOUT.range),
            unset: Unset::Milliseconds(limits::HANDLER_TIMEOUT.default),
        },
    ],
};

pub(super) const WATCHDOG: Section = Section {
    header: "[watchdog]",
    about: "An optional watchdog that resets the host. A change needs a restart of `repld`.",
    keys: &[
        Key {
            name: "device",
            about: "The watchdog device, such as `/dev/watchdog`. `repld` does not start without it.",
            values: PATH,
            unset: Unset::Required,
        },
        Key {
            name: "after_ms",
            about: "`repld` stops feeding the watchdog this long after a Primary's lease has \
                    expired or the data thread has stalled.",
            values: Values::Milliseconds(limits::WATCHDOG_AFTER.range),
            unset: Unset::Milliseconds(limits::WATCHDOG_AFTER.default),
        },
    ],
};

pub(super) const NOTIFY: Section = Section {
    header: "[notify]",
    about: "An optional program that `repld` runs after a change of health or an outage.",
    keys: &[
        Key {
            name: "command",
            about: "The program. Its first argument is the message.",
            values: PATH,
            unset: Unset::Required,
        },
        Key {
            name: "after_ms",
            about: "A change that lasts less than this is not reported.",
            values: Values::Milliseconds(limits::NOTIFY_AFTER.range),
            unset: Unset::Milliseconds(limits::NOTIFY_AFTER.default),
        },
        Key {
            name: "timeout_ms",
            about: "The program is killed after this time.",
            values: Values::Milliseconds(limits::NOTIFY_TIMEOUT.range),
            unset: Unset::Milliseconds(limits::NOTIFY_TIMEOUT.default),
        },
    ],
};

pub(super) const METRICS: Section = Section {
    header: "[metrics]",
    about: "Optional Prometheus metrics.",
    keys: &[
        Key {
            name: "listen",
            about: "The address that answers `GET /metrics`.",
            values: Values::Described(
                "a loopback address with a port, or the path of a Unix socket; `%n` is the node's name. \
             With `token_sha256`: `\"0.0.0.0:PORT\"`, `\"[::]:PORT\"` or loopback",
            ),
            unset: Unset::Required,
        },
        Key {
            name: "token_sha256",
            about: "The hash of the bearer token that a client must send. With it, the page uses HTTPS.",
            values: Values::Described(
                "the 64 hexadecimal digits that `replctl certs metrics` prints",
            ),
            unset: NONE,
        },
    ],
};

pub(super) const WEB: Section = Section {
    header: "[web]",
    about: "The optional web page.",
    keys: &[
        Key {
            name: "listen",
            about: "The page's address. On all addresses it uses HTTPS; on loopback, for a proxy, \
                    plain HTTP. Nodes that share a host use consecutive ports, ordered by name.",
            values: Values::Described(
                "`\"0.0.0.0:PORT\"`, `\"[::]:PORT\"`, or a loopback address with a port",
            ),
            unset: Unset::Required,
        },
        Key {
            name: "read",
            about: "Whether viewing the page needs a login. Changes always need one.",
            values: Values::Described("`\"login\"` or `\"anyone\"`"),
            unset: Unset::Literal("\"login\""),
        },
        Key {
            name: "phones",
            about: "Prints the registered phones as tab-separated columns, with a header line.",
            values: SHELL_LINE,
            unset: NONE,
        },
        Key {
            name: "cert",
            about: "A PEM file with the certificate for browsers. It needs `key`.",
            values: NODE_PATH,
            unset: Unset::Described("a self-signed certificate in `DATA_DIR/page.pem`"),
        },
        Key {
            name: "key",
            about: "A PEM file with the private key of `cert`.",
            values: NODE_PATH,
            unset: NONE,
        },
    ],
};

const WEB_PASSWORDS: Section = Section {
    header: "[web.passwords]",
    about: "The page's users, 1 to 64, required with `[web]`. `replctl web --hash-password NAME` \
            prints each line. Anyone who can read the hashes can impersonate a host to the page, \
            so `replctl adjust` closes the file to other accounts.",
    keys: &[],
};

pub(super) const WEB_SERVICE: Section = Section {
    header: "[[web.service]]",
    about: "One table for each service that the page shows, starts and stops, up to 32. Set \
            either `unit`, or `name` and `status`.",
    keys: &[
        Key {
            name: "name",
            about: "The name on the page.",
            values: NAME,
            unset: Unset::Described("the unit's name"),
        },
        Key {
            name: "unit",
            about: "The service's systemd unit.",
            values: Values::Described("a unit name such as `\"asterisk.service\"`"),
            unset: NONE,
        },
        Key {
            name: "status",
            about: "Exits 0 if the service runs, 1 to 3 if it is stopped, and higher on an error. \
                    The page shows its first line of output.",
            values: SHELL_LINE,
            unset: NONE,
        },
        Key {
            name: "start",
            about: "Starts the service. Background processes are killed afterwards, so use a \
                    service manager.",
            values: SHELL_LINE,
            unset: NONE,
        },
        Key {
            name: "stop",
            about: "Stops the service.",
            values: SHELL_LINE,
            unset: NONE,
        },
    ],
};

#[cfg(test)]
mod tests;
