//! Probes for an unfinished `replctl protect`.

use std::time::Duration;

use crate::control::common::Probes;
use crate::node::protection;

const PERIOD: Duration = Duration::from_secs(2);

/// Starts the probe.
pub(super) fn watch(probes: &Probes) {
    probes.follow(
        "protect",
        PERIOD,
        |subject, paths| paths.add_file(&protection::record_path(&subject.node)),
        |subject| Vec::from_iter(protection::unfinished(&subject.config, &subject.node)),
    );
}
