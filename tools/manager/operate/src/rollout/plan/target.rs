//! Derives the files that all hosts get, and finds the edits that those would replace.

use repl_cluster::config::NodeRole;
use repl_cluster::config::history::{Digest, History};

use crate::rollout::facts::{Facts, Host};
use crate::rollout::{Request, edits};

pub(in crate::rollout) struct Target {
    /// The requested text, with the undo size of each host that has its own.
    pub text: String,
    /// This host's history, which ends with `text`.
    pub history: History,
    /// The hosts whose file has edits that `text` lacks.
    pub edited_hosts: Vec<String>,
}

impl Target {
    pub(in crate::rollout) fn of(facts: &Facts, request: &Request) -> Self {
        let (me, loaded, file) = (&facts.hosts[0], &facts.loaded, &request.config.file);
        let (mut text, mut history) = (request.text.clone(), me.history());
        let (is_first_run, given) = (history.newest().is_none(), Digest::of(&text));
        if history.newest() != Some(given) {
            history.push(Digest::of(loaded));
        }
        let is_ours = |text: &str| [given, Digest::of(loaded)].contains(&Digest::of(text));
        // `--config NEW` may drop an edit of this host's file.
        let own_edit = me.file.text().filter(|own| !is_ours(own));
        let mut edited_hosts = Vec::from_iter(own_edit.map(|_| me.name.clone()));
        for host in &facts.hosts[1..] {
            let (Some(mut theirs), past) = (host.file.text(), host.history()) else {
                continue;
            };
            let is_known = |text: &str| is_ours(text) || history.covers(&past, Digest::of(text));
            if !is_known(&theirs)
                && past.newest().is_none()
                && !awaits_undo_size(host, request)
                && let Some(texts) = edits::keep_undo_size(file, &host.name, &theirs, loaded, &text)
            {
                (text, theirs) = texts;
            }
            // Without any history, a plain `adjust` here leaves no trace of the common config.
            let has_no_base = is_first_run && past.newest().is_none();
            let is_part = has_no_base
                && [loaded, &text]
                    .iter()
                    .any(|ours| edits::only_adds(&theirs, ours));
            if !is_known(&theirs) && !is_part {
                edited_hosts.push(host.name.clone());
            }
        }
        history.push(Digest::of(&text));
        Self {
            text,
            history,
            edited_hosts,
        }
    }
}

/// Whether a host lacks undo only because `protect` has not run there yet.
fn awaits_undo_size(host: &Host, request: &Request) -> bool {
    let Some(file) = host.config().filter(|file| file.service.is_none()) else {
        return false;
    };
    let node = file.node(&host.name).ok().map(|(_, node)| node);
    request.config.service.is_some()
        && node.is_some_and(|node| node.role == NodeRole::Data && file.undo_file(node).is_none())
}
