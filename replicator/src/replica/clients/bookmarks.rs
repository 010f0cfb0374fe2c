//! Commits bookmark records for operators (U9). Each node that applies one makes a named point.

use super::{Clients, Context};
use crate::env::Env;
use crate::io::AdminError;
use crate::memory::{Buffer, Memory};
use crate::meta::bookmark::Bookmark;
use crate::replica::common::append::Control;
use crate::types::*;

#[derive(Debug)]
struct Request {
    operator: AdminId,
    name: Bookmark,
    deadline: Time,
    /// `None` until the log has room for the record.
    record: Option<Seq>,
}

/// The bookmarks that operators wait for.
#[derive(Debug, Default)]
pub(crate) struct Bookmarks(Vec<Request>);

impl Bookmarks {
    pub(crate) fn request(&mut self, operator: AdminId, name: Bookmark, deadline: Time) {
        self.0.push(Request {
            operator,
            name,
            deadline,
            record: None,
        });
    }

    /// Appends the waiting records, and answers the operators whose record is committed or late.
    pub(crate) fn poll<B: Buffer, M: Memory<Buffer = B>>(
        &mut self,
        clients: &mut Clients<B>,
        cx: &mut Context<'_, M>,
    ) {
        self.0.retain_mut(|request| {
            if request.record.is_none() {
                request.record = clients.append_like_write(cx, Control::Bookmark(&request.name));
            }
            let result = if request.record.is_some_and(|seq| seq <= cx.disk.committed()) {
                Ok(())
            } else if cx.env.now() >= request.deadline {
                let text = "timed out waiting for a majority to commit the mark";
                Err(AdminError::NoQuorum(message!([CheckPeers], "{text}")))
            } else {
                return true;
            };
            cx.env.answer(request.operator, result);
            false
        });
    }

    pub(crate) fn on_term_ended<M: Memory>(&mut self, env: &mut Env<M>) {
        for Request { operator, .. } in self.0.drain(..) {
            let text = "this node stopped being Primary before the mark was committed: try again \
                        on the Primary";
            env.answer(operator, Err(AdminError::Failed(text.into())));
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.0.iter().map(|request| request.deadline).min()
    }
}
