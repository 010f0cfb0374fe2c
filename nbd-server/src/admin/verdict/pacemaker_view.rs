//! Chooses among the hosts' views of Pacemaker.

use crate::admin::Report;
use crate::admin::facts::pacemaker::{NoView, View};
use crate::admin::facts::topics::PACEMAKER_VIEW;

/// What the hosts know of Pacemaker.
#[derive(Default)]
pub(super) enum Pacemaker {
    /// Pacemaker does not manage the resource, or no host was asked for its view.
    #[default]
    Unasked,
    /// No host has a view, and this one gives this reason.
    Silent {
        host: String,
        why: NoView,
    },
    Answers(View),
}

impl Pacemaker {
    /// Chooses the newest view of the partition that has quorum.
    pub(super) fn of<'a>(reports: impl Iterator<Item = &'a Report>) -> Self {
        let seen = |report: &Report| {
            let facts = report.facts.as_ref().filter(|f| f.has(&PACEMAKER_VIEW))?;
            let view = facts.get(&PACEMAKER_VIEW).map_err(NoView::from);
            Some((report.node.clone(), view))
        };
        let all = reports.filter_map(seen);
        let best = all.max_by_key(|(_, seen)| match seen {
            Ok(view) => (Some((view.has_quorum, view.version)), true),
            Err(why) => (None, *why != NoView::NoReporter),
        });
        match best {
            Some((_, Ok(view))) => Self::Answers(view),
            Some((host, Err(why))) => Self::Silent { host, why },
            None => Self::Unasked,
        }
    }

    pub(super) fn view(&self) -> Option<&View> {
        match self {
            Self::Answers(view) => Some(view),
            _ => None,
        }
    }
}
