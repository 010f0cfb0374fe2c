//! The texts of a plan: the changes, their risks, and the files that stay behind.

use repl_base::procedure::{Consent, Plan};
use repl_cluster::admin::adjusted::{Line, Meaning};
use repl_cluster::admin::{Code, warnings};
use repl_service::files::carry::proposal::{self, Proposal, RISK};
use repl_service::files::class::is_below;
use repl_service::manifest;

use super::{Planner, Work, directories_beyond};
use crate::rollout::edits;
use crate::rollout::facts::Task;
use crate::rollout::remote_file::word;
use crate::rollout::step::Step;

impl Planner<'_> {
    /// Returns the paths that begin to be carried, if there are any.
    pub(super) fn seeds(&self) -> Option<&Proposal> {
        Some(&self.request.only.as_ref()?.seeds).filter(|seeds| !seeds.is_empty())
    }

    pub(super) fn describe(&self, steps: Vec<Step>) -> Plan<Step> {
        let (mut summary, mut risks) = (String::new(), Vec::new());
        if let Some(seeds) = self.seeds() {
            summary = format!(
                "These will follow the service:\n{}\n{RISK}\n\n",
                proposal::lines(seeds)
            );
            risks.push(
                "the carried files replace another host's own files when the service starts there"
                    .into(),
            );
        }
        if let Some((from, to)) = self.facts.primary_host().zip(self.active())
            && from.name != to.name
        {
            risks.push(format!(
                "the service moves from {} to {}, which has the new files",
                from.name, to.name
            ));
        }
        risks.extend(self.works.iter().flat_map(risks_of));
        // Without a question, each host's `adjust` prints the same lines a moment later.
        let shows_previews = match self.request.consent {
            Consent::DryRun => true,
            Consent::Ask => !risks.is_empty(),
            Consent::Given => false,
        };
        let mut changes: Vec<(String, String)> = Vec::new();
        for work in &self.works {
            for text in self.changes(work, shows_previews) {
                match changes
                    .iter_mut()
                    .find(|(_, known)| self.request.is_brief && *known == text)
                {
                    Some((hosts, _)) => *hosts += &format!(", {}", work.host.name),
                    None => changes.push((work.host.name.clone(), text)),
                }
            }
        }
        summary.extend(
            changes
                .iter()
                .map(|(hosts, text)| format!("{hosts}: {text}\n")),
        );
        summary += &self.missing_logins();
        if self.request.consent == Consent::Given {
            summary.extend(risks.iter().map(|risk| format!("accepted: {risk}\n")));
        }
        let stopped = self.works.iter().filter(|work| !work.will_run());
        let line = |work: &Work<'_>| {
            format!(
                "{}: has the file, which repld loads at its next start",
                work.host.name
            )
        };
        let outcome = Vec::from_iter(stopped.map(line)).join("\n");
        Plan {
            summary,
            warnings: warnings(Code::NotReplicated, self.left_behind()),
            risks,
            steps,
            outcome,
        }
    }

    /// Returns the changes of one host, without its name.
    fn changes(&self, work: &Work<'_>, shows_preview: bool) -> Vec<String> {
        let mut texts = Vec::new();
        let lines = work
            .host
            .file
            .text()
            .map(|old| edits::changed_lines(&old, &self.target.text));
        if let Some(lines) = lines.filter(|lines| !lines.is_empty()) {
            let edits = match work.has_own_edits {
                true => "has edits that the new config lacks, and ",
                false => "",
            };
            texts.push(format!(
                "its file {edits}changes in these lines:\n{}",
                lines.trim_end()
            ));
        }
        // Without a question, the steps name the rest a moment later.
        if self.request.is_brief && !shows_preview {
            return texts;
        }
        for (file, _) in &work.companions {
            texts.push(format!("gets {}", word(&file.path)));
        }
        if work.gets_backup_timer {
            texts.push("gets the timer for backups".to_owned());
        }
        if shows_preview {
            let stopped = [Line::new(
                "repld does not answer, so only replctl has checked the file",
            )];
            texts.extend(work.planned().rest(work.host.preview().unwrap_or(&stopped)));
        }
        texts
    }

    pub(super) fn missing_logins(&self) -> String {
        self.unreached()
            .map(|(node, why)| format!("{}: no login at {}: {why}\n", node.name, node.host()))
            .collect()
    }

    /// Names the data that the new config no longer uses or replicates.
    fn left_behind(&self) -> Vec<String> {
        let (old, new, mut texts) = (&self.runs, self.config, Vec::new());
        if let Some(copier) = self.copier() {
            texts.push(format!(
                "Only the files of {} are copied. Those that another host has in a new directory stay \
                 there, and are not used.",
                copier.host.name
            ));
        }
        for node in old
            .nodes
            .iter()
            .filter(|node| new.node(&node.name).is_err())
        {
            texts.push(format!(
                "{} leaves the config. Its data and its keys stay on that host.",
                node.name
            ));
        }
        let dropped = directories_beyond(old, new);
        let (Some(old), Some(new)) = (&old.service, &new.service) else {
            return texts;
        };
        for mount in &old.mounts {
            let volume = &mount.volume;
            if new.mounts.iter().all(|new| new.volume != *volume) {
                texts.push(format!("The files in {:?} stay on the volume {volume}, which the next start does not mount.", mount.point));
                continue;
            }
            for dir in mount.directories.iter().filter(|dir| dropped.contains(dir)) {
                texts.push(format!(
                    "The files of {dir:?} stay on the volume, in {:?}. The service uses them as long \
                     as {:?} lists that directory.",
                    mount.source_of(dir), manifest::path(mount)
                ));
            }
        }
        for path in old.carry.iter().filter(|path| !is_below(path, &new.carry)) {
            texts.push(format!("{path:?} is no longer carried. Each host keeps the copy that it has, and that of a standby may be old or missing."));
        }
        texts
    }
}

fn risks_of(work: &Work<'_>) -> Vec<String> {
    let (host, name, mut risks) = (work.host, &work.host.name, Vec::new());
    let theirs = work.companions.iter().map(|(_, theirs)| theirs);
    let replaced = theirs.filter(|theirs| theirs.bytes.is_some());
    for file in replaced.chain(work.has_own_edits.then_some(&host.file)) {
        let path = file.path.display();
        risks.push(format!(
            "{name} gives up its own version of {path}, which is kept as {path}.replaced"
        ));
    }
    if host.loses_points {
        risks.push(format!("the new undo settings destroy points of {name}"));
    }
    if host.has_previewed(&Meaning::ChangesService) && host.has_previewed(&Meaning::CannotStart) {
        risks.push(format!("the service cannot start on {name}"));
    }
    risks.extend(match work.task {
        Some(Task::Copy) => Some(format!(
            "the service restarts on {name} for the copy, which ends its calls"
        )),
        Some(Task::Create) => Some(format!(
            "{name} gets the secret, or as a witness a certificate, and joins as a new node, in place of any former disks"
        )),
        _ => None,
    });
    risks
}
