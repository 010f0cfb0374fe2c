//! A model of the hosts, on which the real executor runs the real plans.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;

use repl_base::Failure;
use repl_base::procedure::{Consent, Plan, Procedure};
use repl_cluster::admin::adjusted::{Line, Meaning};
use repl_cluster::config::Config;
use repl_cluster::config::history::History;
use repl_service::files::lists::List;
use repl_testing::model::Model;

use crate::outdated::{NEW_DATA, has_new_data};
use crate::rollout::facts::{Answer, Facts, Host, Primary, Task};
use crate::rollout::remote_file::{Keep, RemoteFile};
use crate::rollout::step::{Action, Step};
use crate::rollout::{ClassChange, Request, plan};

pub(super) const FILE: &str = "/etc/replicator/pbx.toml";

// The runs of one test meet the same few states hundreds of times, and parsing dominates their time.
thread_local! {
    static CONFIGS: RefCell<BTreeMap<String, Rc<Config>>> = RefCell::default();
    static PLANS: RefCell<BTreeMap<State, Plan<Step>>> = RefCell::default();
}

/// The input of a plan: the machines, the active one, and the request.
type State = (String, Option<usize>, String);

fn parse(text: &str) -> Rc<Config> {
    let parse = || Rc::new(Config::parse(FILE.as_ref(), text).unwrap());
    CONFIGS.with_borrow_mut(|known| known.entry(text.into()).or_insert_with(parse).clone())
}

pub(super) fn request(text: &str) -> Request {
    Request::new(FILE.as_ref(), text.into(), Consent::Ask, "again".into()).unwrap()
}

/// Returns the request of a `files` verb on a host with this config.
pub(super) fn class_request(text: &str, list: List, path: &str) -> Request {
    let is_new = list == List::Carry && !text.contains(path);
    let change = ClassChange {
        list,
        paths: vec![path.into()],
        seeds: is_new.then_some((path.into(), "")).into_iter().collect(),
    };
    let mut request = request(&change.applied(FILE.as_ref(), text).unwrap());
    request.only = Some(change);
    request
}

#[derive(Debug, Clone, Default)]
pub(super) struct Machine {
    pub name: String,
    pub files: BTreeMap<PathBuf, String>,
    /// The contents of the files `*.replaced`.
    pub kept: Vec<String>,
    /// A line of the host's own config, which must never be lost.
    pub own_edit: Option<&'static str>,
    /// The configs of the programs that run.
    pub repld: Option<String>,
    pub supervisor: Option<String>,
    pub is_protected: bool,
    pub is_member: bool,
    pub has_rescue: bool,
    pub task: Option<Task>,
}

impl Machine {
    pub(super) fn text(&self) -> Option<String> {
        self.files.get(&PathBuf::from(FILE)).cloned()
    }

    pub(super) fn write(&mut self, text: &str) {
        self.files.insert(FILE.into(), text.into());
    }

    fn release(&mut self) {
        self.has_rescue = false;
        self.supervisor = self.supervisor.take().or(self.text());
    }
}

#[derive(Clone)]
pub(super) struct Cluster {
    /// The command runs on the first one.
    pub machines: Vec<Machine>,
    pub active: Option<usize>,
    pub request: Request,
    /// The config whose directories the volume has.
    volume: Rc<Config>,
    /// The host that was active when the copy was first recorded. Only it has the files.
    source: Option<usize>,
    seeded: BTreeSet<PathBuf>,
}

impl Cluster {
    /// Returns hosts that run with `old`, and a bare one for each further node of the request.
    pub(super) fn new(old: &str, request: Request) -> Self {
        let volume = parse(old);
        let machines = request.config.nodes.iter().map(|node| {
            let text = volume.node(&node.name).is_ok().then(|| old.to_owned());
            Machine {
                name: node.name.clone(),
                files: text
                    .iter()
                    .map(|text| (FILE.into(), text.clone()))
                    .collect(),
                is_protected: text.is_some(),
                is_member: text.is_some(),
                repld: text.clone(),
                supervisor: text,
                ..Machine::default()
            }
        });
        Self {
            machines: machines.collect(),
            active: Some(0),
            seeded: volume
                .service
                .iter()
                .flat_map(|service| service.carry.clone())
                .collect(),
            request,
            volume,
            source: None,
        }
    }

    pub(super) fn facts(&self) -> Facts {
        let with_change = |text: &String| {
            self.request
                .only
                .as_ref()?
                .applied(FILE.as_ref(), text)
                .ok()
        };
        let host = |machine: &Machine| {
            let read = |path: PathBuf| RemoteFile {
                bytes: machine.files.get(&path).cloned().map(Vec::from),
                path,
                obstacle: None,
            };
            let is_old = |text: &&String| has_new_data(&parse(text), &self.request.config);
            let preview = machine
                .supervisor
                .as_ref()
                .filter(is_old)
                .map(|_| Line::new(NEW_DATA).means(Meaning::NewData));
            Host {
                name: machine.name.clone(),
                file: read(FILE.into()),
                file_with_change: machine.text().as_ref().and_then(with_change),
                history_file: read(History::path(FILE.as_ref())),
                task: machine.task,
                answer: machine.repld.as_ref().map_or(Answer::RepldIsStopped, |_| {
                    Answer::Preview(Vec::from_iter(preview))
                }),
                host_name: machine.name.clone(),
                has_node: machine.repld.is_some(),
                is_supervised: machine.supervisor.is_some(),
                ..Host::default()
            }
        };
        let loaded = self.machines[0].repld.clone().unwrap();
        let members = self.machines.iter().filter(|machine| machine.is_member);
        Facts {
            loaded_with_change: with_change(&loaded),
            loaded,
            hosts: self.machines.iter().map(host).collect(),
            primary: self.active.map(|at| Primary {
                name: self.machines[at].name.clone(),
                volumes: vec!["data".into()],
                members: members.map(|machine| machine.name.clone()).collect(),
            }),
            ..Facts::default()
        }
    }

    fn can_serve(&self, at: usize) -> bool {
        let text = self.machines[at].supervisor.as_ref();
        text.is_some_and(|text| !has_new_data(&self.volume, &parse(text)))
    }

    /// Lets another host take over if the active one cannot go on. The command's host is the slowest.
    fn elect(&mut self) {
        let mut candidates = self
            .active
            .into_iter()
            .chain((0..self.machines.len()).rev());
        self.active = candidates.find(|at| self.can_serve(*at));
    }

    fn protect(&mut self, at: usize) {
        let config = parse(&self.machines[at].text().unwrap());
        if has_new_data(&self.volume, &config) {
            assert_eq!(self.source, Some(at), "the copy lacks the service's files");
            self.machines[at].supervisor = None;
            assert!(self.machines.iter().all(|other| other.supervisor.is_none()));
            self.volume = config;
        }
        let machine = &mut self.machines[at];
        assert!(machine.is_member && (machine.has_rescue || machine.task != Some(Task::Join)));
        (machine.repld, machine.supervisor) = (machine.text(), machine.text());
        (machine.task, machine.is_protected) = (None, true);
    }
}

impl Procedure for Cluster {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan<Step>, Failure> {
        let state = (
            format!("{:?}", self.machines),
            self.active,
            format!("{:?}", self.request),
        );
        let plan = || plan::plan(&self.facts(), &self.request).unwrap();
        Ok(PLANS.with_borrow_mut(|known| known.entry(state).or_insert_with(plan).clone()))
    }

    fn way_back(&mut self) -> Result<Plan<Step>, Failure> {
        let tasks = self
            .machines
            .iter()
            .filter_map(|machine| Some((machine.name.clone(), machine.task?)));
        Ok(plan::way_back(&Vec::from_iter(tasks), "again"))
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        let at = self
            .machines
            .iter()
            .position(|machine| machine.name == step.host)
            .unwrap();
        let machine = &mut self.machines[at];
        match &step.action {
            Action::Seed(paths) => self.seeded.extend(paths.clone()),
            Action::Record(task) => {
                machine.task = *task;
                self.source = self
                    .source
                    .or(self.active.filter(|_| *task == Some(Task::Copy)));
            }
            Action::ArmRescue => machine.has_rescue = true,
            Action::StopSupervisor => machine.supervisor = None,
            Action::Release => machine.release(),
            Action::Write {
                old, bytes, keep, ..
            } => {
                let before = machine
                    .files
                    .insert(old.path.clone(), String::from_utf8(bytes.clone()).unwrap());
                assert_eq!(before, old.text());
                machine
                    .kept
                    .extend(before.filter(|_| *keep == Keep::Always));
            }
            Action::CheckCopy { .. } | Action::EnableBackup => {}
            Action::Protect => self.protect(at),
            Action::Adjust { .. } => {
                let file = machine.text().unwrap();
                if let Some(runs) = &mut machine.supervisor
                    && !has_new_data(&parse(runs), &parse(&file))
                {
                    runs.clone_from(&file);
                }
                assert!(machine.repld.replace(file).is_some());
            }
            Action::CreateNode => machine.repld = machine.text(),
            Action::Admit(name) => {
                assert!(
                    self.active == Some(at)
                        && parse(machine.repld.as_ref().unwrap()).node(name).is_ok()
                );
                let new = self
                    .machines
                    .iter_mut()
                    .find(|new| new.name == *name)
                    .unwrap();
                assert!(new.repld.is_some() && !new.is_member);
                new.is_member = true;
            }
        }
        self.elect();
        Ok(())
    }

    fn next_attempt(&self) -> String {
        "again".into()
    }
}

impl Model for Cluster {
    /// The rescues of this command run on the standbys.
    fn end_process(&mut self) {
        self.machines
            .iter_mut()
            .filter(|machine| machine.has_rescue)
            .for_each(Machine::release);
        self.elect();
    }

    fn reboot(&mut self) {
        let me = &mut self.machines[0];
        (me.repld, me.supervisor) = (me.text(), me.text());
        // The edit is now part of the running config, which the request is meant to replace.
        me.own_edit = None;
        self.active = self.active.filter(|at| *at != 0);
        self.elect();
    }

    fn assert_safe(&self) {
        for machine in &self.machines {
            assert!(!machine.is_protected || machine.supervisor.is_some() || machine.has_rescue);
            let Some(text) = machine.text() else { continue };
            let has = |line| {
                machine
                    .kept
                    .iter()
                    .chain([&text])
                    .any(|text| text.contains(line))
            };
            assert!(machine.own_edit.is_none_or(has), "an edit is lost");
            assert!(
                parse(&text)
                    .service
                    .as_ref()
                    .unwrap()
                    .carry
                    .iter()
                    .all(|path| self.seeded.contains(path))
            );
        }
    }

    fn assert_recovered(&self) {
        assert!(self.active.is_some(), "no host can run the service");
        assert!(
            self.machines
                .iter()
                .all(|machine| machine.supervisor.is_some() == machine.is_protected)
        );
    }

    fn assert_complete(&self) {
        let wanted = Some(self.request.text.clone());
        for (at, machine) in self.machines.iter().enumerate() {
            assert_eq!(
                [&machine.text(), &machine.repld, &machine.supervisor],
                [&wanted; 3]
            );
            assert!(self.can_serve(at) && machine.is_member && machine.task.is_none());
            assert_eq!(machine.files, self.machines[0].files);
        }
    }
}
