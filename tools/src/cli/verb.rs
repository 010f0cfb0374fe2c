//! The verbs of `replctl` and their flags, with the help that each of them has.

use std::time::SystemTime;

use clap::{Args, Subcommand};

use crate::attach::{AttachArgs, DetachArgs};
use crate::certs::CertsArgs;
use crate::demo::DemoArgs;
use crate::init::InitArgs;
use crate::ocf::OcfArgs;

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Writes the config file of a new resource, and says what to type from there to a mounted volume
    ///
    /// On one of its hosts, at which it looks first, as check does; nothing is formatted. On a terminal it asks for what is not given.
    ///
    ///   replctl init pbx --node pbx-a=10.0.0.1 --node pbx-b=10.0.0.2 \
    ///     --node pbx-c=10.0.0.3 --volume data=32GiB
    #[command(verbatim_doc_comment)]
    Init(InitArgs),
    /// Looks at config, directories, O_DIRECT, io_uring, limits and peers: what is fine, what is not, what to do
    ///
    /// Before anything is formatted; later too, also while repld runs. Changes nothing. Warnings are no failure. Limits are
    /// those of the shell that it runs in, not those of a systemd unit.
    Check,
    /// Shows with what connections are encrypted on this host, and what to do next; its verbs make it
    Certs(CertsArgs),
    /// Formats this node's journal, metadata and stores, which all read as zeroes afterwards
    ///
    /// Refuses to touch an existing one, or a device that is not blank, unless --wipe is given. Makes the directories, but not below a
    /// mount point on which nothing is mounted.
    /// repld need not run, and never may while this runs.
    Create {
        /// Destroy what is there: an existing node's data, or what is on the devices
        #[arg(long)]
        wipe: bool,
        /// Keep the stores that are there: an image carried by hand, of which only what differs has to come
        ///
        /// For a node that joins a resource that exists, not for the first promotion of one. The files or devices of the volumes are
        /// read once, and extended where they are too short. The node is Inconsistent until replctl replace on the Primary has
        /// admitted it and its resync has ended.
        #[arg(long)]
        seed: bool,
        /// Keep the stores that are there: they are the first image of a new resource
        ///
        /// For a disk or an image that was used before, also by DRBD, with nothing mounted. It stays in place and is not read whole, and this
        /// node alone is the resource until replctl replace on it has admitted the others, which are created as usual.
        #[arg(long, conflicts_with = "seed")]
        adopt: bool,
        /// Also where a file system of /etc/fstab or of a mount unit belongs that is not mounted
        #[arg(long)]
        allow_unmounted: bool,
    },
    /// Shows this node's view of the resource, the volumes, the peers; with --all how every node is
    Status {
        /// All nodes, each asked over its replication address, and one verdict: who serves, and whether another one may fail now
        #[arg(long)]
        all: bool,
        /// As JSON
        #[arg(long)]
        json: bool,
        /// Again at every change, until interrupted; with --json a line each
        #[arg(long)]
        watch: bool,
    },
    /// Says what a code of status or check means, what it means for the data, and what to type
    Explain {
        /// The code, for example no-quorum
        #[arg(required = true)]
        code: Vec<String>,
    },
    /// Makes this node Primary; answers when the exports serve I/O
    Promote(PromoteArgs),
    /// Stops serving; refuses while a client is attached
    Demote {
        /// Also while a client is attached
        #[arg(long)]
        force: bool,
    },
    /// Takes up what was changed in the config file, while repld runs
    ///
    /// Of this node; run it on each, with the same file. Says what it took up, what needs a restart of repld, and what is left to do. A
    /// mistake in the file changes nothing. On the Primary it also adds volumes that are new and makes larger what is larger in the
    /// file, on all nodes; nothing is ever made smaller or removed.
    Adjust {
        /// Only say what it would do
        #[arg(long)]
        dry_run: bool,
        /// How long volumes may take to come or to grow
        #[arg(long, value_name = "SECS", default_value_t = 30,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Lets the resource use what all its nodes know, once each of them runs the new version
    ///
    /// On the Primary. From then on nodes with an older version are refused, so do it when nobody wants to go back. Until then all works as
    /// before, whichever version a node runs.
    Upgrade {
        /// How long to wait for it to be committed
        #[arg(long, value_name = "SECS", default_value_t = 10,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Holds writes and brings the stores up to date, so that they can be copied; reads go on
    ///
    /// Answers when this node's stores, and those of every peer that keeps up, are the raw images of what was acknowledged;
    /// they stay so until resume-io. Only the Primary can. Where writes stand still for a snapshot, keep it short.
    SuspendIo {
        /// How long to try; then writes go on
        #[arg(long, value_name = "SECS", default_value_t = 10,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Lets writes go on after suspend-io
    ///
    /// Fails if they were not held all the time, since this node ceased to be Primary: what was copied is no snapshot then.
    ResumeIo,
    /// Reads all blocks of all data nodes and compares them by their checksums, while I/O goes on
    ///
    /// Answers 0 if all copies are sound and equal, or were made so; 1 if something is left, or a node was away. On any data node; one
    /// at a time. It goes on when this command is interrupted: --stop ends it.
    Verify {
        /// Mend what is found
        #[arg(long)]
        repair: bool,
        /// How fast at most, for example 50MiB a second; else as fast as clients leave room for
        #[arg(long, value_name = "SIZE", value_parser = rate)]
        rate: Option<u64>,
        /// The result as JSON
        #[arg(long)]
        json: bool,
        /// Only on the Primary; elsewhere do nothing and answer 0, for timers that run on all nodes
        #[arg(long)]
        if_primary: bool,
        /// End the one that this node runs
        #[arg(long, conflicts_with_all = ["repair", "rate", "json", "if_primary"])]
        stop: bool,
    },
    /// Restores replication with a peer
    Connect {
        /// The peer's name
        peer: String,
    },
    /// Ends replication with a peer; says so when it costs the quorum, and does it
    ///
    /// On a terminal it asks first if it costs the quorum. replctl connect takes it back.
    Disconnect {
        /// The peer's name
        peer: String,
    },
    /// Takes a node out of the members and the voters until it is returned; says what redundancy is left
    ///
    /// Only the Primary can. Refused where the nodes that are left would be no majority.
    Drop {
        /// The node's name
        peer: String,
        /// How long to try
        #[arg(long, value_name = "SECS", default_value_t = 30,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Takes a node that was dropped back, with the disks that it had; answers when it counts
    ///
    /// Only the Primary can. If the node has to catch up for longer, that goes on and it is admitted by itself.
    Return {
        /// The node's name
        peer: String,
        /// How long to wait
        #[arg(long, value_name = "SECS", default_value_t = 30,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Admits a node that was created anew, or is new, in place of whatever counted under its name; answers when it counts
    ///
    /// Only the Primary can. What the node had on its former disks does not count from then on. Reads the node's name as one
    /// line from stdin, to confirm it. If the node has to catch up for longer, that goes on and it is admitted by itself.
    Replace {
        /// The node's name
        peer: String,
        /// How long to wait
        #[arg(long, value_name = "SECS", default_value_t = 30,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Discards this node's data and fetches it anew; answers when it is UpToDate again
    ///
    /// On a Secondary. The Primary first does without this node, for good: refused (10) where the others need its copy. Then it comes
    /// back as a new incarnation, by itself, and is given what differs from what its stores have. Where no Primary is connected it is
    /// refused (17), unless forced; then, and where the Primary changes meanwhile, replctl replace on the Primary admits it. This is
    /// also how a node gives up the data of a history that others left by a forced promotion. Reads the resource's name as one line
    /// from stdin, to confirm it. If the resync takes longer, it goes on by itself.
    Invalidate {
        /// Also where no Primary is connected, and nobody is known to have this data
        #[arg(long)]
        force: bool,
        /// How long to wait
        #[arg(long, value_name = "SECS", default_value_t = 30,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Takes your word for it that a node is off, so that it is not waited for
    ///
    /// For two data nodes alone, which stop when one is lost: on the Primary, it goes on without the other; on the other one, it can
    /// be promoted after the Primary died, if it has all data. The node must be off for certain, and stay off until this one went on:
    /// pull its plug. The word is void as soon as the node is heard of, and when repld restarts. Reads the node's name as one line
    /// from stdin, to confirm it.
    ConfirmStopped {
        /// The name of the node that is off
        peer: String,
    },
    /// Gives a volume another size, on all data nodes or on none; answers when clients can have it
    ///
    /// Only the Primary can, and only while all data nodes that count are connected. What a volume gets reads as zeroes. Clients
    /// that are attached can use it at once, if they learn of it; docs/guides/clients.md has what the kernel's client needs. A smaller size
    /// needs --force, nothing attached to the volume, and the volume's name as one line on stdin: what is behind the new end is lost.
    /// Write the new size to the config file on every node afterwards.
    Resize {
        /// The volume's name
        volume: String,
        /// The size: bytes, or a number with KiB, MiB, GiB or TiB; K, M, G and T are the same
        size: String,
        /// Also smaller than it is
        #[arg(long)]
        force: bool,
        /// How long to try
        #[arg(long, value_name = "SECS", default_value_t = 30,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Adds a volume to the running resource, on all data nodes or on none; answers when it can be attached
    ///
    /// Only the Primary can, and only while all data nodes that count are connected. Write the volume to the config file of every
    /// node first, with the same size: each reads its own file again for it. Its store must be blank, or not be there.
    AddVolume {
        /// The volume's name
        volume: String,
        /// How long to try
        #[arg(long, value_name = "SECS", default_value_t = 30,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Removes a volume from the running resource, on all data nodes or on none
    ///
    /// Only the Primary can, and only with nothing attached to the volume. Reads its name as one line from stdin, to confirm it. A
    /// store that is a file is kept beside its former place, under a name that ends in .removed; a device is left as it is. Remove the
    /// volume from the config file on every node afterwards.
    RemoveVolume {
        /// The volume's name
        volume: String,
        /// How long to try
        #[arg(long, value_name = "SECS", default_value_t = 30,
              value_parser = clap::value_parser!(u64).range(0..=86_400))]
        timeout: u64,
    },
    /// Shows the present state, then every change, a line each; or what happened before
    Events {
        /// What happened to this node since then, over restarts, and what it was told to do: 12h, 30min, 2days, or a time in UTC such as
        /// 2026-01-31T22:00:00Z
        #[arg(long, value_name = "TIME", value_parser = ago)]
        since: Option<SystemTime>,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Attaches a volume's export as a block device; answers when the device is usable
    ///
    /// With the kernel's client for /dev/nbdN; else nbdfuse makes a file of the export, a loop device is laid over it, and DEVICE is a
    /// link to that. On the Primary, as root. If it is attached already, that is fine.
    ///
    /// While there is no majority the device waits, without a time-out. Nothing else may write to the volume meanwhile: a second device of
    /// it on this host is refused, and a backup is restored while it is detached, since the device's cache would spoil it.
    Attach(AttachArgs),
    /// Takes a device that was attached away, also when the server is gone
    ///
    /// Refused while a file system on it is mounted, unless forced. If nothing is attached, that is fine. What was mounted when it was
    /// forced keeps the device's name until it is unmounted; detach it again then.
    Detach(DetachArgs),
    /// Shows what is on this node's disks, without repld, for the day when it does not start
    ///
    /// Reads only. Each batch of the journal is a line: the byte where it begins, its records as EPOCH.FIRST..LAST, and what
    /// they do to which bytes of which volume. Damage is named with file and byte; then the exit code is 1. Of the checksums there is
    /// a line for each volume; --sums --verify also reads the stores, all of them, and names the blocks that are not as recorded.
    Dump {
        /// Only the journal
        #[arg(long, conflicts_with_all = ["meta", "sums"])]
        journal: bool,
        /// Only the metadata
        #[arg(long, conflicts_with = "sums")]
        meta: bool,
        /// Only the checksums
        #[arg(long)]
        sums: bool,
        /// Compares the stores with their checksums
        #[arg(long, requires = "sums")]
        verify: bool,
        /// As JSON, an object a line
        #[arg(long)]
        json: bool,
    },
    /// Keeps the service of [failover] running where the resource is Primary, and promotes a node when none is
    ///
    /// For sites without a cluster manager; one of these runs on every data node (replicator-failover@.service). When the lease of a
    /// lost Primary is over, the node with the newest data is promoted and starts the service. It is stopped before the lease of
    /// its node ends, so that it runs on one node at a time. SIGTERM stops the service and demotes the node, which leaves it to
    /// another one. The first promotion of a resource is not its work, and it does nothing without a majority.
    AutoFailover,
    /// Serves the page of [web], from which all nodes and what runs on them are seen and run
    ///
    /// One of these runs beside repld on every node (replicator-web@.service), and each serves the page for all. Without [web] in the
    /// config it ends at once.
    Web {
        /// Only print the line of [web.passwords] with which NAME can log in; the password is a line of stdin
        #[arg(long, value_name = "NAME")]
        hash_password: Option<String>,
    },
    /// An action of the resource agent ocf:replicator:volume, for its shell
    #[command(hide = true)]
    Ocf(OcfArgs),
    /// Shows the main job with three nodes on loopback: kills the Primary, promotes, checks every acknowledged write
    Demo(DemoArgs),
}

#[derive(Debug, Args)]
pub(super) struct PromoteArgs {
    /// How long to try
    #[arg(long, value_name = "SECS", default_value_t = 30,
          value_parser = clap::value_parser!(u64).range(0..=86_400))]
    pub(super) timeout: u64,
    /// Only for disasters: alone, with whatever data this node has, in a history of its own
    ///
    /// For the day on which the other nodes are gone for good, or for too long. They must be stopped, and what they hold beyond this
    /// node's data is not in it. They never exchange data with this node again, until theirs is given up. Reads the resource's name
    /// as one line from stdin, to confirm it.
    #[arg(long)]
    pub(super) force: bool,
}

/// A time that is given as how long ago it was, or in UTC.
fn ago(text: &str) -> Result<SystemTime, String> {
    if let Ok(ago) = humantime::parse_duration(text.trim()) {
        return SystemTime::now()
            .checked_sub(ago)
            .ok_or_else(|| "that is before all times".to_owned());
    }
    humantime::parse_rfc3339_weak(text.trim()).map_err(|_| {
        "write how long ago, such as 12h, 30min or 2days, or a time in UTC such as 2026-01-31T22:00:00Z".to_owned()
    })
}

/// A speed, in bytes a second.
fn rate(text: &str) -> Result<u64, String> {
    nbd_server::config::size::parse(text).map_err(|error| error.to_string())
}
