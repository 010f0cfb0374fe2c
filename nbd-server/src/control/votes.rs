//! Passes an operator's decision about a witness's vote to the core.

use tokio::sync::oneshot;

use super::Shared;
use crate::admin::AdminError;
use crate::admin::extension::Reply;
use crate::admin::votes::{DECISION_TIMEOUT, Decision};
use crate::handle::Call;

impl Shared {
    pub(super) async fn decide(&self, decision: Decision) -> Result<Reply, AdminError> {
        let (answer, answered) = oneshot::channel();
        self.calls.send(Call::Decide { decision, answer });
        self.await_answer(answered, DECISION_TIMEOUT).await?;
        Ok(Reply::Done {})
    }
}
