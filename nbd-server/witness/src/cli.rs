//! The command line of `repl-witness`, and the start of its server.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::net::{Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;

use clap::{CommandFactory, Parser, Subcommand};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use repl_cluster::host::durable;
use repl_cluster::host::journal::{self, ByLevel, Priority};
use repl_cluster::node::args::usage_line;
use repl_cluster::witness::enrolment::{BYTES_MAX, Enrolment};
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{SignalKind, signal};
use tracing_appender::non_blocking::NonBlockingBuilder;

use super::local::{self, Request, SOCKET};
use super::registry::Registry;
use super::summary::{Summary, table};
use super::{PROGRAM, greeting};

const PORT: u16 = 7789;
/// The most threads that write state files at once.
const WRITERS_MAX: usize = 8;
/// The most log lines that wait for a blocked stderr. Further lines are dropped.
const LOG_LINES_MAX: usize = 1024;

/// Be the third vote for clusters of two hosts
///
/// One process serves many clusters. It stores none of their data, and needs neither root nor
/// io_uring. It only listens, so the hosts can be behind NAT.
#[derive(Debug, Parser)]
#[command(name = PROGRAM, version, after_long_help = AFTER_HELP, arg_required_else_help = false)]
struct Cli {
    /// The directory with the files of all clusters
    #[arg(
        long,
        global = true,
        value_name = "DIR",
        default_value = "/var/lib/repl-witness"
    )]
    dir: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Serve all clusters until SIGTERM
    ///
    /// Runs in the foreground, and logs to stderr. Never restore its directory from a backup or a
    /// snapshot: a witness that has forgotten a vote can cause the loss of acknowledged writes.
    #[command(after_long_help = help("Run it in the foreground", "repl-witness serve"))]
    Serve {
        /// The address and port to listen on [default: port 7789 of all addresses]
        #[arg(long, value_name = "ADDRESS:PORT")]
        listen: Option<SocketAddr>,
    },
    /// Serve another cluster
    ///
    /// Reads the enrolment that replctl certs witness has printed on one of the cluster's hosts. If
    /// the cluster is served already, its certificates are replaced and its votes are kept.
    #[command(after_long_help = help("Add a cluster from a file", "repl-witness add office.toml"))]
    Add {
        /// The file with the enrolment [default: read it from stdin]
        file: Option<PathBuf>,
        /// A text for repl-witness list, such as the customer's name
        #[arg(long, value_name = "TEXT")]
        label: Option<String>,
    },
    /// Set the text that repl-witness list shows for a cluster
    #[command(after_long_help = help("Name the customer", "repl-witness label pbx-3f2a9c41d07be865 'Miller & Sons'"))]
    Label {
        /// The cluster's name, as repl-witness list shows it
        cluster: String,
        /// The text; an empty one removes the label
        text: String,
    },
    /// Show each cluster: its health, connected nodes, their addresses, and its label
    ///
    /// A cluster is degraded while one of its nodes is away. It may then depend on this witness.
    #[command(after_long_help = help("Show all clusters, for a script", "repl-witness list --json"))]
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Stop serving a cluster, and delete its files
    ///
    /// The cluster loses its third vote, so its I/O stops if one of its hosts fails. If you add it
    /// again, its Primary has to admit the witness with replctl replace.
    #[command(after_long_help = help("Remove a cluster", "repl-witness remove pbx-3f2a9c41d07be865"))]
    Remove {
        /// The cluster's name, as repl-witness list shows it
        cluster: String,
    },
    /// Vote for a cluster's old history again; THE FORCED HOST'S WRITES ARE GIVEN UP
    ///
    /// After replctl promote --force on one host, the witness withholds its vote from the others.
    /// Use this if the forced host's data is to be given up instead. Stop repld on that host first,
    /// or two hosts serve. Confirm with the cluster's name, in --confirm or as one line on stdin.
    #[command(after_long_help = help("Keep the old history", "repl-witness restore-vote pbx-3f2a9c41d07be865"))]
    RestoreVote {
        /// The cluster's name, as repl-witness list shows it
        cluster: String,
        /// Confirm with this name instead of a line on stdin
        #[arg(long, value_name = "NAME")]
        confirm: Option<String>,
    },
}

const AFTER_HELP: &str = "\
Examples:
  # Start the server, now and at every boot
  systemctl enable --now repl-witness

  # Show all clusters
  repl-witness list

Exit codes:
  0  done
  1  failed; the message says why
  2  usage error

See also:
  replctl-certs-witness(8)";

fn help(purpose: &str, example: &str) -> String {
    format!("Examples:\n  # {purpose}\n  {example}\n\nSee also:\n  {PROGRAM}(8)")
}

/// Returns the clap definition of the command line, for completions and man pages.
#[must_use]
pub fn command() -> clap::Command {
    Cli::command()
}

/// Runs `repl-witness` with the arguments of this process.
#[must_use]
pub fn main() -> ExitCode {
    let args = Vec::from_iter(std::env::args_os());
    let cli = match Cli::try_parse_from(&args) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() => {
            let why = usage_line(&command(), &args, &error);
            journal::write(Priority::Error, &format!("{PROGRAM}: {why}\n"));
            return ExitCode::from(2);
        }
        Err(help) => {
            repl_cluster::node::version::print_help(&help);
            return ExitCode::SUCCESS;
        }
    };
    match run(&cli.dir, cli.verb) {
        Ok(text) => {
            // A reader that closes the pipe early is no failure.
            let _ = io::stdout().write_all(text.as_bytes());
            ExitCode::SUCCESS
        }
        Err(why) => {
            journal::write(Priority::Error, &format!("{PROGRAM}: {why}\n"));
            ExitCode::FAILURE
        }
    }
}

/// Runs a verb, and returns its output.
fn run(dir: &Path, verb: Verb) -> Result<String, String> {
    match verb {
        Verb::Serve { listen } => serve(dir, listen).map(|()| String::new()),
        Verb::Label {
            cluster: id,
            text: label,
        } => {
            let () = local::call(dir, &Request::Label { id, label })?;
            Ok(String::new())
        }
        Verb::Add { file, label } => {
            let mut enrolment = Enrolment::parse(&read(file.as_deref())?)?;
            // The label is the operator's, so the customer's file cannot set it.
            enrolment.label = label.unwrap_or_default();
            let node = enrolment.node.clone();
            let (id, is_new): (String, bool) = local::call(dir, &Request::Add { enrolment })?;
            Ok(if is_new {
                format!(
                    "Added {id}. If that cluster has had a Primary before, run there: replctl \
                     replace {node}\n"
                )
            } else {
                format!("Replaced the certificates of {id}.\n")
            })
        }
        Verb::List { json } => {
            let all: Vec<Summary> = local::call(dir, &Request::List)?;
            if json {
                let text = serde_json::to_string_pretty(&all).map_err(|e| e.to_string())?;
                return Ok(text + "\n");
            }
            Ok(table(&all))
        }
        Verb::Remove { cluster } => {
            let () = local::call(dir, &Request::Remove { id: cluster })?;
            Ok(String::new())
        }
        Verb::RestoreVote { cluster, confirm } => restore_vote(dir, cluster, confirm),
    }
}

fn restore_vote(dir: &Path, id: String, confirm: Option<String>) -> Result<String, String> {
    let forced: Option<String> = local::call(dir, &Request::ForcedNode { id: id.clone() })?;
    let Some(forced) = forced else {
        return Ok(format!("The vote for {id} is not withheld.\n"));
    };
    let loss = format!(
        "every write that {forced} has accepted since its forced promotion is given up, and two \
         hosts serve unless {forced} stays off"
    );
    if confirm.or_else(|| ask_for_name(&loss)).as_ref() != Some(&id) {
        return Err(format!(
            "nothing was changed: to confirm that {loss}, give the cluster's name, {id}, as one \
             line on stdin, or add --confirm {id}"
        ));
    }
    let () = local::call(dir, &Request::RestoreVote { id })?;
    Ok(format!(
        "The witness votes for the old history again. Never promote {forced} again. Promote the \
         old host first; replctl status --all there has the next steps.\n"
    ))
}

/// Reads one line from stdin. Only a terminal gets the question.
fn ask_for_name(loss: &str) -> Option<String> {
    if io::stdin().is_terminal() {
        eprint!("If you continue, {loss}.\nType the name of the cluster to continue: ");
    }
    let mut line = String::new();
    io::stdin().lock().take(256).read_line(&mut line).ok()?;
    Some(line.trim().to_owned())
}

fn read(file: Option<&Path>) -> Result<Vec<u8>, String> {
    let (mut bytes, limit) = (Vec::new(), BYTES_MAX as u64 + 1);
    let Some(file) = file.filter(|file| *file != Path::new("-")) else {
        if io::stdin().is_terminal() {
            eprintln!("Paste the output of `replctl certs witness`, and press Ctrl-D.");
        }
        let read = io::stdin().take(limit).read_to_end(&mut bytes);
        return read
            .map(|_| bytes)
            .map_err(|e| format!("cannot read stdin: {e}"));
    };
    let read = File::open(file).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    read.map(|_| bytes)
        .map_err(|e| format!("cannot read {}: {e}", file.display()))
}

fn serve(dir: &Path, listen: Option<SocketAddr>) -> Result<(), String> {
    let log = NonBlockingBuilder::default().buffered_lines_limit(LOG_LINES_MAX);
    let (writer, _flush_at_exit) = log.finish(io::stderr());
    let lines = tracing_subscriber::fmt().with_writer(ByLevel(writer));
    lines.with_ansi(false).with_target(false).init();
    umask(Mode::from_bits_truncate(0o077));
    // Each cluster needs a file, and a socket for each node. A failure leaves the lower limit.
    let _ = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    let _lock = lock(dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(WRITERS_MAX)
        .enable_all()
        .build()
        .map_err(|error| format!("cannot start: {error}"))?;
    tokio::task::LocalSet::new().block_on(&runtime, listen_until_stopped(dir, listen))
}

/// Creates and locks the directory. Two processes with one state could each grant the same epoch.
fn lock(dir: &Path) -> Result<File, String> {
    let shown = dir.display();
    let created = durable::create_dirs(dir, 0o700);
    let file = created.and_then(|()| repl_cluster::host::lock_file::open(&dir.join("lock")));
    let file = file.map_err(|error| {
        format!("cannot write to {shown}: {error}; give it to this user, or name another --dir")
    })?;
    file.try_lock().map_err(|error| {
        format!("cannot lock {shown}: {error}; another repl-witness may be using it")
    })?;
    Ok(file)
}

async fn listen_until_stopped(dir: &Path, listen: Option<SocketAddr>) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot start: {error}");
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let registry = Registry::open(dir.to_owned()).await.map_err(failed)?;
    let address = listen.unwrap_or_else(|| (Ipv6Addr::UNSPECIFIED, PORT).into());
    let nodes = repl_cluster::host::net::listen(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    });
    let nodes = nodes.map_err(|error| {
        format!("cannot listen on {address}: {error}; name another address with --listen")
    })?;
    let socket = dir.join(SOCKET);
    // The lock shows that an existing socket is left from an earlier process.
    let _ = std::fs::remove_file(&socket);
    let commands = UnixListener::bind(&socket).map_err(|error| {
        format!(
            "cannot create {}: {error}; use another --dir",
            socket.display()
        )
    })?;
    let (address, count) = (
        nodes.local_addr().map_err(failed)?,
        registry.entries().len(),
    );
    tokio::task::spawn_local(Rc::clone(&registry).watch_disk());
    tracing::info!("ready: listening on {address}; clusters: {count}");
    // Errors are ignored, because the witness also runs without systemd.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    // Every vote is durable before it is sent, so there is nothing to finish at the end.
    tokio::select! {
        () = greeting::accept(Rc::clone(&registry), nodes) => {}
        () = local::accept(registry, commands) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_directory_has_one_server_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let _first = lock(&dir.path().join("one")).unwrap();
        assert!(lock(&dir.path().join("one")).is_err());
        assert!(lock(&dir.path().join("two")).is_ok());
    }
}
