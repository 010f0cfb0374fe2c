//! Replaces `auto-failover` by the installed program while the service keeps running.
//!
//! The process executes that program, so it keeps its id and its children. The state of the loop
//! travels in the environment, and the socket to the supervisor as standard input. If the new
//! program exits, that socket closes and the supervisor kills the command, as after any crash.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use repl_base::Failure;
use repl_cluster::config::{Failover, Service};
use repl_cluster::host::program::start_error;
use repl_cluster::host::runner::Runner;
use repl_service::say;
use serde::{Deserialize, Serialize};
use supervisor::Memory;

use super::command::STATE;
use super::managed::Managed;
use super::service::Passed;

/// The version of [`State`]. Raise it for a change that an older or newer program cannot read.
const FORMAT: u32 = 1;
/// How long the installed program may take to check an [`Offer`].
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The facts that the installed program must accept before it is executed.
#[derive(Serialize, Deserialize)]
struct Offer {
    format: u32,
    service: String,
}

impl Offer {
    fn of(failover: &Failover) -> Self {
        let service = match &failover.service {
            Service::Command(program) => format!("command {}", program.display()),
            Service::Unit(unit) => format!("unit {unit}"),
        };
        Self {
            format: FORMAT,
            service,
        }
    }
}

/// Answers `auto-failover --can-resume`: fails if this program could not take over.
pub(super) fn accept(offer: &str, failover: &Failover) -> Result<(), Failure> {
    let own = Offer::of(failover);
    let offer = serde_json::from_str::<Offer>(offer).ok();
    match offer.filter(|offer| offer.format == own.format) {
        Some(offer) if offer.service == own.service => Ok(()),
        Some(offer) => Err(Failure::Failed(format!(
            "[failover] has changed from {} to {}",
            offer.service, own.service
        ))),
        None => Err(Failure::Failed(
            "this version cannot read the state of the running one".to_owned(),
        )),
    }
}

/// The state that the new program continues with.
#[derive(Serialize, Deserialize)]
pub(super) struct State {
    pub(super) service: Passed,
    #[serde(flatten)]
    pub(super) memory: Memory,
}

impl State {
    /// Returns the state from the previous program, if this process has replaced itself.
    pub(super) fn inherited() -> Result<Option<Self>, Failure> {
        let text = std::env::var(STATE).unwrap_or_default();
        let own = text.strip_prefix(&format!("{} ", std::process::id()));
        // Without the state, the command would be started a second time.
        own.map(serde_json::from_str).transpose().map_err(|error| {
            Failure::Failed(format!(
                "cannot read the state of the previous program: {error}"
            ))
        })
    }
}

/// The signals that end `auto-failover`. They are blocked during a replacement, until the new
/// program has installed its handlers.
pub(super) fn termination_signals() -> SigSet {
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]
        .into_iter()
        .collect()
}

/// The installed program, with the arguments of this process.
#[derive(Clone)]
pub(super) struct Successor {
    program: PathBuf,
    arguments: Vec<OsString>,
    offer: String,
}

impl Successor {
    /// Call this at the start: the kernel forgets the program's path when the file is replaced.
    pub(super) fn new(failover: &Failover) -> Self {
        let mut arguments = std::env::args_os();
        // The path from the command line may lead through a link that an update changes.
        let named = PathBuf::from(arguments.next().unwrap_or_default());
        let program = match std::env::current_exe() {
            Ok(program) if named.components().count() < 2 => program,
            _ => named,
        };
        Self {
            program,
            arguments: arguments.collect(),
            offer: serde_json::to_string(&Offer::of(failover)).unwrap_or_default(),
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).stdin(Stdio::null());
        command
    }

    /// Asks the installed program whether it can take over with the present config file. This also
    /// loads it into memory, which shortens the time in which nothing watches the lease.
    pub(super) fn check(&self) -> Result<(), String> {
        let cannot_run = |error| start_error(&self.program, &error);
        let mut command = self.command();
        command.args(["--can-resume", &self.offer]);
        let runner = Runner::within(CHECK_TIMEOUT);
        let (_, Output { status, stderr, .. }) = runner.run(&mut command).map_err(cannot_run)?;
        if status.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&stderr);
        let why = match said.trim().trim_start_matches("replctl: ") {
            why if !why.is_empty() && status.code().is_some() => why.to_owned(),
            _ => status.to_string(),
        };
        Err(format!(
            "{} cannot take over: {why}",
            self.program.display()
        ))
    }

    /// Executes the installed program. Returns only if that fails, with the reason.
    pub(super) fn execute(&self, state: &State, service: &Managed) -> String {
        let (program, mut command) = (&self.program, self.command());
        let prepared = service.pass_socket(&mut command);
        let error = match prepared.and_then(|()| Ok(serde_json::to_string(state)?)) {
            Ok(state) => {
                say(&format!("executing {}", program.display()));
                let state = format!("{} {state}", std::process::id());
                let _ = termination_signals().thread_block();
                let error = command.env(STATE, state).exec();
                let _ = termination_signals().thread_unblock();
                // `exec` has restored the default action, which would end this process.
                let _ = repl_base::system::signals::survive_broken_pipes();
                error
            }
            Err(error) => error,
        };
        start_error(program, &error)
    }
}
