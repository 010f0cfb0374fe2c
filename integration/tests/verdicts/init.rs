//! A machine's service manager. It runs the product's units as their files in `tools/packaging/systemd` say,
//! and answers the stand-in for `systemctl`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use integration::BOUND;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::machine::{Machine, on_router};
use crate::{alerts, clock, declared, mounts, wait_for};

const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// The units, in the order in which they start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Unit {
    Repld,
    Witness,
    Failover,
    /// The service of a cluster without `auto-failover`. It waits on every host for a promotion.
    Service,
    /// The units of `[service]`, which only `auto-failover` starts.
    Phones,
    Web,
}

impl Unit {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Repld => "repld@pbx",
            Self::Witness => "repl-witness",
            Self::Failover => "replicator-failover@pbx",
            Self::Service => "pbx",
            Self::Phones => "phones",
            Self::Web => "web",
        }
    }

    fn command(self) -> &'static str {
        match self {
            Self::Repld => "repld",
            Self::Witness => "repl-witness serve",
            Self::Failover => "replctl auto-failover",
            Self::Service | Self::Phones => "service",
            Self::Web => "sleep infinity",
        }
    }

    fn is_declared(self) -> bool {
        matches!(self, Self::Phones | Self::Web)
    }

    /// Returns whether the unit has `Type=notify`, and so is the node's daemon.
    fn notifies(self) -> bool {
        matches!(self, Self::Repld | Self::Witness)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Power {
    #[default]
    Off,
    Frozen,
    On,
}

enum Activity {
    Runs { main: Child, is_ready: bool },
    RestartsAt(Instant),
}

#[derive(Default)]
struct State {
    power: Power,
    has_bad_disk: bool,
    has_broken_web: bool,
    failed: BTreeSet<Unit>,
    enabled: BTreeSet<Unit>,
    active: BTreeMap<Unit, Activity>,
}

#[derive(Clone)]
pub(crate) struct Init {
    pub(crate) machine: Machine,
    installed: Vec<Unit>,
    state: Arc<Mutex<State>>,
}

impl Init {
    /// Creates the service manager of a machine that is off.
    pub(crate) fn new(machine: Machine, installed: Vec<Unit>) -> Self {
        let requests = UnixListener::bind(machine.path("/run/init.sock")).expect("a socket");
        let notices = UnixDatagram::bind(machine.path("/run/notify.sock")).expect("a socket");
        let state = State {
            enabled: installed
                .iter()
                .copied()
                .filter(|unit| !unit.is_declared())
                .collect(),
            ..State::default()
        };
        let init = Self {
            machine,
            installed,
            state: Arc::new(Mutex::new(state)),
        };
        let (server, supervisor) = (init.clone(), init.clone());
        std::thread::spawn(move || server.answer(&requests));
        std::thread::spawn(move || supervisor.supervise(&notices));
        init
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }

    /// Returns whether the machine can run a command.
    pub(crate) fn is_on(&self) -> bool {
        self.state().power == Power::On
    }

    pub(crate) fn is_off(&self) -> bool {
        self.state().power == Power::Off
    }

    pub(crate) fn runs(&self, unit: Unit) -> bool {
        let state = self.state();
        let activity = state.active.get(&unit);
        matches!(activity, Some(Activity::Runs { is_ready: true, .. }))
    }

    /// Returns the unit of the node's daemon.
    pub(crate) fn daemon(&self) -> Unit {
        self.installed[0]
    }

    fn set_power(&self, power: Power) {
        self.state().power = power;
        // The stand-in for ssh looks for this file.
        let marker = self.machine.path("/run/on");
        if power == Power::On {
            File::create(marker).expect("a file");
        } else {
            let _ = fs::remove_file(marker);
        }
    }

    /// Switches on a machine that is off, without starting any unit.
    pub(crate) fn power_on(&self) {
        let _ = fs::remove_dir_all(self.machine.path("/run/replicator"));
        self.set_power(Power::On);
    }

    /// Starts the enabled units. A unit that fails is tried again, as under systemd.
    pub(crate) fn start_enabled(&self) {
        let enabled = self.state().enabled.clone();
        for unit in enabled {
            self.start(unit);
        }
    }

    /// Ends all processes at once.
    pub(crate) fn power_off(&self) {
        self.freeze();
        self.set_power(Power::Off);
        self.machine.signal(Signal::SIGKILL, |_| true);
        for activity in std::mem::take(&mut self.state().active).into_values() {
            if let Activity::Runs { mut main, .. } = activity {
                main.wait().expect("a child");
            }
        }
        if self.installed.contains(&Unit::Phones) {
            declared::clear_kernel(&self.machine);
        }
        mounts::clear_kernel(&self.machine);
    }

    /// Stops all units, as a shutdown does after the guard has let it pass.
    pub(crate) fn stop_all(&self) {
        for unit in self.installed.iter().rev() {
            self.stop(*unit);
        }
    }

    pub(crate) fn freeze(&self) {
        self.set_power(Power::Frozen);
        self.machine.signal(Signal::SIGSTOP, |_| true);
    }

    pub(crate) fn thaw(&self) {
        self.machine.signal(Signal::SIGCONT, |_| true);
        self.set_power(Power::On);
    }

    /// Makes every write of the daemon to a file fail, or ends that.
    pub(crate) fn set_bad_disk(&self, is_bad: bool) {
        let mut state = self.state();
        state.has_bad_disk = is_bad;
        if let Some(Activity::Runs { main, .. }) = state.active.get(&self.daemon()) {
            let limit = if is_bad { "0" } else { "unlimited" };
            on_router(&format!("prlimit --pid {} --fsize={limit}:", main.id()));
        }
    }

    /// Ends the web server and makes its starts fail, or repairs and starts it.
    pub(crate) fn set_broken_web(&self, is_broken: bool) {
        self.state().has_broken_web = is_broken;
        if is_broken {
            self.signal(Unit::Web, Signal::SIGKILL);
        } else if self.is_on() && self.runs(Unit::Phones) {
            // The next attempt of `auto-failover` may be minutes away.
            self.start(Unit::Web);
        }
    }

    /// Sends a signal to all processes of a unit.
    pub(crate) fn signal(&self, unit: Unit, signal: Signal) {
        let mark = format!("UNIT={}", unit.name());
        self.machine.signal(signal, |process| {
            let variables = fs::read(process.join("environ")).unwrap_or_default();
            variables.split(|b| *b == 0).any(|v| v == mark.as_bytes())
        });
    }

    fn spawn(&self, unit: Unit, state: &mut State) {
        state.failed.remove(&unit);
        if unit == Unit::Repld {
            alerts::note_start(&self.machine);
        }
        let is_limited = state.has_bad_disk && unit.notifies();
        let limit = if is_limited { "ulimit -S -f 0;" } else { "" };
        let line = format!("trap '' XFSZ; {limit} exec {}", unit.command());
        let mut command = self.machine.shell(&line);
        command.env("UNIT", unit.name());
        if unit.notifies() {
            command.env("NOTIFY_SOCKET", "/run/notify.sock");
        }
        let (output, input) = std::io::pipe().expect("a pipe");
        command.stdout(input.try_clone().expect("a descriptor"));
        let main = command.stderr(input).spawn().expect("nsenter starts");
        let is_ready = !unit.notifies();
        state.active.insert(unit, Activity::Runs { main, is_ready });
        let mut log = File::options();
        let log = log.create(true).append(true);
        let mut log = log.open(self.machine.path("/run/log")).expect("a log");
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let line = format!("{} {}: {line}\n", clock(), unit.name());
                log.write_all(line.as_bytes()).expect("room for the log");
            }
        });
    }

    /// Returns whether the unit has started.
    pub(crate) fn start(&self, unit: Unit) -> bool {
        if unit == Unit::Failover {
            // The unit only wants `repld`, and also starts if that fails.
            self.start(Unit::Repld);
        }
        let mut state = self.state();
        if unit == Unit::Web && state.has_broken_web {
            state.failed.insert(unit);
            return false;
        }
        // A request may outlast the power.
        if state.power == Power::Off {
            return false;
        }
        let was_spawned = matches!(state.active.get(&unit), Some(Activity::Runs { .. }));
        if !was_spawned {
            self.spawn(unit, &mut state);
        }
        drop(state);
        let is_starting = |activity: &Activity| match activity {
            Activity::Runs { is_ready, .. } => !is_ready,
            Activity::RestartsAt(_) => false,
        };
        wait_for(BOUND, || {
            !self.state().active.get(&unit).is_some_and(is_starting)
        });
        // An automatic restart may have failed already, and has only not been reaped yet.
        self.runs(unit) || was_spawned && self.start(unit)
    }

    pub(crate) fn stop(&self, unit: Unit) {
        let activity = self.state().active.remove(&unit);
        if let Some(Activity::Runs { mut main, .. }) = activity {
            let pid = Pid::from_raw(main.id().cast_signed());
            kill(pid, Signal::SIGTERM).expect("a child that is not reaped");
            wait_for(BOUND, || main.try_wait().expect("a child").is_some());
            self.signal(unit, Signal::SIGKILL);
            main.wait().expect("a child");
        }
    }

    fn supervise(&self, notices: &UnixDatagram) {
        let tick = Some(Duration::from_millis(250));
        notices.set_read_timeout(tick).expect("a time-out");
        let mut notice = [0; 4096];
        loop {
            let length = notices.recv(&mut notice).unwrap_or(0);
            let says_ready = String::from_utf8_lossy(&notice[..length]).contains("READY=1");
            let mut state = self.state();
            if state.power != Power::On {
                continue;
            }
            for unit in &self.installed {
                match state.active.get_mut(unit) {
                    Some(Activity::Runs { main, is_ready }) => {
                        *is_ready |= says_ready;
                        let Some(status) = main.try_wait().expect("a child") else {
                            continue;
                        };
                        self.signal(*unit, Signal::SIGKILL);
                        state.active.remove(unit);
                        if unit.is_declared() {
                            state.failed.insert(*unit);
                        } else if *unit != Unit::Repld || !status.success() {
                            let again = Activity::RestartsAt(Instant::now() + RESTART_PAUSE);
                            state.active.insert(*unit, again);
                        }
                    }
                    Some(Activity::RestartsAt(time)) if *time <= Instant::now() => {
                        self.spawn(*unit, &mut state);
                    }
                    _ => {}
                }
            }
        }
    }

    fn answer(&self, requests: &UnixListener) {
        for stream in requests.incoming() {
            let (mut stream, mut line) = (stream.expect("a connection"), String::new());
            // `auto-failover` stops its own units while it is being stopped.
            let init = self.clone();
            std::thread::spawn(move || {
                // The machine may lose power in the middle of a request.
                let _ = BufReader::new(&stream).read_line(&mut line);
                let _ = match init.systemctl(&line) {
                    Ok(shown) => write!(stream, "\0{shown}"),
                    Err(why) => writeln!(stream, "\x01{why}"),
                };
            });
        }
    }

    /// Returns the unit's block of `systemctl show`.
    fn show(&self, unit: Unit, line: &str) -> String {
        let state = self.state();
        let (activity, invocation) = match state.active.get(&unit) {
            Some(Activity::Runs { main, .. }) => ("active", main.id().to_string()),
            _ if state.failed.contains(&unit) => ("failed", String::new()),
            _ => ("inactive", String::new()),
        };
        let all = [
            ("LoadState", "loaded"),
            ("ActiveState", activity),
            ("InvocationID", &invocation),
        ];
        let wanted = all.iter().filter(|(key, _)| line.contains(key));
        Vec::from_iter(wanted.map(|(key, value)| format!("{key}={value}\n"))).concat()
    }

    fn systemctl(&self, line: &str) -> Result<String, String> {
        let mut shown = Vec::new();
        let is_now = line.split_whitespace().any(|word| word == "--now");
        let mut words = line.split_whitespace().filter(|w| !w.starts_with('-'));
        let verb = words.next().unwrap_or_default();
        for name in words {
            let mut units = self.installed.iter().copied();
            let unit = units.find(|unit| unit.name() == name.trim_end_matches(".service"));
            let unit = unit.ok_or(format!("Unit {name} not found."))?;
            let (stops, starts) = match verb {
                "show" => {
                    shown.push(self.show(unit, line));
                    continue;
                }
                "kill" => {
                    self.signal(unit, Signal::SIGKILL);
                    continue;
                }
                "reset-failed" => {
                    self.state().failed.remove(&unit);
                    continue;
                }
                "start" => (false, true),
                "stop" => (true, false),
                "restart" => (true, true),
                "try-restart" => (self.runs(unit), self.runs(unit)),
                "enable" => {
                    self.state().enabled.insert(unit);
                    (false, is_now)
                }
                "disable" => {
                    self.state().enabled.remove(&unit);
                    (is_now, false)
                }
                "reload" if unit == Unit::Repld => match self.machine.run("replctl adjust") {
                    done if done.code == 0 => continue,
                    done => return Err(done.message()),
                },
                "is-active" | "status" if self.runs(unit) => continue,
                "is-active" | "status" => return Err("inactive".to_owned()),
                _ => return Err(format!("the stand-in for systemctl has no verb {verb}")),
            };
            if stops {
                self.stop(unit);
            }
            if starts && !self.start(unit) {
                return Err(format!("Job for {name} failed."));
            }
        }
        Ok(shown.join("\n"))
    }
}
