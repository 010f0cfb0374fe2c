//! The plans of `backup --enable`. `repository.sh released` records `facts.json`.

use repl_testing::assert_contains;
use repl_testing::model::{Model, interrupt_everywhere};

use super::plan::{Backups, ConfigFile, Timer, plan, way_back};
use super::*;

/// Returns the facts of a new host, whose repository has the backups of a former cluster.
fn recorded() -> Facts {
    serde_json::from_str(include_str!("facts.json")).unwrap()
}

fn with_timer(load_state: &str) -> Facts {
    let timer = Timer {
        unit: "backup.timer".into(),
        load_state: Some(load_state.into()),
    };
    Facts {
        timer: Some(timer),
        restic_version: (0, 14),
        ..recorded()
    }
}

#[test]
fn a_new_host_gets_the_former_retention_and_no_new_repository() {
    let planned = plan(&recorded()).unwrap();
    let [
        ..,
        Step::AddTable(Settings::Known(Some(former))),
        Step::Reload,
    ] = &planned.steps[..]
    else {
        panic!("{planned:?}");
    };
    assert_eq!(former.table["keep"].as_str(), Some("1d"));
    assert_contains(&planned.summary, &["--adopt unknown", &former.id]);
    assert_contains(&planned.lines()[1], &["open the repository"]);
    assert_contains(&planned.outcome, &["--if-due", "restic.env"]);
    assert_contains(&way_back(&recorded()).outcome, &["backup --enable"]);
}

#[test]
fn another_edit_or_a_step_that_must_fail_is_refused() {
    let unapplied = Unapplied(vec!["backup".into(), "undo.size".into()]);
    let config_file = ConfigFile::Unwritable("chattr".into());
    for (facts, words) in [
        (
            Facts {
                unapplied,
                ..recorded()
            },
            ": undo.size.",
        ),
        (
            Facts {
                config_file,
                ..recorded()
            },
            "chattr",
        ),
        (
            Facts {
                restic_version: (0, 13),
                ..recorded()
            },
            "too old",
        ),
        (with_timer("masked"), "unmask"),
        (with_timer("not-found"), "install"),
    ] {
        assert_contains(&plan(&facts).unwrap_err().line(), &[words]);
    }
}

#[derive(Clone)]
struct OneHost {
    facts: Facts,
    is_slow: bool,
    is_opened: bool,
    has_timer: bool,
}

impl Procedure for OneHost {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan<Step>, Failure> {
        let mut facts = self.facts.clone();
        facts.backups.take_if(|_| self.is_slow);
        plan(&facts)
    }

    fn way_back(&mut self) -> Result<Plan<Step>, Failure> {
        Ok(way_back(&self.facts))
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        let facts = &mut self.facts;
        match step {
            Step::MakePrivate(_) => facts.access_mode = 0o600,
            Step::Create(_) => facts.backups = facts.backups.take().or(Some(Backups::default())),
            Step::Open(_) => self.is_opened = facts.backups.is_some(),
            Step::AddTable(settings) => {
                assert_eq!(facts.config_file, ConfigFile::LacksTable);
                if let Settings::Known(former) = settings {
                    assert_eq!(*former, facts.backups.as_ref().unwrap().former);
                }
                facts.config_file = ConfigFile::HasTable;
                facts.unapplied.0.push(TABLE.into());
            }
            Step::Reload => facts.unapplied.0.clear(),
            Step::EnableTimer(_) => self.has_timer = true,
        }
        Ok(())
    }

    fn next_attempt(&self) -> String {
        String::new()
    }
}

impl Model for OneHost {
    fn reboot(&mut self) {
        self.facts.unapplied.0.clear();
    }

    fn assert_safe(&self) {
        match self.facts.config_file {
            ConfigFile::HasTable => assert!(self.is_opened && self.facts.access_mode == 0o600),
            _ => assert!(!self.has_timer),
        }
    }

    /// No step stops the service.
    fn assert_recovered(&self) {}

    fn assert_complete(&self) {
        assert!(self.has_timer && self.facts.unapplied.0.is_empty());
    }
}

#[test]
fn a_second_run_completes_the_setup_with_a_missing_an_old_or_a_slow_repository() {
    for (is_missing, is_slow) in [(true, false), (false, false), (false, true)] {
        let mut facts = with_timer("loaded");
        facts.backups.take_if(|_| is_missing);
        interrupt_everywhere(&OneHost {
            facts,
            is_slow,
            is_opened: false,
            has_timer: false,
        });
    }
}
