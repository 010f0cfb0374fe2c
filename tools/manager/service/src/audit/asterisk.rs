//! Catches an Asterisk that is started without systemd, as `fwconsole` does.
//!
//! On a standby it is ended before it can register with a trunk. On the active host it is moved into
//! the unit of FreePBX. A socket keeps the packet filter of the control group in which it was
//! created, so the move has to come first: inotify reports each start of the program.
//!
//! FreePBX's pm2 daemon gets the same treatment. It stays in the session that first needed it, and
//! `fwconsole stop` does not end it.

pub(super) mod settings;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::libc;
use procfs::process::{FDTarget, Process, Stat, StatFlags};
use procfs::{Current, LoadAverage};
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::manager::host::account;
use repl_cluster::manager::node::service_run;
use rustix::process::Signal;
use servers::asterisk::{CONFIG, FREEPBX_UNIT, PROGRAM, UNIT};

use super::super::record::Record;
use super::places::{Table, is_standby};
use super::processes;
use crate::view::Host;
use crate::view::processes::{Handle, group_of, started_at, unit_in, uptime};
use crate::{filter, groups, say, warn};

const PROGRAMS: [&str; 2] = ["/usr/sbin/asterisk", "/usr/local/sbin/asterisk"];
/// The pauses before each search after a start. A process gets its name after the event.
const SEARCH_PAUSES_MS: [u64; 5] = [5, 15, 40, 100, 300];
/// How often the newest process id is read. pm2 and a self-built Asterisk have no known path.
const FORK_PERIOD: Duration = Duration::from_secs(2);
/// How long the searches continue after a new process id. pm2 renames itself when it has loaded.
const NAMING_TIME: Duration = Duration::from_secs(5);
/// The pause between two searches while no process starts.
const IDLE_PAUSE: Duration = Duration::from_secs(30);
/// How long `fwconsole` may keep Asterisk stopped. It sets the owner of every recording.
const CONSOLE_PATIENCE: Duration = Duration::from_secs(600);

/// A process that runs Asterisk with its default config, or FreePBX's other daemons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Launch {
    /// Asterisk, or the script that restarts it after a crash.
    Server,
    /// `fwconsole start` or `restart`.
    Console,
    /// The pm2 daemon of FreePBX, or a program that it runs, such as the FastAGI server.
    Helper,
}

impl Launch {
    pub(super) fn of(process: &Process, stat: &Stat) -> Option<Self> {
        if is_helper(process, stat) {
            return Some(Self::Helper);
        }
        // Reading the arguments can wait for the memory of a hung process.
        let names = ["asterisk", "safe_asterisk", "fwconsole", "php"];
        names.iter().find(|name| stat.comm.starts_with(**name))?;
        Self::parse(&stat.comm, &process.cmdline().ok()?)
    }

    pub(super) fn parse(name: &str, words: &[String]) -> Option<Self> {
        let is_named = |word: &String, name| Path::new(word).ends_with(name);
        if let Some(at) = words
            .iter()
            .take(2)
            .position(|word| is_named(word, "fwconsole"))
        {
            let verb = words[at + 1..].iter().find(|word| !word.starts_with('-'))?;
            return ["start", "restart"]
                .contains(&verb.as_str())
                .then_some(Self::Console);
        }
        let has_flag = |flags: &[char]| {
            words
                .iter()
                .any(|word| word.starts_with('-') && word.contains(flags))
        };
        // A client renames itself to `rasterisk` in its arguments.
        let is_server =
            name == "safe_asterisk" || (name == "asterisk" && is_named(words.first()?, "asterisk"));
        let has_other_config = has_flag(&['C']) && !words.iter().any(|word| word == CONFIG);
        (is_server && !has_other_config && !has_flag(&['r', 'R', 'x', 'V', 'h']))
            .then_some(Self::Server)
    }
}

/// Whether a process with this name and working directory is the pm2 daemon of FreePBX.
pub(super) fn is_pm2(name: &str, directory: impl FnOnce() -> Option<PathBuf>) -> bool {
    name.starts_with("PM2 v")
        && directory().is_some_and(|dir| dir.to_string_lossy().contains("/admin/modules/"))
}

fn is_helper(process: &Process, stat: &Stat) -> bool {
    let is_daemon = |process: &Process, stat: &Stat| is_pm2(&stat.comm, || process.cwd().ok());
    let is_script = stat.comm.starts_with("node") || stat.comm.starts_with("php");
    let is_child = || {
        Process::new(stat.ppid)
            .is_ok_and(|parent| parent.stat().is_ok_and(|stat| is_daemon(&parent, &stat)))
    };
    is_daemon(process, stat) || (is_script && is_child())
}

fn has_unit(declared: &ServiceConfig, unit: &str) -> bool {
    declared.units.iter().any(|listed| listed == unit)
}

pub(super) fn is_declared(declared: &ServiceConfig) -> bool {
    has_unit(declared, FREEPBX_UNIT) || has_unit(declared, UNIT)
}

/// Whether a [`Launch`] with these mounts reads the service's config, unlike one in a container.
pub(super) fn is_ours(
    declared: &ServiceConfig,
    launch: Launch,
    mounts: &Table,
    host: &Table,
) -> bool {
    let place = mounts.resolve(CONFIG.as_ref());
    let has_starter = match launch {
        // Asterisk's own unit would not start pm2 again.
        Launch::Helper => has_unit(declared, FREEPBX_UNIT),
        Launch::Server | Launch::Console => is_declared(declared),
    };
    has_starter && place.is_some() && place == host.resolve(CONFIG.as_ref())
}

fn launches(declared: &ServiceConfig) -> impl Iterator<Item = (Launch, Process, Stat)> {
    let all = processes::running()
        .filter_map(|(process, stat)| Some((Launch::of(&process, &stat)?, process, stat)));
    // A process whose mounts are unknown is left alone. The next search finds it again.
    all.filter(
        |(launch, _, stat)| match (Table::read(stat.pid), Table::read("self")) {
            (Ok(mounts), Ok(host)) => is_ours(declared, *launch, &mounts, &host),
            _ => false,
        },
    )
}

/// Returns the unit whose `fwconsole` is starting or restarting Asterisk. It stays active meanwhile.
pub fn restarting_unit(declared: &ServiceConfig) -> Option<&'static str> {
    // A copy of the script can stay as the parent of the server.
    let is_recent = |stat: &Stat| {
        stat.flags & StatFlags::PF_FORKNOEXEC.bits() == 0
            && uptime() < started_at(stat) + CONSOLE_PATIENCE
    };
    // Any account can give a process that name, and would delay the repair of a dead Asterisk.
    let may_restart = |stat: &Stat| {
        let starter = repl_base::system::processes::account(stat.pid);
        starter.is_some_and(|uid| uid == 0 || account::of(PROGRAM) == Some(uid.into()))
    };
    let is_restarting = has_unit(declared, FREEPBX_UNIT)
        && launches(declared).any(|(launch, _, stat)| {
            launch == Launch::Console && is_recent(&stat) && may_restart(&stat)
        });
    is_restarting.then_some(FREEPBX_UNIT)
}

/// Catches each start while `is_wanted` holds.
pub(super) fn watch(declared: &ServiceConfig, run_dir: &Path, is_wanted: &dyn Fn() -> bool) {
    let (starts, mut forks) = (PathWatch::default(), Forks::default());
    let mut pauses_ms = SEARCH_PAUSES_MS.iter();
    while is_wanted() {
        starts.add_file(&service_run::path(run_dir));
        // On the active host only FreePBX adopts processes.
        if Record::load(run_dir)
            .unwrap_or_default()
            .is_some_and(|run| !has_unit(&run.declared, FREEPBX_UNIT))
        {
            starts.wait(IDLE_PAUSE, None);
            continue;
        }
        PROGRAMS
            .iter()
            .for_each(|program| starts.add_opens(program.as_ref()));
        catch(declared, run_dir);
        let has_started = match pauses_ms.next() {
            Some(pause_ms) => starts.wait(Duration::from_millis(*pause_ms), None),
            None => awaits_start(&starts, &mut forks),
        };
        if has_started {
            pauses_ms = SEARCH_PAUSES_MS.iter();
        }
    }
}

/// The newest process id, and when it was first seen.
#[derive(Default)]
struct Forks(Option<(u32, Instant)>);

impl Forks {
    fn are_recent(&mut self) -> bool {
        let Ok(load) = LoadAverage::current() else {
            return true;
        };
        self.0.take_if(|(pid, _)| *pid != load.latest_pid);
        let (_, since) = self.0.get_or_insert((load.latest_pid, Instant::now()));
        since.elapsed() < NAMING_TIME
    }
}

/// Waits until the next search is due. Returns whether `starts` has reported a change.
fn awaits_start(starts: &PathWatch, forks: &mut Forks) -> bool {
    let began = Instant::now();
    while !starts.wait(FORK_PERIOD, None) {
        if forks.are_recent() || began.elapsed() >= IDLE_PAUSE {
            return false;
        }
    }
    true
}

fn catch(declared: &ServiceConfig, run_dir: &Path) {
    let Ok(root) = groups::root() else { return };
    // A child of pm2 is known by its parent, so the search must end before the first kill.
    let found = Vec::from_iter(launches(declared));
    for (launch, process, stat) in found {
        let Ok(Some(group)) = group_of(stat.pid) else {
            continue;
        };
        let unit = unit_in(&group);
        let label = format!(
            "process {} ({})",
            stat.pid,
            repl_base::text::line(&stat.comm)
        );
        if unit == FREEPBX_UNIT || (unit == UNIT && has_unit(declared, unit)) {
            continue;
        }
        // A run saves its record before it starts a unit, so the record is read last.
        let Ok(record) = Record::load(run_dir) else {
            return;
        };
        match record {
            None if is_standby(declared, run_dir) => {
                let text = format!(
                    "killed {label}: Asterisk may start only on the host that has the service"
                );
                let terminal = terminal_of(&process);
                Handle::of(&stat).signal(Signal::KILL);
                if let Some(mut terminal) = terminal {
                    let _ = writeln!(
                        terminal,
                        "replctl: {text}; replctl status --all shows that host"
                    );
                }
                warn(&text);
            }
            // A server with a socket stays outside, so that the audit reports it.
            Some(record)
                if record.is_ready
                    && has_unit(&record.declared, FREEPBX_UNIT)
                    && (launch != Launch::Server || lacks_socket(stat.pid)) =>
            {
                match adopt(stat.pid, &root, run_dir) {
                    Ok(()) => say(&format!("moved {label} into {FREEPBX_UNIT}")),
                    Err(error) => {
                        warn(&format!("cannot move {label} into {FREEPBX_UNIT}: {error}"))
                    }
                }
            }
            _ => {}
        }
    }
}

/// Opens the terminal of the operator who has started the process.
fn terminal_of(process: &Process) -> Option<File> {
    let FDTarget::Path(path) = process.fd_from_fd(2).ok()?.target else {
        return None;
    };
    let mut options = File::options();
    options
        .write(true)
        .custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK);
    path.starts_with("/dev/pts")
        .then(|| options.open(path).ok())?
}

/// Whether the process is known to have no TCP or UDP socket.
fn lacks_socket(pid: i32) -> bool {
    Host::read(vec![pid]).is_ok_and(|host| {
        let mut inodes = host.processes.iter().flat_map(|process| &process.sockets);
        inodes.all(|inode| host.sockets.iter().all(|socket| socket.inode != *inode))
    })
}

fn adopt(pid: i32, root: &Path, run_dir: &Path) -> std::io::Result<()> {
    let existing = crate::processes::groups_of(&[FREEPBX_UNIT.to_owned()])
        .unwrap_or_default()
        .pop();
    // systemd may have removed the group when the last Asterisk ended.
    let group = existing.unwrap_or_else(|| root.join("system.slice").join(FREEPBX_UNIT));
    fs::create_dir_all(&group)?;
    filter::prepare_group(&group, run_dir);
    fs::write(group.join("cgroup.procs"), pid.to_string())
}
