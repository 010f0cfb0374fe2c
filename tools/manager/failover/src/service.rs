//! Starts, monitors and stops the service: a command under a subreaper, or a systemd unit.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use data_path::reactor::priority;
use repl_base::system::processes;
use repl_base::system::programs::ANSWER;
use repl_base::system::systemd::SYSTEMCTL;
use repl_base::system::systemd::bus::Stamp;
use repl_cluster::config;
use repl_cluster::host::child;
use repl_cluster::host::program::start_error;
use repl_service::Clock;
use serde::{Deserialize, Serialize};
use supervisor::Moment;

use super::TICK;
use super::command::{Exit, Processes, RunningCommand};

/// The interval at which a unit's state is polled, or a failed stop is retried.
const ASK: Duration = Duration::from_secs(1);

/// The interval at which an active unit is polled while systemd announces no change.
const ASK_UNCHANGED: Duration = Duration::from_secs(60);

/// How long before its deadline a unit is killed. systemd needs that time to find the processes, and
/// to stop the units that have waited for them, such as that of an address.
const UNIT_KILL_TIME: Duration = Duration::from_secs(1);

/// The exit code of `systemctl stop` for a unit that does not exist.
const NOT_LOADED: i32 = 5;

/// The managed service and its state.
pub(super) struct Service {
    /// The `systemctl` program. Tests substitute a script.
    systemctl: &'static str,
    what: config::Service,
    environment: Vec<(&'static str, String)>,
    state: State,
    /// The time at which a stopping service is killed.
    kill_at: Option<Moment>,
    /// Whether `systemctl kill` has been run since the unit was asked to stop.
    killed: bool,
    /// Why the unit may never have been started.
    doubt: Option<Doubt>,
    /// The start of the last periodic query, unless the unit was not active then.
    asked: Option<Stamp>,
}

/// The state of the service, for the program that replaces this one.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Passed {
    Stopped,
    Unit,
    Command(Processes),
}

/// The reason why a unit may not have started.
///
/// `systemctl` exits with 1 both when a job fails and when it cannot reach systemd, as during
/// `daemon-reexec`. The next answer to `is-active` distinguishes the two cases.
#[derive(Clone, Copy)]
enum Doubt {
    /// `systemctl start` failed.
    StartFailed(ExitStatus),
    /// systemd was not reachable when the unit or this process started.
    Unreachable,
}

enum State {
    Stopped,
    Runs(Running),
    /// The service was asked to stop and has not stopped yet.
    Stops(Running),
}

enum Running {
    /// A command under a subreaper.
    Program(RunningCommand),
    /// A systemd unit: the `systemctl` call in progress, if any, and the time of the next poll or
    /// retry.
    Unit(Option<(Word, Child)>, Moment),
}

/// A `systemctl` operation. It may be slow or hang, so the main loop never waits for it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Word {
    Start,
    /// Queries whether the unit is active.
    Ask,
    /// Stops the unit and completes once it has stopped. For a target, this completes before the
    /// target's member units have stopped.
    Stop,
    /// Lists the units that stop together with this unit.
    Parts,
    StopParts,
    /// Like `Parts`, for a kill.
    PartsToKill,
    /// Shows which of those have a server. The others may be running the command that stops them.
    Servers,
    Kill,
}

impl Word {
    fn args(self) -> &'static [&'static str] {
        match self {
            Self::Start => &["start"],
            Self::Ask => &["is-active", "--quiet"],
            Self::Stop | Self::StopParts => &["stop"],
            Self::Servers => &["show", "--property=Id,ControlGroup,ControlPID"],
            Self::Parts | Self::PartsToKill => &[
                "show",
                "--value",
                "--property=ConsistsOf,RequiredBy,BoundBy",
            ],
            Self::Kill => &["kill", "--signal=SIGKILL"],
        }
    }
}

impl Service {
    pub(super) fn new(what: &config::Service, environment: &[(&'static str, String)]) -> Self {
        Self::with(SYSTEMCTL, what, environment)
    }

    pub(super) fn with(
        systemctl: &'static str,
        what: &config::Service,
        environment: &[(&'static str, String)],
    ) -> Self {
        // A unit outlives the process that started it, so it may already be running.
        let active = match what {
            config::Service::Unit(unit) => ask_now(systemctl, unit),
            config::Service::Command(_) => Some(false),
        };
        let state = match active {
            Some(false) => State::Stopped,
            _ => State::Runs(Running::Unit(None, Moment::now())),
        };
        let mut service = Self::in_state(state, what, environment);
        service.systemctl = systemctl;
        service.doubt = active.is_none().then_some(Doubt::Unreachable);
        service
    }

    /// Continues with the service of the program that this one has replaced.
    pub(super) fn resume(
        passed: Passed,
        what: &config::Service,
        environment: &[(&'static str, String)],
    ) -> io::Result<Self> {
        let state = match passed {
            Passed::Stopped => State::Stopped,
            Passed::Unit => State::Runs(Running::Unit(None, Moment::now())),
            Passed::Command(pids) => State::Runs(Running::Program(RunningCommand::resume(pids)?)),
        };
        Ok(Self::in_state(state, what, environment))
    }

    fn in_state(
        state: State,
        what: &config::Service,
        environment: &[(&'static str, String)],
    ) -> Self {
        Self {
            systemctl: SYSTEMCTL,
            what: what.clone(),
            environment: environment.to_vec(),
            state,
            kill_at: None,
            killed: false,
            doubt: None,
            asked: None,
        }
    }

    /// Returns the state for [`Self::resume`], or `None` while it is changing or being queried.
    pub(super) fn pass(&self) -> Option<Passed> {
        match &self.state {
            State::Stopped => Some(Passed::Stopped),
            State::Runs(Running::Unit(None, _)) if self.doubt.is_none() => Some(Passed::Unit),
            State::Runs(Running::Program(command)) => Some(Passed::Command(command.processes())),
            _ => None,
        }
    }

    /// Gives the subreaper's socket, if there is one, to the program that replaces this one.
    pub(super) fn pass_socket(&self, successor: &mut Command) -> io::Result<()> {
        match &self.state {
            State::Runs(Running::Program(command)) => command.pass_socket(successor),
            _ => Ok(()),
        }
    }

    /// Whether the service was started and has not been asked to stop.
    pub(super) fn is_wanted(&self) -> bool {
        matches!(self.state, State::Runs(_))
    }

    /// Whether the start is complete. systemd may take minutes to start a unit.
    pub(super) fn has_started(&self) -> bool {
        let starts = matches!(
            self.state,
            State::Runs(Running::Unit(Some((Word::Start, _)), _))
        );
        self.is_wanted() && !starts && self.doubt.is_none()
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.state, State::Stopped)
    }

    /// Starts the service on a Primary.
    pub(super) fn start(&mut self) -> Result<(), String> {
        let running = match &self.what {
            config::Service::Command(program) => {
                let command = RunningCommand::start(program, &self.environment);
                Running::Program(command.map_err(|error| start_error(program, &error))?)
            }
            config::Service::Unit(unit) => {
                let told = say(self.systemctl, Word::Start, &[unit])?;
                Running::Unit(Some(told), Moment::now().after(ASK))
            }
        };
        (self.kill_at, self.doubt, self.asked) = (None, None, None);
        self.state = State::Runs(running);
        Ok(())
    }

    /// Asks the service to stop. It is killed at `kill_at` if it is still running then.
    pub(super) fn stop(&mut self, kill_at: Moment) {
        let running = match std::mem::replace(&mut self.state, State::Stopped) {
            State::Stopped => return,
            State::Runs(running) | State::Stops(running) => running,
        };
        let running = match (running, &self.what) {
            (Running::Program(command), _) => {
                command.stop();
                Running::Program(command)
            }
            (Running::Unit(former, _), config::Service::Unit(unit)) => {
                // The previous `systemctl` call may still be waiting for the unit to start.
                if let Some(former) = former {
                    leave(former);
                }
                let told = say(self.systemctl, Word::Stop, &[unit]).ok();
                Running::Unit(told, Moment::now().after(ASK))
            }
            (running, config::Service::Command(_)) => running,
        };
        self.state = State::Stops(running);
        self.killed = false;
        self.kill_at(kill_at);
    }

    /// Sets the latest time at which a stopping service is killed. Never postpones an earlier
    /// deadline.
    pub(super) fn kill_at(&mut self, at: Moment) {
        if matches!(self.state, State::Stops(_)) {
            self.kill_at = Some(self.kill_at.map_or(at, |before| before.min(at)));
        }
    }

    /// Returns the time of the next [`Self::look`]. The end of a command wakes the caller earlier.
    pub(super) fn deadline(&self, now: Moment) -> Option<Moment> {
        match &self.state {
            State::Stopped | State::Runs(Running::Program(_)) => None,
            State::Runs(Running::Unit(None, ask_at)) => Some(*ask_at),
            State::Runs(Running::Unit(Some(_), _)) | State::Stops(_) => {
                let kill_at = self.kill_at.filter(|at| now < *at);
                kill_at.into_iter().chain([now.after(TICK)]).min()
            }
        }
    }

    /// Polls the service and advances its state. Returns a message if the service has ended without
    /// being asked to stop.
    pub(super) fn look(&mut self, now: Moment) -> Option<String> {
        let lead = match self.what {
            config::Service::Unit(_) => UNIT_KILL_TIME,
            config::Service::Command(_) => Duration::ZERO,
        };
        if self.kill_at.is_some_and(|at| now.after(lead) >= at) {
            self.kill();
        }
        match &mut self.state {
            State::Stopped => None,
            State::Runs(Running::Program(command)) => {
                let Exit { how, code } = command.ended()?.clone();
                self.state = State::Stopped;
                // With `#!/usr/bin/env` a missing interpreter shows only as exit code 127.
                let cause = match &self.what {
                    config::Service::Command(path) if code == Some(127) => {
                        repl_cluster::host::program::check(path).err()
                    }
                    _ => None,
                };
                let cause = cause.map_or_else(String::new, |cause| format!("; {cause}"));
                Some(format!("the service exited unexpectedly: {how}{cause}"))
            }
            State::Stops(Running::Program(command)) => {
                if command.ended().is_some() {
                    self.state = State::Stopped;
                }
                None
            }
            State::Runs(Running::Unit(word, ask_at)) => {
                let config::Service::Unit(unit) = &self.what else {
                    return None;
                };
                match answer(word) {
                    Answer::Waits => None,
                    Answer::Ended(Word::Start, status, _) if !status.success() => {
                        self.doubt = Some(Doubt::StartFailed(status));
                        *word = say(self.systemctl, Word::Ask, &[unit]).ok();
                        None
                    }
                    Answer::Ended(Word::Ask, status, _) => {
                        self.asked.take_if(|_| is_active(status) != Some(true));
                        match (is_active(status), self.doubt.take()) {
                            (Some(true), _) | (None, None) => None,
                            (None, Some(_)) => {
                                self.doubt = Some(Doubt::Unreachable);
                                None
                            }
                            // The unit has not failed. The state machine starts it if it is wanted.
                            (Some(false), Some(Doubt::Unreachable)) => {
                                self.state = State::Stopped;
                                None
                            }
                            (Some(false), Some(Doubt::StartFailed(start))) => {
                                Some(format!("the unit cannot be started: systemctl: {start}"))
                            }
                            (Some(false), None) => Some(format!("{unit} is no longer active")),
                        }
                    }
                    _ => {
                        if now >= *ask_at {
                            *ask_at = now.after(ASK);
                            if !self
                                .asked
                                .is_some_and(|asked| asked.is_current(ASK_UNCHANGED))
                            {
                                let stamp = Stamp::now();
                                // A failure to run `systemctl` is no reason to stop the service.
                                *word = say(self.systemctl, Word::Ask, &[unit]).ok();
                                self.asked = word.is_some().then_some(stamp);
                            }
                        }
                        None
                    }
                }
            }
            State::Stops(Running::Unit(word, ask_at)) => {
                let config::Service::Unit(unit) = &self.what else {
                    return None;
                };
                match answer(word) {
                    Answer::Waits => {}
                    Answer::Ended(Word::Stop, status, _) if status.success() => {
                        *word = say(self.systemctl, Word::Parts, &[unit]).ok();
                    }
                    Answer::Ended(Word::Stop, status, _) if status.code() == Some(NOT_LOADED) => {
                        self.state = State::Stopped;
                    }
                    Answer::Ended(Word::PartsToKill, status, parts) if status.success() => {
                        let all = Vec::from_iter(parts.split_whitespace().chain([unit.as_str()]));
                        *word = say(self.systemctl, Word::Servers, &all).ok();
                    }
                    Answer::Ended(Word::Servers, status, shown) if status.success() => {
                        let mut doomed = with_server(&shown, sessions_in);
                        doomed.extend((!doomed.contains(&unit.as_str())).then_some(unit.as_str()));
                        *word = say(self.systemctl, Word::Kill, &doomed).ok();
                    }
                    Answer::Ended(Word::PartsToKill | Word::Servers, ..) => {
                        *word = say(self.systemctl, Word::Kill, &[unit]).ok();
                    }
                    // A target has no processes to kill, or systemd was not reachable.
                    Answer::Ended(Word::Kill, status, _) if !status.success() => {
                        *word = say(self.systemctl, Word::Ask, &[unit]).ok();
                    }
                    Answer::Ended(Word::Ask, status, _) if is_active(status).is_none() => {
                        self.killed = false;
                    }
                    Answer::Ended(Word::Parts, status, parts) if status.success() => {
                        let parts: Vec<_> = parts.split_whitespace().collect();
                        if parts.is_empty() {
                            self.state = State::Stopped;
                        } else {
                            *word = say(self.systemctl, Word::StopParts, &parts).ok();
                        }
                    }
                    Answer::Ended(Word::StopParts, status, _) if status.success() => {
                        self.state = State::Stopped;
                    }
                    // Repeat the stop request until the unit is known to have stopped.
                    _ if now >= *ask_at => {
                        *ask_at = now.after(ASK);
                        *word = say(self.systemctl, Word::Stop, &[unit]).ok();
                    }
                    _ => {}
                }
                None
            }
        }
    }

    fn kill(&mut self) {
        match (&mut self.state, &self.what) {
            (State::Stops(Running::Program(command)), _) => command.kill(),
            (State::Stops(Running::Unit(word, ask_at)), config::Service::Unit(unit)) => {
                // Kill only once, so that the units' own commands for a stop can finish.
                if std::mem::replace(&mut self.killed, true) {
                    return;
                }
                if let Some(word) = word.take() {
                    leave(word);
                }
                *word = say(self.systemctl, Word::PartsToKill, &[unit]).ok();
                *ask_at = Moment::now();
            }
            _ => self.kill_at = None,
        }
    }
}

/// Returns the units in the answer to [`Word::Servers`] that have a process outside the session of
/// their stop command. `sessions` lists those of a control group's processes.
fn with_server(shown: &str, sessions: impl Fn(&str) -> Vec<i32>) -> Vec<&str> {
    fn value<'a>(unit: &'a str, key: &str) -> &'a str {
        let mut values = unit.lines().filter_map(|line| line.strip_prefix(key));
        values.next().unwrap_or_default()
    }
    let has_server = |unit: &&str| {
        let (group, command) = (value(unit, "ControlGroup="), value(unit, "ControlPID="));
        !group.is_empty() && sessions(group).iter().any(|id| id.to_string() != command)
    };
    let units = shown.split("\n\n").filter(has_server);
    units.map(|unit| value(unit, "Id=")).collect()
}

/// Returns the session of each process in a control group, and below it.
fn sessions_in(group: &str) -> Vec<i32> {
    let inside = format!("{group}/");
    let is_member = |pid: &i32| {
        let groups = processes::read(pid, "cgroup").unwrap_or_default();
        (groups.lines()).any(|line| line.ends_with(&format!(":{group}")) || line.contains(&inside))
    };
    let members = processes::all().filter(is_member);
    Vec::from_iter(members.filter_map(|pid| Some(processes::stat(pid)?.session)))
}

/// Spawns `systemctl` with the given operation on `units`, without waiting for it.
fn say(systemctl: &str, word: Word, units: &[impl AsRef<OsStr>]) -> Result<(Word, Child), String> {
    let mut call = Command::new(systemctl);
    call.args(word.args()).args(units).stdin(Stdio::null());
    let child = match word {
        Word::Parts | Word::PartsToKill | Word::Servers => call.stdout(Stdio::piped()).spawn(),
        Word::Kill => call.stderr(Stdio::null()).spawn(),
        Word::Ask => priority::spawn(&mut call),
        _ => call.spawn(),
    };
    let child = child.map_err(|error| start_error(Path::new(systemctl), &error))?;
    Ok((word, child))
}

/// Abandons a `systemctl` call. systemd still carries out a job that it has received.
fn leave((_, mut systemctl): (Word, Child)) {
    let _ = systemctl.kill();
    let _ = systemctl.wait();
}

/// The state of the last `systemctl` call.
enum Answer {
    /// The call is still running.
    Waits,
    /// No call was in progress, or its result could not be read.
    Nothing,
    /// The call has exited. The string is its output, which is captured only for [`Word::Parts`].
    Ended(Word, ExitStatus, String),
}

fn answer(word: &mut Option<(Word, Child)>) -> Answer {
    let Some((said, systemctl)) = word else {
        return Answer::Nothing;
    };
    let said = *said;
    match systemctl.try_wait() {
        Ok(None) => Answer::Waits,
        Ok(Some(status)) => {
            let mut text = String::new();
            let read = systemctl.stdout.take();
            // The process has exited, so this read does not block. If it fails, the caller retries
            // the operation.
            let read = read.map_or(Ok(0), |mut stdout| stdout.read_to_string(&mut text));
            *word = None;
            read.map_or(Answer::Nothing, |_| Answer::Ended(said, status, text))
        }
        Err(_) => {
            *word = None;
            Answer::Nothing
        }
    }
}

/// Interprets the exit status of `systemctl is-active`. Returns `None` if it was killed or could
/// not reach systemd.
fn is_active(status: ExitStatus) -> Option<bool> {
    match status.code()? {
        0 => Some(true),
        // The unit is not running, or does not exist.
        3 | 4 => Some(false),
        _ => None,
    }
}

/// Asks whether a unit is active, and waits for the answer.
fn ask_now(systemctl: &str, unit: &str) -> Option<bool> {
    let (_, mut call) = say(systemctl, Word::Ask, &[unit]).ok()?;
    is_active(child::finish(&mut call, ANSWER, || false).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(state: fn(Running) -> State) -> Service {
        Service::in_state(
            state(Running::Unit(None, Moment::now())),
            &config::Service::Unit("pbx.target".into()),
            &[],
        )
    }

    #[test]
    fn only_a_stopping_service_gets_a_deadline_and_it_is_never_postponed() {
        let at = |second| Moment(Duration::from_secs(second));
        for (mut service, deadline) in
            [(unit(State::Runs), None), (unit(State::Stops), Some(at(3)))]
        {
            for second in [5, 3, 4] {
                service.kill_at(at(second));
            }
            assert_eq!(service.kill_at, deadline);
        }
    }

    #[test]
    fn a_unit_that_stops_or_is_in_doubt_has_not_started_and_is_not_passed_on() {
        let doubted = Service {
            doubt: Some(Doubt::Unreachable),
            ..unit(State::Runs)
        };
        for (service, is_steady) in [
            (unit(State::Runs), true),
            (unit(State::Stops), false),
            (doubted, false),
        ] {
            assert_eq!(
                [service.has_started(), service.pass().is_some()],
                [is_steady; 2]
            );
        }
    }

    #[test]
    fn only_the_parts_with_a_server_are_killed() {
        let shown = "ControlPID=0\nControlGroup=/7\nId=server.service\n\n\
             ControlPID=8\nControlGroup=/8\nId=stop-command.service\n\n\
             ControlPID=5\nControlGroup=/9\nId=slow-stop.service\n\n\
             ControlPID=0\nControlGroup=\nId=address.service\n\nId=pbx.target\n";
        let sessions = |group: &str| vec![group[1..].parse().expect("a session")];
        assert_eq!(
            with_server(shown, sessions),
            ["server.service", "slow-stop.service"]
        );
    }

    #[test]
    fn only_an_answer_of_systemd_says_whether_a_unit_is_active() {
        use std::os::unix::process::ExitStatusExt;
        let answers =
            [0, 3 << 8, 4 << 8, 1 << 8, 9].map(|raw| is_active(ExitStatus::from_raw(raw)));
        assert_eq!(answers, [Some(true), Some(false), Some(false), None, None]);
    }
}
