//! The result of an action: the exit code and the promotion score that a node's status earns.

use std::path::PathBuf;

use repl_base::nodes::queries::has_current_disks;
use repl_cluster::admin::{Connection, DiskState, Health, Role, Status};

/// The OCF exit codes that this agent uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Code {
    Success = 0,
    Generic = 1,
    /// The resource's parameters or config are not valid on this node.
    Arguments = 2,
    /// A file that the agent needs is missing on this node.
    NotInstalled = 5,
    NotRunning = 7,
    RunningPromoted = 8,
    FailedPromoted = 9,
}

/// The promotion score that the agent publishes to Pacemaker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Score {
    /// Leave the current score unchanged.
    Keep,
    /// The node must not be promoted.
    None,
    Is(u32),
}

impl Score {
    /// A Primary with quorum. This is the highest score, so the role stays on this node.
    pub(super) const SERVES: Self = Self::Is(10_100);
    /// A Primary without quorum, which cannot serve clients. Any node that can be promoted scores
    /// higher.
    pub(super) const SERVES_NOBODY: Self = Self::Is(5);
    /// An up-to-date Secondary that is connected to all its peers.
    pub(super) const BEST: Self = Self::Is(10_000);
    /// An up-to-date Secondary that has quorum but is not connected to all its peers, or a node of
    /// a new disk.
    pub(super) const GOOD: Self = Self::Is(1_000);
    /// One of two nodes that has to fetch the newest records from the other one first.
    pub(super) const RETURNS: Self = Self::Is(100);
}

/// The result of an action.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Outcome {
    pub(super) code: Code,
    pub(super) score: Score,
    pub(super) reason: Option<String>,
    /// Whether the node is running as a fenced follower, so that the cluster should unfence it.
    pub(super) fenced: bool,
    /// Whether the resource counts as started although `repld` does not answer yet.
    pub(super) starting: bool,
    /// The admin socket from the config. The agent passes it back in later calls.
    pub(super) socket: Option<PathBuf>,
    /// A problem to log that does not fail the action, such as an unusable config or bad health.
    pub(super) warning: Option<String>,
}

impl Outcome {
    pub(super) fn new(code: Code, score: Score) -> Self {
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

    /// Returns the outcome of an action that has failed, which leaves the score as it is.
    pub(super) fn failed(reason: impl Into<String>) -> Self {
        Self::because(Code::Generic, Score::Keep, reason)
    }

    pub(super) fn because(code: Code, score: Score, reason: impl Into<String>) -> Self {
        let mut outcome = Self::new(code, score);
        outcome.reason = Some(reason.into());
        outcome
    }

    /// Returns the outcome for a `repld` that runs but does not answer yet, because it is reading
    /// its journal or hangs. It starts replicating as soon as it can.
    pub(super) fn starting() -> Self {
        let mut outcome = Self::new(Code::Success, Score::None);
        outcome.starting = true;
        outcome
    }

    /// Adds a problem for Pacemaker's log.
    pub(super) fn warn(&mut self, more: Option<String>) {
        let all = [self.warning.take(), more].into_iter().flatten();
        self.warning = all.reduce(|first, second| format!("{first}; {second}"));
    }

    pub(super) fn text(&self) -> String {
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

/// Derives the resource's exit code and score from a status.
pub(super) fn judge(status: &Status, started: bool) -> Outcome {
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
pub(super) fn with_health(mut outcome: Outcome, status: &Status) -> Outcome {
    let runs = matches!(outcome.code, Code::Success | Code::RunningPromoted);
    if runs && status.health != Health::Ok {
        let (node, health, reason) = (&status.node, status.health, &status.health_reason);
        outcome.warning = Some(format!("{node} is {health}: {reason}"));
    }
    outcome
}

/// Returns the node's promotion score, based on its role, its data and its connections.
pub(super) fn score(status: &Status) -> Score {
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
    let whole = !status.volumes.is_empty() && has_current_disks(status);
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
