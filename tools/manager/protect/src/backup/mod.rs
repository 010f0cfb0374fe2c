//! `replctl backup`: sets a mark, and has restic or a command copy the volumes as they were at that
//! mark. No write waits for the copy.

mod adopt;
mod baseline;
mod built_in;
mod describe;
mod enable;
mod job;
mod new_data;
mod processes;
mod repair;
mod retention;
mod room;
mod schedule;
mod storage;
mod unchanged;
mod workspace;

use std::ffi::OsString;
use std::time::Duration;

use repl_base::Failure;
use repl_base::procedure::Confirm;
use repl_base::system::programs;
use repl_base::system::tree::cannot;
use repl_base::ui::when::Clock;
use repl_cluster::admin::backup::{BackupStatus, Results, Run};
use repl_cluster::admin::client::{ClientError, status_of};
use repl_cluster::admin::{AdminError, ExitCode, Role};
use repl_cluster::config::backup::Method;
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::inventory::Step;
use repl_cluster::manager::node::protection;
use repl_cluster::node::backups::ResultFile;
use repl_service::backups::storage::peer_statuses;
use repl_service::backups::unmounted;
use replicator::meta::bookmark::UnixMs;

use job::Job;
use processes::{INTERRUPTED, say};
use repair::Repair;
use workspace::Workspace;

/// How long `repld` may take to show a result.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The arguments of `replctl backup`.
#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("upkeep").conflicts_with_all(["if_due", "command", "clean_up", "enable"])))]
#[command(group(clap::ArgGroup::new("preview").requires("enable").conflicts_with_all(["if_due", "command", "clean_up", "upkeep"])))]
pub struct BackupArgs {
    /// Do nothing unless this node is Primary and a backup is due
    #[arg(long, conflicts_with = "command")]
    if_due: bool,
    /// Mount this volume for COMMAND; may be repeated
    #[arg(long, value_name = "VOLUME", requires = "command")]
    mount: Vec<String>,
    /// Only remove the mounts that a killed backup has left
    #[arg(long, conflicts_with_all = ["if_due", "command"])]
    clean_up: bool,
    /// Set up backups with restic on this host: the repository, the config and the timer
    #[arg(long, conflicts_with_all = ["if_due", "command", "clean_up"])]
    enable: bool,
    /// With --enable, check and list the steps, but change nothing
    #[arg(long, group = "preview")]
    dry_run: bool,
    /// With --enable, print the planner's input, for its tests
    #[arg(long, hide = true, group = "preview")]
    facts: bool,
    /// Read the whole repository, take its damaged files out of use, and back up
    #[arg(long, group = "upkeep")]
    repair: bool,
    /// Take over the backups of a former cluster, so that they expire; also takes a backup's id
    #[arg(long, value_name = "CLUSTER", group = "upkeep")]
    adopt: Option<String>,
    /// With --repair, DELETE the backups that stay damaged; with --adopt, do not ask
    #[arg(long, requires = "upkeep")]
    yes: bool,
    /// The process that watches this one
    #[arg(long, hide = true, value_name = "PID")]
    worker_of: Option<i32>,
    /// Run this instead of the configured command; status does not count it
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl BackupArgs {
    /// Returns the command line that gives a worker the same task.
    fn for_worker(&self, config: &Config, node: &Node) -> Vec<OsString> {
        let mut file = OsString::from("--config=");
        file.push(&config.file);
        let mut words = vec![
            "backup".into(),
            file,
            format!("--node={}", node.name).into(),
        ];
        words.push(format!("--worker-of={}", std::process::id()).into());
        words.extend(self.if_due.then(|| "--if-due".into()));
        words.extend(self.repair.then(|| "--repair".into()));
        words.extend(self.yes.then(|| "--yes".into()));
        words.extend(
            self.mount
                .iter()
                .map(|name| format!("--mount={name}").into()),
        );
        words.push("--".into());
        words.extend_from_slice(&self.command);
        words
    }

    /// Declines to run. For the timer that is no failure.
    fn decline(&self, code: ExitCode, why: String) -> Result<(), Failure> {
        if !self.if_due {
            return Err(AdminError::new(code, why).into());
        }
        say(&format!("skipped: {why}"));
        Ok(())
    }
}

/// Runs `replctl backup`.
pub fn run(
    config: &Config,
    node: &Node,
    args: &BackupArgs,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    if args.clean_up {
        return Workspace::clean_up(node);
    } else if args.enable {
        return enable::run(config, node, args, confirm);
    } else if let Some(cluster) = &args.adopt {
        let confirm = |loss: &str| if args.yes { Ok(()) } else { confirm(loss) };
        return adopt::run(config, node, cluster.trim(), &confirm);
    }
    if let Some(parent) = args.worker_of {
        processes::end_with(parent)?;
        return work(config, node, args);
    }
    processes::share_niceness_with_session();
    match processes::run_worker(&args.for_worker(config, node), job::time_limit(node))?.code() {
        Some(0) => Ok(()),
        // The worker has printed the error.
        Some(code) => std::process::exit(code),
        None => Workspace::clean_up(node).and(Err(Failure::Failed(INTERRUPTED.to_owned()))),
    }
}

fn needs_restic(option: &str) -> Failure {
    usage!("{option} needs restic under [backup]: run replctl backup --enable")
}

fn work(config: &Config, node: &Node, args: &BackupArgs) -> Result<(), Failure> {
    let name = &node.name;
    match node.backup().map(|backup| &backup.method) {
        // The timer also runs on a standby, whose storage must work before a failover.
        Some(Method::Restic { file, .. }) if args.if_due => {
            if let Err(why) = storage::open(config, node, file, &|| Ok(())) {
                say(&format!("warning: {why}"));
            }
        }
        Some(Method::Command { .. }) if args.repair => return Err(needs_restic("--repair")),
        _ => {}
    }
    let report = match status_of(node) {
        Err(error @ ClientError::Absent { .. }) if args.if_due => {
            return args.decline(ExitCode::Failed, error.to_string());
        }
        report => report?,
    };
    if report.role != Role::Primary {
        let primary = report.primary.as_deref().filter(|primary| primary != name);
        let code = primary.map_or(ExitCode::Failed, |_| ExitCode::OtherPrimary);
        let primary = primary.unwrap_or("the Primary");
        return args.decline(
            code,
            format!("{name} is not Primary; backups run on {primary}"),
        );
    }
    if protection::step(node).is_ok_and(|step| step == Step::Restoring) {
        return args.decline(
            ExitCode::Failed,
            "replctl restore has not finished: repeat it, or add --abandon".to_owned(),
        );
    }
    let Some(workspace) = Workspace::lock(node)? else {
        return args.decline(ExitCode::Failed, still_running(name));
    };
    if let [program, arguments @ ..] = &args.command[..] {
        let job = Job {
            method: &Method::Command {
                program: program.into(),
                mount: args.mount.clone(),
            },
            arguments,
            repair: None,
            follows_failure: false,
            good: None,
        };
        let mut unrecorded = Results::default().next_run(name, report.epoch, 0);
        return job.run(config, node, &workspace, &mut unrecorded);
    }
    let backup = node.backup().ok_or_else(|| {
        let file = config.file.display();
        usage!("{file} has no [backup]: run replctl backup --enable, or replctl backup -- COMMAND")
    })?;

    let mut results = ResultFile::Run.load(node);
    match &report.backup {
        Some(own) => results.merge(own.results.clone()),
        None => say("warning: status shows no backups until you run replctl adjust"),
    }
    for (peer, status) in peer_statuses(config, node, &report) {
        // A former Primary finishes its backup, because its point stays valid.
        if status.running {
            return args.decline(ExitCode::Failed, still_running(peer));
        }
        results.merge(status.results);
    }
    let clock = Clock::system();
    let local_seconds = |ms| clock.local_seconds(UnixMs(ms));
    // A failure is repeated even after a good backup, because only a success ends its warning.
    // Damage is not, because each attempt would download the whole repository.
    let is_final = |run: &&Run| run.failure.is_none() || run.damaged && run.snapshot.is_some();
    let done = results.last.as_ref().filter(is_final);
    let done_seconds = done.map(|run| local_seconds(run.time_ms));
    if args.if_due && !schedule::is_due(backup, done_seconds, local_seconds(clock.now().0)) {
        let why = match done.is_some_and(|run| run.damaged) {
            true => "this period has a backup in a damaged repository: run replctl backup --repair",
            false => "this period already has a good backup",
        };
        return args.decline(ExitCode::Failed, why.to_owned());
    }

    let job = Job {
        method: &backup.method,
        arguments: &[],
        repair: args.repair.then_some(Repair {
            may_delete: args.yes,
        }),
        good: results
            .good
            .as_ref()
            .and_then(|run| run.snapshot.as_deref()),
        follows_failure: results
            .last
            .as_ref()
            .is_some_and(|run| run.failure.is_some()),
    };
    let mut run = results.next_run(name, report.epoch, clock.now().0);
    let outcome = run_recorded(config, node, &job, &workspace, (&results, &mut run));
    drop(workspace);
    await_status(node, |status| {
        !status.running
            && status
                .results
                .last
                .is_some_and(|last| last.order >= run.order)
    });
    outcome
}

fn still_running(host: &str) -> String {
    format!("another backup is still running on {host}; wait for it, or end it there")
}

/// Runs the configured command. The run is on record as interrupted until it has ended.
fn run_recorded(
    config: &Config,
    node: &Node,
    job: &Job<'_>,
    workspace: &Workspace,
    (earlier, run): (&Results, &mut Run),
) -> Result<(), Failure> {
    let record = |run: &Run, failure| {
        let mut results = earlier.clone();
        results.add(Run {
            failure,
            ..run.clone()
        });
        let saved = ResultFile::Run.save(node, &results);
        saved.map_err(cannot("record the backup in", &ResultFile::Run.path(node)))
    };
    // A full `data_dir` is no reason to skip the copy. The second call reports the error.
    let _ = record(run, Some(INTERRUPTED.to_owned()));
    if let Some(text) = unmounted(config, job.method) {
        say(&format!("warning: {text}"));
    }
    let outcome = job.run(config, node, workspace, run);
    let recorded = record(run, outcome.as_ref().err().map(Failure::line));
    outcome.and(recorded)
}

/// Waits briefly until `repld` has read the result, so that the next `status` shows it.
fn await_status(node: &Node, is_shown: impl Fn(BackupStatus) -> bool) {
    programs::wait_until(STATUS_TIMEOUT, || {
        let status = status_of(node).ok().and_then(|report| report.backup);
        status.is_none_or(&is_shown)
    });
}
