//! Takes apart `health_reason` and `notice`, which the status has only as texts.

use crate::admin::Status;

/// The core sends this notice as text only.
pub(super) const NO_PRIMARY: &str =
    "nobody serves: no node is Primary; run replctl promote on the node that is to serve";

/// One part of a node's notice, apart from its findings.
pub(in crate::admin) enum Notice<'a> {
    NoPrimary,
    Other(&'a str),
}

impl<'a> Notice<'a> {
    /// Splits the text of a notice.
    pub(super) fn all_in(text: &'a str) -> Vec<Self> {
        let other = |part: &'a str| Self::Other(part.trim_matches([';', ' ']));
        match text.split_once(NO_PRIMARY) {
            Some((before, after)) => vec![other(before), Self::NoPrimary, other(after)],
            None => vec![Self::Other(text)],
        }
    }

    /// Returns the parts of the text that do not advise a promotion.
    pub(in crate::admin) fn others_in(text: &'a str) -> impl Iterator<Item = &'a str> {
        Self::all_in(text)
            .into_iter()
            .filter_map(|part| match part {
                Self::NoPrimary => None,
                Self::Other(text) => Some(text),
            })
    }
}

impl Status {
    /// The health reason without the findings: the part that describes the replication.
    #[must_use]
    pub fn state_reason(&self) -> String {
        self.without_findings(&self.health_reason)
    }

    /// Undoes [`Status::merge`] for the health reason or the notice.
    pub(super) fn without_findings(&self, merged: &str) -> String {
        let mut rest = format!("{merged}; ");
        for finding in &self.findings {
            rest = rest.replacen(&format!("{finding}; "), "", 1);
        }
        rest.trim_end_matches("; ").to_owned()
    }

    /// [`Status::state_reason`] without the remedy, which follows a semicolon.
    pub(in crate::admin) fn state_headline(&self) -> String {
        let reason = self.state_reason();
        reason.split("; ").next().unwrap_or_default().to_owned()
    }
}
