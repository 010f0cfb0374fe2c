//! Checks the place and the size of this node's undo file.

use std::path::Path;

use repl_base::nodes::on_disk;
use repl_base::ui::explain::Code;
use repl_base::ui::when::Clock;
use repl_cluster::admin::Problem;
use repl_cluster::config::size;
use repl_cluster::config::undo::UndoFile;
use repl_cluster::startup::keeping_points;
use repl_volume::undo::local;
use repl_volume::undo::sizing::size_to_survive;
use replicator::undo::geometry::survivable_bytes;

use crate::host::{Host, Outcome};

pub(super) fn check(host: &Host<'_>) -> Vec<Outcome> {
    let (config, node, report) = (host.config, host.node, host.report.as_ref());
    let (wanted, running) = (config.undo_file(node), report.and_then(|r| r.undo.as_ref()));
    let loses_points = match running {
        // The node's own finding has a line already.
        Some(_) if report.is_some_and(|report| report.has(Code::UndoKept)) => false,
        Some(undo) => undo
            .lost_by(wanted.as_ref(), Clock::system().now())
            .is_some(),
        None => (config.node(&node.name)).is_ok_and(|(me, _)| keeping_points(config, me).is_some()),
    };
    let mut findings = Vec::from_iter(loses_points.then(|| {
        let seen = "the change of the undo settings destroys points, so a start of repld keeps the \
                    earlier ones";
        let remedy = "restore the settings, or run replctl adjust and confirm the loss";
        Err(Problem::warning(Code::UndoKept, seen).fix(remedy))
    }));
    // The disk of a failed file may hang, and has its own line.
    let has_failed = report.is_some_and(|report| report.has(Code::UndoFailed));
    let is_over = report.is_some_and(|report| report.rewinds().next().is_none());
    if !has_failed
        && is_over
        && let Some(path) = local::rewind_file(config, node)
    {
        let seen = format!(
            "{} is left from an interrupted rewind, and its old data never expires",
            path.display()
        );
        let remedy = "if replctl status --all shows no rewind, delete the file";
        findings.push(Err(Problem::warning(Code::Rewinding, seen).fix(remedy)));
    }
    let Some(file) = wanted else {
        return findings;
    };
    // `create` makes the directory.
    let is_examined = !has_failed && (node.meta_path().exists() || file.dir().exists());
    let replaced = running.and_then(|undo| undo.path.as_deref()).map(Path::new);
    if is_examined && let Some((code, text)) = file.obstacle(node, replaced) {
        findings.push(Err(Problem::failure(code, text)));
    }
    findings.push(reach(&file, on_disk::volumes(config, node).sizes().sum()));
    findings
}

fn reach(file: &UndoFile, data_bytes: u64) -> Outcome {
    let survived_bytes = survivable_bytes(file.bytes);
    let (survived, data) = size::texts(survived_bytes, data_bytes);
    let subject = format!("{}: {}", file.path.display(), size::text(file.bytes));
    if survived_bytes >= data_bytes {
        return Ok(format!(
            "{subject}, survives the overwriting of all data ({data})"
        ));
    }
    let seen =
        format!("{subject}, survives the overwriting of {survived}, but not of all data ({data})");
    let remedy = format!(
        "that needs size = \"{}\" under [undo]",
        size::format(size_to_survive(data_bytes))
    );
    Err(Problem::warning(Code::UndoRoom, seen).fix(remedy))
}
