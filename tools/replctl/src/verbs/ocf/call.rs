//! Performs an action by asking `repld`, within the time that Pacemaker allows.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_cluster::admin::client::{Client, ClientError};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::quorums::plain_quorum_of;
use repl_cluster::admin::{ExitCode, Role, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::restart::{self, Restart};
use repl_pacemaker::partner::{self, Pair};
use repl_volume::attach;

use super::outcome::{Code, Outcome, Score, judge, with_health};
use super::{Action, OcfArgs};

/// The part of an action's timeout that is reserved for the shell script and the operating system.
const MARGIN: Duration = Duration::from_millis(500);

/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// The minimum time before a refused promotion is reported as failed, so that the cluster does not
/// retry in a tight loop.
const FAIL_PROMOTION_AFTER: Duration = Duration::from_secs(15);

/// How long `start` waits for a `repld` that is not running or has a failed disk. The wait is short
/// because Pacemaker promotes no node until all starts have finished.
pub(super) const COMES_UP_WITHIN: Duration = Duration::from_secs(10);

/// The timeout of a status request.
const LOOK: Duration = Duration::from_secs(5);

/// The timeout of a status request in actions that other nodes wait for. `repld` answers within a
/// second, even if its disks hang.
const SHORT_LOOK: Duration = Duration::from_secs(2);

/// The reason why `repld` returned no status.
enum Silent {
    /// `repld` is not running.
    Dead,
    /// `repld` gave no valid answer in time.
    Hangs(String),
    /// `replctl restart` is in progress.
    Restarts(Restart),
}

/// The reason for an action that ran out of time during a restart.
const STILL_RESTARTS: &str = "repld is still restarting; see its log";

/// One call of the agent, with its deadline.
pub(super) struct Call {
    socket: PathBuf,
    /// The node that must answer on `socket`, if the config could be read.
    pub(super) node: Option<Node>,
    pub(super) config: Option<Config>,
    deadline: Instant,
    began: Instant,
    look: Duration,
    started: bool,
    promoted: bool,
    starting: bool,
}

impl Call {
    pub(super) fn new(socket: PathBuf, args: &OcfArgs) -> Self {
        let began = Instant::now();
        let timeout = Duration::from_millis(args.timeout_ms).saturating_sub(MARGIN);
        let look = match args.action {
            Action::Start | Action::Notify => SHORT_LOOK,
            _ => LOOK,
        };
        Self {
            socket,
            node: None,
            config: None,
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
        client.submit(request)?;
        client.receive(Some(within.min(self.left()).max(PAUSE)))
    }

    fn run_dir(&self) -> &Path {
        self.socket.parent().unwrap_or(&self.socket)
    }

    /// Returns the status, but none that shows a step of a restart.
    fn status(&self) -> Result<Box<Status>, Silent> {
        let no_restart = || restart::current(self.run_dir()).map_or(Ok(()), Err);
        let look = || {
            no_restart().map_err(Silent::Restarts)?;
            let status = self.any_status();
            no_restart().map_err(Silent::Restarts)?;
            status
        };
        let asked = Instant::now();
        match look() {
            Ok(status) if status.role == Role::Primary || !self.promoted => Ok(status),
            Err(Silent::Hangs(why)) if asked.elapsed() >= self.look => Err(Silent::Hangs(why)),
            Err(Silent::Restarts(restart)) => Err(Silent::Restarts(restart)),
            // A whole restart may have fallen between the two readings.
            _ => look(),
        }
    }

    /// Like [`Self::status`], but first waits for a restart to end, as long as the action may.
    fn status_after_restart(&self) -> Result<Box<Status>, Silent> {
        loop {
            match self.status() {
                Err(Silent::Restarts(_)) if self.left() > PAUSE => sleep(PAUSE),
                status => return status,
            }
        }
    }

    fn any_status(&self) -> Result<Box<Status>, Silent> {
        match self.ask(&Request::Status, self.look) {
            Ok(Response::Status(report)) => Ok(report),
            Err(ClientError::Absent { .. } | ClientError::Closed) => Err(Silent::Dead),
            Ok(_) => Err(Silent::Hangs("unexpected answer from repld".into())),
            Err(error) => Err(Silent::Hangs(error.to_string())),
        }
    }

    pub(super) fn act(&self, action: Action) -> Outcome {
        match action {
            Action::Start => self.start(),
            Action::Stop => self.stop(),
            Action::Monitor => self.monitor(),
            Action::Promote => self.promote_beside_partner(),
            Action::Demote => self.demote(),
            // Other nodes wait for this action, so skip the status request. The next `monitor`
            // updates the score.
            Action::Notify if self.starting => Outcome::new(Code::Success, Score::Keep),
            // `notify` always succeeds. The status is used only for the score.
            Action::Notify => Outcome::new(Code::Success, self.monitor().score),
            Action::ValidateAll => Outcome::new(Code::Success, Score::Keep),
            Action::EndWait => match self.site().map(|(c, node)| partner::end_wait(c, node)) {
                Some(Err(failure)) => Outcome::failed(failure.line()),
                _ => Outcome::new(Code::Success, Score::Keep),
            },
            Action::ReloadAgent => match self.monitor() {
                outcome if outcome.code == Code::RunningPromoted => {
                    Outcome::new(Code::Success, outcome.score)
                }
                outcome => outcome,
            },
        }
    }

    fn monitor(&self) -> Outcome {
        let status = self.status();
        let has_lost_role = match &status {
            Ok(status) => status.role != Role::Primary,
            // A new program that hangs after a restart has no connection to the devices either.
            Err(silent) => !matches!(silent, Silent::Restarts(_)),
        };
        // Pacemaker will stop the file system before it promotes a node, and that would wait for
        // the device for ever.
        if self.promoted && has_lost_role {
            attach::fail_waiting(&self.run_dir().join("nbd.sock"));
        }
        match status {
            Err(Silent::Restarts(restart)) => self.restarting(&restart),
            Ok(report) => {
                let outcome = with_health(judge(&report, self.started), &report);
                self.with_partner(outcome, &report)
            }
            Err(Silent::Dead) => Outcome::new(Code::NotRunning, Score::Keep),
            // The node may still be Primary without serving any client.
            Err(Silent::Hangs(why)) if self.promoted => {
                Outcome::because(Code::FailedPromoted, Score::Keep, why)
            }
            Err(Silent::Hangs(_)) if self.starting => Outcome::starting(),
            Err(Silent::Hangs(why)) => Outcome::failed(why),
        }
    }

    fn site(&self) -> Option<(&Config, &Node)> {
        self.config.as_ref().zip(self.node.as_ref())
    }

    /// Applies the rules for two voters to the result of a monitor.
    fn with_partner(&self, mut outcome: Outcome, report: &Status) -> Outcome {
        // The agent has a Primary with this score fenced, and then neither of two could serve.
        if outcome.score == Score::SERVES_NOBODY && plain_quorum_of(report).votes().all <= 2 {
            outcome.score = Score::Keep;
        }
        let can_return = report.diagnosis.as_ref().is_some_and(|it| it.can_return);
        if can_return
            && (outcome.code, outcome.score, outcome.fenced) == (Code::Success, Score::None, false)
        {
            outcome.score = Score::RETURNS;
        }
        let Some((config, node)) = self.site() else {
            return outcome;
        };
        let said = match (outcome.code, Pair::of(config, node, report)) {
            (Code::Success | Code::RunningPromoted, Some(mut pair)) => {
                if outcome.score == Score::None && pair.can_take_over() {
                    outcome.score = Score::GOOD;
                }
                pair.attend(false)
            }
            (Code::NotRunning, _) => partner::on_probe(config, node, report).map(|()| None),
            _ => Ok(None),
        };
        outcome.warn(log_line(said));
        outcome
    }

    /// Promotes the node. Meanwhile, one of two voters waits for its partner's fence.
    fn promote_beside_partner(&self) -> Outcome {
        let (end, ended) = mpsc::channel::<()>();
        let attend = move || {
            let ((config, node), mut last) = (self.site()?, None);
            loop {
                let report = self.any_status().ok();
                let pair = report.as_ref().and_then(|r| Pair::of(config, node, r));
                last = pair
                    .and_then(|mut pair| log_line(pair.attend(true)))
                    .or(last);
                if ended.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
                    return last;
                }
            }
        };
        thread::scope(|scope| {
            let attendant = scope.spawn(attend);
            let mut outcome = self.promote();
            drop(end);
            outcome.warn(attendant.join().expect("it does not panic"));
            outcome
        })
    }

    /// Returns the state from before a restart, and leaves the score as it is.
    fn restarting(&self, restart: &Restart) -> Outcome {
        if restart.reserved {
            Outcome::new(Code::RunningPromoted, Score::Keep)
        } else if self.starting {
            Outcome::starting()
        } else if self.started {
            Outcome::new(Code::Success, Score::Keep)
        } else {
            Outcome::new(Code::NotRunning, Score::None)
        }
    }

    /// Starts the resource, and demotes a node that was promoted manually.
    ///
    /// Waits for a `repld` that is not running yet, but not for one that runs and does not answer.
    /// Reading the journal may take minutes, and waiting for that would delay the promotion of a
    /// healthy node.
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
                // The node is about to promote itself, and must be demoted then.
                Err(Silent::Restarts(restart)) if restart.reserved => {
                    if self.left() > PAUSE {
                        sleep(PAUSE);
                        continue;
                    }
                    STILL_RESTARTS.to_owned()
                }
                Err(Silent::Hangs(_) | Silent::Restarts(_)) => return Outcome::starting(),
            };
            if Instant::now() >= until {
                return Outcome::failed(why);
            }
            sleep(PAUSE.min(self.left()));
        }
    }

    /// Demotes the node by force, which disconnects any clients. Pacemaker has already stopped the
    /// dependent resources.
    fn demoted(&self) -> Result<(), String> {
        // Leave time to check the status afterwards.
        let within = self.left().saturating_sub(self.look.min(self.left() / 2));
        match self.ask(&Request::Demote { force: true }, within) {
            Ok(Response::Error(error)) => Err(error.message),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Stops the resource by demoting the node. `repld` keeps voting and replicating.
    ///
    /// A `repld` that is not running or hangs counts as stopped: it can commit nothing once another
    /// node is promoted, and it restarts as a Secondary. If the node is still Primary, the action
    /// fails and the cluster has to fence the node.
    fn stop(&self) -> Outcome {
        let warning = match self.status_after_restart() {
            Ok(status) if status.role == Role::Primary => match self.demoted() {
                Ok(()) => None,
                Err(why) if self.is_primary() => {
                    let why = format!("this node is still Primary, and cannot be demoted: {why}");
                    return Outcome::failed(why);
                }
                Err(why) => Some(why),
            },
            // A restarting Primary promotes itself again.
            Err(Silent::Restarts(restart)) if restart.reserved => {
                return Outcome::failed(STILL_RESTARTS);
            }
            Ok(_) | Err(Silent::Dead | Silent::Restarts(_)) => None,
            Err(Silent::Hangs(why)) => Some(why),
        };
        let mut outcome = Outcome::new(Code::Success, Score::None);
        outcome.warning = warning.map(|why| format!("stopped without an answer from repld: {why}"));
        outcome
    }

    fn is_primary(&self) -> bool {
        match self.status() {
            Ok(status) => status.role == Role::Primary,
            Err(silent) => matches!(silent, Silent::Restarts(restart) if restart.reserved),
        }
    }

    fn demote(&self) -> Outcome {
        match self.status_after_restart() {
            Err(Silent::Restarts(_)) => Outcome::failed(STILL_RESTARTS),
            Ok(status) if status.role == Role::Primary => match self.demoted() {
                Ok(()) => match self.status() {
                    Ok(status) => Outcome::new(Code::Success, judge(&status, true).score),
                    Err(_) => Outcome::new(Code::Success, Score::Keep),
                },
                Err(why) => Outcome::failed(why),
            },
            Ok(status) => judge(&status, self.started),
            Err(Silent::Dead) => Outcome::new(Code::NotRunning, Score::Keep),
            Err(Silent::Hangs(why)) => Outcome::failed(why),
        }
    }

    /// Promotes the node, and retries until the timeout. A dead Primary's lease has to expire
    /// first, and a live Primary may be about to be demoted.
    fn promote(&self) -> Outcome {
        let fail_at = self.deadline.min(self.began + FAIL_PROMOTION_AFTER);
        let why = loop {
            match self.status_after_restart() {
                Err(Silent::Restarts(_)) => break STILL_RESTARTS.to_owned(),
                Ok(status) if judge(&status, true).code == Code::RunningPromoted => {
                    return judge(&status, true);
                }
                Ok(_) => {}
                Err(Silent::Dead) => return Outcome::new(Code::NotRunning, Score::Keep),
                Err(Silent::Hangs(why)) => return Outcome::failed(why),
            }
            // End the attempt early enough to leave time for another status request.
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
            // Another attempt would have too little time to produce a meaningful error.
            if self.left() <= 3 * MARGIN || code == Some(ExitCode::Failed) {
                break why;
            }
            sleep(PAUSE);
        };
        sleep(fail_at.saturating_duration_since(Instant::now()));
        Outcome::failed(why)
    }
}

/// Words what the rules for two voters have done, or why they could not be applied.
fn log_line(said: Result<Option<String>, Failure>) -> Option<String> {
    said.unwrap_or_else(|failure| {
        let why = failure.line();
        Some(format!(
            "cannot use Pacemaker's fence of the other host: {why}"
        ))
    })
}

#[cfg(test)]
mod tests;
