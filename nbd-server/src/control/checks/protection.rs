//! Probes for an unfinished `replctl protect`.

use std::time::Duration;

use repl_cluster::manager::node::protection;

use super::unknown::keeping_last;
use crate::control::common::Probes;

const PERIOD: Duration = Duration::from_secs(2);

/// Starts the probe.
pub(super) fn watch(probes: &Probes) {
    probes.follow(
        "protect",
        PERIOD,
        |subject, paths| paths.add_file(&protection::record_path(&subject.node)),
        keeping_last("the record of protect", |subject| {
            protection::unfinished(&subject.config, &subject.node)
        }),
    );
}
