//! The argument and the environment of one call of the `[notify]` command.

use std::collections::BTreeSet;

use repl_cluster::admin::{Health, Status};

use crate::control::common::news::Recovery;

#[derive(Debug)]
pub(super) struct Message {
    /// The value of `REPLICATOR_EVENT`.
    pub(super) event: &'static str,
    made_at: std::time::Instant,
    /// The command's argument.
    pub(super) sentence: String,
    /// The previous health; `None` if it has not been `ok` since `repld` started.
    before: Option<Health>,
    health: Health,
    reason: String,
    codes: BTreeSet<String>,
    outage_ms: Option<u64>,
}

impl Message {
    /// A change of the health of `subject`.
    pub(super) fn change(
        event: &'static str,
        subject: &str,
        (before, health): (Option<Health>, Health),
        reason: &str,
        codes: BTreeSet<String>,
    ) -> Self {
        // The reason may contain paths, and an argument cannot contain NUL.
        let reason = reason.replace(char::is_control, " ");
        let mut sentence = format!("{subject} is {health}");
        if let Some(before) = before.filter(|before| *before != health) {
            sentence += &format!(", was {before}");
        }
        if !reason.is_empty() {
            sentence += &format!(": {reason}");
        }
        Self {
            event,
            made_at: std::time::Instant::now(),
            sentence,
            before,
            health,
            reason,
            codes,
            outage_ms: None,
        }
    }

    pub(super) fn of_node(before: Option<Health>, report: &Status) -> Self {
        let subject = format!("{} on {}", report.resource, report.node);
        Self::change(
            "health",
            &subject,
            (before, report.health),
            &report.health_reason,
            codes(report),
        )
    }

    /// Returns the sentence. A late one says so, because the state may have changed since.
    pub(super) fn argument(&self) -> String {
        match self.made_at.elapsed().as_secs() {
            0..10 => self.sentence.clone(),
            seconds => format!("{} (as of {seconds} s ago)", self.sentence),
        }
    }

    pub(super) fn is_outage(&self) -> bool {
        !["health", "verdict"].contains(&self.event)
    }

    /// `health` is the last one that was notified, so a script that tracks it sees no change.
    pub(super) fn of_outage(resource: &str, health: Health, recovery: Recovery) -> Self {
        Self {
            event: recovery.ending.as_str(),
            made_at: std::time::Instant::now(),
            sentence: format!("{resource}: {}", recovery.text),
            before: Some(health),
            health,
            reason: recovery.text,
            codes: BTreeSet::new(),
            outage_ms: Some(recovery.length_ms),
        }
    }

    pub(super) fn health(&self) -> Health {
        self.health
    }

    /// Returns the environment variables that depend on the message.
    pub(super) fn environment(&self) -> [(&'static str, String); 6] {
        let before = self.before.map_or("", Health::as_str);
        let outage_ms = self.outage_ms.map(|ms| ms.to_string());
        [
            ("REPLICATOR_EVENT", self.event.to_owned()),
            ("REPLICATOR_OLD_HEALTH", before.to_owned()),
            ("REPLICATOR_HEALTH", self.health.to_string()),
            ("REPLICATOR_REASON", self.reason.clone()),
            (
                "REPLICATOR_FINDINGS",
                Vec::from_iter(self.codes.clone()).join(" "),
            ),
            ("REPLICATOR_OUTAGE_MS", outage_ms.unwrap_or_default()),
        ]
    }
}

/// The codes of the findings that lower the health.
pub(super) fn codes(report: &Status) -> BTreeSet<String> {
    let faults = report
        .findings
        .iter()
        .filter(|f| f.severity.health() != Health::Ok);
    faults
        .map(|finding| finding.code_name().to_owned())
        .collect()
}
