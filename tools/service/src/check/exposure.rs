//! Checks that this host cannot use the stores without `repld`.

use nbd_server::admin::Report;
use nbd_server::config::{Config, Node};
use nbd_server::shell::quoted;
use repl_base::Failure;
use repl_base::ui::explain::Code;
use repl_volume::hiding::{Store, Survey, fstab};

use super::{Line, is_data_node, pass, update, warning};
use crate::update_step::Step;

/// Returns the findings, and the step that hides the stores of an older version.
pub(super) fn check(
    config: &Config,
    node: &Node,
    report: Option<&Report>,
) -> (Vec<Line>, Option<Step>) {
    if !is_data_node(node) || !node.meta_path().exists() {
        return (Vec::new(), None);
    }
    let unknown = |what, why: Failure| {
        let text = format!("cannot tell whether this host could mount a store: {why}");
        vec![warning(what, Code::ExposedStore, text)]
    };
    let mut survey = match Survey::of(config, node) {
        Ok(survey) => survey,
        Err(why) => return (unknown("store", why), None),
    };
    let exposed = |what, texts: Vec<String>| {
        Vec::from_iter(
            texts
                .into_iter()
                .map(|text| warning(what, Code::ExposedStore, text)),
        )
    };
    let mut lines = Vec::from_iter(survey.stores.iter().filter_map(state));
    let step = update::hiding::step(config, report, &survey);
    if report.is_some_and(|report| report.codes(config).contains(&Code::WrongStore)) {
        survey.omit_naming();
    }
    lines.extend(exposed("store", survey.warnings(config)));
    lines.extend(match fstab::warnings(config, node, report, &survey) {
        Ok(texts) => exposed("fstab", texts),
        Err(why) => unknown("fstab", why),
    });
    (lines, step)
}

fn state(store: &Store) -> Option<Line> {
    let subject = store.subject();
    let Some(point) = store.mount_points.first() else {
        return store
            .is_hidden
            .then(|| pass("store", format!("{subject} is hidden from udev")));
    };
    let point = quoted(&point.to_string_lossy());
    let text = format!(
        "{subject} is mounted on {point}. Writes there are not replicated, and a repair discards \
         them: first save those files as in replctl explain exposed-store"
    );
    Some(warning("store", Code::ExposedStore, text))
}
