//! Runs the work on the service's files outside its volumes.
//!
//! The [`carrier`] follows this host's changes, and the [`footprint_worker`] the footprint and the other
//! hosts. Each has a thread, which sleeps until the kernel reports a change. A run calls
//! [`Files::install`] and [`Files::hand_back`] around its units.

mod carrier;
mod footprint_worker;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};
use std::thread::Thread;
use std::time::{Duration, Instant};

use nix::sys::eventfd::{EfdFlags, EventFd};
use repl_base::system::mutex::lock;
use repl_base::system::step::{self, Cancel};
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::bounded;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::admin::files::{FilesReport, Stamp};
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::manager::node::service_run;
use repl_service::files::carry::{Pass, RunId};
use repl_service::files::class::Site;
use repl_service::files::edits::Outline;
use repl_service::files::footprint::opens::{Inbox, Opens};
use repl_service::files::store::Store;
use repl_service::files::summary::write_private;
use repl_service::processes::has_package_manager;
use repl_service::record::Record;
use repl_service::view::units::Watch;
use repl_service::{say, warn};

/// The longest that the carried files delay a start or a stop.
const PASS_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval of each thread while nothing changes. The kernel does not report every change.
const IDLE_PERIOD: Duration = Duration::from_secs(900);
const RETRY_PERIOD: Duration = Duration::from_secs(5);
/// A tool changes several files within this time, so they are read together.
const QUIET_TIME: Duration = Duration::from_millis(300);
const SETTLE_TIME_MAX: Duration = Duration::from_secs(2);
/// A turn without a result is reported after this time. A package manager gets as long.
const HUNG_TIME: Duration = Duration::from_secs(120);

const REPORT_FILE: &str = "service-files-report.json";

/// The latest results of both threads.
#[derive(Default)]
struct Board {
    /// The summary of each connected data host.
    stamps: BTreeMap<String, Stamp>,
    /// The one that runs the service.
    active: Option<String>,
    edits: Vec<Outline>,
    of_carrier: Vec<Problem>,
    of_surveyor: FilesReport,
    /// The two results, joined.
    report: FilesReport,
}

impl Board {
    /// Keeps the last findings until the first turns, so that an update in place gives no false `ok`.
    fn resume(node: &Node) -> Self {
        let saved = bounded::read(node.run_dir.join(REPORT_FILE)).unwrap_or_default();
        let report: FilesReport = serde_json::from_slice(&saved).unwrap_or_default();
        let mut of_surveyor = report.clone();
        Self {
            of_carrier: std::mem::take(&mut of_surveyor.findings),
            of_surveyor,
            report,
            ..Self::default()
        }
    }
}

struct Worker {
    bell: Arc<EventFd>,
    /// The start of the turn in progress.
    began: Mutex<Option<Instant>>,
}

impl Worker {
    fn new() -> Result<Self, String> {
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let bell =
            Arc::new(bell.map_err(|error| format!("cannot watch the service's files: {error}"))?);
        Ok(Self {
            bell,
            began: Mutex::default(),
        })
    }

    fn wake(&self) {
        let _ = self.bell.write(1);
    }

    fn hangs(&self) -> bool {
        lock(&self.began).is_some_and(|began| began.elapsed() > HUNG_TIME)
    }
}

/// The threads end after the last reference to this.
pub(super) struct Files {
    config: Config,
    node: Node,
    declared: ServiceConfig,
    main_loop: Thread,
    board: Mutex<Board>,
    inbox: Arc<Mutex<Inbox>>,
    carrier: Worker,
    footprint_worker: Worker,
}

impl Files {
    /// The calling thread is unparked when the report changes.
    pub(super) fn start(
        config: &Config,
        node: &Node,
        declared: &ServiceConfig,
    ) -> Result<Arc<Self>, String> {
        let files = Arc::new(Self {
            config: config.clone(),
            node: node.clone(),
            declared: declared.clone(),
            main_loop: std::thread::current(),
            board: Mutex::new(Board::resume(node)),
            inbox: Arc::default(),
            carrier: Worker::new()?,
            footprint_worker: Worker::new()?,
        });
        let (mut carrier, mut footprint_worker) = (
            carrier::Carrier::default(),
            footprint_worker::FootprintWorker::default(),
        );
        files.repeat(
            "carrier",
            |files| &files.carrier,
            move |files, watch| carrier.turn(files, watch),
        )?;
        files.repeat(
            "footprint",
            |files| &files.footprint_worker,
            move |files, watch| footprint_worker.turn(files, watch),
        )?;
        Ok(files)
    }

    /// Calls `turn` after each change that it has asked for, or else after the time that it returns.
    fn repeat(
        self: &Arc<Self>,
        name: &str,
        worker: fn(&Self) -> &Worker,
        mut turn: impl FnMut(&Self, &PathWatch) -> Duration + Send + 'static,
    ) -> Result<(), String> {
        let (wanted, bell) = (Arc::downgrade(self), Arc::clone(&worker(self).bell));
        let work = move || {
            while let Some(files) = wanted.upgrade() {
                let (watch, _) = (PathWatch::default(), bell.read());
                watch.add_file(&service_run::path(&files.node.run_dir));
                *lock(&worker(&files).began) = Some(Instant::now());
                let (spent, limit) = (processor_time(), turn(&files, &watch));
                *lock(&worker(&files).began) = None;
                drop(files);
                // Files that change all the time must not keep a processor busy.
                std::thread::sleep(RETRY_PERIOD.min(10 * processor_time().saturating_sub(spent)));
                watch.wait(limit, Some(bell.as_fd()));
                let woken = Instant::now();
                while watch.wait(QUIET_TIME, None) && woken.elapsed() < SETTLE_TIME_MAX {}
            }
        };
        step::spawn(name, work).map(drop)
    }

    fn site(&self) -> Site<'_> {
        Site {
            node: &self.node,
            service: &self.declared,
        }
    }

    /// Changes the board, and logs its new findings.
    fn post(&self, change: impl FnOnce(&mut Board)) {
        let mut board = lock(&self.board);
        change(&mut board);
        let mut new = board.of_surveyor.clone();
        new.findings.splice(..0, board.of_carrier.clone());
        let new = new.bounded();
        let old = std::mem::replace(&mut board.report, new.clone());
        drop(board);
        if old != new {
            self.main_loop.unpark();
            // Without the file, the next program only reports later.
            let _ = serde_json::to_vec(&new)
                .map(|bytes| write_private(&self.node.run_dir.join(REPORT_FILE), &bytes));
        }
        for finding in new
            .findings
            .iter()
            .filter(|finding| !old.findings.contains(finding))
        {
            say(&format!("warning: {finding}"));
        }
    }

    pub(super) fn report(&self) -> FilesReport {
        let mut report = lock(&self.board).report.clone();
        if self.carrier.hangs() || self.footprint_worker.hangs() {
            let text = format!(
                "reading the service's local files hangs on {}, so changes go unnoticed",
                self.node.name
            );
            let remedy = "repair the mount that hangs; dmesg may name it";
            report
                .findings
                .insert(0, Problem::warning(Code::NotCarried, text).fix(remedy));
            report = report.bounded();
        }
        report
    }

    pub(super) fn follow(&self, stamps: BTreeMap<String, Stamp>, active: Option<&String>) {
        let mut board = lock(&self.board);
        if board.active.as_ref() != active {
            board.active = active.cloned();
            self.carrier.wake();
            self.footprint_worker.wake();
        }
        if board.stamps != stamps {
            board.stamps = stamps;
            self.footprint_worker.wake();
        }
    }

    /// Observes the service's processes until the result is dropped.
    pub(super) fn observe(self: &Arc<Self>, listed: &[String]) -> (Watch, Option<Opens>) {
        let files = Arc::clone(self);
        let units = Watch::start(
            listed,
            |why| warn(&why),
            move |units| {
                lock(&files.inbox).members.set_units(units);
                files.footprint_worker.wake();
            },
        );
        (
            units,
            Opens::start(&self.declared, &self.inbox, &self.footprint_worker.bell),
        )
    }

    /// Installs the carried files before the units start. Nothing here can keep them from starting.
    pub(super) fn install(self: &Arc<Self>, record: &Record, cancel: Cancel<'_>) {
        let volumes = Volumes::of(record);
        self.pass_within_limit(cancel, move |pass| {
            pass.serve(&volumes.store()?, &volumes.run)
        });
    }

    /// Gives the volume the last changes after the units have stopped, and removes the jobs.
    pub(super) fn hand_back(self: &Arc<Self>, record: &Record, cancel: Cancel<'_>) {
        let volumes = Volumes::of(record);
        self.pass_within_limit(cancel, move |pass| {
            let served = volumes
                .store()
                .and_then(|store| pass.serve_running(&store, &volumes.run));
            if served.is_ok() {
                pass.close(&volumes.run);
            }
            pass.stand_by(false).and(served)
        });
    }

    fn pass_within_limit(
        self: &Arc<Self>,
        cancel: Cancel<'_>,
        work: impl FnOnce(&mut Pass) -> io::Result<()> + Send + 'static,
    ) {
        let files = Arc::clone(self);
        if !self.declared.carry.is_empty()
            && !cancel()
            && let Err(error) = step::call(PASS_TIMEOUT, cancel, move || files.pass(None, work))
        {
            say(&format!(
                "warning: the carried files may not be current: {error}"
            ));
        }
    }

    fn pass(
        &self,
        watch: Option<&PathWatch>,
        work: impl FnOnce(&mut Pass) -> io::Result<()>,
    ) -> io::Result<Vec<Problem>> {
        let mut pass = Pass::begin(&self.node, &self.declared.carry, watch)?;
        work(&mut pass)?;
        pass.end()
    }
}

fn processor_time() -> Duration {
    nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID
        .now()
        .map_or(Duration::ZERO, Duration::from)
}

/// The mounted volumes of one run.
struct Volumes {
    declared: ServiceConfig,
    run: RunId,
}

impl Volumes {
    fn of(record: &Record) -> Self {
        let run = RunId(format!(
            "{}-{}",
            record.epoch.unwrap_or(0),
            record.mounted_at.as_millis()
        ));
        Self {
            declared: record.declared.clone(),
            run,
        }
    }

    fn store(&self) -> io::Result<Store> {
        Store::on_volume(&self.declared.mounts)
    }
}

/// Files are half replaced while a package manager runs, so judging them waits for a while.
#[derive(Default)]
struct Upgrade(Option<Instant>);

impl Upgrade {
    const PERIOD: Duration = Duration::from_secs(1);

    fn is_awaited(&mut self) -> bool {
        self.0 = has_package_manager().then(|| self.0.unwrap_or_else(Instant::now));
        self.0.is_some_and(|since| since.elapsed() < HUNG_TIME)
    }
}

/// Whether the service's volumes are mounted on this host, and its carried files installed.
pub fn is_set_up(node: &Node) -> bool {
    matches!(Record::load(&node.run_dir), Ok(Some(record)) if record.is_ready)
}
