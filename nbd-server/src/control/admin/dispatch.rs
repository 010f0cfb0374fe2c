//! Carries out the requests that have a single answer, and records them in the event history.

use std::rc::Rc;
use std::time::Duration;

use replicator::io::AdminCommand;

use crate::admin::extension::{Extension, Reply};
use crate::admin::{AdminError, Request, Response};
use crate::control::Shared;
use crate::control::commands::deadline_in;
use crate::early_start::EarlyStart;

/// The time-out for adding or growing volumes after SIGHUP, which carries no time-out itself.
const ADJUST_TIMEOUT_MS: u64 = 30_000;
/// The pause between checks for the data thread's first snapshot.
const START_PAUSE: Duration = Duration::from_millis(20);

/// Reloads the config file, as `replctl adjust` does. The result goes to the log and the history.
pub(in crate::control) async fn adjust_by_signal(shared: Rc<Shared>) {
    // A reload is refused during the start, and the sender of a signal cannot see that and retry.
    while shared.volumes().is_none() {
        tokio::time::sleep(START_PAUSE).await;
    }
    let request = Request::Adjust {
        dry_run: false,
        timeout_ms: ADJUST_TIMEOUT_MS,
    };
    if let Err(error) = shared.answer(request).await {
        tracing::warn!("cannot reload the config file after SIGHUP: {error}");
    }
}

impl Shared {
    /// Carries out a request. If it is meant to change something, records it with its outcome.
    pub(in crate::control) async fn answer(
        self: &Rc<Self>,
        request: Request,
    ) -> Result<Response, AdminError> {
        let command_line = request.command();
        let result = self.dispatch(request).await;
        if let Some(command_line) = command_line {
            self.record_command(command_line, &result);
        }
        result
    }

    /// Like [`Self::answer`], for a client that belongs to the early start `start`.
    pub(super) async fn answer_extension(
        self: &Rc<Self>,
        request: Extension,
        start: Option<EarlyStart>,
    ) -> Result<Reply, AdminError> {
        let option = |is_set, name| if is_set { name } else { "" };
        let (command_line, result) = match request {
            Extension::TakeLease {
                volume,
                take_over,
                timeout_ms,
            } => (
                format!("attach {volume}{}", option(take_over, " --take-over")),
                self.take_lease((&volume, take_over), start, timeout_ms)
                    .await,
            ),
            Extension::ReleaseLease { export, timeout_ms } => (
                format!("detach {}", export.split('@').next().unwrap_or_default()),
                self.release_lease(&export, timeout_ms).await,
            ),
            Extension::Restart {
                reservation_ms,
                force,
            } => (
                format!("restart{}", option(force, " --force")),
                self.prepare_restart(reservation_ms, force).await,
            ),
            Extension::Decide { decision } => (decision.verb().into(), self.decide(decision).await),
            Extension::LimitedHold {
                timeout_ms,
                limit_ms,
            } => (
                format!("suspend-io --max-hold {}", limit_ms / 1000),
                self.hold_for(timeout_ms, Duration::from_millis(limit_ms))
                    .await,
            ),
            Extension::EndHold { id } => (
                "resume-io".to_owned(),
                self.end_hold(id).await.map(|()| Reply::Done {}),
            ),
            Extension::AwaitRestart => return self.await_restart().await,
        };
        if !matches!(result, Ok(Reply::NoLeases {})) {
            self.record_command(command_line, &result);
        }
        result
    }

    async fn hold_for(
        self: &Rc<Self>,
        timeout_ms: u64,
        limit: Duration,
    ) -> Result<Reply, AdminError> {
        // This has the checks of the request without a limit.
        self.resolve(Request::SuspendIo { timeout_ms })?;
        let (id, notices) = self
            .suspend_io(deadline_in(timeout_ms), Some(limit))
            .await?;
        let notice = self.hold_notice(notices);
        Ok(Reply::Held { id, notice })
    }

    fn hold_notice(&self, mut notices: Vec<String>) -> Option<String> {
        notices.extend(self.lagging_stores_notice());
        (!notices.is_empty()).then(|| notices.join("; "))
    }

    async fn dispatch(self: &Rc<Self>, request: Request) -> Result<Response, AdminError> {
        let notice = match request {
            Request::Service { request } => return self.answer_service(request),
            Request::SetFindings {
                source,
                findings,
                lifetime_ms,
            } => {
                self.set_findings_of_program(source, &findings, lifetime_ms)?;
                None
            }
            Request::Adjust {
                dry_run,
                timeout_ms,
            } => Some(self.adjust(dry_run, timeout_ms).await?),
            Request::PreviewConfig { text } => {
                Some(self.adjust_to(text.as_bytes(), true, 0).await?)
            }
            request => {
                let force = request == Request::Demote { force: true };
                self.run_command(self.resolve(request)?, force).await?
            }
        };
        Ok(Response::Done { notice })
    }

    /// Runs an operator's command together with the control thread's share of it. Returns the
    /// notice for the operator, if there is one. `force` permits a demotion with attached clients.
    async fn run_command(
        self: &Rc<Self>,
        command: AdminCommand,
        force: bool,
    ) -> Result<Option<String>, AdminError> {
        match command {
            AdminCommand::Promote { deadline } => {
                let promotion = self.fencing.promotion();
                let result = self.promote(deadline).await;
                drop(promotion);
                result.map_err(|error| self.add_fencing_note(error))?;
            }
            AdminCommand::Force { .. } => {
                let result = self.execute(command).await;
                result.map_err(|error| self.add_fencing_note(error))?;
            }
            AdminCommand::Demote if force => self.demote(true).await?,
            AdminCommand::Demote
            | AdminCommand::Resize { .. }
            | AdminCommand::RemoveVolume { .. } => self.execute_after_detach(command).await?,
            AdminCommand::Invalidate { deadline, insists } => {
                self.invalidate(deadline, insists).await?;
                self.record_devices();
            }
            AdminCommand::SuspendIo { deadline } => {
                let (_, notices) = self.suspend_io(deadline, None).await?;
                return Ok(self.hold_notice(notices));
            }
            AdminCommand::ResumeIo => return self.resume_io().await,
            AdminCommand::StopVerify => {
                // A verification that is due starts as soon as no other runs. Move the date first,
                // or the stopped one would start again at once.
                if self.data.snapshot().view.verify.running.is_some() {
                    self.status.borrow_mut().dates.skip();
                }
                self.execute(command).await?;
            }
            AdminCommand::Disconnect { peer } => {
                // The notice depends on the quorum before the disconnect.
                let notice = self.disconnect_notice(peer);
                self.execute(command).await?;
                return Ok(notice);
            }
            _ => self.execute(command).await?,
        }
        Ok(self.notice_after(command))
    }

    /// Appends the state of the fence-peer handler, which may explain why a promotion failed.
    fn add_fencing_note(&self, error: AdminError) -> AdminError {
        match self.fencing.note(&self.config()) {
            Some(note) => AdminError::new(error.code, format!("{}; {note}", error.message)),
            None => error,
        }
    }
}
