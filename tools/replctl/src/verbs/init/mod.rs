//! `replctl init`: writes the config of a new resource, and prints the steps up to a mounted
//! volume.
//!
//! The config is written only if this host can run it. The arguments become a config text, which
//! goes through the normal parser and the checks of `replctl check`.

mod from_drbd;
mod host;
mod memory;
mod others;
mod plan;
mod questions;
mod repeat;
mod steps;
#[cfg(test)]
mod tests;
mod undo;

use std::io;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::nodes::on_disk::has_history;
use repl_base::nodes::secret::{self, Keys};
use repl_base::procedure::rollback::Rollback;
use repl_base::system::systemd;
use repl_base::ui::output::{is_brief, print};
use repl_cluster::config::{Config, ConfigError, DEFAULT_FILE, Node, size};
use repl_cluster::host::atomic_file;
use repl_cluster::host::shell::quoted;
use repl_cluster::tls::identity::replctl;
use repl_service_check as check;
use repl_volume::create::{self, Contents};

use from_drbd::Source;
use host::Host;
use plan::Plan;
use questions::Questions;

/// The default resource name. It matches the default config file.
const RESOURCE: &str = "pbx";

/// The arguments of `replctl init`.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct InitArgs {
    /// Name of the resource [default: pbx]
    resource: Option<String>,
    /// A data host: the name that hostname prints there, and its replication address; repeat for
    /// each host. Its addresses in spare networks follow after commas. With --from-drbd:
    /// name a floating host, or give a host another address
    #[arg(long, value_name = "NAME=ADDRESS")]
    node: Vec<String>,
    /// A host that runs repld, and votes but stores no data
    #[arg(long, value_name = "NAME=ADDRESS")]
    witness: Vec<String>,
    /// A witness that runs repl-witness: any name, and its IP address or host name
    #[arg(long, value_name = "NAME=ADDRESS")]
    repl_witness: Option<String>,
    /// Take the hosts, disks and sizes from this running DRBD resource, and print the steps of the
    /// move; no disk is changed
    #[arg(long, value_name = "RESOURCE", conflicts_with_all = ["volume", "start"])]
    from_drbd: Option<String>,
    /// The replication port for --from-drbd [default: one from 7789 on that no resource uses]
    #[arg(long, requires = "from_drbd", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// A volume: its size, or a block device with the same path on every host
    #[arg(long, value_name = "NAME=SIZE|DEVICE")]
    volume: Vec<String>,
    /// Size of the journal, or a block device with the same path on every host. A partition makes
    /// commits faster [default: 1GiB, less for small volumes]
    #[arg(long, value_name = "SIZE|DEVICE")]
    journal: Option<String>,
    /// Size of each data host's undo file, or none [default: no file, and a size is proposed]
    ///
    /// Its other name is --undo-size, as in replctl protect.
    #[arg(long, visible_alias = "undo-size", value_name = "SIZE")]
    undo: Option<String>,
    /// Buffer memory of repld [default: 256MiB, less if the first host has under 6 GiB]
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Directory for the journal, metadata and store files [default: /var/lib/replicator/RESOURCE]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Directory for the sockets [default: /run/replicator/RESOURCE]
    #[arg(long, value_name = "DIR")]
    run_dir: Option<PathBuf>,
    /// With -, ask for the secret that the first host printed, or read it from stdin. The secret itself
    /// works too, but other accounts can see an argument [default: the existing secret, or a new one]
    #[arg(long)]
    secret: Option<String>,
    /// Also format this node, and start repld now and at every boot
    #[arg(long)]
    start: bool,
    /// Overwrite an existing config file
    #[arg(long)]
    force: bool,
}

/// Records that a node is prepared for the move of a DRBD resource. Returns whether Pacemaker runs
/// that resource, and the commands that stop it on the other hosts.
type Prepare = fn(&Node, &str) -> Result<(bool, Vec<String>), Failure>;

/// Runs `replctl init`. If `is_interactive`, prompts for missing arguments.
pub(crate) fn init(
    file: &Path,
    mut args: InitArgs,
    is_interactive: bool,
    prepare: Prepare,
) -> Result<(), Failure> {
    let resource = args.resource.as_deref().unwrap_or(RESOURCE);
    let file = match file == Path::new(DEFAULT_FILE) {
        // The unit `repld@RESOURCE` reads this file.
        true => file.with_file_name(format!("{resource}.toml")),
        false => std::path::absolute(file).map_err(|error| not_written(file, &error))?,
    };
    let keeps_file = !args.force && std::fs::symlink_metadata(&file).is_ok();
    let lacks_arguments =
        args.from_drbd.is_none() && (args.node.is_empty() || args.volume.is_empty());
    if keeps_file && lacks_arguments {
        return Err(exists(&file));
    }
    let host = Host::this()?;
    let drbd = args.from_drbd.as_deref().map(Source::read).transpose()?;
    if is_interactive && lacks_arguments {
        let (input, output) = (io::stdin().lock(), io::stderr());
        Questions { input, output }.ask(&mut args, &host)?;
        let config = format!("--config {}", quoted(&file.display().to_string()));
        eprintln!(
            "The same command without prompts:\n  {} {config}\n",
            args.command()
        );
    }

    let plan = match &drbd {
        Some(drbd) => drbd.plan(&mut args, &host, &file)?,
        None => Plan::new(&args, &host)?,
    };
    let text = plan.text();
    let config = Config::parse(&file, &text).map_err(|error| match error {
        // Omit the file name and line number, because the file does not exist yet.
        ConfigError::Refused { refusal, .. } => usage!("{refusal}"),
        other => other.into(),
    })?;
    let (_, node) = config.local_node(plan.me())?;
    let unit = systemd::repld_unit(&config).filter(|_| !plan.on_one_host());
    if args.start && unit.is_none() {
        return Err(usage!(
            "--start needs one host for each node and the config in /etc/replicator: omit \
             --config or --start"
        ));
    }
    let unit = unit.filter(|_| args.start);
    let is_created = node.meta_path().exists();
    let has_text = || Config::read(&file).is_ok_and(|bytes| bytes == text.as_bytes());
    if keeps_file || is_created && drbd.is_none() && has_text() {
        return repeat::repeat(&config, &node.name, &args, unit.as_deref());
    }
    if is_created && args.start {
        bail!(
            "nothing was written: {} exists already, and --start is for a new node. To change its \
             config, edit {} and run {} adjust --all. To write only the file, omit --start",
            node.name,
            file.display(),
            replctl(&config)
        );
    }
    args.memory = plan.memory_bytes.map(size::format);
    // Nodes on one host connect over loopback, which needs no secret.
    let secret = if plan.on_one_host()
        && args.secret.is_none()
        && args.repl_witness.is_none()
        && config
            .nodes
            .iter()
            .all(|node| node.address.ip().is_loopback())
    {
        None
    } else {
        Some(secret::choose(&config, node, args.secret.as_deref())?)
    };
    // A secret without its config would make a retry refuse the secret of another host.
    let mut rollback = Rollback::default();
    if let Some(drbd) = &drbd {
        drbd.link_disks(&config, node, &mut rollback)?;
    }
    // Check this host first. If another resource uses the port, it also answers on the other hosts,
    // and the next check would report the wrong cause.
    let warnings = repl_check::before_writing(&config, node, drbd.is_some(), &check::rows())?;
    let new_keys = secret.as_ref().filter(|chosen| chosen.is_new);
    if new_keys.is_some() && args.secret.is_none() {
        others::refuse_second_secret(&config, node)?;
    }
    rollback.track_missing_parents(&file);
    if let Some(chosen) = new_keys {
        chosen.keys.create_file(&config, node)?;
        rollback.track_file(&config.secret_file(&node.name));
    }
    let is_further_host = args.secret.is_some();
    args.secret = secret.as_ref().map(|_| secret::FROM_INPUT.to_owned());
    let secret = secret.and_then(|chosen| match chosen.keys {
        Keys::Secret(secret) => Some(secret),
        Keys::Issued(_) => None,
    });
    let repeat = |command| steps::Again {
        command,
        secret: secret.clone(),
    };
    write(&file, &text, args.force)?;
    rollback.commit();
    for warning in warnings {
        eprintln!("replctl: {warning}");
    }
    if config.nodes.len() == 2 {
        eprintln!(
            "replctl: with only two hosts, I/O stops when one fails: {}",
            repl_cluster::admin::partner::REMEDIES
        );
    }
    if let Some(drbd) = &drbd {
        return print(&drbd.steps(&config, node, repeat(args.command_for(&file)), prepare)?)
            .map(drop);
    }
    // The steps for a new node would format the volumes.
    if has_history(node) {
        return print(&steps::for_used_node(&config, node)).map(drop);
    }
    let (again, started) = match unit {
        Some(unit) => (Some(repeat(args.command())), start(&config, node, &unit)),
        None => (None, Ok(())),
    };
    let is_short = is_brief() && args.start && started.is_ok();
    if is_short {
        print(&format!("{} is set up, and repld runs.\n", node.name))?;
        if is_further_host {
            return print(&steps::on_further_host(&config)).map(drop);
        } else if args.undo.is_none() {
            print(undo::HINT)?;
        }
    }
    // Print the steps even if the start failed: the other hosts need the same config and secret.
    let next = steps::text(&config, node, plan.on_one_host(), again, started.is_ok());
    print(&next)?;
    if !plan.on_one_host() && repl_base::system::programs::is_in_path("pacemakerd") {
        print(steps::FOR_PACEMAKER)?;
    }
    if args.undo.is_none() && !is_short {
        print(&undo::proposal(&config, node, plan.on_one_host()))?;
    }
    started
}

impl InitArgs {
    /// Returns the `data_dir` of the config. Nodes on one host need separate directories.
    fn data_dir_text(&self, on_one_host: bool) -> String {
        self.dir_text(self.data_dir.as_deref(), "/var/lib/replicator", on_one_host)
    }

    fn dir_text(&self, given: Option<&Path>, usual: &str, on_one_host: bool) -> String {
        let resource = self.resource.as_deref().unwrap_or(RESOURCE);
        match given {
            Some(dir) => dir.display().to_string(),
            None if on_one_host => format!("{usual}/{resource}/%n"),
            None => format!("{usual}/{resource}"),
        }
    }

    /// Like [`Self::command`], with `--config` if `file` is not the one that it would write.
    fn command_for(&self, file: &Path) -> String {
        let resource = self.resource.as_deref().unwrap_or(RESOURCE);
        if file == Path::new(DEFAULT_FILE).with_file_name(format!("{resource}.toml")) {
            return self.command();
        }
        format!(
            "{} --config {}",
            self.command(),
            quoted(&file.display().to_string())
        )
    }

    /// Returns the equivalent command line.
    fn command(&self) -> String {
        let mut words = vec!["replctl init".to_owned()];
        words.extend(self.resource.clone());
        for (option, values) in [
            ("--node", &self.node),
            ("--witness", &self.witness),
            ("--volume", &self.volume),
        ] {
            words.extend(
                values
                    .iter()
                    .map(|value| format!("{option} {}", quoted(value))),
            );
        }
        let dir = |dir: &Option<PathBuf>| dir.as_ref().map(|dir| dir.display().to_string());
        for (option, value) in [
            ("--from-drbd", self.from_drbd.clone()),
            ("--port", self.port.map(|port| port.to_string())),
            ("--repl-witness", self.repl_witness.clone()),
            ("--journal", self.journal.clone()),
            ("--undo", self.undo.clone()),
            ("--memory", self.memory.clone()),
            ("--data-dir", dir(&self.data_dir)),
            ("--run-dir", dir(&self.run_dir)),
        ] {
            words.extend(value.map(|value| format!("{option} {}", quoted(&value))));
        }
        if self.secret.is_some() {
            words.push(format!("--secret {}", secret::FROM_INPUT));
        }
        if self.start {
            words.push("--start".to_owned());
        }
        words.join(" ")
    }
}

fn exists(file: &Path) -> Failure {
    failed!(
        "{} already exists and was not changed: run replctl check to test it, use --config FILE \
         to write another file, or --force to overwrite it",
        file.display()
    )
}

fn not_written(file: &Path, error: &io::Error) -> Failure {
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; run this as root, or choose another file with --config FILE"
        }
        _ => "",
    };
    failed!("cannot write {}: {error}{remedy}", file.display())
}

/// Writes the config file. Overwrites an existing file only with `force`.
fn write(file: &Path, text: &str, force: bool) -> Result<(), Failure> {
    atomic_file::write(file, text, 0o644, force).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => exists(file),
        _ => not_written(file, &error),
    })
}

/// Formats this host's node unless it exists, and enables and starts its unit.
fn start(config: &Config, node: &Node, unit: &str) -> Result<(), Failure> {
    if !node.meta_path().exists() {
        create::refuse_unmounted(config, node)?;
        create::create(config, node, false, Contents::Zeroed)?;
    }
    systemd::enable_repld(node, unit)
}
