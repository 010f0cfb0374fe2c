//! Observes the service's [offer](repl_service::offer) on a thread, which only reports.
//!
//! On the active host, a [`survey`] looks at the [`ports`] and their [`certificates`], and asks the
//! servers. A standby sends the [`knocks`] for that survey, and keeps a [`copy`] of the record.

mod board;
mod certificates;
mod copy;
mod failure;
mod knocks;
mod survey;

use std::sync::{Arc, Mutex};
use std::thread::{Thread, park_timeout};
use std::time::{Duration, Instant};

use repl_base::system::mutex::lock;
use repl_base::system::step;
use repl_cluster::admin::{Code, Problem, Severity};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::ticks;
use repl_cluster::manager::admin::offer::{OfferReport, Standing, Task, Work};
use repl_cluster::manager::admin::service::{Phase, ServiceReport};
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::offer::{Record, findings};
use repl_service::say;

use crate::peers::Reports;
use board::{Board, Host, Link, Situation, notice, unix_time};
use copy::RecordCopy;
use failure::FailureMark;
use survey::Survey;

/// The longest pause between two turns. Most turns only read the clock.
const TICK: Duration = Duration::from_secs(2);
/// That pause while the phones may be waiting for a result.
const URGENT_TICK: Duration = Duration::from_millis(250);
/// A turn without a result is reported after this time.
const HUNG_TIME: Duration = Duration::from_secs(120);

/// The main loop's side. The thread ends when this is dropped.
pub(super) struct OfferWatch {
    board: Arc<Mutex<Board>>,
    worker: Thread,
}

impl OfferWatch {
    /// The calling thread is unparked when the report changes.
    pub(super) fn start(
        config: &Config,
        node: &Node,
        declared: &ServiceConfig,
    ) -> Result<Self, String> {
        let (board, copy) = (Arc::<Mutex<Board>>::default(), RecordCopy::load(node));
        let mark = FailureMark::load(node);
        // An update in place must not give a false `ok`.
        lock(&board).report.findings = faults(config, &copy.record, &node.name, &mark);
        lock(&board).report.standing = Some(copy.record.standing(&node.name, mark.is_set()));
        let (shared, main_loop) = (Arc::clone(&board), std::thread::current());
        let (config, node, declared) = (config.clone(), node.clone(), declared.clone());
        let work = move || {
            let link = Link {
                board: shared,
                main_loop,
            };
            let mut worker = Worker {
                config,
                node,
                declared,
                link,
                copy,
                mark,
                survey: None,
                had_failed: false,
                is_drilled: false,
            };
            while Arc::strong_count(&worker.link.board) > 1 {
                lock(&worker.link.board).turn_began = Some(Instant::now());
                worker.turn();
                let is_urgent = worker
                    .survey
                    .iter()
                    .any(|own| own.is_urgent && own.outcome().is_none());
                park_timeout(if is_urgent {
                    URGENT_TICK
                } else {
                    ticks::until_next(TICK)
                });
            }
        };
        let worker = step::spawn("offer", work)?.thread().clone();
        Ok(Self { board, worker })
    }

    /// Passes on the reports of the other hosts, and a command's task.
    pub(super) fn follow(&self, reports: &Reports, task: Option<Task>) {
        let peers = reports
            .iter()
            .map(|(name, peer)| (name.clone(), Host::of(&peer.report)));
        let (peers, mut board) = (peers.collect(), lock(&self.board));
        if board.situation.peers != peers || board.situation.task != task {
            (board.situation.peers, board.situation.task) = (peers, task);
            self.worker.unpark();
        }
    }

    /// Takes the service's state from this host's report, and returns the offer's part of it.
    pub(super) fn exchange(&self, report: &ServiceReport) -> OfferReport {
        let (own, mut board) = (Host::of(report), lock(&self.board));
        if own.serves != board.situation.own.serves {
            board.situation.interruptions += 1;
            board.report.outcome = None;
            board.report.lacks_phone_port = false;
            if board.report.standing == Some(Standing::FailsAgain) {
                board.report.standing = Some(Standing::LackedPhonePort);
            }
            self.worker.unpark();
        }
        board.situation.own = own;
        let mut offer = board.report.clone();
        let is_former = |found: &Problem| found.is(Code::LastChoice);
        let findings = &mut offer.findings;
        if report.phase != Phase::Running {
            findings.retain(|found| found.severity == Severity::Notice || is_former(found));
        } else if findings.iter().any(|own| own.is(Code::NotOffered)) {
            findings.retain(|found| !is_former(found));
        }
        if board.turn_began.is_some_and(|at| at.elapsed() > HUNG_TIME) {
            offer.findings.push(notice(
                "the comparison of the ports and trunks hangs; check the disks",
            ));
        }
        offer
    }
}

/// Returns the findings about the present run and about the last one. Each report shows only one of
/// the two kinds, so the verdict has no gap when a run ends.
fn faults(config: &Config, record: &Record, host: &str, mark: &FailureMark) -> Vec<Problem> {
    let mut found = findings::losses(config, record, host);
    found.extend(findings::last_choice(config, record, host, mark.is_set()));
    found
}

struct Worker {
    config: Config,
    node: Node,
    declared: ServiceConfig,
    link: Link,
    copy: RecordCopy,
    mark: FailureMark,
    survey: Option<Survey>,
    /// Whether this host was the last choice when the survey began.
    had_failed: bool,
    /// Whether a drill has started the present run.
    is_drilled: bool,
}

impl Worker {
    fn turn(&mut self) {
        let (seen, old) = (self.link.situation(), lock(&self.link.board).report.clone());
        self.knock(&seen, &old);
        self.survey.take_if(|_| !seen.own.runs);
        self.is_drilled &= seen.own.runs;
        self.copy
            .follow(&self.config, &self.node, &seen.peers, self.survey.is_some());
        let task = seen.task.filter(|task| Some(task.id) != old.done_task);
        if let Some(task) = task {
            self.carry_out(task.work, seen.own.runs);
        }
        if self.survey.is_none() {
            self.had_failed = self.standing() != Standing::Clear;
        }
        if seen.own.serves {
            let survey = self
                .survey
                .get_or_insert_with(|| Survey::new(&self.node, &self.copy.record));
            survey.is_urgent = self.had_failed || self.is_drilled;
            survey.turn(&self.link, &seen, &mut self.copy.record);
            if seen.own.is_sound && survey.outcome().is_some() {
                self.mark.set(false);
            }
        }
        self.copy.save(&self.node);
        let (record, survey) = (&self.copy.record, self.survey.as_ref());
        let mut found = faults(&self.config, record, &self.node.name, &self.mark);
        found.extend(survey.into_iter().flat_map(Survey::findings));
        found.extend(self.copy.fault(&self.node).map(notice));
        let faults = found
            .iter()
            .filter(|new| new.severity != Severity::Notice && !new.is(Code::LastChoice));
        for new in faults.filter(|new| !old.findings.contains(new)) {
            say(&format!("warning: {new}"));
        }
        self.link.post(|report, now| {
            let is_current = now.own.serves && now.interruptions == seen.interruptions;
            let current = survey.filter(|_| is_current);
            report.outcome = current.and_then(Survey::outcome);
            report.lacks_phone_port = current.is_some_and(|own| own.lacks_phone_port(record));
            report.standing = Some(match self.had_failed && report.lacks_phone_port {
                true => Standing::FailsAgain,
                false => self.standing(),
            });
            (report.version, report.drills) = (self.copy.saved_version(), record.drills);
            report.findings = found;
            report.done_task = task.map(|task| task.id).or(old.done_task);
        });
    }

    fn standing(&self) -> Standing {
        self.copy
            .record
            .standing(&self.node.name, self.mark.is_set())
    }

    /// Sends the packets that the active host has asked for, once.
    fn knock(&self, seen: &Situation, old: &OfferReport) {
        let wanted = seen
            .peers
            .values()
            .find_map(|peer| peer.offer.as_ref()?.wanted_knocks.clone());
        let sent = wanted.map(|mut round| match &old.sent_knocks {
            Some(sent) if sent.source_port == round.source_port => sent.clone(),
            _ => {
                // A peer cannot direct packets at another machine.
                round
                    .ports
                    .retain(|port| seen.own.is_attached(&self.declared, port.at.ip()));
                knocks::send(round)
            }
        });
        self.link.post(|report, _| report.sent_knocks = sent);
    }

    fn carry_out(&mut self, work: Work, runs: bool) {
        let (record, now) = (&mut self.copy.record, Some(unix_time().as_secs()));
        match work {
            Work::Record => self.survey.iter_mut().for_each(Survey::renew),
            Work::Accept => {
                self.mark.set(false);
                // The active host would overwrite a standby's change of the record.
                if runs {
                    record.accept(&self.node.name);
                }
            }
            Work::AcceptStandbys => {
                let names = self.config.nodes.iter().map(|node| &node.name);
                names
                    .filter(|name| **name != self.node.name)
                    .for_each(|name| record.accept(name));
            }
            Work::Hurry => self.is_drilled = true,
            Work::NotePassedVisit => self.mark.set(false),
            Work::NoteFailedVisit => self.mark.set(true),
            Work::NotePassedDrill => record.drills.passed_at = now,
            Work::NoteFailedDrill => record.drills.failed_at = now,
            Work::Unknown => {}
        }
    }
}
