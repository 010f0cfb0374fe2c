//! Keeps a reload of `repld` to the changes that the plan has shown. `repld` reads the whole file,
//! which may also have edits of the operator.

use repl_base::Failure;
use repl_base::system::paths::real;
use repl_base::ui::when::Clock;
use repl_cluster::admin::client::status_of;
use repl_cluster::config::Config;
use repl_cluster::manager::node::protection::read_parts;
use repl_operate::unapplied::Pending;
use sha2::{Digest, Sha256};

use super::facts::{Reload, Survey};
use super::job::Job;
use super::{checks, undo_file};

/// The run's own change of the config.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edit {
    SectionAndSettings,
    Section,
    Removal,
}

/// Returns the part of a survey that is about the config.
pub(super) fn survey(job: &Job<'_>, edit: Edit) -> Result<Survey, Failure> {
    let mut parts = read_parts(job.config).map_err(Failure::Failed)?;
    let (before, has_section) = (parts.text(), !parts.section.is_empty());
    if edit == Edit::SectionAndSettings {
        parts.rest = job.with_settings(&parts.rest)?;
    }
    parts.section.clone_from(&job.record.section);
    let loses_points = loses_points(job, &Config::parse(&job.config.file, &parts.text())?);
    let (pending, writes, is_own_loss) = match edit {
        // The units of an unfinished run must come back without `repld`.
        Edit::Removal => (
            Pending::observe(job.node).unwrap_or_default(),
            has_section,
            !has_section || undo_file::loss(job).is_some(),
        ),
        _ => (Pending::observe(job.node)?, parts.text() != before, false),
    };
    let file = real(&job.config.file);
    Ok(Survey {
        additions: job.additions(),
        immutable: checks::immutable(file.ancestors().take(2).filter(|_| writes)),
        reload: Reload {
            edits: pending.effects,
            changes_service: pending.keys.has_other_in("service", "recover_calls"),
            loses_points: loses_points && !is_own_loss,
            digest: digest(job)?,
        },
        ..Survey::default()
    })
}

fn loses_points(job: &Job<'_>, wanted: &Config) -> bool {
    let lost = || {
        let (_, node) = wanted.node(&job.node.name).ok()?;
        let undo = status_of(job.node).ok()?.undo?;
        undo.lost_by(wanted.undo_file(node).as_ref(), Clock::system().now())
    };
    lost().is_some()
}

/// Identifies the settings outside `[service]`. The result is the same with and without those that
/// `protect` adds.
fn digest(job: &Job<'_>) -> Result<String, Failure> {
    let text = job.with_settings(&read_parts(job.config).map_err(Failure::Failed)?.rest)?;
    let table: toml::Table = text.parse().unwrap_or_default();
    let mut value = serde_json::to_value(table).unwrap_or_default();
    value.sort_all_objects();
    Ok(hex::encode(Sha256::digest(value.to_string())))
}

/// Reloads `repld`, unless the file was edited after the plan.
pub(super) fn run(job: &Job<'_>, is_required: bool) -> Result<(), Failure> {
    let now = digest(job)?;
    if job.record.config_digest.iter().all(|shown| *shown == now) {
        return job.reload_repld();
    }
    let file = job.config.file.display();
    let text = format!("{file} was edited during this command, so repld has not loaded it");
    if is_required {
        return Err(Failure::Failed(text));
    }
    super::warn(&[format!("{text}. Run `{}`.", job.command("adjust"))]);
    Ok(())
}
