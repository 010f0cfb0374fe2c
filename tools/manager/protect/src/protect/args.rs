//! The command line of `replctl protect`.

use std::path::PathBuf;

use super::plan::Request;

#[derive(Debug, clap::Args)]
pub struct ProtectArgs {
    #[command(flatten)]
    pub(super) options: Options,
    /// The copy to use if the volume already has a directory; the other copy is kept aside
    #[arg(long, value_name = "COPY")]
    pub(super) keep: Option<Keep>,
    /// The size of this host's undo file, or none [default: a size that fits the disk]
    #[arg(long, value_name = "SIZE", conflicts_with = "undo")]
    pub(super) undo_size: Option<super::undo_file::UndoSize>,
    /// Do not add the hosts' addresses in the phones' network as a spare path for replication
    #[arg(long, conflicts_with = "undo")]
    pub(super) no_spare_path: bool,
    /// Take this host out; on the last host, return the service to local directories
    ///
    /// Its other name is --revert. It does not use the undo file.
    #[arg(long, visible_alias = "revert", conflicts_with_all = ["Options", "keep"])]
    pub(super) undo: bool,
    /// Stop the service without waiting up to five minutes for a moment without calls
    #[arg(long)]
    pub(super) now: bool,
    /// Run the checks and show the plan with the new config, but change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(super) yes: bool,
    /// Accept that the files of an encrypted directory are copied to disks that are not encrypted
    #[arg(long)]
    pub(super) allow_unencrypted: bool,
    /// Bring the service back after an interrupted run; the rescue unit runs this
    #[arg(long, hide = true, conflicts_with_all = ["dry_run", "facts"])]
    pub(super) rescue: bool,
    /// Print the facts for the plan, as tests record them, and change nothing
    #[arg(long, hide = true)]
    pub(super) facts: bool,
}

impl ProtectArgs {
    /// Whether the plan is shown in words, without the config and the steps.
    pub(super) fn is_brief(&self) -> bool {
        repl_base::ui::output::is_brief() && !self.dry_run
    }

    pub(super) fn request(&self) -> Request {
        Request {
            reverts: self.undo,
            recovers_calls: self.options.recover_calls,
            keep: self.keep,
        }
    }
}

/// The options from which `[service]` is written.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct Options {
    /// The virtual address that the phones use, or none; repeat for more
    #[arg(long, value_name = "IP/PREFIX")]
    pub(super) address: Vec<String>,
    /// The interface for that address [default: the one in its network]
    #[arg(long, value_name = "NAME")]
    pub(super) interface: Option<String>,
    /// In a cloud: aws-elastic-ip, aws-private-ip, hetzner-floating-ip or a path, and the address
    #[arg(long, value_name = "'PROGRAM IP'")]
    pub(super) provider: Option<String>,
    /// An address that answers ping, or none; repeat for other networks [default: each network's router]
    #[arg(long, value_name = "IP")]
    pub(super) gateway: Vec<String>,
    /// sip:IP[:PORT], tcp:IP:PORT, command:PATH or none [default: SIP to the virtual address]
    #[arg(long)]
    pub(super) probe: Option<String>,
    /// Let FreeSWITCH continue its calls after a failover; also for a service that is protected already
    #[arg(long)]
    pub(super) recover_calls: bool,
    /// The node that gets the service when the choice is free
    #[arg(long, value_name = "NODE")]
    pub(super) prefer: Option<String>,
    /// Also protect this directory; repeat for more
    #[arg(long, value_name = "DIR")]
    pub(super) directory: Vec<PathBuf>,
    /// Also run this unit, after the recognised ones; repeat for more
    #[arg(long)]
    pub(super) unit: Vec<String>,
    /// Also run this container or Compose project, and protect its volumes; repeat for more
    #[arg(long, value_name = "NAME")]
    pub(super) container: Vec<String>,
    /// Also let this file or small directory follow the service; repeat for more
    #[arg(long, value_name = "PATH")]
    pub(super) carry: Vec<PathBuf>,
    /// Let each host have its own copy of this path, even if the service writes to it; repeat for more
    #[arg(long, value_name = "PATH")]
    pub(super) local: Vec<PathBuf>,
    /// Leave out a directory, a container, or a unit with its directories; repeat for more
    #[arg(long, value_name = "DIR|UNIT")]
    pub(super) omit: Vec<String>,
    /// The volume for the directories [default: the first one]
    #[arg(long, value_name = "NAME")]
    pub(super) volume: Option<String>,
    /// The mount point of that volume [default: /srv/RESOURCE]
    #[arg(long, value_name = "DIR")]
    pub(super) mount: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Keep {
    /// The directory on the volume
    Volume,
    /// This host's directory
    Local,
}
