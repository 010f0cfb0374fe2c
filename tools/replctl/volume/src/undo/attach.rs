//! `replctl attach --at`, and the process that it starts to serve the point.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use repl_base::Failure;
use repl_base::ui::output::print;
use repl_base::ui::when::{Clock, When};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::shell::quoted;

use super::select::select;
use super::serve::{Server, volume_at};
use super::{local, mounting};
use crate::attach::AttachArgs;
use crate::attach::point::{Home, Shown, Target};

/// Runs `replctl attach --at`.
pub fn attach(
    file: &Path,
    node: Option<String>,
    args: &AttachArgs,
    at: &str,
) -> Result<(), Failure> {
    let clock = Clock::system();
    let when: When = at.parse().map_err(|why| usage!("--at: {why}"))?;
    let (config, node) = crate::attach::load(file, node, &args.volume)?;
    let target = Target::lock(args, &node)?;
    let device = quoted(&target.device().to_string_lossy());
    let select = || select(&config, &node, &when, &clock, target.timeout());
    let headline = match target.shown()? {
        // Words such as `10m ago` select another point each time, but a repetition must succeed.
        Some(shown) if shown.words == at || select()?.point.record.to_string() == shown.record => {
            let (_, catalogue) = local::open(&config, &node)?;
            if !catalogue
                .points
                .iter()
                .any(|p| p.record.to_string() == shown.record)
            {
                bail!(
                    "the point on {device} has expired, or newer changes have taken its room: run \
                     replctl detach {device}"
                );
            }
            format!("{device} already shows {} at {}", args.volume, shown.label)
        }
        Some(shown) => return Err(shown.is_in_the_way(target.device())),
        None if args.check => bail!("{device} is not attached"),
        None => {
            let selected = select()?;
            let (catalogue, point) = (&selected.catalogue, &selected.point);
            volume_at(catalogue, point, &args.volume)?;
            let shown = Shown {
                data_dir: node.data_dir.clone(),
                volume: args.volume.clone(),
                words: at.to_owned(),
                record: point.record.to_string(),
                label: clock.label(catalogue, point),
            };
            target.attach(&shown, &server_args(file, &node, &shown, args.read_only))?;
            if let Some(warning) = selected.warning {
                eprintln!("replctl: warning: {warning}");
            }
            format!(
                "{device} shows {} at {}",
                args.volume,
                clock.describe(catalogue, point)
            )
        }
    };
    if args.check {
        return Ok(());
    }
    let advice = mounting::advice(&args.volume, target.device(), args.read_only);
    let note = if args.read_only {
        ""
    } else {
        "Changes to it are discarded at detach. "
    };
    print(&format!("{headline}\n{note}{advice}")).map(drop)
}

/// Returns the command line for [`ServeArgs`], without the directory.
fn server_args(file: &Path, node: &Node, shown: &Shown, read_only: bool) -> Vec<OsString> {
    let mut config = OsString::from("--config=");
    config.push(file);
    let mut args = vec![
        "serve-point".into(),
        config,
        format!("--node={}", node.name).into(),
    ];
    args.extend(read_only.then(|| "--read-only".into()));
    args.extend(["--", &shown.volume, &shown.record].map(OsString::from));
    args
}

/// The arguments of a point's server.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Name of the volume
    volume: String,
    /// The point
    when: When,
    /// The private directory for the socket
    dir: PathBuf,
    /// Refuse writes
    #[arg(long)]
    read_only: bool,
}

/// Serves a point until the process is killed, or its directory is removed.
pub fn serve(config: &Config, node: &Node, args: &ServeArgs) -> Result<(), Failure> {
    let failed = |error| failed!("{}: {error}", args.dir.display());
    let home = Home::at(&args.dir);
    home.occupy().map_err(failed)?;
    let (_, catalogue) = local::open(config, node)?;
    let point = args.when.choose(&catalogue, &Clock::system())?.point;
    let server = Server::open(config, node, &point, &args.volume, args.read_only)?;
    Err(failed(server.serve(&home.listen().map_err(failed)?)))
}
