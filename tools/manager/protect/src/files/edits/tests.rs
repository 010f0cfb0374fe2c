//! The plans of `take` and `drop`. `protected/taken-edits.sh` records `facts.json`.

use repl_service::files::edits::EditId;
use repl_testing::assert_contains;
use repl_testing::model::{Model, interrupt_everywhere};

use super::plan::{Answer, plan, require_all, way_back};
use super::*;

const TAKE: Request = Request::Take { is_whole: false };
const WHOLE: Request = Request::Take { is_whole: true };

/// Returns four edits: a link in the place of a file, an immutable file, and two that fit.
fn recorded() -> Facts {
    serde_json::from_str(include_str!("facts.json")).unwrap()
}

fn answered(answer: Option<&Answer>) -> Facts {
    let mut facts = recorded();
    for edit in &mut facts.edits {
        edit.answer = answer.cloned();
    }
    facts
}

#[test]
fn a_refused_edit_gets_no_step_and_fails_the_command() {
    let mut facts = recorded();
    let planned = plan(&facts, TAKE).unwrap();
    let give = |name| format!("give the change of /etc/asterisk/own/{name} to the service");
    assert_eq!(planned.lines(), ["one", "two"].map(give));
    assert_contains(
        &String::from_iter(planned.warnings.iter().map(|it| &*it.text)),
        &["own/link", "own/locked"],
    );
    assert_contains(&planned.outcome, &["own/one. Reload", "own/two. Reload"]);
    let refusal = require_all(&facts).unwrap_err().line();
    assert_contains(&refusal, &["it is a link", "chattr"]);
    facts.edits.truncate(2);
    assert_eq!(plan(&facts, TAKE).unwrap_err().line(), refusal);
}

#[test]
fn a_drop_names_its_files() {
    let planned = plan(&answered(None), Request::Drop).unwrap();
    assert_contains(&planned.lines()[0], &["own/link, ", "own/two"]);
    assert_eq!(planned.outcome, "Dropped 4 changes.");
}

#[test]
fn a_repetition_succeeds_but_a_mistyped_path_does_not() {
    for request in [TAKE, Request::Drop] {
        let mut facts = recorded();
        facts.edits.clear();
        assert_contains(
            &plan(&facts, request).unwrap().outcome,
            &["no unused change there"],
        );
        facts.missing = Some("/etc/typo".into());
        assert!(matches!(plan(&facts, request), Err(Failure::Usage(_))));
    }
}

#[derive(Clone)]
struct TwoHosts {
    request: Request,
    standby: Facts,
    /// The edits in the service's files.
    used: Vec<EditId>,
}

impl Procedure for TwoHosts {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan<Step>, Failure> {
        plan(&self.standby, self.request)
    }

    fn way_back(&mut self) -> Result<Plan<Step>, Failure> {
        Ok(way_back())
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        match step {
            Step::Give { id, is_whole } => {
                assert_eq!(
                    self.request,
                    Request::Take {
                        is_whole: *is_whole
                    }
                );
                self.used.push(id.clone());
            }
            Step::Settle(id) => self.standby.edits.retain(|edit| edit.id != *id),
            Step::Drop(ids) => self.standby.edits.retain(|edit| !ids.contains(&edit.id)),
        }
        Ok(())
    }

    fn next_attempt(&self) -> String {
        String::new()
    }
}

impl Model for TwoHosts {
    /// Each step is durable.
    fn reboot(&mut self) {}

    fn assert_safe(&self) {
        for Found { id, .. } in recorded().edits {
            let is_reported = self.standby.edits.iter().any(|edit| edit.id == id);
            assert!(
                is_reported || self.used.contains(&id) || self.request == Request::Drop,
                "{id:?} is lost"
            );
        }
    }

    /// No step stops the service.
    fn assert_recovered(&self) {}

    fn assert_complete(&self) {
        assert!(self.standby.edits.is_empty());
    }
}

#[test]
fn an_edit_stays_reported_until_the_service_has_it() {
    for request in [TAKE, WHOLE, Request::Drop] {
        interrupt_everywhere(&TwoHosts {
            request,
            standby: answered(Some(&Answer::Fits)),
            used: Vec::new(),
        });
    }
}
