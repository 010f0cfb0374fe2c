//! Write leases: the requests to take and release one, and the claims of NBD clients.
//!
//! The core makes every decision. This file adds the control thread's own reasons to refuse, such
//! as self-fencing, and the texts.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use data_path::channel::{DataHandle, Opening, Snapshot, Taking, ToData};
use repl_cluster::admin::lease::{KnownRecord, Lease};
use repl_cluster::admin::{AdminError, ExitCode, WriteLeaseStatus};
use repl_cluster::host::clock::now as boottime;
use repl_cluster::nbd_client::claim::OpenError;
use repl_nbd::exports::{CLAIM_SEPARATOR, ExportQuery, REWINDING};
use replicator::io::AdminCommand;
use replicator::types::{RecordId, VOLUMES_MAX, VolumeId};
use replicator::write_lease::{Claim, ClaimRefusal, LeaseNumber, TakeRefusal};
use tokio::sync::oneshot;

use super::Clients;
use crate::control::common::deadlines::{deadline_in, time_until};
use crate::control::common::{ANSWER_TIMEOUT, await_data_thread};

/// The control thread's state of the write leases.
#[derive(Debug, Default)]
pub(super) struct Leases {
    openings: Cell<u64>,
    /// By volume slot, the claim whose connection self-fencing has closed. Its holder must learn
    /// that even if the quorum returns, or the node steps down, before it connects again.
    self_fenced: RefCell<[Option<Claim>; VOLUMES_MAX]>,
}

/// A writer that the data thread may have opened. Dropping it closes the writer, unless its
/// connection has been attached.
#[derive(Debug)]
pub(super) struct OpenedWriter {
    pub(super) opening: Opening,
    data: DataHandle,
}

impl Drop for OpenedWriter {
    fn drop(&mut self) {
        self.data.send(ToData::AbandonWriter(self.opening));
    }
}

/// Splits an export name into the volume's name, the claim, and the known record if there is one.
fn parse(export: &str) -> Result<(&str, Claim, Option<RecordId>), String> {
    let parsed = || {
        let (volume, rest) = export.split_once(CLAIM_SEPARATOR)?;
        let (claim, known) = KnownRecord::split(rest)?;
        Some((volume, claim.parse().ok()?, known.map(KnownRecord::id)))
    };
    parsed().ok_or_else(|| {
        "the text after @ is not the claim of a write lease; use the volume's name alone".to_owned()
    })
}

impl Clients {
    /// Decides whether a claim is served. If the query opens the export, the connection becomes the
    /// volume's writer, and the earlier writer is closed.
    pub(super) async fn judge_claim(
        &self,
        query: &ExportQuery,
        is_local: bool,
    ) -> Result<Option<OpenedWriter>, OpenError> {
        let (name, claim, known) = parse(&query.export).map_err(OpenError::NotNow)?;
        let Snapshot { view, volumes, .. } = self.cx.snapshot();
        let is_refusing = view.serving && self.is_refusing.get();
        if is_local && (is_refusing || self.leases.self_fenced.borrow().contains(&Some(claim))) {
            return Err(OpenError::SelfFenced(format!(
                "{} lost the majority, and has disconnected its clients (disconnect_clients_after_ms)",
                self.cx.node().name
            )));
        }
        let found = volumes.find(name).map(|(volume, _)| volume);
        // Only a Primary with a valid lease is sure to know every volume.
        let is_sure = view.serving && boottime() < view.lease_until;
        if is_refusing || (found.is_none() && !is_sure) {
            return Err(self.refusal(name, ClaimRefusal::NotServing));
        }
        // For a missing volume, any slot lets the core tell an ended lease from another history.
        let (volume, opens) = (found.unwrap_or(VolumeId(0)), query.opens && found.is_some());
        let writer = opens.then(|| OpenedWriter {
            opening: Opening(self.leases.openings.replace(self.leases.openings.get() + 1)),
            data: self.cx.data.clone(),
        });
        let (answer, verdict) = oneshot::channel();
        self.cx.data.send(ToData::CheckClaim {
            volume,
            claim,
            known,
            opening: writer.as_ref().map(|writer| writer.opening),
            answer,
        });
        match verdict.await.unwrap_or(Err(ClaimRefusal::NotServing)) {
            Ok(()) if found.is_none() => Err(self.refusal(name, ClaimRefusal::Ended)),
            Ok(()) => Ok(writer),
            Err(refusal) => Err(self.refusal(name, refusal)),
        }
    }

    fn refusal(&self, volume: &str, refusal: ClaimRefusal) -> OpenError {
        let text = format!("{} refuses {volume}: {refusal}", self.cx.node().name);
        match refusal {
            ClaimRefusal::OtherHistory => OpenError::OtherHistory(text),
            _ if refusal.is_final() => OpenError::Ended(text),
            ClaimRefusal::NotServing => OpenError::NotNow(self.serving().err().unwrap_or(text)),
            _ => OpenError::NotNow(text),
        }
    }

    /// Remembers the claims whose connections self-fencing is about to close.
    pub(super) fn self_fence_claims(&self) {
        let mut fenced = self.leases.self_fenced.borrow_mut();
        for (fenced, lease) in fenced.iter_mut().zip(self.cx.snapshot().write_leases) {
            // A rewind has no cache, and continues with its claim when the quorum returns.
            if let Some(lease) = lease.filter(|lease| lease.is_connected && !lease.is_rewinding) {
                *fenced = Some(lease.claim);
            }
        }
    }

    /// Takes a volume's lease for a program on this host.
    pub(crate) async fn take_lease(
        &self,
        (name, taking): (&str, Taking),
        timeout_ms: u64,
    ) -> Result<Lease, AdminError> {
        self.cx.await_first_snapshot().await;
        self.serving().map_err(|why| self.not_serving(why))?;
        let (volume, name) = self.writable_volume(name)?;
        self.grant((volume, &name), taking, timeout_ms).await
    }

    /// Asks the data thread for a lease, and waits until that is committed.
    pub(super) async fn grant(
        &self,
        (volume, name): (VolumeId, &str),
        taking: Taking,
        timeout_ms: u64,
    ) -> Result<Lease, AdminError> {
        let deadline = deadline_in(timeout_ms);
        let ((decision, decided), (committed, answer)) = (oneshot::channel(), oneshot::channel());
        self.cx.data.send(ToData::TakeLease {
            volume,
            taking,
            deadline,
            decision,
            committed,
        });
        let claim = match await_data_thread(decided, ANSWER_TIMEOUT).await? {
            Ok(claim) => claim,
            Err(refusal @ TakeRefusal::NoClient) => {
                return Err(AdminError::new(
                    ExitCode::Usage,
                    format!("{name}: {refusal}"),
                ));
            }
            Err(TakeRefusal::Written) => {
                let writer = self.writer_of(&self.cx.snapshot(), volume);
                let text = format!(
                    "{} is the writer of {name}: stop or disconnect it, or add --take-over to make \
                     its writes fail",
                    writer.as_deref().unwrap_or("another client")
                );
                return Err(AdminError::new(ExitCode::InUse, text));
            }
            Err(refusal) => return Err(self.take_refusal(name, refusal)),
        };
        let timeout = time_until(deadline) + ANSWER_TIMEOUT;
        await_data_thread(answer, timeout).await??;
        Ok(Lease {
            number: claim.number.0,
            export: format!("{name}{CLAIM_SEPARATOR}{claim}"),
        })
    }

    /// Looks up a volume. The empty name selects the only one.
    fn writable_volume(&self, name: &str) -> Result<(VolumeId, String), AdminError> {
        let volumes = self.cx.volumes().unwrap_or_default();
        let all: Vec<_> = volumes.iter().map(|(_, v)| v.name.as_str()).collect();
        let name = match all[..] {
            [only] if name.is_empty() => only,
            _ => name,
        };
        let fault = match volumes.find(name) {
            None => format!(
                "there is no volume {name:?}; the volumes are {}",
                all.join(", ")
            ),
            Some(_) if self.cx.config().is_read_only(name) => {
                format!("{name} is read-only in the config; attach it with --read-only")
            }
            Some((volume, _)) => return Ok((volume, name.to_owned())),
        };
        Err(AdminError::new(ExitCode::Usage, fault))
    }

    pub(super) fn not_serving(&self, why: String) -> AdminError {
        match self.cx.snapshot().view.primary {
            Some(primary) if usize::from(primary.0) != self.cx.me => {
                AdminError::new(ExitCode::OtherPrimary, why)
            }
            _ => AdminError::new(ExitCode::Failed, why),
        }
    }

    fn take_refusal(&self, volume: &str, refusal: TakeRefusal) -> AdminError {
        let TakeRefusal::Owned {
            owner,
            is_connected,
            free_at,
        } = refusal
        else {
            let why = self.serving().err();
            return self.not_serving(why.unwrap_or_else(|| match refusal {
                TakeRefusal::Rewinding => format!("{volume}: {REWINDING}"),
                _ => format!("{volume}: {refusal}"),
            }));
        };
        let owner = owner.map_or_else(|| "a removed node".to_owned(), |node| self.cx.name_of(node));
        let text = if is_connected {
            format!(
                "{volume} is attached on {owner}, which is connected: detach it there, or add \
                 --take-over to make that device fail"
            )
        } else {
            let left = time_until(free_at).max(Duration::from_millis(1));
            format!(
                "{volume} is attached on {owner}, which may still reconnect: try again in {} s, or \
                 add --take-over to make that device fail",
                left.as_millis().div_ceil(1000)
            )
        };
        AdminError::new(ExitCode::InUse, text)
    }

    /// Ends the lease that an export name claims.
    pub(crate) async fn release_lease(
        &self,
        export: &str,
        timeout_ms: u64,
    ) -> Result<(), AdminError> {
        let (_, claim, _) = parse(export).map_err(|why| AdminError::new(ExitCode::Usage, why))?;
        self.cx.refuse_if_stopping()?;
        let deadline = deadline_in(timeout_ms);
        let command = AdminCommand::ReleaseLease { claim, deadline };
        self.cx
            .run(command, time_until(deadline) + ANSWER_TIMEOUT)
            .await
    }

    /// Returns the leases for the status, sorted by volume.
    pub(crate) fn lease_statuses(
        &self,
        snapshot: &Snapshot,
        can_finish: impl Fn(LeaseNumber) -> Option<bool>,
    ) -> Vec<WriteLeaseStatus> {
        let leases = snapshot.volumes.iter().filter_map(|(id, volume)| {
            let lease = snapshot.write_leases[usize::from(id.0)]?;
            Some(WriteLeaseStatus {
                volume: volume.name.to_string(),
                number: lease.claim.number.0,
                owner: lease.owner.map(|owner| self.cx.name_of(owner)),
                connected: snapshot.view.serving.then_some(lease.is_connected),
                known_record: lease.known_record(&snapshot.view).map(KnownRecord::of),
                rewinding: lease.is_rewinding,
                can_finish: can_finish(lease.claim.number),
            })
        });
        let mut leases: Vec<_> = leases.collect();
        leases.sort_by(|a, b| a.volume.cmp(&b.volume));
        leases
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    use crate::control::common::Trust;
    use crate::control::testing::Bench;

    #[test]
    fn a_lease_needs_a_writable_volume_and_the_empty_name_needs_a_single_one() {
        let bench = Bench::new(1);
        let clients = Clients::new(&bench.cx, &Rc::new(Trust::new(&bench.cx, None))).unwrap();
        let found = |name| clients.writable_volume(name).ok().map(|(_, name)| name);
        assert_eq!([found(""), found("d")], [Some("db".to_owned()), None]);

        let two = bench.site.edited(
            "}]",
            "}, { name = \"rec\", size = \"1MiB\", read_only = true }]",
        );
        bench.publish(|s| s.volumes = repl_cluster::startup::configured_volumes(&two).into());
        bench.configure(|config| *config = two);
        assert_eq!(
            [found(""), found("rec"), found("db")],
            [None, None, Some("db".to_owned())]
        );
    }

    #[test]
    fn only_a_primary_with_its_lease_tells_a_claim_that_its_volume_is_gone() {
        let bench = Bench::new(1);
        let clients = Clients::new(&bench.cx, &Rc::new(Trust::new(&bench.cx, None))).unwrap();
        let export = format!("rec@{:032}.17.00f00d", 1);
        let query = ExportQuery {
            export,
            headers: repl_nbd::Headers::Simple,
            opens: true,
        };
        for (serving, lease_until, is_sure) in [
            (false, u64::MAX, false),
            (true, 0, false),
            (true, u64::MAX, true),
        ] {
            bench.publish(|s| (s.view.serving, s.view.lease_until.0) = (serving, lease_until));
            let core = async {
                loop {
                    if let Ok(ToData::CheckClaim { answer, .. }) = bench.data.receiver.try_recv() {
                        answer.send(Ok(())).unwrap();
                    }
                    tokio::task::yield_now().await;
                }
            };
            let refusal = bench.run(async {
                tokio::select! {
                    biased;
                    verdict = clients.judge_claim(&query, true) => verdict.unwrap_err(),
                    never = core => never,
                }
            });
            assert_eq!(
                matches!(refusal, OpenError::Ended(_)),
                is_sure,
                "{refusal:?}"
            );
        }
    }

    #[test]
    fn a_refusal_rounds_the_wait_up_and_blames_only_another_primary() {
        use replicator::types::{NodeId, Time};
        let bench = Bench::new(2);
        let clients = Clients::new(&bench.cx, &Rc::new(Trust::new(&bench.cx, None))).unwrap();
        for (is_connected, words) in [(true, "which is connected"), (false, "try again in 1 s")] {
            let held = TakeRefusal::Owned {
                owner: Some(NodeId(1)),
                is_connected,
                free_at: Time(0),
            };
            let error = clients.take_refusal("db", held);
            assert!(
                error.code == ExitCode::InUse && error.message.contains(words),
                "{error}"
            );
        }
        for (primary, code) in [
            (None, ExitCode::Failed),
            (Some(0), ExitCode::Failed),
            (Some(1), ExitCode::OtherPrimary),
        ] {
            bench.publish(|snapshot| snapshot.view.primary = primary.map(NodeId));
            assert_eq!(clients.not_serving(String::new()).code, code);
        }
    }
}
