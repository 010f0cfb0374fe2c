//! The released interface of the verdict. It has the reason for a failed query only as text.

use serde::{Deserialize, Serialize};

use crate::admin::client::ClientError;
use crate::admin::{Health, Judgement, Report, Silence, Status, Stopping};
use crate::config::Config;

/// The result of querying one node.
#[derive(Debug, Clone, Copy)]
pub struct Answer<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The node's status, or the reason why the query failed.
    pub said: Result<&'a Status, &'a str>,
}

/// The state of the whole resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// `down` if no node serves, `degraded` if one serves despite a fault, otherwise `ok`.
    pub health: Health,
    /// The node that serves; null if none does.
    pub serves: Option<String>,
    /// How many of the other nodes, in any combination, may fail without stopping I/O; null if no
    /// node serves.
    pub may_fail: Option<usize>,
    /// The verdict as a sentence, with the remedy.
    pub text: String,
}

/// The verdict over what the nodes of a config answered. Prefer [`verdict_of_reports`]: a status
/// has no findings and no nodes that left the config file, so the verdict can be too good here.
#[must_use]
pub fn verdict(config: &Config, answers: &[Answer<'_>]) -> Verdict {
    verdict_of_reports(config, answers, &[])
}

/// The verdict over the nodes' answers and the reports that these came with.
#[must_use]
pub fn verdict_of_reports(config: &Config, answers: &[Answer<'_>], reports: &[&Report]) -> Verdict {
    let judgement = judge(config, answers, reports);
    Verdict {
        health: judgement.health,
        serves: judgement.serves,
        may_fail: judgement.may_fail,
        text: judgement.text,
    }
}

/// Judges a stop of `node`, from the answers of all nodes and the reports that these came with.
#[must_use]
pub fn stopping(
    config: &Config,
    answers: &[Answer<'_>],
    reports: &[&Report],
    node: &str,
) -> Stopping {
    judge(config, answers, reports).stop_of(node)
}

fn judge(config: &Config, answers: &[Answer<'_>], reports: &[&Report]) -> Judgement {
    let reply = |node: &str| {
        let said = answers.iter().find(|answer| answer.node == node)?.said;
        let report = |status: &Status| match reports.iter().find(|r| r.node == node) {
            Some(report) => Report {
                status: status.clone(),
                ..(*report).clone()
            },
            None => Report::from(status.clone()),
        };
        let older = ClientError::Older { node: node.into() };
        let silence = |why: &str| match why == older.to_string() {
            true => Silence::from(older),
            false => Silence::from(why.to_owned()),
        };
        Some(said.map(report).map_err(silence))
    };
    let owned: Vec<_> = config.nodes.iter().map(|node| reply(&node.name)).collect();
    let replies = owned.iter().map(|reply| reply.as_ref().map(Result::as_ref));
    Judgement::new(config, &Vec::from_iter(replies))
}
