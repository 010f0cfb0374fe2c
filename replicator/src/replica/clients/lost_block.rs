//! Overwrites a lost block with zeroes, for an operator (C5).
//!
//! A client may write the block at any moment, so the operator cannot simply write it. The Primary
//! reads the block as for a client. It admits the zeroes in the turn in which that read fails, and
//! only if no record has changed the block since the request.

use super::reads::Gathered;
use super::{Clients, Context, accessible_bytes};
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::memory::{Buffer, Memory};
use crate::replica::common::local::volume_name;
use crate::replica::common::store_reads::{BlockBuffer, Reader};
use crate::replica::common::unapplied::is_superseded;
use crate::types::*;

#[derive(Debug)]
enum State<B> {
    /// The block is gathered in each turn, with the buffer of the last attempt.
    Gathering(Option<BlockBuffer<B>>),
    Reading,
    Admitted(Seq),
}

#[derive(Debug)]
struct Request<B> {
    operator: AdminId,
    volume: VolumeId,
    block: u64,
    deadline: Time,
    state: State<B>,
    /// Whether this request's own read has found the block bad. A repair alone does not show that,
    /// because another process can start one.
    has_failed: bool,
}

/// The request in progress, if there is one.
#[derive(Debug)]
pub(crate) struct LostBlockZeroer<B>(Option<Request<B>>);

impl<B> Default for LostBlockZeroer<B> {
    fn default() -> Self {
        Self(None)
    }
}

impl<B: Buffer> LostBlockZeroer<B> {
    pub(crate) fn request(
        &mut self,
        operator: AdminId,
        (volume, block): (VolumeId, u64),
        deadline: Time,
    ) -> AdminResult {
        if self.0.is_some() {
            let text = "another command is zeroing lost blocks: wait for its end";
            return Err(AdminError::Failed(text.into()));
        }
        self.0 = Some(Request {
            operator,
            volume,
            block,
            deadline,
            state: State::Gathering(None),
            has_failed: false,
        });
        Ok(())
    }

    pub(crate) fn on_read(&mut self, operator: AdminId, contents: BlockBuffer<B>) {
        if let Some(request) = &mut self.0
            && request.operator == operator
            && matches!(request.state, State::Reading)
        {
            request.has_failed |= contents.bad().next().is_some();
            request.state = State::Gathering(Some(contents));
        }
    }

    /// Advances the request. It must run in every turn, after the repairs, so that it misses
    /// neither a record nor the end of a search.
    pub(crate) fn poll<M: Memory<Buffer = B>>(
        &mut self,
        clients: &mut Clients<B>,
        cx: &mut Context<'_, M>,
    ) {
        let Some(request) = &mut self.0 else { return };
        let result = request.advance(clients, cx).or_else(|| {
            (cx.env.now() >= request.deadline)
                .then(|| Err(AdminError::Failed(message!([CheckPeers], "timed out"))))
        });
        if let Some(result) = result {
            cx.env.answer(request.operator, result);
            self.0 = None;
        }
    }

    pub(crate) fn on_term_ended<M: Memory>(&mut self, env: &mut Env<M>) {
        if let Some(request) = self.0.take() {
            let text = "this node stopped being Primary: try again on the Primary";
            env.answer(request.operator, Err(AdminError::Failed(text.into())));
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.0.as_ref().map(|request| request.deadline)
    }
}

impl<B: Buffer> Request<B> {
    /// Returns the answer, once there is one. Success means that the block is no longer lost.
    fn advance<M: Memory<Buffer = B>>(
        &mut self,
        clients: &mut Clients<B>,
        cx: &mut Context<'_, M>,
    ) -> Option<AdminResult> {
        let (volume, block) = (self.volume, self.block);
        let partial = match &mut self.state {
            State::Admitted(seq) => return (*seq <= cx.disk.committed()).then_some(Ok(())),
            _ if block >= accessible_bytes(cx.disk, volume) / BLOCK_BYTES_U64 => {
                let text = format!("the volume has no block {block}");
                return Some(Err(AdminError::Failed(text.into())));
            }
            _ if is_superseded(cx.disk, cx.role, volume, block) => return Some(Ok(())),
            State::Reading => return None,
            State::Gathering(partial) => partial.take(),
        };
        let reader = Reader::LostBlock(self.operator);
        match clients.gather(cx, volume, block..block + 1, partial, reader) {
            Gathered::Complete(_) => return Some(Ok(())),
            Gathered::Reading => self.state = State::Reading,
            Gathered::Waiting(partial) => self.state = State::Gathering(partial),
            // Without a record, the next turn starts over.
            Gathered::Lost => {
                if self.has_failed
                    && !cx.is_held
                    && let Some(term) = cx.writable_term()
                    && clients.append_leases(cx)
                    && clients.batch.reserve(cx.env, cx.disk, term, 1, 1)
                {
                    // Only a write of data makes a disk replace its bad sector.
                    let zeroes = &[0; BLOCK_BYTES];
                    let seq = clients.batch.push_write(cx.disk, volume, block, zeroes);
                    self.state = State::Admitted(seq);
                    let name = volume_name(cx.disk, volume);
                    cx.env.warn(format!(
                        "the lost block {block} of volume {name} is overwritten with zeroes"
                    ));
                }
            }
        }
        None
    }
}
