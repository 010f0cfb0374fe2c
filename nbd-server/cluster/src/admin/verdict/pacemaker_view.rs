//! Chooses among the hosts' views of Pacemaker.

use crate::admin::Status;
use crate::admin::facts::pacemaker::{NoView, View};
use crate::admin::facts::topics::PACEMAKER_VIEW;

/// What the hosts know of Pacemaker.
#[derive(Default)]
pub(crate) enum Pacemaker {
    /// Pacemaker does not manage the resource, or no host was asked for its view.
    #[default]
    Unasked,
    /// No host has a view of the service, and this one gives this reason.
    Silent {
        host: String,
        why: NoView,
    },
    Answers(View),
}

/// Returns a host's view or its reason, if it was asked.
fn seen(report: &Status) -> Option<Result<View, NoView>> {
    let facts = report.facts.as_ref().filter(|f| f.has(&PACEMAKER_VIEW))?;
    Some(facts.get(&PACEMAKER_VIEW).map_err(NoView::from))
}

pub(super) fn is_stopped_on(report: &Status) -> bool {
    seen(report) == Some(Err(NoView::Stopped))
}

/// Whether the host's Pacemaker runs, and has no quorum.
pub(super) fn is_in_minority(report: &Status) -> bool {
    seen(report).is_some_and(|seen| seen.is_ok_and(|view| !view.has_quorum))
}

impl Pacemaker {
    /// Chooses the newest view of the partition that has quorum. `serving` is the node that serves.
    pub(super) fn of<'a>(
        reports: impl Iterator<Item = &'a Status>,
        serving: Option<&Status>,
    ) -> Self {
        let all = reports.filter_map(|report| Some((report.node.clone(), seen(report)?)));
        // Of several reasons, the one that says most about the whole cluster counts.
        let best = all.max_by_key(|(_, seen)| match seen {
            Ok(view) => (Some((view.has_quorum, view.version)), 0),
            Err(NoView::NoResource) => (None, 3),
            Err(NoView::Late | NoView::Other(_)) => (None, 2),
            Err(NoView::Stopped) => (None, 1),
            Err(NoView::NoReporter) => (None, 0),
        });
        // The service then runs by hand or in maintenance, and no other host's Pacemaker controls it.
        let unmanaged = serving.filter(|report| is_stopped_on(report));
        match (best, unmanaged.map(|report| report.node.clone())) {
            (Some((host, Err(why @ NoView::NoResource))), _) => Self::Silent { host, why },
            (_, Some(host)) => {
                let why = NoView::Stopped;
                Self::Silent { host, why }
            }
            (Some((_, Ok(view))), None) => Self::Answers(view),
            (Some((host, Err(why))), None) => Self::Silent { host, why },
            (None, None) => Self::Unasked,
        }
    }

    pub(super) fn view(&self) -> Option<&View> {
        match self {
            Self::Answers(view) => Some(view),
            _ => None,
        }
    }
}
