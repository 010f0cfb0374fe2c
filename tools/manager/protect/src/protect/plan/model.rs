//! A model of two data hosts. The command runs on the first, and a service writes after every step.

use repl_base::Failure;
use repl_base::procedure::Procedure;
use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_cluster::manager::config::service::VolumeMount;
use repl_testing::model::{self, Accident, Model, interrupt_everywhere};

use super::{Plan, Request};
use crate::protect::args::Keep;
use crate::protect::facts::{Facts, Milestone, Peer, Progress, Service, Supervisor, Survey};
use crate::protect::step::{Change, Step};

/// The copies of one directory, each as the number of writes that it has.
#[derive(Debug, Clone, Default)]
struct Directory {
    newest: u32,
    local: u32,
    draft: Option<u32>,
    on_volume: Option<u32>,
    /// The record's fingerprint of the copy.
    published: Option<u32>,
    is_uncopied: bool,
    is_pending: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Unit {
    is_enabled: bool,
    is_active: bool,
}

const ON: Unit = Unit {
    is_enabled: true,
    is_active: true,
};
const OFF: Unit = Unit {
    is_enabled: false,
    is_active: false,
};

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Other {
    #[default]
    Unprotected,
    /// It has a section, and its `auto-failover` is stopped.
    Declaring,
    /// It is protected and unreachable, and serves for a while whenever the first host is off.
    Silent,
    Serving,
}

#[derive(Debug, Clone, Default)]
struct Hosts {
    request: Request,
    progress: Progress,
    milestone: Milestone,
    directories: Vec<Directory>,
    has_section: bool,
    is_loaded: bool,
    is_primary: bool,
    /// Whether the command has mounted the volume.
    is_mounted: bool,
    /// The units, as far as they run without `auto-failover`.
    units: Unit,
    supervisor: Unit,
    was_standby: bool,
    has_recovery: bool,
    other: Other,
}

impl Hosts {
    fn is_volume_complete(&self) -> bool {
        self.directories.iter().all(|dir| dir.on_volume.is_some())
    }

    fn serves_under_lease(&self) -> bool {
        self.supervisor.is_active
            && self.other != Other::Serving
            && self
                .directories
                .iter()
                .all(|dir| dir.on_volume.is_some() || dir.is_uncopied)
    }

    fn write(&mut self, uses_volume: bool) {
        for dir in &mut self.directories {
            let copy = dir
                .on_volume
                .as_mut()
                .filter(|_| uses_volume)
                .unwrap_or(&mut dir.local);
            assert_eq!(*copy, dir.newest, "the service runs on old data");
            dir.newest += 1;
            *copy = dir.newest;
        }
    }

    fn serve(&mut self) {
        if self.serves_under_lease() || self.other == Other::Serving {
            self.is_primary = self.serves_under_lease();
            self.write(true);
        } else if self.units.is_active {
            self.write(false);
        }
    }

    fn on_volume(&mut self, change: impl FnMut(&mut Directory)) {
        assert!(self.is_mounted);
        self.directories.iter_mut().for_each(change);
    }

    fn start_supervisor(&mut self, enables: bool) {
        assert!(self.has_section && !self.is_mounted);
        self.supervisor.is_active = true;
        self.supervisor.is_enabled |= enables;
    }

    fn end(&mut self, progress: Progress) {
        self.progress = progress;
        for dir in &mut self.directories {
            (dir.published, dir.is_uncopied) = (None, false);
        }
    }

    fn note_milestone(&mut self, change: &Change) {
        let reached = match change {
            Change::Begin { .. } | Change::Forget => return self.milestone = Milestone::None,
            Change::StopUnits => Milestone::Stopped,
            Change::RestoreUnits { .. } | Change::StartLocally => Milestone::Back,
            _ => return,
        };
        let before = std::mem::replace(&mut self.milestone, reached);
        assert_ne!(before, reached, "{change:?} is repeated");
    }

    fn facts(&self) -> Facts {
        let is_serving = self.other == Other::Serving;
        let peer = Peer {
            is_primary: is_serving,
            service: if is_serving {
                Service::Running
            } else {
                Service::Unsupervised
            },
            has_section: self.other != Other::Unprotected,
            ..Peer::default()
        };
        let mount = VolumeMount {
            volume: "data".into(),
            point: "/srv".into(),
            directories: Vec::new(),
        };
        Facts {
            progress: self.progress,
            milestone: self.milestone,
            has_published: self.directories.iter().any(|dir| dir.published.is_some()),
            has_section: self.has_section,
            is_primary: self.is_primary,
            has_quorum: true,
            supervisor: Supervisor {
                unit: "failover".into(),
                is_enabled: self.supervisor.is_enabled,
                is_in_use: self.supervisor != OFF,
                service: match self.supervisor.is_active {
                    true if self.serves_under_lease() => Service::Running,
                    true => Service::Down,
                    false => Service::Unsupervised,
                },
                serves_all: self.serves_under_lease() && self.is_volume_complete(),
                recovers_calls: self.has_recovery,
            },
            peers: Vec::from_iter((self.other != Other::Silent).then_some(peer)),
            silent: Vec::from_iter((self.other == Other::Silent).then(String::new)),
            survey: Survey {
                mounts: vec![mount],
                units: vec!["pbx".into()],
                ..Survey::default()
            },
            ..Facts::default()
        }
    }
}

impl Procedure for Hosts {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan, Failure> {
        super::plan(&self.facts(), &self.request)
    }

    fn way_back(&mut self) -> Result<Plan, Failure> {
        Ok(super::way_back(&self.facts(), "again"))
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        self.note_milestone(&step.change);
        match step.change {
            Change::Begin { progress, .. } | Change::Record(progress) => self.progress = progress,
            Change::Finish => self.end(Progress {
                stage: Stage::Protected,
                ..self.progress
            }),
            Change::Forget => self.end(Progress::default()),
            Change::StopSupervisor => (self.supervisor.is_active, self.is_primary) = (false, false),
            Change::DisableSupervisor => (self.supervisor, self.is_primary) = (OFF, false),
            Change::EnableSupervisor => self.supervisor.is_enabled = true,
            Change::ResumeSupervisor { enables, releases } => {
                self.is_mounted &= !releases;
                self.start_supervisor(enables);
            }
            Change::StartService | Change::StartStandby => {
                assert!(self.is_loaded && self.is_volume_complete());
                self.start_supervisor(true);
            }
            Change::DisableUnits(_) => self.units.is_enabled = false,
            Change::RetireUnits(_) | Change::StopUnits => self.units = OFF,
            Change::RestoreUnits { removes_section } => {
                self.has_section &= !removes_section;
                self.units = ON;
            }
            Change::StartLocally => {
                assert!(!self.has_section, "the gate refuses the start");
                self.units = ON;
            }
            Change::Promote => self.is_primary = true,
            Change::Demote => self.is_primary = false,
            Change::Prepare(_) | Change::MountAll => {
                assert!(self.is_primary && !self.supervisor.is_active);
                self.is_mounted = true;
            }
            Change::Unmount => self.is_mounted = false,
            Change::WithdrawUnused => self.on_volume(|dir| {
                dir.on_volume.take_if(|copy| dir.published == Some(*copy));
            }),
            Change::WithdrawAll => self.on_volume(|dir| dir.on_volume = None),
            Change::ChooseDirectories(keep) => self.on_volume(|dir| {
                dir.is_pending = dir.on_volume.is_none();
                assert!(dir.is_pending || keep == Some(Keep::Volume));
            }),
            Change::CopyLive | Change::CopyLast { .. } => {
                self.on_volume(|dir| dir.draft = Some(dir.local))
            }
            Change::Publish => self.on_volume(|dir| {
                if dir.is_pending {
                    (dir.on_volume, dir.published) = (dir.draft, dir.draft);
                }
            }),
            Change::CopyBack => {
                self.on_volume(|dir| {
                    if dir.on_volume != dir.published {
                        dir.local = dir.on_volume.unwrap_or(dir.local);
                    }
                });
                self.progress.stage = Stage::Returned;
            }
            Change::WriteConfig | Change::WriteSectionOnly => self.has_section = true,
            Change::RemoveSection => self.has_section = false,
            Change::ReloadRepld { .. } => self.is_loaded = self.has_section,
            Change::RestartFreeswitch => self.has_recovery = true,
            Change::AwaitIdle
            | Change::AwaitNotice(_)
            | Change::AwaitComparison
            | Change::AwaitRecoveryHooks
            | Change::ReloadSupervisor
            | Change::RecordProjects(_)
            | Change::NameLeftBehind
            | Change::RemoveDropIns
            | Change::HangUp => {}
        }
        self.serve();
        Ok(())
    }

    fn next_attempt(&self) -> String {
        "again".into()
    }
}

impl Model for Hosts {
    fn end_process(&mut self) {
        self.directories
            .iter_mut()
            .for_each(|dir| dir.is_pending = false);
    }

    fn reboot(&mut self) {
        if self.other == Other::Silent && self.is_volume_complete() {
            self.write(true);
        }
        (self.is_mounted, self.is_primary, self.is_loaded) = (false, false, self.has_section);
        self.units.is_active = self.units.is_enabled;
        self.supervisor.is_active = self.supervisor.is_enabled;
        self.serve();
    }

    fn assert_safe(&self) {
        let can_take_over = self.other != Other::Unprotected || self.supervisor != OFF;
        assert!(
            self.units == OFF || !(can_take_over && self.is_volume_complete()),
            "two phone systems can run: {self:?}"
        );
        for dir in &self.directories {
            assert!(
                dir.local == dir.newest || dir.on_volume == Some(dir.newest),
                "a write is lost: {self:?}"
            );
        }
    }

    fn assert_recovered(&self) {
        let is_well = match self.other {
            Other::Serving => self.supervisor == ON || !(self.was_standby && self.has_section),
            _ => self.units == ON || self.serves_under_lease() && self.supervisor == ON,
        };
        assert!(is_well && !self.is_mounted, "{self:?}");
    }

    fn assert_complete(&self) {
        let found = (
            self.progress.stage,
            self.supervisor,
            self.units,
            self.is_volume_complete(),
        );
        let wanted = match (self.request.reverts, self.other) {
            (false, _) => (Stage::Protected, ON, OFF, true),
            (true, Other::Serving) => (Stage::Idle, OFF, OFF, true),
            (true, _) => (Stage::Idle, OFF, ON, false),
        };
        assert_eq!(found, wanted);
        assert_eq!(
            [self.has_section, self.is_loaded],
            [!self.request.reverts; 2]
        );
        assert_eq!(self.has_recovery, self.request.recovers_calls);
        assert!(!self.is_mounted);
    }
}

fn unprotected() -> Hosts {
    Hosts {
        directories: vec![Directory::default()],
        units: ON,
        ..Hosts::default()
    }
}

fn protected(other: Other) -> Hosts {
    let mut hosts = unprotected();
    model::complete(&mut hosts);
    (hosts.other, hosts.was_standby) = (other, other == Other::Serving);
    hosts.serve();
    hosts
}

fn reverting(mut hosts: Hosts) -> Hosts {
    hosts.request.reverts = true;
    hosts
}

#[test]
fn a_first_protect_survives_every_interruption() {
    interrupt_everywhere(&unprotected());
    interrupt_everywhere(&Hosts {
        has_section: true,
        ..unprotected()
    });
}

#[test]
fn a_host_with_the_same_written_section_never_gets_a_copy_beside_the_local_units() {
    let start = Hosts {
        has_section: true,
        other: Other::Declaring,
        ..unprotected()
    };
    for mut hosts in (0..).map_while(|at| model::interrupted(&start, Accident::Failure, at)) {
        hosts.assert_recovered();
        // The way back may have moved the section to the file `.old-service`.
        hosts.has_section = true;
        model::complete(&mut hosts);
    }
}

#[test]
fn a_new_directory_survives_every_interruption() {
    let mut hosts = protected(Other::Declaring);
    hosts.directories.push(Directory {
        is_uncopied: true,
        ..Directory::default()
    });
    interrupt_everywhere(&hosts);
}

#[test]
fn a_join_survives_every_interruption() {
    let standby = protected(Other::Serving);
    interrupt_everywhere(&standby);
    interrupt_everywhere(&Hosts {
        directories: standby.directories,
        other: Other::Serving,
        ..Hosts::default()
    });
}

#[test]
fn turning_call_recovery_on_survives_every_interruption() {
    let mut hosts = protected(Other::Declaring);
    hosts.request.recovers_calls = true;
    interrupt_everywhere(&hosts);
}

#[test]
fn a_revert_survives_every_interruption() {
    for other in [Other::Unprotected, Other::Silent, Other::Serving] {
        interrupt_everywhere(&reverting(protected(other)));
    }
}

#[test]
fn both_commands_continue_a_killed_protect_and_can_be_interrupted_again() {
    for killed in (1..).map_while(|at| model::interrupted(&unprotected(), Accident::Kill, at)) {
        interrupt_everywhere(&killed);
        interrupt_everywhere(&reverting(killed));
    }
}
