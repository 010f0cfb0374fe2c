//! Plans `files take` and `files drop`, without I/O.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::procedure::{self, Plan};
use repl_base::text::line;
use repl_base::ui::output::counted;
use repl_cluster::admin::{Code, warnings};
use repl_service::files::edits::EditId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::files) enum Request {
    Take { is_whole: bool },
    Drop,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Facts {
    pub(super) host: String,
    /// The first of the given paths that does not exist.
    pub(super) missing: Option<PathBuf>,
    /// The unused edits below the given paths.
    pub(super) edits: Vec<Found>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Found {
    pub(super) id: EditId,
    /// `drop` does not ask the active host.
    pub(super) answer: Option<Answer>,
}

/// The result of the active host's check of an edit.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Answer {
    Fits,
    Refused(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Changes the service's file. A repetition changes nothing more.
    Give {
        id: EditId,
        is_whole: bool,
    },
    /// Ends the report of an edit that the service has.
    Settle(EditId),
    Drop(Vec<EditId>),
}

impl procedure::Step for Step {
    fn line(&self) -> Option<String> {
        match self {
            Self::Give { id, is_whole: true } => {
                Some(format!("replace the service's {}", name(id)))
            }
            Self::Give { id, .. } => {
                Some(format!("give the change of {} to the service", name(id)))
            }
            Self::Settle(_) => None,
            Self::Drop(ids) => {
                let names = Vec::from_iter(ids.iter().map(name)).join(", ");
                Some(format!("stop reporting {names}; no file is deleted"))
            }
        }
    }
}

fn name(id: &EditId) -> String {
    line(id.path.display())
}

pub(super) fn not_taken(path: &Path, why: impl Display) -> String {
    format!("the change of {path:?} is not taken: {why}")
}

pub(super) fn none_unused(host: &str, place: &str) -> String {
    format!("{host} has no unused change{place}. replctl status --all names those of other hosts.")
}

impl Found {
    fn refusal(&self) -> Option<String> {
        match self.answer.as_ref()? {
            Answer::Refused(why) => Some(why.clone()),
            Answer::Fits => None,
        }
    }
}

/// Edits are independent, so the plan leaves out a refused one, and takes the others.
pub(super) fn plan(facts: &Facts, request: Request) -> Result<Plan<Step>, Failure> {
    let (chosen, left): (Vec<_>, Vec<_>) = facts
        .edits
        .iter()
        .partition(|edit| edit.refusal().is_none());
    let ids = Vec::from_iter(chosen.iter().map(|edit| edit.id.clone()));
    if ids.is_empty() {
        require_all(facts)?;
        // A repeated command succeeds, but a mistyped path must not.
        return match &facts.missing {
            Some(path) => Err(usage!(
                "{path:?} does not exist here: replctl files edits lists the paths"
            )),
            None => Ok(Plan::new(Vec::new(), none_unused(&facts.host, " there"))),
        };
    }
    let Request::Take { is_whole } = request else {
        let outcome = format!("Dropped {}.", counted(ids.len() as u64, "change"));
        return Ok(Plan::new(vec![Step::Drop(ids)], outcome));
    };
    let done = |id| {
        format!(
            "The service has the change of {}. Reload or restart the server that reads it.",
            name(id)
        )
    };
    let outcome = Vec::from_iter(ids.iter().map(done)).join("\n");
    let steps = ids.into_iter().flat_map(|id| {
        [
            Step::Give {
                id: id.clone(),
                is_whole,
            },
            Step::Settle(id),
        ]
    });
    let stays = |edit: &Found| {
        format!(
            "the change of {} cannot be taken, and stays reported.",
            name(&edit.id)
        )
    };
    Ok(Plan {
        warnings: warnings(Code::UnusedEdit, left.into_iter().map(stays)),
        ..Plan::new(steps.collect(), outcome)
    })
}

/// Fails with the reasons for which the plan leaves edits out.
pub(super) fn require_all(facts: &Facts) -> Result<(), Failure> {
    let refusals = Vec::from_iter(facts.edits.iter().filter_map(|edit| edit.refusal()));
    match refusals.is_empty() {
        true => Ok(()),
        false => Err(Failure::Failed(refusals.join("; "))),
    }
}

/// No step stops the service, or leaves half of a file.
pub(super) fn way_back() -> Plan<Step> {
    Plan::new(
        Vec::new(),
        "replctl files edits shows the changes that are left",
    )
}
