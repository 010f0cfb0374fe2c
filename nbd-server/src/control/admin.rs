//! Operators: one request per line, answered from the snapshot or by the data thread.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::geteuid;
use replicator::meta::config::{Name, majority};
use replicator::types::NodeId;
use replicator::view::{ConnectionState, Membership, PeerView, Role, View};
use tokio::sync::oneshot;

use super::Shared;
use super::clients::ACCEPT_PAUSE;
use super::listen::Slot;
use super::runtime::{self, Socket, UnixListener};
use super::waiting::Place;
use crate::admin::service::ServiceRequest;
use crate::admin::{
    AdminError, ExitCode, LineBuffer, ReportLine, Request, Response, Status, changes, read_request,
    timestamp, to_line,
};
use crate::config::{Config, NodeRole};
use crate::handle::{DataCommand, Stream, ToData};

/// How long a connection may wait with its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long with the next.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an answer may take to be read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the data thread may take where nothing else is said.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);
/// How long it may take to apply what is pending.
const DEMOTE_TIMEOUT: Duration = Duration::from_secs(110);
/// How long volumes may take to come or to grow where nobody says so.
const ADJUST_TIMEOUT_MS: u64 = 30_000;
/// How long until it is tried again with a disk that does not answer.
const SILENCE_PAUSE: Duration = Duration::from_millis(100);
/// How often watchers hear something when nothing changes.
const TICK: Duration = Duration::from_secs(1);

pub(super) async fn accept(shared: Rc<Shared>, listener: UnixListener) {
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                tracing::warn!("cannot accept an admin connection: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        runtime::spawn(connection(Rc::clone(&shared), stream));
    }
}

/// Where a request comes from, which decides what it may ask.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The admin socket of this host.
    Host,
    /// The replication address. Whoever reaches that may look, and change nothing.
    Network,
    /// The replication address, from the host of a data node. It may also move the service.
    DataNode,
}

async fn connection(shared: Rc<Shared>, stream: Stream) {
    let place = shared.admin_waiting.enter();
    let admitted = admit(&stream);
    let socket = match Socket::new(stream) {
        Ok(socket) => socket,
        Err(error) => return tracing::warn!("refused an admin connection: {error}"),
    };
    let done = match admitted {
        Ok(()) => requests(&shared, &socket, place, Origin::Host).await,
        Err(refusal) => say(&socket, &Response::Error(refusal)).await,
    };
    if let Err(error) = done {
        tracing::debug!("an admin connection ended: {error}");
    }
}

/// Whether whoever connected may ask at all.
fn admit(stream: &Stream) -> Result<(), AdminError> {
    let Stream::Unix(stream) = stream else {
        return Err(AdminError::new(
            ExitCode::Failed,
            "admin commands are accepted only on the Unix socket",
        ));
    };
    let uid = getsockopt(stream, PeerCredentials).map(|credentials| credentials.uid());
    if !uid.is_ok_and(|uid| uid == 0 || uid == geteuid().as_raw()) {
        let text = "permission denied: run this as root, or as the user that runs repld";
        return Err(AdminError::new(ExitCode::Failed, text));
    }
    Ok(())
}

/// Answers the requests of a connection, one after the other.
pub(super) async fn requests(
    shared: &Rc<Shared>,
    socket: &Socket,
    place: Place,
    origin: Origin,
) -> io::Result<()> {
    let slots = match origin {
        Origin::Host => &shared.admin_slots,
        Origin::Network | Origin::DataNode => &shared.remote_slots,
    };
    let mut lines = LineBuffer::default();
    let mut timeout = FIRST_REQUEST_TIMEOUT;
    // Who has not asked for anything yet has a place that others may take, then one of his own.
    let (mut waiting, mut slot) = (Some(place), None::<Slot>);
    loop {
        let read = tokio::time::timeout(timeout, next_line(socket, &mut lines));
        let read = match &waiting {
            None => read.await,
            Some(place) => tokio::select! {
                read = read => read,
                () = place.lost() => return Ok(()),
            },
        };
        let line = match read {
            Ok(Ok(Some(line))) => line,
            Ok(Ok(None)) | Err(_) => return Ok(()),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                let error = AdminError::new(ExitCode::Failed, error.to_string());
                return say(socket, &Response::Error(error)).await;
            }
            Ok(Err(error)) => return Err(error),
        };
        timeout = IDLE_TIMEOUT;
        waiting = None;
        slot = slot.or_else(|| slots.take());
        if slot.is_none() {
            let text = "too many admin connections; close some and try again";
            let error = AdminError::new(ExitCode::Failed, text);
            return say(socket, &Response::Error(error)).await;
        }
        let answer = match read_request(&line) {
            Err(error) => Response::Error(error),
            Ok(request) if !origin.may_ask(&request) => Response::Error(shared.only_on_its_host()),
            Ok(Request::Status) => {
                say_status(shared, socket).await?;
                continue;
            }
            Ok(Request::Watch) => return stream(shared, socket, false).await,
            Ok(Request::Events) => return stream(shared, socket, true).await,
            Ok(request) => {
                let command = request.command();
                let result = shared.answer(request).await;
                if let Some(command) = command {
                    shared.keep_command(command, &result);
                }
                result.unwrap_or_else(Response::Error)
            }
        };
        say(socket, &answer).await?;
        if matches!(answer, Response::Error(_)) {
            return Ok(());
        }
    }
}

/// How often it is looked whether the data thread has told of itself.
const START_PAUSE: Duration = Duration::from_millis(20);

/// Takes up the config file, as `replctl adjust` does. What comes of it is in the log and in the history.
pub(super) async fn adjust_by_signal(shared: Rc<Shared>) {
    // There is nobody to try it again.
    while shared.volumes().is_none() {
        tokio::time::sleep(START_PAUSE).await;
    }
    let request = Request::Adjust {
        dry_run: false,
        timeout_ms: ADJUST_TIMEOUT_MS,
    };
    let command = request.command().unwrap_or_default();
    let result = shared.answer(request).await;
    shared.keep_command(command, &result);
    if let Err(error) = result {
        tracing::warn!("cannot reload the config file after SIGHUP: {error}");
    }
}

async fn next_line(socket: &Socket, lines: &mut LineBuffer) -> io::Result<Option<Vec<u8>>> {
    loop {
        let line = lines.next_line();
        if let Some(line) =
            line.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?
        {
            return Ok(Some(line));
        }
        let bytes = socket.read(4096).await?;
        if bytes.is_empty() {
            return Ok(None);
        }
        lines.push(&bytes);
    }
}

async fn say_status(shared: &Shared, socket: &Socket) -> io::Result<()> {
    let status = &shared.report();
    say(socket, &ReportLine { status }).await
}

async fn say(socket: &Socket, response: &impl serde::Serialize) -> io::Result<()> {
    let line = to_line(response).ok_or(io::ErrorKind::InvalidData)?;
    tokio::time::timeout(WRITE_TIMEOUT, socket.write_all(line))
        .await
        .map_err(|_| io::ErrorKind::TimedOut)?
}

/// Statuses or events, until the other end hangs up, or says anything.
async fn stream(shared: &Shared, socket: &Socket, events: bool) -> io::Result<()> {
    let mut changed = shared.changed.subscribe();
    let mut before: Option<Status> = None;
    let hung_up = socket.read(1);
    tokio::pin!(hung_up);
    loop {
        // Whatever changes from here on wakes the wait below.
        changed.mark_unchanged();
        if events {
            let status = shared.status();
            let time = timestamp(SystemTime::now());
            for event in changes(before.as_ref(), &status, &time) {
                say(socket, &Response::Event(event)).await?;
            }
            before = Some(status);
        } else {
            say_status(shared, socket).await?;
        }
        tokio::select! {
            read = &mut hung_up => return read.map(drop),
            _ = changed.changed() => {}
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

impl Origin {
    fn may_ask(self, request: &Request) -> bool {
        match request {
            Request::Status | Request::Watch => true,
            Request::Service { request } => match request {
                ServiceRequest::Show => true,
                ServiceRequest::Report(_) => self == Self::Host,
                ServiceRequest::Prepare(_)
                | ServiceRequest::Begin(_)
                | ServiceRequest::Cancel(_) => self != Self::Network,
            },
            _ => self == Self::Host,
        }
    }
}

impl Shared {
    fn only_on_its_host(&self) -> AdminError {
        let text = format!(
            "only the status is available over the network: run this on the host of {}",
            self.node().name
        );
        AdminError::new(ExitCode::Failed, text)
    }

    async fn answer(self: &Rc<Self>, request: Request) -> Result<Response, AdminError> {
        let done = |notice| Ok(Response::Done { notice });
        match request {
            Request::Status => Ok(Response::Status(Box::new(self.status()))),
            Request::SetFindings {
                source,
                findings,
                lifetime_ms,
            } => {
                self.set_findings_of_program(source, &findings, lifetime_ms)?;
                done(None)
            }
            Request::Service { request } => self.answer_service(request),
            Request::Promote { timeout_ms, force } => {
                let promotion = (!force).then(|| self.fencing.promotion());
                let promoted = if force {
                    self.change(timeout_ms, |timeout_ms| DataCommand::Force { timeout_ms })
                        .await
                } else {
                    self.promote(timeout_ms).await
                };
                drop(promotion);
                promoted.map_err(|error| match self.fencing.note(&self.config()) {
                    Some(note) => AdminError::new(error.code, format!("{}; {note}", error.message)),
                    None => error,
                })?;
                done(None)
            }
            Request::Demote { force } => {
                self.command(DataCommand::Demote { force }, DEMOTE_TIMEOUT)
                    .await?;
                done(self.demotion_notice())
            }
            Request::Invalidate { timeout_ms, force } => {
                self.invalidate(timeout_ms, force).await?;
                self.remember_devices();
                done(None)
            }
            Request::Upgrade { timeout_ms } => {
                self.change(timeout_ms, |timeout_ms| DataCommand::Upgrade { timeout_ms })
                    .await?;
                done(None)
            }
            Request::Adjust {
                dry_run,
                timeout_ms,
            } => done(Some(self.adjust(dry_run, timeout_ms).await?)),
            Request::PreviewConfig { text } => {
                done(Some(self.adjust_to(text.as_bytes(), true, 0).await?))
            }
            Request::SuspendIo { timeout_ms } => {
                let mut notices = self.suspend_io(timeout_ms).await?;
                notices.extend(self.elsewhere_notice());
                done((!notices.is_empty()).then(|| notices.join("; ")))
            }
            Request::ResumeIo => done(self.resume_io().await?),
            Request::Verify {
                repair,
                bytes_per_second,
            } => {
                let command = DataCommand::Verify {
                    repair,
                    bytes_per_second,
                };
                self.command(command, COMMAND_TIMEOUT).await?;
                done(None)
            }
            Request::StopVerify => {
                // One that is due begins as soon as no other one runs, so the date is moved first.
                if self.data.snapshot().view.verify.running.is_some() {
                    self.status.borrow_mut().dates.skip();
                }
                self.command(DataCommand::StopVerify, COMMAND_TIMEOUT)
                    .await?;
                done(None)
            }
            Request::Connect { peer } => {
                let peer = self.peer(&peer)?;
                self.command(DataCommand::Connect { peer }, COMMAND_TIMEOUT)
                    .await?;
                done(None)
            }
            Request::Disconnect { peer } => {
                let peer = self.peer(&peer)?;
                let notice = self.disconnect_notice(peer);
                self.command(DataCommand::Disconnect { peer }, COMMAND_TIMEOUT)
                    .await?;
                done(notice)
            }
            Request::Drop { peer, timeout_ms } => {
                let peer = self.peer(&peer)?;
                self.change(timeout_ms, |timeout_ms| DataCommand::Drop {
                    peer,
                    timeout_ms,
                })
                .await?;
                done(self.left_notice(peer))
            }
            Request::Return { peer, timeout_ms } => {
                let peer = self.peer(&peer)?;
                self.change(timeout_ms, |timeout_ms| DataCommand::Return {
                    peer,
                    timeout_ms,
                })
                .await?;
                done(None)
            }
            Request::Replace { peer, timeout_ms } => {
                let peer = self.peer(&peer)?;
                self.change(timeout_ms, |timeout_ms| DataCommand::Replace {
                    peer,
                    timeout_ms,
                })
                .await?;
                done(None)
            }
            Request::Fence { peer, timeout_ms } => {
                let peer = self.peer(&peer)?;
                self.change(timeout_ms, |timeout_ms| DataCommand::Fence {
                    peer,
                    timeout_ms,
                })
                .await?;
                done(None)
            }
            Request::Unfence { peer, timeout_ms } => {
                let peer = self.this_or_peer(&peer)?;
                self.change(timeout_ms, |timeout_ms| DataCommand::Unfence {
                    peer,
                    timeout_ms,
                })
                .await?;
                done(None)
            }
            Request::Failover { timeout_ms } => {
                self.change(timeout_ms, |timeout_ms| DataCommand::Failover {
                    timeout_ms,
                })
                .await?;
                done(None)
            }
            Request::ConfirmStopped { peer } => {
                let peer = self.peer(&peer)?;
                let command = DataCommand::ConfirmStopped { peer };
                self.command(command, COMMAND_TIMEOUT).await?;
                done(None)
            }
            Request::Resize {
                volume,
                size,
                force,
                timeout_ms,
            } => {
                let (name, before) = self.volume(&volume)?;
                if size < before && !force {
                    let text = format!(
                        "{volume} has {}: shrinking it destroys the data past the new end; to do so, detach its clients and add --force",
                        crate::config::size::texts(before, size).0
                    );
                    let refused = || AdminError::new(ExitCode::Failed, text);
                    return Err(self.is_done_elsewhere().unwrap_or_else(refused));
                }
                self.change(timeout_ms, |timeout_ms| DataCommand::Resize {
                    volume: name,
                    bytes: size,
                    timeout_ms,
                })
                .await?;
                done(Some(format!(
                    "set size = \"{}\" for {volume} in the config file on every node",
                    crate::config::size::format(size)
                )))
            }
            Request::AddVolume { volume, timeout_ms } => {
                let (volume, bytes) = self.new_volume(&volume)?;
                self.change(timeout_ms, |timeout_ms| DataCommand::AddVolume {
                    volume,
                    bytes,
                    timeout_ms,
                })
                .await?;
                done(None)
            }
            Request::RemoveVolume { volume, timeout_ms } => {
                let (name, _) = self.volume(&volume)?;
                self.change(timeout_ms, |timeout_ms| DataCommand::RemoveVolume {
                    volume: name,
                    timeout_ms,
                })
                .await?;
                done(Some(format!(
                    "remove {volume} from the config file on every node; store files are kept with the suffix .removed"
                )))
            }
            Request::Watch | Request::Events => Err(AdminError::new(
                ExitCode::Failed,
                "this request returns a stream, not a single answer",
            )),
        }
    }

    /// Why volumes are not changed here: this node is not Primary.
    fn is_done_elsewhere(&self) -> Option<AdminError> {
        let view = self.data.snapshot().view;
        if view.serving {
            return None;
        }
        Some(match view.primary {
            Some(primary) => AdminError::new(
                ExitCode::OtherPrimary,
                format!(
                    "{} is Primary: run this command there",
                    self.name_of(primary)
                ),
            ),
            None => AdminError::new(
                ExitCode::Failed,
                "this node is not Primary: run this command on the Primary",
            ),
        })
    }

    /// A volume that there is, and its size.
    fn volume(&self, name: &str) -> Result<(Name, u64), AdminError> {
        // A witness knows of no volumes, and says what any other Secondary does.
        if self.node().role == NodeRole::Witness
            && let Some(error) = self.is_done_elsewhere()
        {
            return Err(error);
        }
        let volumes = self.volumes().unwrap_or_default();
        if let Some((_, volume)) = volumes.find(name) {
            return Ok((volume.name, volume.bytes));
        }
        let known: Vec<_> = volumes.iter().map(|(_, v)| v.name.to_string()).collect();
        let text = format!(
            "there is no volume {name:?}; the volumes are {}",
            known.join(", ")
        );
        Err(AdminError::new(ExitCode::Usage, text))
    }

    /// A volume that the config file has by now, and its size there.
    fn new_volume(&self, name: &str) -> Result<(Name, u64), AdminError> {
        let runs = self.config();
        let file = runs.file.display();
        let usage = |text: String| AdminError::new(ExitCode::Usage, text);
        let config = Config::load(&runs.file).map_err(|error| usage(error.to_string()))?;
        let found = config.volumes.iter().find(|v| v.name == name);
        let volume = found.ok_or_else(|| {
            usage(format!(
                "{file} has no volume {name:?}: add it, with its size, on every node and try again"
            ))
        })?;
        let volumes = self.volumes().unwrap_or_default();
        if volumes.find(name).is_none()
            && self.is_done_elsewhere().is_none()
            && let Ok((_, node)) = config.node(&self.node().name)
            && let Some(why) = self.store_taken(&node.store_path(volume), &volumes)
        {
            return Err(AdminError::new(ExitCode::Failed, why));
        }
        let name =
            Name::from(&volume.name).map_err(|_| usage("the name is too long".to_owned()))?;
        Ok((name, volume.size_bytes))
    }

    /// Makes this node Primary. A disk of it that does not answer now may do so in time.
    async fn promote(&self, timeout_ms: u64) -> Result<(), AdminError> {
        let mut left = Duration::from_millis(timeout_ms.min(86_400_000));
        let deadline = Instant::now() + left;
        loop {
            let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
            let command = DataCommand::Promote { timeout_ms };
            let error = match self.command(command, COMMAND_TIMEOUT + left).await {
                Err(error) if error.code == ExitCode::NotUpToDate => error,
                other => return other,
            };
            let snapshot = self.data.snapshot();
            if snapshot.trouble.silence.is_none() {
                return Err(error);
            }
            if left.is_zero() {
                // One that froze is not known as Primary any more by now.
                let primary = snapshot.view.primary.map(|p| self.name_of(p));
                return Err(primary.map_or(error.clone(), |name| {
                    let text = format!("{name} is Primary; {}", error.message);
                    AdminError::new(ExitCode::OtherPrimary, text)
                }));
            }
            tokio::time::sleep(SILENCE_PAUSE.min(left)).await;
            left = deadline.saturating_duration_since(Instant::now());
        }
    }

    /// Changes what nodes may do, how they count, or the volumes.
    pub(super) async fn change(
        &self,
        timeout_ms: u64,
        command: impl Fn(u64) -> DataCommand,
    ) -> Result<(), AdminError> {
        let timeout_ms = timeout_ms.min(86_400_000);
        let timeout_ms = self.await_peers(command(timeout_ms), timeout_ms).await;
        let timeout = COMMAND_TIMEOUT + Duration::from_millis(timeout_ms);
        self.command(command(timeout_ms), timeout).await
    }

    /// What redundancy is left without a node.
    fn left_notice(&self, dropped: NodeId) -> Option<String> {
        let view = self.data.snapshot().view;
        let (voters, members) = counted(&view, |p| p.node != dropped);
        let of = |all: usize| all.saturating_sub(majority(all));
        let spare = of(voters).min(of(members));
        let name = self.name_of(dropped);
        let bears = match spare {
            0 => "I/O stops if one of them fails".to_owned(),
            n => format!("{n} of them may fail"),
        };
        Some(format!(
            "{name} no longer counts: {members} data nodes and {} witnesses are left, and {bears}; to undo this, run replctl return {name}",
            voters - members,
        ))
    }

    pub(super) async fn command(
        &self,
        command: DataCommand,
        timeout: Duration,
    ) -> Result<(), AdminError> {
        let (answer, answered) = oneshot::channel();
        let stopping = || AdminError::new(ExitCode::Failed, "repld is stopping; start it again");
        if self.stopping.get() || !self.data.send(ToData::Command { command, answer }) {
            return Err(stopping());
        }
        match tokio::time::timeout(timeout, answered).await {
            Ok(Ok(Ok(()))) => Ok(()),
            Ok(Ok(Err(error))) => {
                let code = ExitCode::try_from(error.code).unwrap_or(ExitCode::Failed);
                Err(AdminError::new(code, self.advise_move(error.message)))
            }
            Ok(Err(_)) => Err(stopping()),
            Err(_) => {
                let text = "the data thread does not answer, possibly because a disk hangs; run replctl status";
                Err(AdminError::new(ExitCode::Failed, text))
            }
        }
    }

    fn this_or_peer(&self, name: &str) -> Result<NodeId, AdminError> {
        match u8::try_from(self.me) {
            Ok(me) if self.node().name == name => Ok(NodeId(me)),
            _ => self.peer(name),
        }
    }

    fn peer(&self, name: &str) -> Result<NodeId, AdminError> {
        let config = self.config();
        let peers = config.peers_of(self.me);
        let of = |n: &usize| config.nodes[*n].name.as_str();
        let index = peers.iter().find(|n| of(n) == name).copied();
        index
            .and_then(|index| u8::try_from(index).ok())
            .map(NodeId)
            .ok_or_else(|| {
                let known: Vec<_> = peers.iter().map(of).collect();
                let text = format!(
                    "there is no peer {name:?}; the peers are {}",
                    known.join(", ")
                );
                AdminError::new(ExitCode::Usage, text)
            })
    }

    /// Whose stores are not the image that this node's are, while it holds writes.
    fn elsewhere_notice(&self) -> Option<String> {
        let view = self.data.snapshot().view;
        let lacks = |peer: &&PeerView| {
            peer.role != Role::Witness && peer.applied.is_none_or(|seq| seq < view.committed)
        };
        let names = view.peers.iter().filter(lacks);
        let names: Vec<_> = names.map(|peer| self.name_of(peer.node)).collect();
        (!names.is_empty()).then(|| {
            format!(
                "writes are held, but the stores of {} are behind: copy the stores of another node",
                names.join(" and ")
            )
        })
    }

    /// What to say when it costs the quorum to lose this peer.
    fn disconnect_notice(&self, peer: NodeId) -> Option<String> {
        let view = self.data.snapshot().view;
        let (voters, members) = counted(&view, |_| true);
        let (reached, of_members) = counted(&view, |p| {
            p.node != peer && p.connection == ConnectionState::Connected
        });
        let (what, left, all) = if reached < majority(voters) {
            ("nodes", reached, voters)
        } else {
            ("data nodes", of_members, members)
        };
        let needed = majority(all);
        (view.quorum && left < needed).then(|| {
            let name = self.name_of(peer);
            format!(
                "without {name} this node reaches {left} of the {all} {what} that count: the quorum of {needed} is lost; \
                 run replctl connect {name} to restore it"
            )
        })
    }

    pub(super) fn name_of(&self, node: NodeId) -> String {
        self.config().nodes[usize::from(node.0)].name.clone()
    }
}

/// How many nodes count, of this one and of such peers: all that vote, and the data nodes among them. It takes a majority of both.
/// Before the first promotion nobody knows who counts, and all do.
fn counted(view: &View, which: impl Fn(&PeerView) -> bool) -> (usize, usize) {
    let all = view.membership == Membership::Unknown;
    let counts = |membership| all || membership == Membership::Full;
    let peers = view.peers.iter().filter(|p| which(p));
    let peers = peers.map(|p| (p.membership, p.role));
    let nodes = peers.chain([(view.membership, view.role)]);
    let voters = nodes.filter(|(membership, _)| counts(*membership));
    voters.fold((0, 0), |(voters, members), (_, role)| {
        (voters + 1, members + usize::from(role != Role::Witness))
    })
}
