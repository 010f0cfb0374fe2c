//! What the resource agent `ocf:replicator:volume` asks: one call for each action. It does the work, and answers with the exit code that OCF
//! wants; on stdout come the promotion score, the reason, and that the node is fenced, which the shell around it hands to Pacemaker.
//!
//! The resource is a node's part in the replication as Pacemaker sees it, not the daemon: `repld` runs by itself, so that it votes and
//! follows also while Pacemaker does not want it. So it is the agent that knows whether the resource was started.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use nbd_server::admin::client::{Client, ClientError, as_it_runs};
use nbd_server::admin::{Connection, DiskState, ExitCode, Health, Request, Response, Role, Status};
use nbd_server::config::{Config, Node};

use crate::Failure;
use crate::cli::host_name;
use crate::in_use::{self, Renamed};
use crate::output::print;

/// The exit codes of resource agents that are used here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Code {
    Success = 0,
    Generic = 1,
    /// What is asked for can not be done with the arguments on this node.
    Arguments = 2,
    /// Something that the agent needs is not on this node.
    NotInstalled = 5,
    NotRunning = 7,
    RunningPromoted = 8,
    FailedPromoted = 9,
}

/// What is published about how fit this node is for promotion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Score {
    /// Nothing is known that would change it.
    Keep,
    /// It must not be promoted.
    None,
    Is(u32),
}

impl Score {
    /// Serves: whatever the others have, it stays.
    const SERVES: Self = Self::Is(10_100);
    /// Is Primary and serves nobody, since it reaches no majority: any other that may be promoted is better.
    const SERVES_NOBODY: Self = Self::Is(5);
    /// Has the newest data, and knows of all the others.
    const BEST: Self = Self::Is(10_000);
    /// Has the newest data, as far as a majority knows.
    const GOOD: Self = Self::Is(1_000);
}

/// What an action came to.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Outcome {
    code: Code,
    score: Score,
    reason: Option<String>,
    /// The node was fenced, and follows: the cluster is to give it its rights back.
    fenced: bool,
    /// It counts as started, and `repld` does not answer yet.
    starting: bool,
    /// The admin socket that the config names.
    socket: Option<PathBuf>,
    /// What is wrong with the config, where the work was done without it.
    warning: Option<String>,
}

impl Outcome {
    fn new(code: Code, score: Score) -> Self {
        Self {
            code,
            score,
            reason: None,
            fenced: false,
            starting: false,
            socket: None,
            warning: None,
        }
    }

    fn because(code: Code, score: Score, reason: impl Into<String>) -> Self {
        let mut outcome = Self::new(code, score);
        outcome.reason = Some(reason.into());
        outcome
    }

    /// `repld` runs, and gives no answer yet: it reads its journal, or hangs. It follows as soon as it can.
    fn starting() -> Self {
        let mut outcome = Self::new(Code::Success, Score::None);
        outcome.starting = true;
        outcome
    }

    fn text(&self) -> String {
        let score = match self.score {
            Score::Keep => "keep".to_owned(),
            Score::None => "none".to_owned(),
            Score::Is(score) => score.to_string(),
        };
        let mut text = format!("score {score}\n");
        for (key, value) in [("reason", &self.reason), ("warning", &self.warning)] {
            if let Some(value) = value {
                let words: Vec<_> = value.split_whitespace().collect();
                text += &format!("{key} {}\n", words.join(" "));
            }
        }
        if let Some(socket) = &self.socket {
            text += &format!("socket {}\n", socket.display());
        }
        for (key, holds) in [("fenced", self.fenced), ("starting", self.starting)] {
            if holds {
                text += &format!("{key} yes\n");
            }
        }
        text
    }
}

/// The actions that need to know something of `repld`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Action {
    Start,
    Stop,
    Monitor,
    Promote,
    Demote,
    Notify,
    ValidateAll,
    ReloadAgent,
}

/// One action of the resource agent ocf:replicator:volume.
#[derive(Debug, Args)]
pub(crate) struct OcfArgs {
    /// What to do
    action: Action,
    /// How long it may take
    #[arg(long, value_name = "MS", default_value_t = 20_000)]
    timeout_ms: u64,
    /// The resource was started
    #[arg(long)]
    started: bool,
    /// It was promoted
    #[arg(long)]
    promoted: bool,
    /// It was started while repld gave no answer yet, and has not answered since
    #[arg(long)]
    starting: bool,
    /// The admin socket that was printed when the config could be read, for when it can not
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

/// What an action leaves for the agent itself and the operating system.
const MARGIN: Duration = Duration::from_millis(500);

/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// A promotion that can not succeed does not fail sooner, so that the cluster does not spin.
const FAIL_PROMOTION_AFTER: Duration = Duration::from_secs(15);

/// How long a start waits for a `repld` that is not there, or has a disk that failed. No node is promoted before the starts of all have ended.
const COMES_UP_WITHIN: Duration = Duration::from_secs(10);

/// How long an answer may take that only looks.
const LOOK: Duration = Duration::from_secs(5);

/// The same where other nodes wait for the end of the action. `repld` answers within a second, also when its disks hang.
const SHORT_LOOK: Duration = Duration::from_secs(2);

/// Runs an action; what to exit with.
pub(crate) fn run(config: &Path, node: Option<String>, args: &OcfArgs) -> u8 {
    // To say whether the config is right, it has to be read.
    let looks = args.started && args.action != Action::ValidateAll;
    let known = args.socket.clone().filter(|_| looks);
    let name = node.clone().map_or_else(host_name, Ok).ok();
    let name = name.filter(|_| args.action != Action::ValidateAll);
    let earlier = name.and_then(|name| earlier_config(config, &name));
    let (configured, mut fault) = match earlier {
        Some((node, fault)) => (Ok(node), Some(fault)),
        None => (configured(config, node), None),
    };
    let mut outcome = match (configured, known, args.action) {
        // A mistake in the file is no reason to stop what runs, nor to say that it was stopped.
        (Err((_, why)), Some(socket), action) => {
            fault = Some(why);
            Call::new(socket, args).act(action)
        }
        // What has no config here does not run here either, and stopping it is done.
        (Err(_), None, Action::Stop) => Outcome::new(Code::Success, Score::None),
        (Err(_), None, Action::Notify) => Outcome::new(Code::Success, Score::Keep),
        (Err(_), None, Action::Monitor) if !args.started => {
            Outcome::new(Code::NotRunning, Score::None)
        }
        (Err((code, reason)), None, _) => Outcome::because(code, Score::Keep, reason),
        (Ok(node), _, action) => {
            // What is printed is for when the config can not be read.
            let node = as_it_runs(&node);
            let socket = node.admin_socket();
            let mut call = Call::new(socket.clone(), args);
            call.node = Some(node);
            let mut outcome = call.act(action);
            outcome.socket = Some(socket);
            outcome
        }
    };
    if let Some(fault) = fault {
        let warning =
            format!("the config file cannot be used, so repld will not start again: {fault}");
        outcome.warning = Some(match outcome.warning.take() {
            Some(other) => format!("{other}; {warning}"),
            None => warning,
        });
    }
    // Who does not read the answer still gets the code.
    print(&outcome.text()).ok();
    outcome.code as u8
}

/// The node as the running `repld` has it and the file's fault, if the file does not lead to it.
fn earlier_config(path: &Path, name: &str) -> Option<(Node, String)> {
    let (config, fault) = in_use::choose(path, name, Renamed::Follow).ok()?;
    Some((config.node(name).ok()?.1.clone(), fault?))
}

/// The node that is meant, or what to answer if there is none.
fn configured(path: &Path, node: Option<String>) -> Result<Node, (Code, String)> {
    if !path.exists() {
        let text = format!("there is no config file {} on this node", path.display());
        return Err((Code::NotInstalled, text));
    }
    let wrong = |error: Failure| (Code::Arguments, error.line());
    let config = Config::load(path).map_err(|error| wrong(error.into()))?;
    let name = node.map_or_else(host_name, Ok).map_err(wrong)?;
    let node = config.node(&name).map_err(|error| wrong(error.into()))?.1;
    Ok(node.clone())
}

/// Why `repld` gives no status.
enum Silent {
    /// It does not run.
    Dead,
    /// It does not answer in time.
    Hangs(String),
}

struct Call {
    socket: PathBuf,
    /// Who has to answer there, where that is known.
    node: Option<Node>,
    deadline: Instant,
    began: Instant,
    look: Duration,
    started: bool,
    promoted: bool,
    starting: bool,
}

impl Call {
    fn new(socket: PathBuf, args: &OcfArgs) -> Self {
        let began = Instant::now();
        let timeout = Duration::from_millis(args.timeout_ms).saturating_sub(MARGIN);
        let look = match args.action {
            Action::Start | Action::Notify => SHORT_LOOK,
            _ => LOOK,
        };
        Self {
            socket,
            node: None,
            deadline: began + timeout.max(MARGIN),
            began,
            look,
            started: args.started,
            promoted: args.promoted,
            starting: args.starting,
        }
    }

    fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn ask(&self, request: &Request, within: Duration) -> Result<Response, ClientError> {
        let mut client = match &self.node {
            Some(node) => Client::connect_to(node)?,
            None => Client::connect(&self.socket)?,
        };
        client.send(request)?;
        client.next(Some(within.min(self.left()).max(PAUSE)))
    }

    fn status(&self) -> Result<Box<Status>, Silent> {
        match self.ask(&Request::Status, self.look) {
            Ok(Response::Status(status)) => Ok(status),
            Err(ClientError::Absent { .. } | ClientError::Closed) => Err(Silent::Dead),
            Ok(_) => Err(Silent::Hangs("unexpected answer from repld".into())),
            Err(error) => Err(Silent::Hangs(error.to_string())),
        }
    }

    fn act(&self, action: Action) -> Outcome {
        match action {
            Action::Start => self.start(),
            Action::Stop => self.stop(),
            Action::Monitor => self.monitor(),
            Action::Promote => self.promote(),
            Action::Demote => self.demote(),
            // The others wait for this, and the next monitor finds out.
            Action::Notify if self.starting => Outcome::new(Code::Success, Score::Keep),
            // What it says of the state is for the score only.
            Action::Notify => Outcome::new(Code::Success, self.monitor().score),
            Action::ValidateAll => Outcome::new(Code::Success, Score::Keep),
            Action::ReloadAgent => match self.monitor() {
                outcome if outcome.code == Code::RunningPromoted => {
                    Outcome::new(Code::Success, outcome.score)
                }
                outcome => outcome,
            },
        }
    }

    fn monitor(&self) -> Outcome {
        match self.status() {
            Ok(status) => with_health(judge(&status, self.started), &status),
            Err(Silent::Dead) => Outcome::new(Code::NotRunning, Score::Keep),
            // It may be Primary still, and serve nobody.
            Err(Silent::Hangs(why)) if self.promoted => {
                Outcome::because(Code::FailedPromoted, Score::Keep, why)
            }
            Err(Silent::Hangs(_)) if self.starting => Outcome::starting(),
            Err(Silent::Hangs(why)) => Outcome::because(Code::Generic, Score::Keep, why),
        }
    }

    /// Waits for a `repld` that is not there yet, and not for one that is and gives no answer: reading its journal may take minutes, and
    /// would keep the healthy nodes from being promoted. One that was promoted by hand is demoted.
    fn start(&self) -> Outcome {
        let until = self.deadline.min(self.began + COMES_UP_WITHIN);
        loop {
            let why = match self.status() {
                Ok(status) if status.role == Role::Primary => match self.demoted() {
                    Ok(()) => continue,
                    Err(why) => why,
                },
                Ok(status) => {
                    let outcome = judge(&status, true);
                    if outcome.code == Code::Success {
                        return outcome;
                    }
                    outcome.reason.unwrap_or_default()
                }
                Err(Silent::Dead) => {
                    "repld is not running on this node: run systemctl start repld@RESOURCE".into()
                }
                Err(Silent::Hangs(_)) => return Outcome::starting(),
            };
            if Instant::now() >= until {
                return Outcome::because(Code::Generic, Score::Keep, why);
            }
            sleep(PAUSE.min(self.left()));
        }
    }

    /// Whatever is attached is dropped: what depends on it was stopped before.
    fn demoted(&self) -> Result<(), String> {
        // It leaves time to look what came of it.
        let within = self.left().saturating_sub(self.look.min(self.left() / 2));
        match self.ask(&Request::Demote { force: true }, within) {
            Ok(Response::Error(error)) => Err(error.message),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Ends a term; `repld` itself goes on voting and following. One that does not run, or hangs, is as good as stopped: it commits
    /// nothing once another is promoted, and begins as a Secondary. One that is Primary still is not, and the cluster has to fence it.
    fn stop(&self) -> Outcome {
        let warning = match self.status() {
            Ok(status) if status.role == Role::Primary => match self.demoted() {
                Ok(()) => None,
                Err(why) if self.is_primary() => {
                    let why = format!("this node is still Primary, and cannot be demoted: {why}");
                    return Outcome::because(Code::Generic, Score::Keep, why);
                }
                Err(why) => Some(why),
            },
            Ok(_) | Err(Silent::Dead) => None,
            Err(Silent::Hangs(why)) => Some(why),
        };
        let mut outcome = Outcome::new(Code::Success, Score::None);
        outcome.warning = warning.map(|why| format!("stopped without an answer from repld: {why}"));
        outcome
    }

    fn is_primary(&self) -> bool {
        self.status()
            .is_ok_and(|status| status.role == Role::Primary)
    }

    fn demote(&self) -> Outcome {
        match self.status() {
            Ok(status) if status.role == Role::Primary => match self.demoted() {
                Ok(()) => match self.status() {
                    Ok(status) => Outcome::new(Code::Success, judge(&status, true).score),
                    Err(_) => Outcome::new(Code::Success, Score::Keep),
                },
                Err(why) => Outcome::because(Code::Generic, Score::Keep, why),
            },
            Ok(status) => judge(&status, self.started),
            Err(Silent::Dead) => Outcome::new(Code::NotRunning, Score::Keep),
            Err(Silent::Hangs(why)) => Outcome::because(Code::Generic, Score::Keep, why),
        }
    }

    /// Tries as long as there is time: a dead Primary's lease has to be over, a live one may be about to be demoted.
    fn promote(&self) -> Outcome {
        let fail_at = self.deadline.min(self.began + FAIL_PROMOTION_AFTER);
        let why = loop {
            match self.status() {
                Ok(status) if judge(&status, true).code == Code::RunningPromoted => {
                    return judge(&status, true);
                }
                Ok(_) => {}
                Err(Silent::Dead) => return Outcome::new(Code::NotRunning, Score::Keep),
                Err(Silent::Hangs(why)) => {
                    return Outcome::because(Code::Generic, Score::Keep, why);
                }
            }
            // An attempt ends in time for the next look.
            let left = self.left().saturating_sub(2 * MARGIN);
            let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(0);
            let request = Request::Promote {
                timeout_ms,
                force: false,
            };
            let (code, why) = match self.ask(&request, self.left()) {
                Ok(Response::Error(error)) => (Some(error.code), error.message),
                Ok(_) => continue,
                Err(error) => (None, error.to_string()),
            };
            // One more attempt would have no time to find out as much.
            if self.left() <= 3 * MARGIN || code == Some(ExitCode::Failed) {
                break why;
            }
            sleep(PAUSE);
        };
        sleep(fail_at.saturating_duration_since(Instant::now()));
        Outcome::because(Code::Generic, Score::Keep, why)
    }
}

/// What a status says of the resource.
fn judge(status: &Status, started: bool) -> Outcome {
    let failed = status
        .volumes
        .iter()
        .any(|volume| volume.disk_state == DiskState::Failed);
    if failed {
        let code = match status.role {
            Role::Primary => Code::FailedPromoted,
            _ if started => Code::Generic,
            _ => Code::NotRunning,
        };
        return Outcome::because(code, Score::None, status.health_reason.clone());
    }
    match status.role {
        Role::Primary => Outcome::new(Code::RunningPromoted, score(status)),
        _ if started => {
            let mut outcome = Outcome::new(Code::Success, score(status));
            outcome.fenced = status.fenced == Some(true);
            outcome
        }
        _ => Outcome::new(Code::NotRunning, Score::None),
    }
}

/// Adds the node's health to Pacemaker's log. The exit code and the score stay: a fault that lets
/// the node serve must not stop or move the service.
fn with_health(mut outcome: Outcome, status: &Status) -> Outcome {
    let runs = matches!(outcome.code, Code::Success | Code::RunningPromoted);
    if runs && status.health != Health::Ok {
        let (node, health, reason) = (&status.node, status.health, &status.health_reason);
        outcome.warning = Some(format!("{node} is {health}: {reason}"));
    }
    outcome
}

/// How fit a node is for promotion, by its data.
fn score(status: &Status) -> Score {
    if status.fenced == Some(true) {
        return Score::None;
    }
    let quorum = status.quorum == Some(true);
    if status.role == Role::Primary {
        return if quorum {
            Score::SERVES
        } else {
            Score::SERVES_NOBODY
        };
    }
    let up_to_date = |state: DiskState| state == DiskState::UpToDate;
    let whole =
        !status.volumes.is_empty() && status.volumes.iter().all(|v| up_to_date(v.disk_state));
    if !whole || !quorum {
        return Score::None;
    }
    let known = |connection: Connection| connection == Connection::Connected;
    if status.peers.iter().all(|peer| known(peer.connection)) {
        Score::BEST
    } else {
        Score::GOOD
    }
}

#[cfg(test)]
mod tests;
