//! The request of a Secondary that stops cleanly to be dropped from the members first (M7). One
//! of two data nodes sends the same request to the other one, in any role (F4).
//!
//! The node keeps acknowledging records until the Primary answers, so no write waits for it. The
//! request is a [`Frame::Renew`] that names the node's current incarnation. It is only a hint: if
//! it is lost or refused, the Primary drops the node after `drop_after_ms`.

use crate::env::Env;
use crate::memory::Memory;
use crate::replica::common::configs::Configs;
use crate::replica::common::leave;
use crate::replica::common::peers::Peers;
use crate::types::*;
use crate::wire::frame::Frame;

/// The longest wait for the answer, which needs a few disk writes on the data nodes.
const WAIT_NS_MAX: u64 = 3_000_000_000;

/// Whether commits may come to wait for this node, and a drop could prevent that (M6). A node that
/// is no member asks too, because it may be about to return.
pub(crate) fn may_be_needed<M: Memory>(env: &Env<M>, configs: Configs<'_>) -> bool {
    // Dropping one of an odd number of members does not make the majority smaller.
    let has_use = configs.newest().is_some_and(|c| {
        c.config.members().is_multiple_of(2) || !c.config.is_member(configs.own())
    });
    has_use && !env.is_witness()
}

#[derive(Debug)]
struct Wait {
    operator: AdminId,
    /// The connection on which the answer is due. `None` if no answer is expected any more.
    conn: Option<ConnId>,
    deadline: Time,
}

/// This node's request to be dropped.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    /// The token of the request. It outlasts the wait, so that a late answer is recognized.
    token: Option<u64>,
    wait: Option<Wait>,
}

impl Departure {
    /// Sends the request to `primary`. [`Self::poll`] returns `operator` when the wait is over.
    pub(crate) fn start<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        peers: &mut Peers,
        primary: NodeId,
        incarnation: Incarnation,
        operator: AdminId,
    ) {
        let conn = peers.conn_to(primary);
        if let Some(conn) = conn {
            let token = *self.token.insert(env.next_token());
            peers.send(env, conn, Frame::Renew { token, incarnation });
        }
        let wait_ns = env.config().drop_after_ns().unwrap_or(0).min(WAIT_NS_MAX);
        self.wait = Some(Wait {
            operator,
            conn,
            deadline: env.now().after(wait_ns),
        });
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// Whether a [`Frame::Renewed`] with this token answers the request.
    pub(crate) fn has_sent(&self, token: u64) -> bool {
        self.token == Some(token)
    }

    pub(crate) fn on_answer<M: Memory>(&mut self, env: &mut Env<M>, code: u32) {
        if let Some(wait) = &mut self.wait {
            wait.conn = None;
        }
        if code == leave::GRANTED {
            env.info("the Primary continues without this node, which returns automatically");
        }
    }

    /// Returns the operator once the answer has arrived, or cannot be expected any more.
    pub(crate) fn poll<M: Memory>(&mut self, env: &mut Env<M>, peers: &Peers) -> Option<AdminId> {
        let wait = self.wait.as_ref()?;
        if let Some(primary) = wait.conn.and_then(|conn| peers.node_on(conn)) {
            if env.now() < wait.deadline {
                return None;
            }
            env.warn(format!(
                "{} has not dropped this node in time: stopping anyway, so writes may pause",
                env.name(primary)
            ));
        }
        self.wait.take().map(|wait| wait.operator)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.wait.as_ref().map(|wait| wait.deadline)
    }
}
