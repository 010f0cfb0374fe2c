//! A model of the host of a restore. Each step asserts the conditions that the real one needs.

use std::collections::BTreeMap;

use repl_base::Failure;
use repl_base::procedure::Procedure;
use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_cluster::manager::admin::service::Phase;
use repl_testing::model::{self, Accident, Model};

use super::Scene;
use crate::protect::restore::facts::User;
use crate::protect::restore::plan::{self, Caller, Plan};
use crate::protect::restore::progress::{OwnStop, Progress, State};
use crate::protect::restore::step::{Action, Step};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Files {
    Old,
    Withdrawn,
    Filled,
    Restored,
    /// The service has written to the restored files.
    Newer,
}

#[derive(Clone)]
pub(super) struct Host {
    pub(super) scene: Scene,
    /// The process is the rescue until it has made a plan.
    caller: Caller,
    files: BTreeMap<String, Files>,
    has_download: bool,
    runs_own_units: bool,
    staged: Option<bool>,
    has_loaded_section: bool,
    /// Whether a service, or the host's own units, ran before the command.
    had_phones: bool,
    could_mark: bool,
}

impl Host {
    pub(super) fn new(scene: Scene) -> Self {
        let (facts, names) = (&scene.facts, scene.backup.names());
        let mut host = Self {
            caller: Caller::Rescue,
            files: names.into_iter().map(|name| (name, Files::Old)).collect(),
            has_download: false,
            runs_own_units: scene.backup.setup.is_some(),
            staged: None,
            has_loaded_section: facts.has_section,
            had_phones: false,
            could_mark: !facts.is_new && facts.undo_bytes.is_some(),
            scene,
        };
        host.supervise();
        host.had_phones = host.has_phones();
        host
    }

    /// Returns the host after a kill just before `action`.
    pub(super) fn killed_before(scene: Scene, action: &Action) -> Self {
        let host = Self::new(scene);
        let steps = host.scene.plan().unwrap().steps;
        let at = steps.iter().position(|step| step.action == *action);
        model::interrupted(&host, Accident::Kill, at.unwrap()).unwrap()
    }

    pub(super) fn rescue(&mut self) {
        for step in self.way_back().unwrap().steps {
            self.apply(&step).unwrap();
        }
    }

    pub(super) fn has_phones(&self) -> bool {
        self.runs_own_units || self.serves()
    }

    fn serves(&self) -> bool {
        self.scene.facts.phase == Some(Phase::Running)
    }

    fn all_are(&self, wanted: &[Files]) -> bool {
        self.files.values().all(|files| wanted.contains(files))
    }

    fn user(&mut self, name: &str) -> &mut User {
        let mut volumes = self.scene.facts.volumes.iter_mut();
        &mut volumes.find(|volume| volume.name == name).unwrap().user
    }

    fn progress(&mut self) -> &mut Progress {
        self.scene.facts.progress.as_mut().unwrap()
    }

    /// Starts or stops the service, as the supervisor does.
    fn supervise(&mut self) {
        let facts = &mut self.scene.facts;
        let phase = if facts.orders.stopped.is_on {
            Phase::Stopped
        } else {
            Phase::Running
        };
        facts.phase = facts.phase.and(Some(phase));
        for name in self.scene.backup.service_volumes.clone() {
            if self.serves() {
                assert_ne!(*self.user(&name), User::Restore);
                *self.user(&name) = User::Mount;
                if self.files[&name] == Files::Restored {
                    self.files.insert(name, Files::Newer);
                }
            } else if *self.user(&name) == User::Mount {
                *self.user(&name) = User::Nobody;
            }
        }
    }

    fn write(&mut self, name: &str, files: Files) -> Files {
        assert_eq!(*self.user(name), User::Restore);
        assert_eq!(self.progress().state, State::Writing);
        assert!(self.has_download);
        assert!(!self.could_mark || self.progress().mark.is_some());
        self.files.insert(name.to_owned(), files).unwrap()
    }
}

impl Procedure for Host {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan, Failure> {
        self.caller = Caller::Command;
        self.scene.plan()
    }

    fn way_back(&mut self) -> Result<Plan, Failure> {
        Ok(plan::way_back(&self.scene.facts, self.caller))
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        let facts = &mut self.scene.facts;
        facts.unix_ms += 1000;
        let (stopped, unix_ms, phase) = (facts.orders.stopped, facts.unix_ms, facts.phase);
        match &step.action {
            Action::Download(_) => self.has_download = true,
            Action::DeleteDownload(_) => self.has_download = false,
            Action::Begin(start) => {
                (facts.stage, facts.progress) = (Stage::Restoring, Some(*start.clone()));
            }
            Action::NoteStop => self.progress().note_stop(stopped, unix_ms),
            Action::Stop => match self.progress().own_stop {
                OwnStop::Given(own) => self.scene.facts.orders.stopped = stopped.max(own),
                other => panic!("{other:?}"),
            },
            Action::StopSupervisor => facts.phase = None,
            Action::MoveHere | Action::ResetSupervisor => {}
            Action::FoundCluster => assert!(std::mem::take(&mut facts.is_new)),
            Action::Promote => {
                assert!(!facts.is_new || facts.silent.is_empty());
                (facts.is_new, facts.primary) = (false, Some(facts.me.clone()));
            }
            Action::Open(name) => {
                assert_eq!(facts.primary.as_ref(), Some(&facts.me));
                assert_eq!(
                    std::mem::replace(self.user(name), User::Restore),
                    User::Nobody
                );
            }
            Action::Mark => {
                facts.marks.push(super::mark("1.7"));
                assert!(self.all_are(&[Files::Old]));
                self.progress().mark = Some("1.7".into());
            }
            Action::Reach(state) => self.progress().state = *state,
            Action::Withdraw(name) => assert_ne!(self.write(name, Files::Withdrawn), Files::Newer),
            Action::Fill(name) => assert_eq!(self.write(name, Files::Filled), Files::Withdrawn),
            Action::Publish(name) => assert_eq!(self.write(name, Files::Restored), Files::Filled),
            Action::Release(name) => assert_ne!(std::mem::take(self.user(name)), User::Mount),
            Action::Stage(paths) => self.staged = Some(!paths.is_empty()),
            Action::NoteSwitch => {
                let progress = self.progress();
                (progress.is_switching, progress.is_installed) = (true, false);
            }
            Action::RetireUnits => self.runs_own_units = false,
            Action::InstallStaged => {
                assert!(!self.runs_own_units);
                if self.staged.unwrap() {
                    self.scene.backup.settings.differing.clear();
                }
            }
            Action::WriteSection => {
                (facts.has_section, facts.has_failover) = (true, true);
                let was_installed = std::mem::replace(&mut self.progress().is_installed, true);
                assert!(!was_installed, "the section is written again");
            }
            Action::ReloadRepld => self.has_loaded_section = facts.has_section,
            Action::HandOver => self.progress().is_handed_over = true,
            Action::EnableSupervisor => {
                assert!(self.has_loaded_section && self.scene.backup.settings.differing.is_empty());
                (facts.has_manager, facts.phase) = (true, Some(Phase::Stopped));
            }
            Action::AwaitService => assert!(self.serves()),
            Action::Start => facts.orders.stopped = stopped.set(false, unix_ms),
            Action::Lift(own) => facts.orders.stopped = stopped.max(own.set(false, 0)),
            Action::Rewind { mark, volumes } => {
                assert!(facts.marks.contains(&super::mark(mark)));
                assert_eq!(self.progress().state, State::Writing);
                for name in volumes {
                    assert_eq!(*self.user(name), User::Nobody);
                    assert_ne!(
                        self.files.insert(name.clone(), Files::Old),
                        Some(Files::Newer)
                    );
                }
            }
            Action::End => {
                self.scene.facts.stage = self.progress().note_end(phase.is_some(), unix_ms);
                self.staged = None;
            }
            Action::Forget => facts.progress = None,
        }
        self.supervise();
        Ok(())
    }

    fn next_attempt(&self) -> String {
        "restore".into()
    }
}

impl Model for Host {
    fn end_process(&mut self) {
        self.caller = Caller::Rescue;
    }

    fn reboot(&mut self) {
        let facts = &mut self.scene.facts;
        facts.volumes.iter_mut().for_each(|v| v.user = User::Nobody);
        (facts.primary, facts.phase) = (None, facts.has_manager.then_some(Phase::Stopped));
        self.has_loaded_section = facts.has_section;
        self.supervise();
    }

    fn assert_safe(&self) {
        if self.serves() {
            assert!(!self.runs_own_units, "two phone systems run");
            assert!(self.all_are(&[Files::Old]) || self.all_are(&[Files::Restored, Files::Newer]));
        }
    }

    fn assert_recovered(&self) {
        let facts = &self.scene.facts;
        match &facts.progress {
            Some(p) if p.state == State::Writing => assert_eq!(facts.stage, Stage::Restoring),
            _ => assert!(self.has_phones() || !self.had_phones),
        }
    }

    fn assert_complete(&self) {
        let facts = &self.scene.facts;
        let stage = if facts.has_section {
            Stage::Protected
        } else {
            Stage::Idle
        };
        assert_eq!((facts.stage, self.has_download), (stage, false));
        assert!(facts.volumes.iter().all(|v| v.user != User::Restore));
        if self.scene.abandons {
            assert!(self.all_are(&[Files::Old]));
            assert_eq!(self.has_phones(), self.had_phones);
        } else {
            assert!(self.all_are(&[Files::Restored, Files::Newer]) && facts.progress.is_none());
            assert_eq!(self.serves(), !self.scene.backup.service_volumes.is_empty());
        }
    }
}
