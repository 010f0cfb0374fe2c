//! Writes held for an operator, who copies the stores meanwhile: what was admitted is committed, applied and flushed, here
//! and on the peers that keep up, and nothing is admitted until the operator says so. Reads go on. A hold is this Primary's
//! own and lives in memory only: it ends with the term, whatever ends that, and the operator is told when he asks to resume.

use crate::io::*;
use crate::memory::Memory;
use crate::replica::Replica;
use crate::types::*;

/// While peers are waited for they are asked this often how far they are.
const ASK_NS: u64 = 20_000_000;

/// What is done on the Primary alone.
const WHERE: &str = "run suspend-io and resume-io";

/// Whether an operator holds writes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Hold {
    #[default]
    Off,
    /// The operator waits for the stores to be the images.
    Waiting(Waiting),
    /// They are.
    On,
    /// It ended otherwise than by the operator's word, who has not heard of that yet.
    Lost,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    id: AdminId,
    deadline: Time,
    ask_at: Time,
}

impl<M: Memory> Replica<M> {
    /// Returns the answer, unless the stores have to be brought up to date first.
    pub(in crate::replica) fn suspend_io(
        &mut self,
        id: AdminId,
        deadline: Time,
    ) -> Option<AdminResult> {
        let busy = match self.clients.hold {
            Hold::On => return Some(Ok(())),
            Hold::Waiting(_) => Some("another suspend-io is in progress; wait until it ends"),
            _ if self.volumes_change() => {
                Some("a volume change is in progress; wait until it ends")
            }
            _ => None,
        };
        let refused = busy.map(|text| AdminError::Failed(text.into()));
        if let Some(error) = refused.or_else(|| self.not_primary(WHERE)) {
            return Some(Err(error));
        }
        self.env
            .info("suspend-io: holding writes and bringing the stores up to date".into());
        self.clients.hold = Hold::Waiting(Waiting {
            id,
            deadline,
            ask_at: self.env.now(),
        });
        self.disk.apply_now();
        None
    }

    pub(in crate::replica) fn resume_io(&mut self) -> AdminResult {
        if self.clients.holds_writes() {
            let early = "resume-io was run before the stores were up to date";
            self.end_hold(Err(AdminError::Failed(early.into())));
            self.env.info("resume-io: writes continue".into());
            return Ok(());
        }
        if matches!(std::mem::take(&mut self.clients.hold), Hold::Lost) {
            let text = "the hold ended early because this node stopped being Primary; discard \
                 the copy of the stores and start again";
            return Err(AdminError::Failed(text.into()));
        }
        self.not_primary(WHERE).map_or(Ok(()), Err)
    }

    /// Until the stores are the images.
    pub(in crate::replica) fn is_draining_for_hold(&self) -> bool {
        matches!(self.clients.hold, Hold::Waiting(_))
    }

    pub(in crate::replica) fn pump_hold(&mut self) {
        let Hold::Waiting(waiting) = self.clients.hold else {
            return;
        };
        let committed =
            self.serving() && self.lease_runs() && self.disk.committed() == self.admitted();
        let rests = self.disk.is_settled() && self.disk.is_room_idle();
        let drained = committed && self.disk.all_applied() && rests;
        let late = self.env.now() >= waiting.deadline;
        // What is copied shall hold no block that is known to be bad.
        let best = self.peers_have_applied() && self.reads.patches.is_empty();
        let done = drained && (late || best);
        if done || (committed && planted!(HoldBeforeApplied)) {
            self.env.info(format!(
                "the stores are up to date through record {} and will not change until resume-io",
                self.disk.committed()
            ));
            self.clients.hold = Hold::On;
            self.env.answer(waiting.id, Ok(()));
        } else if late {
            let error = if self.lease_runs() {
                let text = "timed out bringing the stores up to date, so writes continue: a disk \
                     is slow; try a longer --timeout";
                AdminError::Failed(text.into())
            } else {
                let text = "a majority of the nodes cannot be reached, so pending writes cannot \
                     be committed; writes are not held";
                AdminError::NoQuorum(text.into())
            };
            self.env.warn(format!("suspend-io failed: {error}"));
            self.end_hold(Err(error));
        } else if self.env.now() >= waiting.ask_at {
            let ask_at = self.env.now().after(ASK_NS);
            self.clients.hold = Hold::Waiting(Waiting { ask_at, ..waiting });
            self.repeat_heartbeat();
        }
    }

    /// Whether the stores of every peer that keeps up have what is committed. One that is behind is not waited for: it has
    /// an older point in time anyway.
    fn peers_have_applied(&self) -> bool {
        let mut peers = self.peers.iter().filter(|p| p.keeps_up());
        peers.all(|p| p.applied() >= self.disk.committed())
    }

    pub(in crate::replica) fn hold_timeout(&self) -> Option<Time> {
        match self.clients.hold {
            Hold::Waiting(waiting) => Some(waiting.deadline.min(waiting.ask_at)),
            _ => None,
        }
    }

    /// The term is over, and with it the hold.
    pub(in crate::replica) fn hold_lost(&mut self) {
        if self.clients.holds_writes() {
            self.env
                .warn("the hold has ended: this node is no longer Primary".into());
            let text = "this node stopped being Primary: writes are not held";
            self.end_hold(Err(AdminError::Failed(text.into())));
            self.clients.hold = Hold::Lost;
        }
    }

    fn end_hold(&mut self, result: AdminResult) {
        if let Hold::Waiting(waiting) = std::mem::take(&mut self.clients.hold) {
            self.env.answer(waiting.id, result);
        }
    }
}
