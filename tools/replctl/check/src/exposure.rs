//! Checks that this host cannot use the stores without `repld`.

use repl_base::Failure;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::host::shell::quoted;
use repl_volume::hiding::{Store, fstab};

use crate::host::{Host, Outcome};

fn unknown(why: &Failure) -> Problem {
    let text = format!("cannot tell whether this host could mount a store: {why}");
    Problem::warning(Code::ExposedStore, text)
}

pub(super) fn stores(host: &Host<'_>) -> Option<Result<Vec<Outcome>, Problem>> {
    Some(host.survey()?.as_ref().map_err(unknown).map(|survey| {
        let states = survey.stores.iter().filter_map(state);
        let mut codes = host.report.iter().flat_map(|own| own.codes(host.config));
        let exposed = survey.problems(host.config, codes.any(|code| code == Code::WrongStore));
        states.chain(exposed.into_iter().map(Err)).collect()
    }))
}

pub(super) fn fstab(host: &Host<'_>) -> Option<Vec<Problem>> {
    // `stores` reports a failed survey.
    let survey = host.survey()?.as_ref().ok()?;
    let found = fstab::problems(host.config, host.node, host.report.as_ref(), survey);
    Some(found.unwrap_or_else(|why| vec![unknown(&why)]))
}

fn state(store: &Store) -> Option<Outcome> {
    let subject = store.subject();
    let Some(point) = store.mount_points.first() else {
        return (store.is_hidden).then(|| Ok(format!("{subject} is hidden from udev")));
    };
    let seen = format!(
        "{subject} is mounted on {}. Writes there are not replicated, and a repair discards them",
        quoted(&point.to_string_lossy())
    );
    let remedy = "first save those files as in replctl explain exposed-store";
    Some(Err(Problem::warning(Code::ExposedStore, seen).fix(remedy)))
}
