//! Gives each request to its part, and records it in the event history.

use std::rc::Rc;
use std::time::Duration;

use data_path::channel::Taking;
use repl_cluster::admin::adjusted::{self, Line};
use repl_cluster::admin::facts::Facts;
use repl_cluster::admin::facts::topics::LAST_MOUNTS;
use repl_cluster::admin::partner::Partner;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{AdminError, ExitCode, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::files::{summary_path, text_part};
use repl_cluster::manager::admin::offer::record_path;
use repl_cluster::manager::admin::service::{ServiceRequest, ServiceView};
use repl_cluster::manager::node::protection;
use repl_cluster::node::history;
use replicator::io::AdminCommand;

use super::Daemon;
use crate::control::adjust::{Order, Parts, Reload};
use crate::control::admin::Handler;
use crate::control::common::deadlines::deadline_in;
use crate::control::common::{Caller, LinkState};
use repl_cluster::node::listen::ListenError;

/// The time-out for adding or growing volumes after SIGHUP, which carries no time-out itself.
const ADJUST_TIMEOUT_MS: u64 = 30_000;
/// The pause between checks for the data thread's first snapshot.
const START_PAUSE: Duration = Duration::from_millis(20);

impl Handler for Daemon {
    fn report(&self) -> Status {
        self.report_at(&self.cx.snapshot())
    }

    fn facts(&self) -> Facts {
        let mut facts = self.observers.facts(self.service.current().report.as_ref());
        facts.set(&LAST_MOUNTS, Ok(self.cluster.last_mounts()));
        facts
    }

    fn service(&self) -> ServiceView {
        ServiceView {
            handicap: self.cluster.handicap(),
            ..self.service.current()
        }
    }

    async fn answer(&self, caller: &Caller, request: Request) -> Result<Response, AdminError> {
        let Some(command) = request.command() else {
            return self.dispatch(caller, request).await;
        };
        let (result, by) = tokio::join!(self.dispatch(caller, request), caller.name());
        let lines = match &result {
            Ok(Response::Done { lines, .. }) => lines.as_slice(),
            _ => &[],
        };
        self.cx
            .history
            .record_with_lines(&by, &command, &result, lines);
        result
    }

    fn on_restart_answered(&self) {
        self.restarts.begin_if_prepared();
    }

    fn on_reporter_gone(&self) {
        self.service.withdraw_report();
    }
}

impl Parts for Daemon {
    fn link(&self, peer: usize) -> LinkState {
        self.peers.state(peer)
    }

    fn round_trip(&self, peer: usize) -> Option<Duration> {
        self.peers.round_trip(peer)
    }

    fn move_listeners(&self, before: &Node, now: &Node) -> Result<(), ListenError> {
        self.sockets.move_to(before, now)
    }

    fn follow_config(&self, before: &Config) {
        self.cx.looks.wake();
        self.scrub.follow_config();
        self.peers.follow_config(before);
    }
}

impl Daemon {
    /// Reloads the config file, as `replctl adjust` does. The result goes to the log and the
    /// history.
    pub(super) async fn adjust_by_signal(self: Rc<Self>) {
        // A reload is refused during the start, and the sender of a signal cannot see that and
        // retry.
        while self.cx.volumes().is_none() {
            tokio::time::sleep(START_PAUSE).await;
        }
        let request = Request::Adjust {
            dry_run: false,
            timeout_ms: ADJUST_TIMEOUT_MS,
            discard_points: false,
            may_lose: Vec::new(),
        };
        if let Err(error) = self.answer(&Caller::Named("SIGHUP"), request).await {
            tracing::warn!("cannot reload the config file after SIGHUP: {error}");
        }
    }

    async fn dispatch(&self, caller: &Caller, request: Request) -> Result<Response, AdminError> {
        let reload = Reload {
            cx: &self.cx,
            trust: &self.trust,
            parts: self,
        };
        let done = |()| Response::DONE;
        let noted = |notice| Response::Done {
            notice,
            lines: Vec::new(),
        };
        let adjusted = |lines: Vec<Line>| Response::Done {
            notice: Some(adjusted::text(&lines)),
            lines,
        };
        match request {
            Request::Service { request } => {
                if let ServiceRequest::Report(report) = &request {
                    self.outages.note(&report.outages);
                }
                let view = self.service.answer(caller, request, || self.report())?;
                Ok(Response::Service(ServiceView {
                    handicap: self.cluster.handicap(),
                    ..view
                }))
            }
            Request::Facts { anew } => {
                if anew {
                    tokio::join!(self.cx.looks.renew(), self.service.count_anew());
                }
                Ok(Response::Facts(self.facts().bounded()))
            }
            Request::SetFindings {
                source,
                findings,
                lifetime_ms,
            } => self
                .cx
                .findings
                .set_of_program(source, &findings, lifetime_ms)
                .map(done),
            Request::Adjust {
                dry_run,
                timeout_ms,
                discard_points,
                may_lose,
            } => {
                let order = Order {
                    dry_run,
                    timeout_ms,
                    discard_points,
                    may_lose,
                };
                reload.adjust(&order).await.map(adjusted)
            }
            Request::Counters => Ok(Response::Counters(self.activity.counters())),
            Request::LastHour => Ok(Response::LastHour(self.activity.last_hour())),
            Request::Points => Ok(Response::Points(self.points.offer().await)),
            Request::HasPoint { wanted } => Ok(Response::HasPoint(self.points.has(wanted).await)),
            Request::ClosestPoint { before_ms } => {
                Ok(Response::ClosestPoint(self.points.closest(before_ms).await))
            }
            Request::RepairBlock {
                volume,
                block,
                timeout_ms,
            } => self
                .commands
                .repair_block(&volume, block, timeout_ms)
                .await
                .map(done),
            Request::ZeroLostBlock {
                volume,
                block,
                timeout_ms,
            } => self
                .commands
                .zero_lost_block(&volume, block, timeout_ms)
                .await
                .map(done),
            Request::PreviewConfig { text, may_lose } => {
                let order = Order {
                    dry_run: true,
                    may_lose,
                    ..Order::default()
                };
                reload
                    .adjust_to(text.as_bytes(), &order)
                    .await
                    .map(adjusted)
            }
            Request::FileSummary { offset_bytes } | Request::OfferRecord { offset_bytes } => {
                let file = match request {
                    Request::OfferRecord { .. } => record_path(&self.cx.node()),
                    _ => summary_path(&self.cx.node().run_dir),
                };
                let job = move || text_part(&file, offset_bytes).map_err(|error| error.to_string());
                Ok(Response::FileSummary(self.cx.worker.run_or_say(job).await))
            }
            Request::History {
                is_rotated,
                offset_bytes,
            } => {
                let node = self.cx.node();
                let job = move || {
                    history::read_part(&node, is_rotated, offset_bytes)
                        .map_err(|error| error.to_string())
                };
                Ok(Response::History(self.cx.worker.run_or_say(job).await))
            }
            Request::Inventory { query } => {
                let (config, node) = (self.cx.config(), self.cx.node());
                let job = move || protection::inventory(&config, &node, &query);
                Ok(Response::Inventory(self.cx.worker.run_or_say(job).await))
            }
            Request::Room { need } => {
                let (config, node, volumes) = (self.cx.config(), self.cx.node(), self.cx.volumes());
                let job = move || {
                    let volumes = volumes.ok_or("its repld is starting")?;
                    Ok(repl_cluster::node::room::look(
                        &config, &node, &volumes, &need,
                    ))
                };
                Ok(Response::Room(self.cx.worker.run_or_say(job).await))
            }
            Request::TakeLease {
                volume,
                take_over,
                timeout_ms,
            } => {
                let taking = if take_over {
                    Taking::Over
                } else {
                    Taking::IfFree
                };
                let lease = self.clients.take_lease((&volume, taking), timeout_ms);
                lease.await.map(Response::Lease)
            }
            Request::AdoptClient {
                volume,
                socket_inode,
                timeout_ms,
            } => {
                let taking = Taking::Adopting(socket_inode);
                let lease = self.clients.take_lease((&volume, taking), timeout_ms);
                lease.await.map(Response::Lease)
            }
            Request::Mark { name, timeout_ms } => {
                self.commands.mark(&name, timeout_ms).await.map(done)
            }
            Request::BeginRewind {
                volume,
                replaces,
                timeout_ms,
            } => {
                let lease = self.clients.begin_rewind(&volume, replaces, timeout_ms);
                lease.await.map(Response::Lease)
            }
            Request::ReleaseLease { export, timeout_ms }
            | Request::EndRewind { export, timeout_ms } => self
                .clients
                .release_lease(&export, timeout_ms)
                .await
                .map(done),
            Request::Restart {
                reservation_ms,
                force,
            } => self.restarts.prepare(reservation_ms, force).await.map(done),
            Request::Resume { timeout_ms } => self.last_term.resume(timeout_ms).await.map(done),
            Request::PromoteToMount { timeout_ms } => {
                let deadline = deadline_in(timeout_ms);
                let promote = AdminCommand::Promote { deadline };
                self.commands.run(promote, false).await.map(noted)
            }
            Request::AwaitRestart => self.restarts.outcome().await.map(Response::Restarted),
            Request::LimitedHold {
                timeout_ms,
                limit_ms,
            } => {
                let limit = Some(Duration::from_millis(limit_ms));
                let (id, notice) = self
                    .holds
                    .suspend_io(deadline_in(timeout_ms), limit)
                    .await?;
                Ok(Response::Held { id, notice })
            }
            Request::EndHold { id } => self.holds.end_hold(id).await.map(done),
            Request::Decide { decision } => self.commands.decide(decision).await.map(done),
            Request::ConfirmFenced { peer, connection } => {
                let partner = Partner::of(&self.report());
                if partner.is_none_or(|p| (&p.name, &p.connection) != (&peer, &connection)) {
                    let text = format!("{peer} has connected since its fence began");
                    return Err(AdminError::new(ExitCode::Failed, text));
                }
                let command = self.commands.resolve(Request::ConfirmStopped { peer })?;
                self.run_command(command, false).await.map(noted)
            }
            request => {
                let force = request == Request::Demote { force: true };
                self.run_command(self.commands.resolve(request)?, force)
                    .await
                    .map(noted)
            }
        }
    }

    /// Runs a command for the core, together with the other parts' share of it. Returns the notice
    /// for the operator.
    async fn run_command(
        &self,
        command: AdminCommand,
        force: bool,
    ) -> Result<Option<String>, AdminError> {
        let run = self.commands.run(command, force);
        match command {
            AdminCommand::SuspendIo { deadline } => {
                Ok(self.holds.suspend_io(deadline, None).await?.1)
            }
            AdminCommand::ResumeIo => self.holds.resume_io().await,
            AdminCommand::Promote { .. } => {
                let _promotion = self.fencing.promotion();
                run.await.map_err(|error| self.add_fencing_note(error))
            }
            AdminCommand::Force { .. } => run.await.map_err(|error| self.add_fencing_note(error)),
            AdminCommand::Demote => {
                self.last_term.demote(run).await?;
                Ok(self.service.demotion_notice())
            }
            AdminCommand::StopVerify => {
                self.scrub.skip_running();
                run.await
            }
            AdminCommand::Verify { .. } => {
                self.scrub.give_way().await;
                run.await
            }
            _ => run.await,
        }
    }

    /// Appends the state of the fence-peer handler, which may explain why a promotion failed.
    fn add_fencing_note(&self, error: AdminError) -> AdminError {
        match self.fencing.note() {
            Some(note) => AdminError::new(error.code, format!("{}; {note}", error.message)),
            None => error,
        }
    }
}
