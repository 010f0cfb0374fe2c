//! A step that an update leaves to the admin. `replctl check` prints them.

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    /// The reason. Without a command, it also says what to do.
    pub(crate) text: String,
    /// One shell line for this host, which completes the step.
    pub(crate) command: Option<String>,
}

impl Step {
    pub(crate) fn run(text: impl Into<String>, command: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            command: Some(command.into()),
        }
    }

    /// A step that needs an edit, a decision, another host, or an earlier step.
    pub(crate) fn by_hand(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            command: None,
        }
    }
}
