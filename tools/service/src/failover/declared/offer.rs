//! Observes the service's [offer](crate::offer) on a thread, which only reports.
//!
//! On the active host, a [`survey`] looks at the [`ports`] and their [`certificates`], and asks the
//! servers. A standby sends the [`knocks`] for that survey, and keeps a [`copy`] of the record.

mod board;
mod certificates;
mod copy;
mod knocks;
mod ports;
mod survey;

use std::sync::{Arc, Mutex};
use std::thread::{Thread, park_timeout};
use std::time::{Duration, Instant};

use nbd_server::admin::Severity;
use nbd_server::admin::service::{Phase, ServiceReport};
use nbd_server::config::{Config, Node};
use nbd_server::internal::admin::offer::{OfferReport, Task, Work};
use nbd_server::internal::config::Declared;
use repl_base::system::mutex::lock;
use repl_base::system::step;

use crate::failover::peers::Reports;
use crate::failover::say;
use crate::offer::findings;
use board::{Board, Host, Link, Situation, notice, unix_time};
use copy::RecordCopy;
use survey::Survey;

/// The longest pause between two turns. Most turns only read the clock.
const TICK: Duration = Duration::from_secs(2);
/// A turn without a result is reported after this time.
const HUNG_TIME: Duration = Duration::from_secs(120);

/// The main loop's side. The thread ends when this is dropped.
pub(super) struct OfferWatch {
    board: Arc<Mutex<Board>>,
    worker: Thread,
}

impl OfferWatch {
    /// The calling thread is unparked when the report changes.
    pub(super) fn start(config: &Config, node: &Node, declared: &Declared) -> Result<Self, String> {
        let (board, copy) = (Arc::<Mutex<Board>>::default(), RecordCopy::load(node));
        // An update in place must not give a false `ok`.
        lock(&board).report.findings = findings::losses(config, &copy.record, &node.name);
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
                survey: None,
            };
            while Arc::strong_count(&worker.link.board) > 1 {
                lock(&worker.link.board).turn_began = Some(Instant::now());
                worker.turn();
                park_timeout(TICK);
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
            self.worker.unpark();
        }
        board.situation.own = own;
        let mut offer = board.report.clone();
        if report.phase != Phase::Running {
            offer
                .findings
                .retain(|found| found.severity == Severity::Notice);
        }
        if board.turn_began.is_some_and(|at| at.elapsed() > HUNG_TIME) {
            offer.findings.push(notice(
                "the comparison of the ports and trunks hangs; check the disks",
            ));
        }
        offer
    }
}

struct Worker {
    config: Config,
    node: Node,
    declared: Declared,
    link: Link,
    copy: RecordCopy,
    survey: Option<Survey>,
}

impl Worker {
    fn turn(&mut self) {
        let (seen, old) = (self.link.situation(), lock(&self.link.board).report.clone());
        self.knock(&seen, &old);
        self.survey.take_if(|_| !seen.own.runs);
        self.copy
            .follow(&self.config, &self.node, &seen.peers, self.survey.is_some());
        let task = seen.task.filter(|task| Some(task.id) != old.done_task);
        if let Some(task) = task {
            self.carry_out(task.work);
        }
        if seen.own.serves {
            let survey = self
                .survey
                .get_or_insert_with(|| Survey::new(&self.node, &self.copy.record));
            survey.turn(&self.link, &seen, &mut self.copy.record);
        }
        self.copy.save(&self.node);
        let (record, survey) = (&self.copy.record, self.survey.as_ref());
        let mut found = findings::losses(&self.config, record, &self.node.name);
        found.extend(survey.into_iter().flat_map(Survey::findings));
        found.extend(findings::former_losses(record, &self.node.name).filter(|_| !seen.own.runs));
        found.extend(self.copy.fault(&self.node).map(notice));
        let faults = found.iter().filter(|new| new.severity != Severity::Notice);
        for new in faults.filter(|new| !old.findings.contains(new)) {
            say(&format!("warning: {new}"));
        }
        self.link.post(|report, now| {
            let is_current = now.own.serves && now.interruptions == seen.interruptions;
            report.outcome = survey.filter(|_| is_current).and_then(Survey::outcome);
            (report.version, report.drills) = (self.copy.saved_version(), record.drills);
            report.findings = found;
            report.done_task = task.map(|task| task.id).or(old.done_task);
        });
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

    fn carry_out(&mut self, work: Work) {
        let (record, now) = (&mut self.copy.record, Some(unix_time().as_secs()));
        match work {
            Work::Record => self.survey.iter_mut().for_each(Survey::renew),
            Work::Accept => record.accept(&self.node.name),
            Work::NotePassedDrill => record.drills.passed_at = now,
            Work::NoteFailedDrill => record.drills.failed_at = now,
            Work::Unknown => {}
        }
    }
}
