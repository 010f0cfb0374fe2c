//! The holder: one process for each kernel NBD device that has a write lease. It creates the
//! device or adopts it, and hands the kernel a new connection whenever the old one ends.
//!
//! A local connection goes from the kernel straight to `repld`, so it outlives the holder. The
//! device's record has everything that the next holder needs.
//!
//! | module | job |
//! |---|---|
//! | [`keeper`] | decides, without I/O |
//! | [`servers`] | asks the servers for their status and for connections |
//! | [`connection`], [`relay`] | the kernel's socket, and TCP and TLS behind it |
//! | [`bridge`] | the kernel's connection while the size changes |
//! | [`shutdown`] | notices that the host's shutdown waits for the device |
//! | [`process`] | memory protection, signals, replacement in place |
//! | [`control`] | starts, queries and stops a holder from another process |

mod bridge;
mod connection;
pub(super) mod control;
mod keeper;
pub(super) mod process;
mod relay;
mod servers;
pub(super) mod shutdown;

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use repl_base::Failure;
use repl_base::text::Priority;
use repl_cluster::admin::lease::KnownRecord;
use repl_cluster::nbd_client::ExportDetails;
use repl_cluster::node::attached::holder::Report;
use repl_cluster::node::attached::now_ms;
use repl_nbd::protocol::TransmissionFlags;

use super::attachment::Attachment;
use super::netlink::{Geometry, Nbd};
use super::state::{Mark, State};
use super::{adoption, block, kernel, probe, queue, server};
use crate::attach::nbd_device;
use bridge::Bridge;
use connection::Connection;
use keeper::{Job, Keeper, Server, Sight, Step, Wire};
use servers::{Opened, Servers, Transport};

pub(super) use servers::try_remote;

/// The stack of each thread. All of it is locked in memory.
const STACK_BYTES: usize = 256 << 10;
/// How long the kernel may take to notice that its connection has ended.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two offers of a connection.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(10);

const DETACHED: &str = "it was detached";
const DISCONNECTED: &str = "another program has disconnected it";
const SHUTTING_DOWN: &str = "the host is shutting down";

/// Keeps a device of replctl attach connected
#[derive(Debug, Args)]
pub struct HoldArgs {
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
    /// The kernel has ended the change to this size.
    Resized(u64, io::Result<()>),
    BlocksShutdown,
    Replace,
    Stop,
}

/// The reason why the device has to fail.
struct Fatal(String);

/// Runs the holder. Returns when the device is gone or has failed for good.
pub fn hold(args: &HoldArgs) -> Result<(), Failure> {
    process::detach_from_caller();
    process::protect();
    let state = State::of(&args.device);
    let failed = |error: io::Error| failed!("cannot hold {}: {error}", args.device.display());
    let (sender, events) = channel();
    process::forward_signals(&sender).map_err(failed)?;
    // `detach` marks the record and then looks for the lock, so it finds or stops every holder.
    let lock = control::lock(&state).map_err(failed)?;
    let attachment = Attachment::of(&state).filter(|_| lock.is_some() && state.is_held());
    let Some(attachment) = attachment else {
        say(
            Priority::Warning,
            &format!(
                "{} needs no holder, or has one; replctl attach starts this program",
                args.device.display()
            ),
        );
        return Ok(());
    };
    let mut holder = Holder::new(state, attachment, args.connected, sender).map_err(failed)?;
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    let Err(Fatal(why)) = holder.run(&events);
    holder.fail(&why).map_err(failed)
}

/// A size change that the kernel has not ended yet. It may hold the lock of netlink, so the holder
/// must not use netlink, and must not exit.
struct Resize {
    bridge: Bridge,
    /// The signals to obey afterwards.
    deferred: Vec<Event>,
}

struct Holder {
    state: State,
    attachment: Attachment,
    nbd: Nbd,
    keeper: Keeper,
    servers: Servers,
    /// The connection to the server, which the kernel uses directly or through the bridge.
    connection: Option<Connection>,
    /// Whether there is a connection, for [`shutdown::watch`].
    is_connected: Arc<AtomicBool>,
    resize: Option<Resize>,
    /// A size that the kernel has refused, and that is not offered again.
    refused_bytes: u64,
    /// The known record that is in the device's record.
    known: Option<KnownRecord>,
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
        } else if attachment.adopted.is_some() {
            Wire::Adopted
        } else if state.pid().exists() || attachment.is_behind(state.device()) {
            Wire::Unknown
        } else {
            Wire::New
        };
        let (known, is_connected) = (state.known_record(), Arc::<AtomicBool>::default());
        shutdown::watch(
            state.device().to_owned(),
            Arc::clone(&is_connected),
            events.clone(),
        )?;
        Ok(Self {
            nbd: nbd_device::netlink(state.device(), attachment.identifier())?,
            keeper: Keeper::new(wire, block::bytes(state.device()), Instant::now()),
            servers: Servers::new(&attachment, known, events.clone())?,
            program: process::program()?,
            report: Report::default(),
            is_last_attempt: false,
            is_connected,
            resize: None,
            refused_bytes: 0,
            known,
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

    /// Notices a detach and the end of the connection, and saves the known record.
    fn check(&mut self) -> Result<(), Fatal> {
        if let Some(why) = self.state.failure() {
            return Err(Fatal(why));
        }
        if let Some(known) = self
            .servers
            .known_record()
            .filter(|k| Some(*k) != self.known)
        {
            self.known = Some(known);
            self.state.record_known(known);
        }
        if self.connection.as_ref().is_some_and(Connection::has_ended) {
            self.disconnect();
            self.confirm_device()?;
            let server = self.keeper.server();
            self.say(
                Priority::Warning,
                &format!("lost its connection to {server}; its I/O waits"),
            );
        }
        // The kernel takes any order for a device without an identifier, even in its next use.
        if self.attachment.adopted.is_some() && self.connection.is_none() {
            self.confirm_device()?;
        }
        Ok(())
    }

    fn is_connected(&self) -> bool {
        self.connection.is_some() || self.keeper.wire() == Wire::Adopted
    }

    fn disconnect(&mut self) {
        self.connection = None;
        self.keeper.lost(Instant::now());
        self.publish(|_| ());
    }

    /// Checks that the device is still this attachment's, and makes its requests wait.
    fn confirm_device(&self) -> Result<(), Fatal> {
        if self.resize.is_some() {
            return Ok(());
        }
        let is_gone = |error: io::Error| error.kind() == ErrorKind::InvalidInput;
        if !self.attachment.is_behind(self.device())
            || self.nbd.set_waiting(true).is_err_and(is_gone)
        {
            let why = if self.state.has(Mark::Detaching) {
                DETACHED
            } else {
                DISCONNECTED
            };
            return Err(Fatal(why.to_owned()));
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
                self.publish(|_| ());
                self.take(step, &server)
            }
            Event::Opened(server, opened) => {
                self.servers.answered(&server, now);
                match opened {
                    _ if !self.keeper.wants(&server, now) => Ok(()),
                    Ok((transport, details)) => self.connect(server, transport, &details),
                    Err(error) => {
                        let step = self.keeper.refused(&server, &error, now);
                        self.take(step, &server)?;
                        if self.is_last_attempt {
                            return Err(Fatal("repld did not return from its restart".to_owned()));
                        }
                        self.publish(|report| report.problem = error.to_string());
                        Ok(())
                    }
                }
            }
            Event::Check => Ok(()),
            Event::Resized(bytes, result) => {
                self.end_resize(bytes, result);
                Ok(())
            }
            Event::BlocksShutdown => Err(Fatal(SHUTTING_DOWN.to_owned())),
            Event::Stop if self.resize.is_some() && !self.state.is_held() => {
                Err(Fatal(DETACHED.to_owned()))
            }
            Event::Replace | Event::Stop if let Some(resize) = &mut self.resize => {
                resize.deferred.push(event);
                Ok(())
            }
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
            Step::Fail(why) => return Err(Fatal(why)),
        }
        Ok(())
    }

    /// Gives a new connection to the kernel.
    fn connect(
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
        } else if let Err(problem) = self.hand_over(&connection, details)? {
            self.publish(|report| report.problem = problem);
            return Ok(());
        }
        self.connection = Some(connection);
        self.keeper
            .connected(server, details.size_bytes, Instant::now());
        self.is_last_attempt = false;
        self.state.clear(Mark::FailAfterRestart);
        let _ = self.state.record_time();
        self.publish(|report| report.problem.clear());
        self.say(
            Priority::Info,
            &format!("is connected to {}", self.keeper.server()),
        );
        Ok(())
    }

    fn create(&self, connection: &Connection, details: &ExportDetails) -> Result<(), Fatal> {
        let geometry = Geometry {
            size_bytes: details.size_bytes,
            block_bytes: self.attachment.block_size,
            flags: queue::without_write_cache(details.flags),
        };
        let device = self.device();
        // Newer kernels change this only after all requests have ended, so it has to come first.
        if let Err(error) = kernel::resend_soon(device, true) {
            self.say(
                Priority::Warning,
                &format!(
                    "may pause for 30 s after a reconnection: cannot set queue/io_timeout: {error}"
                ),
            );
        }
        let connected = self.nbd.connect(connection.as_fd(), geometry);
        connected.map_err(|error| Fatal(kernel::refusal(device, &error)))?;
        let pid = nbd_device::attaching_pid(device).unwrap_or_default();
        let recorded = self.state.record_pid(&pid);
        recorded.map_err(|failure| Fatal(failure.to_string()))
    }

    /// Replaces the kernel's connection. The inner error says why the new one is not in use.
    fn hand_over(
        &mut self,
        new: &Connection,
        details: &ExportDetails,
    ) -> Result<Result<(), String>, Fatal> {
        // The kernel ignores the size and the flags of a later connection.
        if details.size_bytes < block::bytes(self.device()) {
            return Err(Fatal("its volume has become smaller".to_owned()));
        }
        if details.flags.contains(TransmissionFlags::READ_ONLY) {
            return Err(Fatal("its volume has become read-only".to_owned()));
        }
        self.disconnect();
        if self.is_disconnected_unseen() {
            return Err(Fatal(DISCONNECTED.to_owned()));
        }
        self.confirm_device()?;
        let bytes = details.size_bytes;
        Ok(match &self.resize {
            Some(resize) => resize.bridge.add(new.as_fd()).map_err(|e| e.to_string()),
            None if bytes > block::bytes(self.device()) && bytes != self.refused_bytes => {
                self.begin_resize(new, bytes)
            }
            None => self.offer(new.as_fd()),
        })
    }

    /// Linux 6.8 accepts a connection after `nbd-client -d`, and a `repld` that was away has not
    /// ended the lease. Such a device fails its reads, where a waiting one does not answer.
    fn is_disconnected_unseen(&self) -> bool {
        self.attachment.adopted.is_some()
            && self.resize.is_none()
            && probe::fails_at_once(self.device(), block::bytes(self.device()))
    }

    /// Gives the kernel a socket in place of the one that has just been ended.
    fn offer(&self, socket: BorrowedFd<'_>) -> Result<(), String> {
        let deadline = Instant::now() + HAND_OVER_TIMEOUT;
        loop {
            match self.nbd.reconnect(socket) {
                Ok(true) => return Ok(()),
                Ok(false) if Instant::now() < deadline => sleep(HAND_OVER_PAUSE),
                Ok(false) => {
                    return Err(
                        "the kernel still uses its connection to a repld that does not \
                                answer; kill that repld"
                            .to_owned(),
                    );
                }
                Err(error) => {
                    return Err(format!("the kernel refuses the new connection: {error}"));
                }
            }
        }
    }

    /// Connects the kernel through a bridge, and changes the size. [`Event::Resized`] follows.
    fn begin_resize(&mut self, new: &Connection, bytes: u64) -> Result<(), String> {
        let failed = |error: io::Error| format!("cannot change the size: {error}");
        let identifier = self.attachment.identifier();
        let nbd = nbd_device::netlink(self.device(), identifier).map_err(failed)?;
        let bridge = Bridge::start().map_err(failed)?;
        bridge.add(new.as_fd()).map_err(failed)?;
        self.offer(bridge.as_fd())?;
        // Other programs must know not to kill this one before the kernel depends on it.
        let deferred = Vec::new();
        self.resize = Some(Resize { bridge, deferred });
        self.publish(|_| ());
        let events = self.events.clone();
        let resize = move || drop(events.send(Event::Resized(bytes, nbd.set_size(bytes))));
        spawn("resize", resize).map_err(|error| {
            self.resize = None;
            failed(error)
        })
    }

    /// Ends the bridge and its connection. The next connection goes to the kernel directly.
    fn end_resize(&mut self, bytes: u64, result: io::Result<()>) {
        match result {
            Ok(()) => self.say(Priority::Info, &format!("has grown to {bytes} bytes")),
            Err(error) => {
                self.refused_bytes = bytes;
                self.say(
                    Priority::Warning,
                    &format!("cannot grow to {bytes} bytes: {error}"),
                );
            }
        }
        for event in self.resize.take().into_iter().flat_map(|r| r.deferred) {
            let _ = self.events.send(event);
        }
        self.disconnect();
    }

    fn replace(&mut self) {
        // The keys of a relayed connection end with this program, so the next one reconnects.
        let is_local = *self.keeper.server() == Server::Local;
        let connection = self.connection.as_ref().filter(|_| is_local);
        let connection = connection.map(AsFd::as_fd);
        if let Err(error) = process::replace(&self.program, self.device(), connection) {
            let why = format!("cannot run {}: {error}", self.program.display());
            self.say(Priority::Warning, &format!("keeps its holder: {why}"));
            self.publish(|report| report.not_replaced = Some((now_ms(), why)));
        }
    }

    fn stop(&self) -> Result<(), Fatal> {
        if !self.state.is_held() {
            // `detach` disconnects the device itself, after this process has ended.
            std::process::exit(0);
        }
        // No holder follows this one, and requests that wait would block the shutdown.
        if repl_base::system::systemd::is_shutting_down() {
            if !self.is_connected() || *self.keeper.server() != Server::Local {
                return Err(Fatal(SHUTTING_DOWN.to_owned()));
            }
            if self.attachment.is_behind(self.device()) {
                let _ = self.nbd.set_waiting(false);
            }
        }
        process::stop()
    }

    /// Fails all requests of the device, now and later.
    fn fail(mut self, why: &str) -> io::Result<()> {
        self.state.record_failure(why);
        self.connection = None;
        // The disconnection has to wait for the size change, and that for the requests.
        if let Some(resize) = &mut self.resize {
            resize.bridge.fail_requests();
        }
        if self.attachment.is_behind(self.device()) {
            self.nbd.disconnect()?;
        }
        self.say(Priority::Error, &format!("is disconnected for good: {why}"));
        if self.attachment.adopted.is_some() {
            adoption::forget(&self.state);
        }
        Ok(())
    }

    /// Writes the report to the record, if it has changed.
    fn publish(&mut self, change: impl FnOnce(&mut Report)) {
        let server = match self.keeper.server() {
            Server::Local => None,
            Server::Remote(name) => Some(name.clone()),
        };
        let mut report = Report {
            connected: self.is_connected(),
            remote: server.is_some(),
            server,
            stays_local: self.attachment.follows.is_none(),
            resizing: self.resize.is_some(),
            ..self.report.clone()
        };
        self.is_connected.store(report.connected, Ordering::Relaxed);
        change(&mut report);
        if report != self.report {
            let _ = self.state.record_report(&report);
            self.report = report;
        }
    }

    fn say(&self, priority: Priority, what: &str) {
        say(priority, &format!("{} {what}", self.device().display()));
    }
}

/// Writes a line to the log, with the time.
fn say(priority: Priority, text: &str) {
    let now = humantime::format_rfc3339_millis(std::time::SystemTime::now());
    repl_cluster::host::journal::write(priority, &format!("{now} {text}\n"));
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.stack_size(STACK_BYTES).spawn(run).map(drop)
}
