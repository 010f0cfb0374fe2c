//! The reasons to refuse a config.

use repl_cluster::admin::adjusted::Meaning;
use repl_cluster::admin::paths::{PathState, PathStatus};
use repl_cluster::config::history::Digest;
use repl_cluster::tls::identity::replctl;

use super::{Planner, Refusal};
use crate::rollout::edits;
use crate::rollout::facts::{Answer, Host};
use crate::rollout::step::{Action, Step};

impl Planner<'_> {
    pub(super) fn check_config(&self) -> Result<(), Refusal> {
        self.refuse_last_path_loss()?;
        self.refuse_old_base()?;
        self.refuse_lost_service()?;
        if self.request.only.is_some() {
            self.refuse_other_changes()?;
        }
        for work in &self.works {
            if let Some(why) = objection(&work.host.answer) {
                return Err(format!("on {}: {why}", work.host.name).into());
            }
        }
        Ok(())
    }

    /// Refuses to remove a path that works if the peer answers on none of the remaining ones.
    fn refuse_last_path_loss(&self) -> Result<(), String> {
        for (name, paths) in &self.facts.paths {
            for node in &self.config.nodes {
                let paths = || paths.iter().filter(|path| path.peer == node.name);
                let is_dead = |address: String| {
                    paths().any(|path| path.address == address && path.state == PathState::NoAnswer)
                };
                let mut remaining = node.spare_addresses().iter().map(ToString::to_string);
                let last = paths().find(|path| path.state != PathState::NoAnswer);
                if let Some(PathStatus { peer, address, .. }) = last
                    && is_dead(node.endpoint())
                    && remaining.all(is_dead)
                {
                    return Err(format!(
                        "{name} reaches {peer} only at {address}, which this config lacks: repair \
                         the other path first, or keep that address"
                    ));
                }
            }
        }
        Ok(())
    }

    /// A host that was off must not take a change back, not even with `--yes`.
    fn refuse_old_base(&self) -> Result<(), String> {
        let (me, loaded) = (&self.facts.hosts[0], Digest::of(&self.facts.loaded));
        let is_ahead = |host: &&Host| {
            let (history, file) = (
                host.history(),
                Digest::of(&host.file.text().unwrap_or_default()),
            );
            history.newest() == Some(file)
                && ![loaded, Digest::of(&self.request.text)].contains(&file)
                && history.covers(&me.history(), loaded)
        };
        match self.facts.hosts[1..].iter().find(is_ahead) {
            Some(host) => Err(format!(
                "{} has missed a change of the config: run replctl adjust --all on {} first",
                me.name, host.name
            )),
            None => Ok(()),
        }
    }

    /// The file of a host before `protect`, or after `--revert`, must not end the others' protection.
    fn refuse_lost_service(&self) -> Result<(), String> {
        let has_service = |host: &&Host| host.config().is_some_and(|file| file.service.is_some());
        match self.facts.hosts.iter().find(has_service) {
            Some(host) if self.config.service.is_none() => Err(format!(
                "{} would lose its [service]: edit its file instead, or first run replctl protect \
                 --revert there",
                host.name
            )),
            _ => Ok(()),
        }
    }

    /// A host's `adjust` applies its whole file. So a change of class needs hosts on which that change
    /// alone leads to the new config.
    fn refuse_other_changes(&self) -> Result<(), Refusal> {
        let (facts, new) = (self.facts, &self.target.text);
        let rest = |host: &Host, old: &str| {
            let is_same = edits::are_same_for(&self.config.file, &host.name, old, new);
            (!is_same).then(|| edits::changed_lines(old, new))
        };
        let (me, mut shown) = (&facts.hosts[0], String::new());
        if let Some(lines) = rest(
            me,
            facts.loaded_with_change.as_ref().unwrap_or(&facts.loaded),
        ) {
            shown += &format!(
                "{}: its file has edits that are not applied:\n{lines}",
                me.name
            );
        }
        for host in self.works.iter().map(|work| work.host) {
            let (name, old) = (
                &host.name,
                host.file_with_change.clone().or(host.file.text()),
            );
            if let Some(lines) = rest(host, &old.unwrap_or_default()) {
                shown += &format!("{name}: its file would also change in these lines:\n{lines}");
            }
            if host.loses_points {
                shown += &format!("{name}: the undo settings of the file would destroy points\n");
            }
        }
        if shown.is_empty() {
            return Ok(());
        }
        let why = format!(
            "this would also make the changes above: take those edits back, or review them with \
             `{} adjust --all`. Then repeat this command",
            replctl(self.config)
        );
        Err(Refusal { shown, why })
    }
}

fn objection(answer: &Answer) -> Option<String> {
    match answer {
        Answer::RepldIsStopped => None,
        Answer::NotInstalled(why) => Some(format!("{why}: install the package replicator there")),
        Answer::Refused(why) => Some(why.clone()),
        Answer::Preview(lines) => lines.iter().find_map(|line| match &line.meaning {
            Meaning::BadProbe { why } => Some(why.clone()),
            _ => None,
        }),
    }
}

pub(super) fn refuse_unwritable(steps: &[Step]) -> Result<(), String> {
    for step in steps {
        if let Action::Write { old, .. } = &step.action
            && let Some(why) = &old.obstacle
        {
            return Err(format!("on {}: {why}", step.host));
        }
    }
    Ok(())
}
