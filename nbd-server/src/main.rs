//! `repld`, the daemon. This file only connects the library's modules.
//!
//! The data thread owns the ring, the disks and the core. The main thread becomes the control
//! thread. Every startup step that can fail runs before readiness is announced.

mod backing_files;

use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, OnceLock};

use clap::Parser;
use data_path::channel;
use data_path::reactor::file::{BlockingReader, DirectFile};
use data_path::reactor::pool::Pool;
use data_path::reactor::record::Recorder;
use data_path::reactor::{self, Ground, flusher, launch, priority};
use nbd_server::control;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigSet, Signal};
use repl_cluster::admin::next_steps;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host;
use repl_cluster::host::journal::{self, ByLevel, Priority};
use repl_cluster::host::lock::{self, DataDirLock};
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::node::software::helper;
use repl_cluster::node::args::{Args, command, usage_line};
use repl_cluster::node::listen::Listeners;
use repl_cluster::node::sandbox::inside::likely_cause;
use repl_cluster::node::{mounts, running, stores};
use repl_cluster::restart::{self, Handover, Process};
use repl_cluster::startup::{self, FILES_MIN};
use repl_cluster::tls::identity::Identity;
use replicator::meta::superblock::META_BYTES;
use replicator::recover::{RecoverError, Recovered, recover_witness};
use replicator::store::recognition::Strange;
use replicator::store::sums::Found;
use replicator::{Replica, ReplicaConfig};
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// The message and exit code with which the daemon ends after an error.
struct Failure {
    code: u8,
    text: String,
}

impl Failure {
    fn usage(error: impl ToString) -> Self {
        Self {
            code: 2,
            text: error.to_string(),
        }
    }

    fn failed(error: impl ToString) -> Self {
        Self {
            code: 1,
            text: error.to_string(),
        }
    }
}

fn main() -> ExitCode {
    repl_cluster::node::version::set_commit(commit::hash!());
    if helper::run_if_asked() {
        return ExitCode::SUCCESS;
    }
    helper::use_helper();
    // This must precede the first thread, so that all threads inherit the flag. It needs a
    // capability; a failure is logged below.
    let io_flusher = flusher::become_io_flusher();
    // SIGHUP requests a config reload, but its default action would kill a node that is still
    // starting. Blocking it keeps it pending until the control thread handles it.
    let hangup = SigSet::from(Signal::SIGHUP).thread_block();
    let mut words: Vec<_> = std::env::args_os().collect();
    let is_standby = words.get(1).is_some_and(|w| w == restart::STANDBY_FLAG);
    if is_standby {
        words.remove(1);
    }
    let args = match Args::try_parse_from(&words) {
        Ok(args) => args,
        Err(error) if error.use_stderr() => {
            log_last(&usage_line(&command(), &words, &error));
            return ExitCode::from(2);
        }
        Err(help) => {
            repl_cluster::node::version::print_help(&help);
            return ExitCode::SUCCESS;
        }
    };
    if is_standby {
        return exit_code(stand_by(&args));
    }
    if priority::is_unit() {
        priority::enable();
    }
    lock_code();
    // A blocked stderr must not stall the data path, so this writer drops lines instead.
    let (writer, guard) = tracing_appender::non_blocking(std::io::stderr());
    let log = Arc::new(Mutex::new(Some(guard)));
    let wanted = std::env::var("REPLD_LOG").unwrap_or_default();
    let wanted = if wanted.is_empty() { "info" } else { &wanted };
    let info = || Targets::new().with_default(LevelFilter::INFO);
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(ByLevel(writer))
        .with_ansi(false)
        .with_target(false);
    tracing_subscriber::registry()
        .with(lines)
        .with(wanted.parse().unwrap_or_else(|_| info()))
        .init();
    // A panic aborts the process. The other threads must not serve with a broken invariant, and the
    // peers can take over.
    let default_hook = std::panic::take_hook();
    let log_of_hook = Arc::clone(&log);
    std::panic::set_hook(Box::new(move |info| {
        close_log(&log_of_hook);
        default_hook(info);
        log_last(&format!("internal error: {info}"));
        std::process::abort();
    }));
    if let Err(error) = io_flusher {
        tracing::info!("not marked as an I/O flusher (needs CAP_SYS_RESOURCE): {error}");
    }
    let result = hangup.map_err(Failure::failed).and_then(|()| run(&args));
    close_log(&log);
    exit_code(result.map_err(|failure| with_sandbox(failure, &args)))
}

/// Puts the unit's sandbox before the error, if it denies a path that the node needs.
fn with_sandbox(mut failure: Failure, args: &Args) -> Failure {
    let name = node_name(args).unwrap_or_default();
    if let Some(cause) = likely_cause(&args.config, &name) {
        failure.text = format!("{cause}. The error was: {}", failure.text);
    }
    failure
}

fn exit_code(result: Result<(), Failure>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            log_last(&failure.text);
            ExitCode::from(failure.code)
        }
    }
}

/// Flushes and closes the log, so that the reason for the exit is the last line on stderr. Waits at
/// most one second.
fn close_log(log: &Mutex<Option<WorkerGuard>>) {
    // If the lock is held, another thread is already closing the log.
    let guard = log.try_lock().ok().and_then(|mut guard| guard.take());
    drop(guard);
}

/// Writes the reason for the exit as one line. Bypasses the log, which may drop lines.
fn log_last(text: &str) {
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    journal::write(Priority::Error, &format!("repld: {line}\n"));
}

/// Returns the bytes of the config file, the config, and the name of this node.
fn load(args: &Args) -> Result<(Vec<u8>, Config, String), Failure> {
    let config_bytes = Config::read(&args.config).map_err(Failure::usage)?;
    let config = Config::from_bytes(&args.config, &config_bytes).map_err(Failure::usage)?;
    let name = node_name(args).map_err(Failure::usage)?;
    Ok((config_bytes, config, name))
}

fn node_name(args: &Args) -> nix::Result<String> {
    args.node.clone().map_or_else(host::name, Ok)
}

/// Tests this program and holds its memory, for the `repld` that is about to execute it.
fn stand_by(args: &Args) -> Result<(), Failure> {
    let (_, config, name) = load(args)?;
    let (_, node) = config.local_node(&name).map_err(Failure::usage)?;
    raise_limits()?;
    restart::stand_by(&config, node).map_err(Failure::failed)
}

fn run(args: &Args) -> Result<(), Failure> {
    let (mut process, mut lock) = Process::begin().map_err(Failure::failed)?;
    while let (Some(handover), Some(lock)) = (run_node(args, process, &mut lock)?, &lock) {
        // This returns only if the new program cannot be executed.
        process = handover.execute(lock);
    }
    Ok(())
}

/// Runs the node until it stops. Returns the handover if it has stopped for a restart in place.
/// Takes the lock on `data_dir`, unless the process holds it from before a restart.
fn run_node(
    args: &Args,
    process: Process,
    lock: &mut Option<DataDirLock>,
) -> Result<Option<Handover>, Failure> {
    let (config_bytes, config, name) = load(args)?;
    let (me, node) = config.local_node(&name).map_err(Failure::usage)?;
    let identity = Identity::load(&config, node).map_err(Failure::usage)?;
    let meta = node.meta_path();
    let unmounted = mounts::unmounted(&config, node);
    let created = meta.try_exists().map_err(|error| {
        let path = meta.display();
        Failure::failed(format!(
            "cannot access {path}: {error}; check that data_dir exists and that this user can \
             read it"
        ))
    })?;
    // A missing file may be on a disk that is not mounted. Do not advise `replctl create` then.
    match &unmounted {
        Some((place, why)) if !created || !place.exists() => {
            return Err(Failure::usage(format!(
                "{} is missing: {why}; mount it and start repld again",
                if created { place } else { &meta }.display(),
            )));
        }
        Some((place, why)) => tracing::warn!("{}: {why}", place.display()),
        None => {}
    }
    if !created {
        return Err(Failure::usage(format!(
            "{} does not exist: if {} is on a separate disk, mount it; if this node was never \
             created, run `replctl create` with --config {} --node {name}",
            meta.display(),
            node.data_dir.display(),
            quoted(&args.config.display().to_string()),
        )));
    }
    let warn_line = |text: &str| tracing::warn!("{text}");
    if lock.is_none() {
        *lock = Some(DataDirLock::take(&node.data_dir, &warn_line).map_err(Failure::failed)?);
    }
    running::publish(&name, &config_bytes);
    // A killed predecessor may still have writes in flight to a disk that hangs.
    for path in [&meta, &node.journal_path()] {
        lock::await_quiet(path, &warn_line).map_err(Failure::failed)?;
    }
    extend_metadata(&meta).map_err(Failure::failed)?;
    raise_limits()?;
    startup::check_memory(&config, nix::unistd::getpid().as_raw()).map_err(Failure::failed)?;
    let config = startup::keeping_points(&config, me).unwrap_or(config);
    let node = &config.nodes[me];
    let places = backing_files::locate(&config, node)?;
    let listeners = Listeners::bind(node).map_err(Failure::failed)?;

    let (control_end, data_end) = channel::connect().map_err(Failure::failed)?;
    let service_run = repl_cluster::manager::node::service_run::path(&node.run_dir);
    control_end
        .data
        .send(channel::ToData::ServiceRunFile(service_run));
    // A witness votes and keeps no data.
    let data = node.role == NodeRole::Data;
    let undo = config.undo_file(node).map(Into::into);
    let params = launch::Params {
        obsolete_undo: config.obsolete_undo_path(node).filter(|_| data),
        undo,
        journal: data.then(|| node.journal_path()),
        meta,
        places,
        memory_bytes: config.policy.memory_bytes,
        requests_max: reactor::REQUESTS_MAX,
        word: next_steps::wording(config.failover.is_some()),
        disk_timeout_ms: config.policy.disk_timeout_ms,
        control: data_end,
        recorder: Recorder::from_environment().map_err(Failure::failed)?,
    };
    let replica_config = config.replica(me).map_err(Failure::usage)?;
    let (advice, core_config) = (Arc::clone(&control_end.data.stores_advice), config.clone());
    let standby = process.standby().map(|standby| standby as _);
    let open = Box::new(move |ground: Ground<'_>| {
        let node = &core_config.nodes[me];
        open_core(ground, replica_config, &core_config, node, &advice)
    });
    let data = launch::start(params, standby, open).map_err(Failure::failed)?;
    // Only now is it certain that `data_dir` belongs to this node.
    node.record_undo();
    let ready = || {
        // This thread confirms the lease to `auto-failover`, and reconnects the peers.
        priority::raise_thread();
        tracing::info!("ready: {name} of resource {}", config.resource);
        // Errors are ignored, because `repld` also runs without systemd.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    };
    let result = control::serve(
        Some(process),
        Arc::new(config.clone()),
        me,
        identity,
        listeners,
        control_end,
        ready,
    );
    priority::lower_thread();
    // systemd must not notice a restart in place, or it would stop the units that are bound to
    // this.
    if !matches!(result, Ok(Some(_))) {
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    }
    let handover = result.map_err(Failure::failed)?;
    match data.join() {
        Ok(result) => result.map(|()| handover).map_err(Failure::failed),
        Err(_) => Err(Failure::failed("the data thread panicked")),
    }
}

/// Extends a truncated metadata file to its full length. Two of the four superblock copies are
/// enough to start, and the missing copies are rewritten.
fn extend_metadata(meta: &Path) -> Result<(), String> {
    let short = |error: std::io::Error| {
        format!(
            "{}: the metadata file is truncated and cannot be extended: {error}",
            meta.display()
        )
    };
    let bytes = std::fs::metadata(meta).map_err(short)?.len();
    if bytes < META_BYTES {
        tracing::warn!(
            "{} is truncated to {bytes} of {META_BYTES} bytes; the missing copies of the \
             metadata are rewritten if enough are intact",
            meta.display()
        );
        let file = std::fs::OpenOptions::new().write(true).open(meta);
        file.and_then(|file| file.set_len(META_BYTES).and_then(|()| file.sync_all()))
            .map_err(short)?;
    }
    Ok(())
}

/// Recovers the node's state from its disks and opens the replica.
fn open_core(
    ground: Ground<'_>,
    replica_config: ReplicaConfig,
    config: &Config,
    node: &Node,
    advice: &OnceLock<String>,
) -> Result<Replica<Pool>, String> {
    let Ground {
        mut meta,
        mut journal,
        journal_bytes,
        mut sums,
        stores,
        pool,
        now,
    } = ground;
    let paths = [node.meta_path(), node.journal_path()];
    let sums_path = node.sums_path();
    let recovered = match (&mut journal, &mut sums) {
        (Some(journal), Some(sums)) => {
            launch::recover_data_node(&sums_path, &mut meta, journal, sums, &replica_config)
        }
        _ => recover_witness(&mut meta, &replica_config),
    };
    let mut recovered = recovered.map_err(|error| {
        let advice = match error {
            RecoverError::Label(_) => stores::about_journal(config, node),
            _ => String::new(),
        };
        format!(
            "{advice}{} (metadata {}, journal {})",
            next_steps::start_error(error),
            paths[0].display(),
            paths[1].display()
        )
    })?;
    let Found { whole, lost, .. } = recovered.sums_found;
    tracing::info!("read {} checksum pages at startup", whole + lost);
    let needed = recovered.superblock.journal_bytes;
    if needed > journal_bytes {
        let path: &Path = &paths[1];
        return Err(format!(
            "{}: has {journal_bytes} bytes, but the node was created with a journal of {needed}",
            path.display()
        ));
    }
    if node.role == NodeRole::Data {
        recovered.strange = find_foreign_stores(config, node, &recovered, stores, &pool, advice);
    }
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| format!("cannot get random numbers: {error}"))?;
    let setting = replicator::event::Event::ContinueAlone(config.continues_alone);
    Ok(launch::open_replica(
        replica_config,
        recovered,
        pool,
        now,
        seed,
        vec![setting],
    ))
}

/// Returns the foreign stores: those whose content this node did not write. Puts the remedy into
/// `advice`.
fn find_foreign_stores(
    config: &Config,
    node: &Node,
    recovered: &Recovered,
    opened: &[Option<DirectFile>],
    pool: &Pool,
    advice: &OnceLock<String>,
) -> Strange {
    let findings = stores::look(config, node, recovered, |at| {
        let store = opened.get(usize::from(at.volume.0))?.as_ref()?;
        BlockingReader::new(store, pool)
    });
    if findings.strange.any() {
        tracing::error!("{}", findings.advice);
        // This is the only place that sets the advice, so it cannot fail.
        let _ = advice.set(findings.advice);
    } else if let Err(error) = stores::devices_of(recovered, node).save(node) {
        tracing::warn!(
            "cannot record the stores' devices in {}: {error}",
            node.data_dir.display()
        );
    }
    findings.strange
}

/// Locks the whole process into memory. A host that runs out of memory drops program code first,
/// and `repld` would then wait for the root disk while its lease expires.
fn lock_code() {
    // Any limit is left to the buffer pool. It could also make later allocations fail.
    if getrlimit(Resource::RLIMIT_MEMLOCK).is_ok_and(|(soft, _)| soft == RLIM_INFINITY) {
        priority::lock_memory();
    }
}

/// Raises the soft limits on locked memory and open files to the hard limits. Fails if too few
/// files can be opened.
fn raise_limits() -> Result<(), Failure> {
    for resource in [Resource::RLIMIT_MEMLOCK, Resource::RLIMIT_NOFILE] {
        if let Ok((soft, hard)) = getrlimit(resource)
            && soft < hard
            && let Err(error) = setrlimit(resource, hard, hard)
        {
            tracing::info!("cannot raise {resource:?} above {soft}: {error}");
        }
    }
    match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((files, _)) if files < FILES_MIN => Err(Failure::failed(format!(
            "RLIMIT_NOFILE is {files}, but repld needs at least {FILES_MIN} open files; set \
             LimitNOFILE=65536 in the unit, or raise ulimit -n"
        ))),
        _ => Ok(()),
    }
}
