//! The verbs and options of `replctl`. Their doc comments are the `--help` texts.

use clap::{Args, Subcommand};
use repl_base::ui::help::seconds;
use repl_drbd::DrbdArgs;
use repl_operate::relocate::MoveArgs;
use repl_operate::relocate::drill::DrillArgs;
use repl_operate::relocate::orders::{OnOff, OrderArgs, ServiceOrder};
use repl_volume::attach::{AttachArgs, DetachArgs, HoldArgs};

use crate::verbs::certs::CertsArgs;
use crate::verbs::demo::DemoArgs;
use crate::verbs::init::InitArgs;
use crate::verbs::ocf::OcfArgs;
use crate::verbs::restart::RestartArgs;

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Write the config file for a new cluster
    ///
    /// Run it on one of the hosts. It checks that host, writes the config file and the TLS secret,
    /// and prints the remaining commands up to a mounted volume. It formats nothing unless --start
    /// is given. On a terminal it prompts for missing values.
    ///
    /// A second run with the same arguments changes nothing, and succeeds.
    Init(InitArgs),
    /// Check the config, disks, kernel, limits and peers
    ///
    /// Prints one line per item: ok, WARN or FAIL, with a code for replctl explain. It changes
    /// nothing, and works before replctl create and while repld runs. Warnings do not change the
    /// exit code. The resource limits it reports are those of your shell, not of the systemd unit.
    ///
    /// A terminal gets only the names of the items that pass, and then the warnings and failures.
    Check {
        /// Only test whether this file could replace the config, before you install it
        #[arg(long, value_name = "FILE", conflicts_with = "json")]
        new_config: Option<std::path::PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show or set up TLS encryption
    ///
    /// Without a subcommand, shows how this host encrypts its connections and the next step, if
    /// there is one.
    Certs(CertsArgs),
    /// Format this node's journal, metadata and stores
    ///
    /// Afterwards every volume reads as zeroes. Stop repld on this host first. An existing node or
    /// a device that is not blank is refused unless --wipe is given. Missing directories are
    /// created, except below a mount point where nothing is mounted.
    Create {
        /// Destroy the existing node's data, or the contents of the devices; asks first on a
        /// terminal, and always if no other host answers with a current copy
        #[arg(long)]
        wipe: bool,
        /// Keep the existing stores as a starting point, so that the resync copies only the
        /// differences
        ///
        /// Use it for a node that joins an existing cluster with an image that you copied by hand.
        /// The stores are read once, and extended if they are too short. The node is Inconsistent
        /// until you run replctl replace on the Primary and the resync has finished.
        #[arg(long)]
        seed: bool,
        /// Keep the existing stores as the initial data of a new cluster
        ///
        /// Use it for a disk or image that already holds data, including a DRBD backing disk.
        /// Unmount it first. The data stays in place and is not read in full. This node runs alone
        /// until you create the other nodes as usual and admit each with replctl replace.
        #[arg(long, conflicts_with = "seed")]
        adopt: bool,
        /// Adopt a disk although DRBD marked it Inconsistent or Outdated
        ///
        /// Newer data on other DRBD hosts is lost, and an Inconsistent disk may hold no usable file
        /// system. Use it only if no better disk is left.
        #[arg(long, requires = "adopt")]
        allow_stale: bool,
        /// Create files below a mount point of /etc/fstab or a mount unit although nothing is
        /// mounted there
        #[arg(long)]
        allow_unmounted: bool,
    },
    /// Move a DRBD resource to this cluster, or back
    ///
    /// replctl init --from-drbd writes the config, and prints these commands in their order. During
    /// the move, replctl status names the next one.
    Drbd(DrbdArgs),
    /// Print Pacemaker's configuration for this cluster
    ///
    /// It has the fence, the promotable clone, the service's group and the constraints, in the names
    /// of the installed Pacemaker. Nothing is changed: read the result, and load it with crmsh or
    /// pcs. If Pacemaker runs the disk already, the result only adds the named mounts, addresses and
    /// units to its service. replctl check judges the running configuration by the same rules.
    Pacemaker(repl_pacemaker::verb::PacemakerArgs),
    /// Move an installed phone system to the replicated disk
    ///
    /// Run it first on the host that has the data. It recognises Asterisk, FreePBX, FreeSWITCH,
    /// MariaDB, MySQL and PostgreSQL, shows its plan, and asks. It copies their directories, writes
    /// [service] to the config, and starts automatic failover. The service stops only for the last
    /// changes, and the original directories stay.
    ///
    /// Then run it without options on every other data host. After an interruption, run it again.
    /// --dry-run and --verbose also show the new config, and each step.
    Protect(Box<repl_protect::protect::ProtectArgs>),
    /// List the service's files outside its volumes, or carry them
    ///
    /// A carried file follows the service to each host. A difference in a compared file, package or
    /// account changes the verdict. Each host has its own copy of a local file.
    ///
    /// A change of class edits the config, and gives it to all hosts as adjust --all does.
    Files(repl_protect::files::FilesArgs),
    /// Test whether the service survives a stop of this host
    ///
    /// Exits 0 if the other nodes can continue, or if nothing is served. Exits 10 if no other node
    /// could take over, or if the Primary needs this node for its majority. When a host shuts down,
    /// replicator-guard@.service runs this first, and waits for up to five minutes.
    CanStop {
        /// Wait for up to this many seconds while another node is away or catches up
        #[arg(long, value_name = "SECS", default_value_t = 0, value_parser = seconds(0))]
        wait: u64,
        /// Also require a moment without calls on this host, if the service counts them
        #[arg(long)]
        when_idle: bool,
        /// With exit code 0, tell the other hosts that this one is about to stop, so that they
        /// wait. This lasts until repld ends, or for 30 minutes
        #[arg(long)]
        announce: bool,
        /// Withdraw that announcement, and test nothing
        #[arg(long, conflicts_with_all = ["wait", "announce", "when_idle"])]
        withdraw: bool,
    },
    /// Show which node serves, and what needs a repair
    ///
    /// The first line has the health: ok, degraded or down. If something needs attention, the codes
    /// under "what to do" name it, and replctl explain describes each code. A terminal gets a
    /// short screen about the whole cluster. In a pipe, and with --verbose, --json or --watch, the
    /// command shows only this node's view, unless you add --all. With --all, it works from any
    /// host, even if repld is stopped there.
    Status {
        /// Query every node, and show which one serves and whether another may fail now
        #[arg(long)]
        all: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        /// Print again at every change until interrupted; with --json, one line per change
        #[arg(long)]
        watch: bool,
        /// Check the cluster for Nagios, Icinga or Zabbix: print one line, and exit with 0 (ok), 1
        /// (degraded), 2 (down) or 3 (unknown). The group replicator-monitor may run this
        #[arg(long, conflicts_with_all = ["json", "watch"])]
        nagios: bool,
    },
    /// Explain a code that status or check printed
    ///
    /// Prints the cause, the effect on your data and the commands to type, with the names from your
    /// config file.
    Explain {
        /// A code such as no-quorum
        #[arg(required = true)]
        code: Vec<String>,
    },
    /// Make this node the Primary
    ///
    /// Returns when the volumes accept I/O. A majority of the nodes must agree, so the new Primary
    /// has every acknowledged write. The first promotion of a new cluster needs all nodes.
    Promote(PromoteArgs),
    /// Move the service to another node
    ///
    /// Run it on the host of any data node. It stops the service on the Primary,
    /// promotes NODE, and returns when the service runs there. If NODE cannot take over, the
    /// command is refused before anything stops. If NODE fails during the move, another node takes
    /// over.
    ///
    /// Under Pacemaker, or without [service] or [failover], it prints the commands to use instead.
    Move(MoveArgs),
    /// Prove that every host can run the service
    ///
    /// Moves the service of [service] to each standby and back, and prints each outage. It fails if
    /// a host lacks a port, certificate, trunk or module that worked before.
    /// A move can end all calls, so the command asks first. Run it on the host of any
    /// data node. If you interrupt it, the service stays where the last move takes it.
    Drill(DrillArgs),
    /// Pause or resume automatic failover on all hosts
    ///
    /// During maintenance the service keeps running and the disk stays replicated, but the service
    /// is not restarted or moved, and no node is promoted. Run it on the host of any data node. The
    /// setting survives reboots.
    Maintenance(OrderArgs<OnOff>),
    /// Stop or start the service, on whichever host it runs
    ///
    /// A stopped service starts on no host, even after a reboot. The disk keeps its Primary and
    /// stays replicated. start also retries a failed service at once. Run it on the host of any
    /// data node; it returns when the service has stopped, or runs. accept ends the finding
    /// not-offered for the active host, or else last-choice for the standbys, and stops nothing.
    Service(OrderArgs<ServiceOrder>),
    /// Make this node a Secondary
    ///
    /// The node stops serving its volumes. Unmount and detach them first: the command is refused
    /// while a client is attached.
    Demote {
        /// Disconnect attached clients; a mounted file system loses its unwritten data
        #[arg(long)]
        force: bool,
    },
    /// Reload the config file without a restart
    ///
    /// Edit the file on one host, and run this there with --all. It lists the changes that it
    /// applied, those that need a restart of repld, and any remaining steps. If the file has an
    /// error, nothing changes.
    ///
    /// If a change concerns auto-failover or the web page, it replaces them by the installed
    /// program. The service keeps running.
    ///
    /// On the Primary it also adds new volumes and grows existing ones, on all nodes. It never
    /// shrinks or removes a volume.
    ///
    /// It also creates, replaces or removes this node's undo file, and retries one that has failed.
    /// If that destroys points, it names them, and asks for the resource's name on stdin.
    ///
    /// With --all, every host checks the file before any host gets it. That also copies the programs
    /// that the file names, and sets up a new directory, a new host and the backups. It uses your
    /// ssh, and prints the commands for a host that it cannot reach. Repeat it after an interruption.
    Adjust {
        /// Check, install and apply this host's file on all hosts
        #[arg(long)]
        all: bool,
        /// With --all, do not ask before replacing a host's own edits, restarting the service, adding
        /// a host or destroying points
        #[arg(long, requires = "all")]
        yes: bool,
        /// List the changes without applying them
        #[arg(long)]
        dry_run: bool,
        /// Print JSON: what has changed, what needs a restart, and what is left to do
        #[arg(long, conflicts_with = "all")]
        json: bool,
        /// Print the input of the planner, for its tests
        #[arg(long, hide = true, requires = "all")]
        facts: bool,
        /// Seconds to wait for new or larger volumes, and for the undo file
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Switch to the installed version without stopping the service
    ///
    /// Run it on each host after you have installed an update. It replaces repld, auto-failover and
    /// the holders of attached devices in place, and returns when they run again.
    ///
    /// On the Primary, I/O pauses for a moment. Mounts stay, and no other node is promoted, because
    /// a majority first reserves the role for this node. If repld is not back before the
    /// reservation ends, the service stops and fails over as usual.
    ///
    /// The command is refused, and changes nothing, if a client could not reconnect, the new
    /// programs reject the config, or another node is too old for them.
    Restart(RestartArgs),
    /// Enable new features after an update; cannot be undone
    ///
    /// After this command no node can go back to an older version. Run it on the Primary once every
    /// node runs the new version. Until then, old and new versions work together.
    Upgrade {
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 10, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Back up the volumes without holding writes
    ///
    /// To set it up, write RESTIC_REPOSITORY and RESTIC_PASSWORD to /etc/replicator/restic.env, and
    /// use --enable, on each data host. The Primary, which needs an undo file, then sets a mark
    /// each night, and stores all volumes as they were at that mark. It also checks the
    /// repository, and reads back a share of the data.
    ///
    /// A command of your own, from the config or as COMMAND, finds the volume data at the NBD URI
    /// in $REPLICATOR_URI_data, and mounted volumes below $REPLICATOR_FILES. Its backup is good if
    /// it exits 0 and no read has failed.
    Backup(repl_protect::backup::BackupArgs),
    /// Bring the service back from a backup
    ///
    /// All changes since the backup are lost. The command shows its plan, asks, and downloads and
    /// checks the whole backup before its first change. Repeat it after an interruption.
    ///
    /// On new hosts, run it once after replctl init, instead of the first replctl protect. On a
    /// running cluster, run it on the active host: it stops the service, and sets a mark first.
    /// --list, --to and --only-settings need no cluster.
    Restore(Box<repl_protect::protect::restore::RestoreArgs>),
    /// Hold writes so that the stores can be copied
    ///
    /// Run it on the Primary. It returns when the stores of this node and of every up-to-date peer
    /// are raw images of all acknowledged writes. They stay unchanged until replctl resume-io,
    /// or for at most 30 minutes.
    /// Reads continue. Applications that write are blocked meanwhile, so keep the pause short.
    SuspendIo {
        /// Give up after this many seconds, and let writes continue
        #[arg(long, value_name = "SECS", default_value_t = 10, value_parser = seconds(0))]
        timeout: u64,
        /// Let writes continue by themselves this many seconds after the stores are ready, or never
        /// with none. A number also prints an id for resume-io --hold [default: 1800]
        #[arg(long, value_name = "SECS", value_parser = max_hold)]
        max_hold: Option<MaxHold>,
    },
    /// Let writes continue after suspend-io
    ///
    /// It exits 0 only if writes were held the whole time. After any other exit code, discard the
    /// copy: it is not a snapshot.
    ResumeIo {
        /// Has no effect, because resume-io always fails if this node holds no writes
        #[arg(long)]
        expect_hold: bool,
        /// End only the hold with this id from suspend-io --max-hold, and fail if it has ended
        #[arg(long, value_name = "ID")]
        hold: Option<repl_cluster::admin::hold::HoldId>,
    },
    /// Read every block on every node and compare checksums
    ///
    /// I/O continues meanwhile. Run it on any data node; one verification runs at a time. It exits
    /// 0 if all copies are intact and equal, or were repaired. It exits 1 if damage remains or a
    /// node was left out. Ctrl-C does not stop the verification; --stop does. On the host that has
    /// a volume mounted, it names the files with blocks that no node can read.
    Verify {
        /// Repair bad blocks from a good copy
        #[arg(long)]
        repair: bool,
        /// Repair, and then overwrite the blocks that no node can read with zeroes; asks for the
        /// resource's name, unless they are all in free space
        #[arg(long, conflicts_with_all = ["json", "if_primary"])]
        zero_lost: bool,
        /// Read at most this much per second, such as 50MiB [default: as fast as the client load
        /// allows]
        #[arg(long, value_name = "SIZE", value_parser = rate)]
        rate: Option<u64>,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
        /// Do nothing and exit 0 unless this node is Primary; for timers that run on every host
        #[arg(long)]
        if_primary: bool,
        /// Stop the verification that this node runs
        #[arg(long, conflicts_with_all = ["repair", "zero_lost", "rate", "json", "if_primary"])]
        stop: bool,
    },
    /// Resume replication with a peer
    ///
    /// Undoes replctl disconnect.
    Connect {
        /// Name of the other node
        peer: String,
    },
    /// Stop replication with a peer
    ///
    /// If this loses the quorum, I/O stops. On a terminal the command then asks for confirmation;
    /// in a script it warns and goes ahead. replctl connect undoes it.
    Disconnect {
        /// Name of the other node
        peer: String,
    },
    /// Remove a node from the cluster until it is returned
    ///
    /// The node no longer votes, and its copy no longer counts. Run it on the Primary. It reports
    /// the remaining redundancy, and is refused if the remaining nodes would have no majority.
    Drop {
        /// Name of the node
        peer: String,
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Take a dropped node back, with its old disks
    ///
    /// Run it on the Primary. It returns when the node is a full member again. If the node needs
    /// longer than the time-out to catch up, it continues in the background and is admitted
    /// automatically.
    Return {
        /// Name of the node
        peer: String,
        /// Stop waiting after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Admit a new node, or a node with new disks
    ///
    /// The data that the node had on its old disks no longer counts as a copy. Run it on the
    /// Primary, and confirm with the node's name as one line on stdin.
    ///
    /// It returns when the node is a full member. If the node needs longer than the time-out to
    /// catch up, it continues in the background and is admitted automatically.
    Replace {
        /// Name of the node
        peer: String,
        /// Stop waiting after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Discard this node's data and copy it from the Primary
    ///
    /// Writes that only this node has are lost. Run it on a Secondary, and confirm with the
    /// resource's name as one line on stdin. Use it also to rejoin a node after a forced promotion
    /// elsewhere.
    ///
    /// Only blocks that differ are copied. The command returns when the node is UpToDate; after the
    /// time-out the resync continues in the background.
    ///
    /// It exits 10 if the other nodes need this copy, and 17 if no Primary is connected. After
    /// --force, or if the Primary changes meanwhile, run replctl replace on the Primary to admit
    /// the node.
    Invalidate {
        /// Discard the data although no Primary is connected; this may be the only copy of some
        /// writes
        #[arg(long)]
        force: bool,
        /// Stop waiting after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Confirm that a node is off, so that the other continues
    ///
    /// If that node is still running, the writes of its clients are lost. Power it off, and keep it
    /// off until this node serves. Confirm with the node's name as one line on stdin.
    ///
    /// A cluster of two data nodes without a witness stops when one is lost. After this command the
    /// Primary continues alone, or a Secondary that has all data can be promoted. The confirmation
    /// expires when the node reconnects or repld restarts.
    ConfirmStopped {
        /// Name of the node that is powered off
        peer: String,
    },
    /// GIVE UP the writes that only the witness remembers
    ///
    /// If the hosts were restored from a backup or snapshot, all writes since then are lost.
    /// Nothing is lost if only copies of the hosts have used the witness, as in a test restore. The
    /// command names the records. Confirm with the resource's name as one line on stdin.
    ///
    /// Run it on one data node while all of them are connected. The witness then counts again
    /// only after replctl replace.
    OverruleWitness,
    /// Vote for the old history, and GIVE UP the forced one
    ///
    /// After promote --force on one host, a witness withholds its vote from the others. Run this on
    /// a witness that runs repld, if the forced host's data is to be given up instead. Stop repld
    /// on that host first, or two hosts serve. Confirm with the resource's name as one line on
    /// stdin.
    RestoreVote,
    /// Change the size of a volume on all nodes
    ///
    /// Shrinking destroys all data beyond the new end. It needs --force, a detached volume, and the
    /// volume's name as one line on stdin.
    ///
    /// Run it on the Primary while all data nodes are connected. The size changes on all nodes or
    /// on none. New space reads as zeroes. A /dev/nbdN of replctl attach on this host gets the
    /// new size at once; other clients keep the old size until they connect again. The config
    /// file of every host needs the new size too, before or afterwards.
    Resize {
        /// Name of the volume
        volume: String,
        /// New size: bytes, or a number with KiB, MiB, GiB or TiB (or K, M, G, T) [default: the size in
        /// the config file]
        size: Option<String>,
        /// Allow a smaller size; all data beyond the new end is lost
        #[arg(long, requires = "size")]
        force: bool,
        /// Also grow the ext4 or XFS file system that is mounted from the volume on this host
        #[arg(long, conflicts_with = "force")]
        grow: bool,
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Add a volume on all nodes
    ///
    /// First add the volume to the config file on every host, with the same size. Its store must be
    /// blank or not exist. Then run this on the Primary while all data nodes are connected. The
    /// volume is added on all nodes or on none, and can be attached when the command returns.
    AddVolume {
        /// Name of the volume
        volume: String,
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Remove a volume from all nodes
    ///
    /// The volume's data is no longer served or replicated. A store file is renamed to end in
    /// .removed, and a device is left as it is.
    ///
    /// Detach the volume, run this on the Primary, and confirm with the volume's name as one line
    /// on stdin. Afterwards, remove the volume from the config file on every host.
    RemoveVolume {
        /// Name of the volume
        volume: String,
        /// Give up after this many seconds
        #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
        timeout: u64,
    },
    /// Show the load, and the disk or link that writes wait for
    ///
    /// Shows the requests, throughput and mean latency of each volume and each journal. It asks all
    /// nodes, so it works on any host. Press Ctrl-C to end it.
    Top(super::top::TopArgs),
    /// List earlier times; attach --at gets a deleted file back
    ///
    /// Shows each node's recent and hourly points, their room, the gaps that outages have left, and
    /// the newest 100 marks. It changes nothing, and also works while this node's repld is stopped.
    ///
    /// Its other name is replctl points. To get a deleted file back while calls go on, run replctl
    /// attach VOLUME DEVICE --at TIME, mount the device, and copy the file. To take whole volumes
    /// back, use replctl rewind.
    #[command(visible_alias = "points")]
    Undo(repl_volume::undo::list::ListArgs),
    /// Give the present state of all volumes a name
    ///
    /// Run it on the Primary. It syncs the mounted volumes, and holds no write. The mark becomes a
    /// point on every node that has an undo file, and expires like other points.
    Mark(repl_volume::undo::mark::MarkArgs),
    /// Take volumes back to an earlier time, on all nodes
    ///
    /// All later changes to these volumes are lost. Run it on the Primary, and confirm with the
    /// resource's name as one line on stdin. Detach the volumes first; the service of [service] is
    /// stopped and started for you.
    ///
    /// It sets a mark first, so that the rewind can be undone. Until it ends, every node refuses
    /// other clients, also after a failover.
    Rewind(crate::verbs::rewind::RewindArgs),
    /// Follow state changes, or show past ones
    ///
    /// Prints the current state, then one line for each change until interrupted.
    Events(super::events::EventsArgs),
    /// Collect the state of all hosts in one archive, for support
    ///
    /// The archive has the status and the events of all nodes, and each host's checks, logs,
    /// versions and config. Secrets and the output of your own programs are left out. Host names,
    /// addresses and paths stay. The command changes nothing, and also works while repld is stopped
    /// or the config is broken.
    ///
    /// It reaches the other hosts over your ssh. It names each part that it could not collect, and
    /// prints the archive's path.
    Incident(crate::verbs::incident::IncidentArgs),
    /// Attach a volume as a block device
    ///
    /// Run it as root on the Primary. It returns when the device is usable, and succeeds if the
    /// volume is already attached there. /dev/nbdN uses the kernel's NBD client. Any other DEVICE
    /// becomes a link to a loop device on top of nbdfuse.
    ///
    /// Without a quorum, I/O on the device waits indefinitely. The command takes the volume's write
    /// lease, and is refused while the volume has another writer. /dev/nbdN reconnects after a
    /// restart of repld.
    ///
    /// An attached volume is read-only for other clients, so detach before you restore a backup. A
    /// second device for the same volume on this host is refused.
    ///
    /// With --at, the device shows the last point before that time, and the command prints how to
    /// mount it. This works on any node that has the point, even while repld is stopped. Writes to
    /// the device never reach the volume, and are discarded at detach.
    Attach(AttachArgs),
    /// Detach a block device
    ///
    /// Works even if repld has stopped, and succeeds if nothing is attached. It is refused while
    /// the device is mounted or open, unless --force is given. After a forced detach, unmount the
    /// file system and detach again to free the device's name.
    Detach(DetachArgs),
    /// Inspect this node's disks without repld
    ///
    /// Use it when repld does not start. It writes nothing. Each journal batch is one line: its
    /// byte offset, its records as EPOCH.FIRST..LAST, and the volume ranges that they change. The
    /// checksums get one line per volume. Damage is reported with file and offset, and the exit
    /// code is then 1.
    Dump {
        /// Show only the journal
        #[arg(long, conflicts_with_all = ["meta", "sums"])]
        journal: bool,
        /// Show only the metadata
        #[arg(long, conflicts_with = "sums")]
        meta: bool,
        /// Show only the checksums
        #[arg(long)]
        sums: bool,
        /// With --sums, read the stores completely and list the blocks that do not match their checksums
        #[arg(long, requires = "sums")]
        verify: bool,
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },
    /// Fail over automatically, without a cluster manager
    ///
    /// Runs on every data node as replicator-failover@.service, and keeps the configured service
    /// running on the Primary. When a lost Primary's lease expires, the node with the newest data
    /// is promoted and starts the service. A node silences or stops the service before its own
    /// lease expires, so one host serves at a time.
    ///
    /// On SIGTERM it stops the service and demotes the node, and another node takes over. It needs
    /// a majority. Do the first promotion of a new cluster by hand.
    AutoFailover {
        /// Only check that this program could replace the running one that made this offer
        #[arg(long, hide = true, value_name = "OFFER")]
        can_resume: Option<String>,
    },
    /// Serve the web page
    ///
    /// Runs on every host as replicator-web@.service. Each host's page shows all nodes, and starts
    /// and stops their services. It exits at once if the config has no [web] table.
    Web {
        /// Read a password from stdin, print the [web.passwords] line for user NAME, and exit
        #[arg(long, value_name = "NAME")]
        hash_password: Option<String>,
    },
    /// An action of the resource agent ocf:replicator:volume, for its shell
    #[command(hide = true)]
    Ocf(OcfArgs),
    /// The holder of a device, which attach starts
    #[command(hide = true)]
    Hold(HoldArgs),
    /// The adoption of nbd-client's devices, which replicator-adopt@.service starts
    #[command(hide = true)]
    AdoptDevices,
    /// The update of udev's rules, which replicator-hide@.service starts
    #[command(hide = true)]
    HideStores,
    /// The source of Pacemaker's view, which replicator-pacemaker@.service starts
    #[command(hide = true)]
    ReportPacemaker,
    /// The removal of the resource agent's devices, which repld@.service starts after repld
    #[command(hide = true)]
    DetachForAgent,
    /// The wait for a mount's users at shutdown, which replicator-unmount.service starts
    #[command(hide = true)]
    AwaitLastUsers,
    /// The server of a point, which attach --at starts
    #[command(hide = true)]
    ServePoint(repl_volume::undo::attach::ServeArgs),
    /// Demonstrate a failover with three local nodes
    ///
    /// Starts three nodes on loopback, writes to them, kills the Primary, promotes another node and
    /// checks every acknowledged write. It needs neither root nor a config file.
    Demo(DemoArgs),
}

#[derive(Debug, Args)]
pub(super) struct PromoteArgs {
    /// Give up after this many seconds
    #[arg(long, value_name = "SECS", default_value_t = 30, value_parser = seconds(0))]
    pub(super) timeout: u64,
    /// Promote without a majority; ACKNOWLEDGED WRITES CAN BE LOST
    ///
    /// Every write that had not reached this node is lost, even if it was acknowledged. Use it only
    /// if the other hosts are permanently gone. It is refused while a reachable node still receives
    /// the Primary's heartbeats, or another host answers for the virtual address.
    ///
    /// Power the other hosts off first, and keep them off: they could serve different data (a split
    /// brain). A reachable witness withholds its vote from them. They can rejoin only by discarding
    /// their data with replctl invalidate. Confirm with the resource's name as one line on stdin.
    /// With continue_alone, add a line with the name of each unreachable host, to confirm that it
    /// is off.
    #[arg(long)]
    pub(super) force: bool,
    /// Force although another host may have the virtual address; TWO HOSTS CAN THEN SERVE IT
    #[arg(long, requires = "force")]
    pub(super) allow_address_in_use: bool,
}

/// Parses a rate in bytes per second.
fn rate(text: &str) -> Result<u64, String> {
    repl_cluster::config::size::parse(text).map_err(|error| error.to_string())
}

impl Verb {
    /// Whether the verb uses the node's sockets or files before `repld` could refuse another node.
    pub(super) fn bypasses_daemon(&self) -> bool {
        use Verb::{Check, Drill, Maintenance, Move, Protect, Restore, Service, Undo};
        matches!(
            self,
            Check { .. } | Move(_) | Drill(_) | Maintenance(_) | Service(_)
        ) || matches!(self, Protect(_) | Self::Files(_) | Restore(_) | Undo(_))
    }
}

/// The value of `suspend-io --max-hold`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MaxHold {
    Seconds(u64),
    Unlimited,
}

fn max_hold(text: &str) -> Result<MaxHold, String> {
    const SECONDS_MAX: u64 = u32::MAX as u64;
    match (text, text.parse()) {
        ("none", _) => Ok(MaxHold::Unlimited),
        (_, Ok(seconds @ 1..=SECONDS_MAX)) => Ok(MaxHold::Seconds(seconds)),
        _ => Err("give a number of seconds from 1 on, or none".to_owned()),
    }
}
