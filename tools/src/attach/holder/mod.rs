//! The holder: one process for each kernel NBD device that has a write lease. It creates the
//! device, and hands the kernel a new connection whenever the old one ends.
//!
//! A local connection goes from the kernel straight to `repld`, so it outlives the holder. The
//! device's record has everything that the next holder needs.
//!
//! | module | job |
//! |---|---|
//! | [`keeper`] | decides, without I/O |
//! | [`servers`] | asks the servers for their status and for connections |
//! | [`connection`], [`relay`] | the kernel's socket, and TCP and TLS behind it |
//! | [`process`] | memory protection, signals, replacement in place |
//! | [`control`] | starts, queries and stops a holder from another process |

mod connection;
pub(super) mod control;
mod keeper;
mod process;
mod relay;
mod servers;

use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use nbd_server::attached::now_ms;
use nbd_server::nbd::client::ExportDetails;
use nbd_server::nbd::protocol::TransmissionFlags;

use super::lease::Attachment;
use super::netlink::{Geometry, Nbd};
use super::state::{Mark, State};
use super::{block, kernel, queue, server};
use crate::Failure;
use connection::Connection;
use control::Report;
use keeper::{Job, Keeper, Server, Sight, Step, Wire};
use servers::{Opened, Servers, Transport};

/// The stack of each thread. All of it is locked in memory.
const STACK_BYTES: usize = 256 << 10;
/// How long the kernel may take to notice that its connection has ended.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two offers of a connection.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(10);

/// Keeps a device of replctl attach connected
#[derive(Debug, Args)]
pub(crate) struct HoldArgs {
    /// The device
    device: PathBuf,
    /// Standard input is the device's connection
    #[arg(long)]
    connected: bool,
}

/// A reason for the main thread to wake up.
enum Event {
    Seen(Server, Option<Sight>),
    Opened(Server, Opened),
    /// The connection or the record may have changed.
    Check,
    Replace,
    Stop,
}

/// The reason why the device has to fail.
struct Fatal(String);

/// Runs the holder. Returns when the device is gone or has failed for good.
pub(crate) fn hold(args: &HoldArgs) -> Result<(), Failure> {
    process::detach_from_caller();
    process::protect();
    let state = State::of(&args.device);
    let failed = |error: io::Error| {
        Failure::Failed(format!("cannot hold {}: {error}", args.device.display()))
    };
    let (sender, events) = channel();
    process::forward_signals(&sender).map_err(failed)?;
    // `detach` marks the record and then looks for the lock, so it finds or stops every holder.
    let lock = control::lock(&state).map_err(failed)?;
    let attachment = Attachment::of(&state).filter(|_| lock.is_some() && state.is_held());
    let Some(attachment) = attachment else {
        say(&format!(
            "{} needs no holder, or has one; replctl attach starts this program",
            args.device.display()
        ));
        return Ok(());
    };
    let mut holder = Holder::new(state, attachment, args.connected, sender).map_err(failed)?;
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    let Err(Fatal(why)) = holder.run(&events);
    holder.fail(&why).map_err(failed)
}

struct Holder {
    state: State,
    attachment: Attachment,
    nbd: Nbd,
    keeper: Keeper,
    servers: Servers,
    connection: Option<Connection>,
    events: Sender<Event>,
    program: PathBuf,
    /// The report that is in the record.
    report: Report,
    /// Whether the running attempt to connect is the last one: see [`Mark::FailAfterRestart`].
    is_last_attempt: bool,
}

impl Holder {
    fn new(
        state: State,
        attachment: Attachment,
        is_connected: bool,
        events: Sender<Event>,
    ) -> io::Result<Self> {
        let mut connection = None;
        let wire = if is_connected {
            let transport = Transport::Local(process::inherited_connection()?);
            connection = Some(Connection::new(transport, events.clone())?);
            Wire::Connected
        } else if state.pid().exists() || attachment.is_behind(state.device()) {
            Wire::Unknown
        } else {
            Wire::New
        };
        let early = attachment.lease.early_since_ms;
        let early = early.filter(|_| !state.has(Mark::Committed));
        Ok(Self {
            nbd: kernel::netlink(state.device(), Some(attachment.identifier()))?,
            keeper: Keeper::new(wire, early, Instant::now()),
            servers: Servers::new(&attachment, events.clone())?,
            program: process::program()?,
            report: Report::default(),
            is_last_attempt: false,
            state,
            attachment,
            connection,
            events,
        })
    }

    fn device(&self) -> &Path {
        self.state.device()
    }

    fn run(&mut self, events: &Receiver<Event>) -> Result<std::convert::Infallible, Fatal> {
        if self.keeper.wire() != Wire::New {
            self.confirm_device()?;
        }
        self.publish(|report| report.started_ms = now_ms());
        loop {
            self.check()?;
            let now = Instant::now();
            let pause = self.keeper.pause(now);
            for server in self.servers.due(self.keeper.server(), pause, now) {
                if let Some(job) = self.keeper.job(&server, now) {
                    self.ask(&server, job);
                }
            }
            if let Ok(event) = events.recv_timeout(pause) {
                self.check()?;
                self.handle(event)?;
            }
        }
    }

    /// Notices a detach, and the end of the connection.
    fn check(&mut self) -> Result<(), Fatal> {
        if let Some(why) = self.state.failure() {
            return Err(Fatal(why));
        }
        if self.connection.as_ref().is_some_and(Connection::has_ended) {
            self.disconnect();
            self.confirm_device()?;
            let server = self.keeper.server();
            self.say(&format!("lost its connection to {server}; its I/O waits"));
        }
        Ok(())
    }

    fn disconnect(&mut self) {
        self.connection = None;
        self.keeper.lost(Instant::now());
        self.publish(|_| ());
    }

    /// Checks that the device is still this attachment's, and makes its requests wait.
    fn confirm_device(&self) -> Result<(), Fatal> {
        let waits = self.nbd.set_waiting(true);
        let is_gone = waits.is_err_and(|error| error.kind() == ErrorKind::InvalidInput);
        if is_gone || !self.attachment.is_behind(self.device()) {
            return Err(Fatal("another program has disconnected it".to_owned()));
        }
        Ok(())
    }

    fn ask(&mut self, server: &Server, job: Job) {
        if job == Job::Open && *server == Server::Local {
            self.is_last_attempt = self.state.has(Mark::FailAfterRestart)
                && !server::is_restarting(&self.attachment.socket);
        }
        self.servers.ask(server, job);
    }

    fn handle(&mut self, event: Event) -> Result<(), Fatal> {
        let now = Instant::now();
        match event {
            Event::Seen(server, sight) => {
                self.servers.answered(&server, now);
                let step = self.keeper.seen(&server, sight, now);
                self.take(step, &server)
            }
            Event::Opened(server, opened) => {
                self.servers.answered(&server, now);
                match opened {
                    _ if !self.keeper.wants(&server, now) => Ok(()),
                    Ok((transport, details)) => self.adopt(server, transport, &details),
                    Err(error) => {
                        self.take(self.keeper.refused(&server, &error, now), &server)?;
                        if self.is_last_attempt {
                            return Err(Fatal("repld did not return from its restart".to_owned()));
                        }
                        self.publish(|report| report.problem = error.to_string());
                        Ok(())
                    }
                }
            }
            Event::Check => Ok(()),
            Event::Replace => {
                self.replace();
                Ok(())
            }
            Event::Stop => self.stop(),
        }
    }

    fn take(&mut self, step: Step, server: &Server) -> Result<(), Fatal> {
        match step {
            Step::Nothing => {}
            Step::Open => self.ask(server, Job::Open),
            Step::Commit => {
                // Without the mark, the next holder is merely too careful.
                let _ = self.state.set(Mark::Committed);
                self.publish(|_| ());
            }
            Step::Grow(bytes) if bytes > block::bytes(self.device()) => {
                if self.nbd.set_size(bytes).is_ok() {
                    self.say(&format!("has grown to {bytes} bytes"));
                }
            }
            Step::Grow(_) => {}
            Step::Fail(why) => return Err(Fatal(why)),
        }
        Ok(())
    }

    /// Gives a new connection to the kernel.
    fn adopt(
        &mut self,
        server: Server,
        transport: Transport,
        details: &ExportDetails,
    ) -> Result<(), Fatal> {
        let connection = match Connection::new(transport, self.events.clone()) {
            Ok(connection) => connection,
            Err(error) => {
                self.publish(|report| report.problem = error.to_string());
                return Ok(());
            }
        };
        if self.keeper.wire() == Wire::New {
            self.create(&connection, details)?;
        } else if !self.hand_over(&connection, details)? {
            return Ok(());
        }
        self.connection = Some(connection);
        self.keeper.connected(server, Instant::now());
        self.is_last_attempt = false;
        self.state.clear(Mark::FailAfterRestart);
        let _ = self.state.record_time();
        self.publish(|report| report.problem.clear());
        self.say(&format!("is connected to {}", self.keeper.server()));
        Ok(())
    }

    fn create(&self, connection: &Connection, details: &ExportDetails) -> Result<(), Fatal> {
        let geometry = Geometry {
            size_bytes: details.size_bytes,
            block_bytes: self.attachment.block_size,
            flags: queue::without_write_cache(details.flags),
        };
        let device = self.device();
        let connected = self.nbd.connect(connection.as_fd(), geometry);
        connected.map_err(|error| Fatal(kernel::refusal(device, &error)))?;
        if let Err(error) = kernel::resend_soon(device, true) {
            self.say(&format!(
                "may pause for 30 s after a reconnection: cannot set queue/io_timeout: {error}"
            ));
        }
        let pid = kernel::attaching_pid(device).unwrap_or_default();
        let recorded = self.state.record_pid(&pid);
        recorded.map_err(|failure| Fatal(failure.to_string()))
    }

    /// Replaces the kernel's connection. Returns whether the kernel has taken the new one.
    fn hand_over(&mut self, new: &Connection, details: &ExportDetails) -> Result<bool, Fatal> {
        // The kernel ignores the size and the flags of a later connection.
        if details.size_bytes < block::bytes(self.device()) {
            return Err(Fatal("its volume has become smaller".to_owned()));
        }
        if details.flags.contains(TransmissionFlags::READ_ONLY) {
            return Err(Fatal("its volume has become read-only".to_owned()));
        }
        self.disconnect();
        self.confirm_device()?;
        let deadline = Instant::now() + HAND_OVER_TIMEOUT;
        let problem = loop {
            match self.nbd.reconnect(new.as_fd()) {
                Ok(true) => return Ok(true),
                Ok(false) if Instant::now() < deadline => sleep(HAND_OVER_PAUSE),
                Ok(false) => {
                    break "the kernel still uses its connection to a repld that does not answer; \
                           kill that repld"
                        .to_owned();
                }
                Err(error) => break format!("the kernel refuses the new connection: {error}"),
            }
        };
        self.publish(|report| report.problem = problem);
        Ok(false)
    }

    fn replace(&mut self) {
        // The keys of a relayed connection end with this program, so the next one reconnects.
        let is_local = *self.keeper.server() == Server::Local;
        let connection = self.connection.as_ref().filter(|_| is_local);
        let connection = connection.map(AsFd::as_fd);
        if let Err(error) = process::replace(&self.program, self.device(), connection) {
            let why = format!("cannot run {}: {error}", self.program.display());
            self.say(&format!("keeps its holder: {why}"));
            self.publish(|report| report.not_replaced = Some((now_ms(), why)));
        }
    }

    fn stop(&self) -> Result<(), Fatal> {
        if !self.state.is_held() {
            // `detach` disconnects the device itself, after this process has ended.
            std::process::exit(0);
        }
        // No holder follows this one, and requests that wait would block the shutdown.
        if process::is_shutting_down() {
            if self.connection.is_none() || *self.keeper.server() != Server::Local {
                return Err(Fatal("the host is shutting down".to_owned()));
            }
            let _ = self.nbd.set_waiting(false);
        }
        process::stop()
    }

    /// Fails all requests of the device, now and later.
    fn fail(mut self, why: &str) -> io::Result<()> {
        self.state.record_failure(why);
        self.connection = None;
        if self.attachment.is_behind(self.device()) {
            self.nbd.disconnect()?;
        }
        self.say(&format!("is disconnected for good: {why}"));
        Ok(())
    }

    /// Writes the report to the record, if it has changed.
    fn publish(&mut self, change: impl FnOnce(&mut Report)) {
        let mut report = Report {
            connected: self.connection.is_some(),
            remote: *self.keeper.server() != Server::Local,
            provisional: self.keeper.is_provisional(),
            ..self.report.clone()
        };
        change(&mut report);
        if report != self.report {
            let _ = report.write(&self.state);
            self.report = report;
        }
    }

    fn say(&self, what: &str) {
        say(&format!("{} {what}", self.device().display()));
    }
}

/// Writes a line to the log. Unlike `eprintln!`, it does not panic if the log is full or closed.
fn say(text: &str) {
    let now = humantime::format_rfc3339_millis(std::time::SystemTime::now());
    let _ = io::stderr().write_all(format!("{now} {text}\n").as_bytes());
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.stack_size(STACK_BYTES).spawn(run).map(drop)
}
