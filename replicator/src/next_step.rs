//! What an operator can do about a fault or a refusal, as codes. The core names no command and no
//! page of the manual: its driver puts the codes into words.

use crate::meta::config::Name;

/// One step of a remedy. A name is the node that the step concerns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NextStep {
    SeeStatus,
    SeeAllNodes,
    AskDataNode,
    AskNextPrimary,
    FollowProgress,
    CheckPeers,
    /// Read the manual's entry for this reason code.
    Explain(&'static str),
    ExplainLostHosts,
    PromoteAny,
    Promote(Name),
    /// Promote this node by force, and replace the lost ones.
    Force(Name),
    /// Start this stopped node, or give up its writes.
    StartOrForce(Name),
    ConfirmStopped(Name),
    ConfirmOtherStopped,
    /// Let another node be Primary.
    StepDown,
    /// Let this node be Primary in place of the present one.
    TakeOver(Name),
    OrFence,
    OrUseAnotherNode,
    RepeatOnPrimary,
    Unfence(Name),
    StartPeer,
    Replace(Name),
    Return(Name),
    ReturnOrReplace(Name),
    DropUnlisted,
    Rejoin,
    ResetWitness,
    Invalidate(Name),
    DiscardOneHistory,
    DiscardPeersHistory,
    RecreatePeer,
    Wipe,
    ResumeIo,
    StopVerify,
    Repair,
    Adjust,
    /// The node on which the previous step runs. `None` is the Primary.
    On(Option<Name>),
}

/// The content of a refusal or a log line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// What has happened.
    pub text: String,
    pub steps: Vec<NextStep>,
}

impl<T: Into<String>> From<T> for Message {
    fn from(text: T) -> Self {
        let (text, steps) = (text.into(), Vec::new());
        Self { text, steps }
    }
}

/// Like `format!`, for a [`Message`]. A list of [`NextStep`] variants may precede the text.
macro_rules! message {
    ([$($step:expr),*], $($text:tt)*) => {{
        #[allow(unused_imports)]
        use $crate::next_step::{Message, NextStep::*};
        Message { text: format!($($text)*), steps: vec![$($step),*] }
    }};
    ($($text:tt)*) => { message!([], $($text)*) };
}

#[cfg(test)]
mod tests;
