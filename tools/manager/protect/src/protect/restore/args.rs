//! The command line of `replctl restore`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("mode").conflicts_with_all(["Network", "alone", "no_settings", "scratch"])))]
pub struct RestoreArgs {
    #[command(flatten)]
    pub(super) request: Request,
    /// Only list the backups, and describe the chosen one
    #[arg(long, group = "mode")]
    pub(super) list: bool,
    /// Only restore into this directory, and check the result; the service keeps running
    #[arg(long, value_name = "DIR", group = "mode")]
    pub(super) to: Option<PathBuf>,
    /// Only restore this host's local settings, such as /etc/odbc.ini; for a new standby
    #[arg(long, group = "mode")]
    pub(super) only_settings: bool,
    /// Give up an interrupted restore, and rewind to the mark before it
    #[arg(long, group = "mode", conflicts_with_all = ["at", "from", "volume"])]
    pub(super) abandon: bool,
    /// Bring the service back after a killed restore
    #[arg(long, hide = true, group = "mode", conflicts_with = "dry_run")]
    pub(super) rescue: bool,
    /// Only print the facts for the plan, as JSON; for tests
    #[arg(long, hide = true, conflicts_with = "mode")]
    pub(super) facts: bool,
    /// Run the checks and show the plan, but change nothing
    #[arg(long, conflicts_with_all = ["list", "to"])]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(super) yes: bool,
}

/// The options that an interrupted restore keeps.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Request {
    /// The file with the repository and its password [default: the configured one, or restic.env
    /// beside the config]
    #[arg(long, value_name = "FILE", value_parser = |text: &str| std::path::absolute(text))]
    pub(super) from: Option<PathBuf>,
    /// A backup's id, or a time for the last backup before it [default: this cluster's newest one]
    #[arg(long, value_name = "ID|WHEN", allow_hyphen_values = true)]
    pub(super) at: Option<String>,
    /// Restore only this volume; repeat for more
    #[arg(long, value_name = "NAME")]
    pub(super) volume: Vec<String>,
    #[command(flatten)]
    pub(super) network: Network,
    /// Start a new cluster without the hosts that do not exist yet
    #[arg(long)]
    pub(super) alone: bool,
    /// Keep this host's local settings
    #[arg(long)]
    pub(super) no_settings: bool,
    /// The place for the download [default: data_dir]
    #[arg(long, value_name = "DIR", value_parser = |text: &str| std::path::absolute(text))]
    pub(super) scratch: Option<PathBuf>,
}

/// The keys of `[service]` that differ at a new site.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Network {
    /// Another virtual address than the backup has, or none; repeat for more
    #[arg(long, value_name = "IP/PREFIX")]
    pub(super) address: Vec<String>,
    /// Another interface for that address, or none
    #[arg(long, value_name = "NAME")]
    pub(super) interface: Option<String>,
    /// Another gateway, or none; repeat for other networks [default: the backup's, but none with a
    /// new address]
    #[arg(long, value_name = "IP")]
    #[serde(deserialize_with = "one_or_more")]
    pub(super) gateway: Vec<String>,
    /// Another provider of the address, or none [default: as for the gateway]
    #[arg(long)]
    pub(super) provider: Option<String>,
    /// Another probe, or none
    #[arg(long)]
    pub(super) probe: Option<String>,
}

/// Also reads the single value that an interrupted restore of an older version has kept.
fn one_or_more<'de, D: serde::Deserializer<'de>>(source: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Kept {
        More(Vec<String>),
        One(Option<String>),
    }
    Ok(match Kept::deserialize(source)? {
        Kept::More(all) => all,
        Kept::One(one) => Vec::from_iter(one),
    })
}

impl Request {
    /// Takes each option that is not given from the `earlier` run.
    pub(super) fn or(self, earlier: Self) -> Self {
        let list = |own: Vec<String>, earlier| if own.is_empty() { earlier } else { own };
        let (own, former) = (self.network, earlier.network);
        Self {
            from: self.from.or(earlier.from),
            at: self.at.or(earlier.at),
            volume: list(self.volume, earlier.volume),
            network: Network {
                address: list(own.address, former.address),
                interface: own.interface.or(former.interface),
                gateway: list(own.gateway, former.gateway),
                provider: own.provider.or(former.provider),
                probe: own.probe.or(former.probe),
            },
            alone: self.alone || earlier.alone,
            no_settings: self.no_settings || earlier.no_settings,
            scratch: self.scratch.or(earlier.scratch),
        }
    }
}
