//! The text and advice of the findings about the undo file. A node serves and votes without that
//! file, so none of them makes it unfit.

use replicator::io::DiskError;
use replicator::undo::driver::{UndoFault, UndoView};

use super::Code;
use super::load::sparing;
use crate::admin::undo::keep_text;
use crate::admin::{Advice, Problem, Severity};
use crate::config::undo::UndoFile;
use crate::config::{Config, size};

/// Returns the findings about the undo file of `node`.
pub fn undo_findings(config: &Config, node: &str, file: &UndoFile, view: UndoView) -> Vec<Problem> {
    let rings = match view {
        UndoView::Off | UndoView::Starting => return Vec::new(),
        UndoView::Failed(fault) => return vec![failed(config, node, file, fault)],
        UndoView::Saving(rings) => rings,
    };
    let notice =
        |code, text: String, work: &str| sparing(code, Severity::Notice, &text).on(node).fix(work);
    let mut findings = Vec::new();
    if rings.lacks_room {
        let (size, keep) = (size::text(file.bytes), keep_text(file.keep_ms));
        let text = format!("the undo file of {node}, {size}, holds less than keep = \"{keep}\"");
        let work = "lower keep under [undo], or raise size, which destroys the present points";
        findings.push(notice(Code::UndoRoom, text, work));
    }
    if let Some(jump_ms) = rings.clock_jump_ms {
        let way = if jump_ms > 0 { "forwards" } else { "back" };
        let text = format!("the clock of {node} has jumped {way}, so it erases no undo points");
        let work = "correct the clock if it is wrong, or wait a day until erasing resumes";
        findings.push(notice(Code::UndoClock, text, work));
    }
    if rings.lost_blocks > 0 {
        let text = format!(
            "{node} could not save some old blocks, so its earlier undo points have read errors"
        );
        let work = "use the points of another node, and check this node's disk";
        findings.push(notice(Code::UndoLostBlocks, text, work));
    }
    findings
}

/// A start has kept the earlier undo settings, `file`, because the config's would destroy points.
pub fn undo_kept(config: &Config, node: &str, file: &UndoFile) -> Problem {
    let text = format!(
        "{node} keeps its undo file {} with {} and keep = \"{}\", because the settings in its \
         config would destroy points",
        file.path.display(),
        size::text(file.bytes),
        keep_text(file.keep_ms)
    );
    sparing(Code::UndoKept, Severity::Notice, &text).with([
        Advice::manual(
            node,
            "to keep the points, restore the undo settings in the config",
        ),
        Advice::replctl(config, node, "otherwise apply the new settings", "adjust")
            .losing(format!("the undo points of {node}")),
    ])
}

fn failed(config: &Config, node: &str, file: &UndoFile, fault: UndoFault) -> Problem {
    let (cause, work) = explain_undo_fault(fault);
    let text = format!(
        "{node} has no undo points, because it gave up {}: {cause}",
        file.path.display()
    );
    sparing(Code::UndoFailed, Severity::Degraded, &text).with([
        Advice::manual(node, work),
        Advice::replctl(config, node, "create a new undo file", "adjust"),
    ])
}

/// Returns the cause of a fault, and the work that repairs it.
pub fn explain_undo_fault(fault: UndoFault) -> (String, &'static str) {
    use nix::libc::{EDQUOT, ENODEV, ENOENT, ENOSPC, EROFS};
    let (cause, work) = match fault {
        UndoFault::Error(DiskError::Os(ENOSPC | EDQUOT)) => (
            "its disk has no room for it",
            "free some space or inodes, or lower size under [undo]",
        ),
        UndoFault::Error(DiskError::Os(ENODEV)) => ("its disk is not mounted", "mount that disk"),
        UndoFault::Error(DiskError::Os(ENOENT)) => (
            "it is missing or truncated",
            "make sure that its directory exists on the right disk",
        ),
        UndoFault::Error(DiskError::Os(EROFS)) => (
            "its disk or the unit's sandbox is read-only",
            "make its directory writable for repld",
        ),
        _ => {
            return (
                fault.to_string(),
                "repair that disk, or set another undo_dir",
            );
        }
    };
    (cause.to_owned(), work)
}

#[cfg(test)]
mod tests {
    use replicator::undo::driver::{RingView, RingsView};

    use super::*;

    #[test]
    fn only_a_failed_file_degrades_the_node_and_no_finding_makes_it_unfit() {
        let config = crate::fixtures::Site::new("a").with("[undo]\nsize = \"16MiB\"");
        let file = config.undo_file(&config.nodes[0]).unwrap();
        let ring = RingView {
            points: 0,
            range: None,
            bytes: 0,
            used_bytes: 0,
            written_bytes: 0,
        };
        let saving = |lacks_room, clock_jump_ms, lost_blocks| {
            UndoView::Saving(RingsView {
                rings: [ring; 2],
                lacks_room,
                clock_jump_ms,
                lost_blocks,
            })
        };
        assert_eq!(
            undo_findings(&config, "a", &file, saving(false, None, 0)),
            []
        );
        for (view, code, severity) in [
            (saving(true, None, 0), Code::UndoRoom, Severity::Notice),
            (
                saving(false, Some(-1), 0),
                Code::UndoClock,
                Severity::Notice,
            ),
            (
                saving(false, None, 1),
                Code::UndoLostBlocks,
                Severity::Notice,
            ),
            (
                UndoView::Failed(UndoFault::Hung),
                Code::UndoFailed,
                Severity::Degraded,
            ),
        ] {
            let found = undo_findings(&config, "a", &file, view);
            let found = Vec::from_iter(
                found
                    .iter()
                    .map(|f| (Some(f.code), f.severity, f.spares_service)),
            );
            assert_eq!(found, [(Some(code), severity, true)]);
        }
    }
}
