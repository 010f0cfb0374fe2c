//! `replctl files`: lists the service's files outside the volumes, changes their class, and settles edits.

mod classes;
mod edits;
mod listing;

use std::path::PathBuf;

use repl_base::Failure;
use repl_base::procedure::Confirm;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_service::files::class::Site;
use repl_service::files::lists::List;

#[derive(Debug, clap::Args)]
pub struct FilesArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print the list as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Let files follow the service; without a path, those of the known kinds
    Carry(Change),
    /// Report when the hosts differ in these paths
    Compare(Change),
    /// Let each host have its own copy of these paths
    Local(Change),
    /// Show the changes on this host that the service does not use
    Edits,
    /// Give such changes to the service, over ssh if it runs on another host
    Take {
        /// A changed file, or a directory with such files
        #[arg(value_name = "PATH", required_unless_present = "stdin")]
        paths: Vec<PathBuf>,
        /// Replace the service's whole file, instead of only the changed lines
        #[arg(long)]
        whole: bool,
        #[arg(long, hide = true)]
        stdin: bool,
        #[command(flatten)]
        preview: edits::Preview,
    },
    /// Stop reporting such changes; the changed files are not deleted
    Drop {
        /// A changed file, or a directory with such files
        #[arg(value_name = "PATH", required = true)]
        paths: Vec<PathBuf>,
        #[command(flatten)]
        preview: edits::Preview,
    },
}

#[derive(Debug, clap::Args)]
struct Change {
    /// A file or a directory
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Show the change, but make none
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub fn run(
    config: &Config,
    node: &Node,
    args: &FilesArgs,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let Some(service) = config
        .service
        .as_ref()
        .filter(|_| node.role == NodeRole::Data)
    else {
        return Err(usage!(
            "{} has no protected service: run this on a data host, after replctl protect",
            node.name
        ));
    };
    let site = Site { node, service };
    match &args.action {
        None => listing::print(site, args.json),
        Some(_) if args.json => Err(usage!("--json is only for the list")),
        Some(Action::Carry(change)) => classes::change(config, site, List::Carry, change, confirm),
        Some(Action::Compare(change)) => {
            classes::change(config, site, List::Compare, change, confirm)
        }
        Some(Action::Local(change)) => classes::change(config, site, List::Local, change, confirm),
        Some(Action::Edits) => edits::show(site),
        Some(Action::Take {
            stdin: true,
            whole,
            preview,
            ..
        }) => edits::receive(site, *whole, preview),
        Some(Action::Take {
            paths,
            whole,
            preview,
            ..
        }) => {
            let request = edits::Request::Take { is_whole: *whole };
            edits::run(config, site, request, paths, preview, confirm)
        }
        Some(Action::Drop { paths, preview }) => {
            edits::run(config, site, edits::Request::Drop, paths, preview, confirm)
        }
    }
}

/// Returns the other host that has the service, if there is one.
fn other_active<'a>(config: &'a Config, me: &Node) -> Result<&'a Node, Failure> {
    let primary = repl_cluster::admin::client::status_of(me)?
        .primary
        .filter(|name| *name != me.name);
    let stopped = "this needs a running service: replctl status --all shows why it does not run";
    Ok(config
        .node(&primary.ok_or(Failure::Failed(stopped.to_owned()))?)?
        .1)
}
