//! After a library upgrade, needrestart must not restart a unit that the service depends on.

use std::path::Path;

/// The shipped units whose restart affects neither the disk nor calls.
const HARMLESS: [&str; 7] = [
    "replicator-adopt@",
    "replicator-guard@",
    "replicator-hide@",
    "replicator-pacemaker@",
    "replicator-unmount",
    "replicator-verify@",
    "replicator-web@",
];

#[test]
fn every_shipped_unit_is_excluded_from_automatic_restarts_or_known_to_be_harmless() {
    let packaging = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/packaging");
    let config = std::fs::read_to_string(packaging.join("debian/repld.conf")).expect("read");
    let mut checked = 0;
    for entry in std::fs::read_dir(packaging.join("systemd")).expect("the units") {
        let name = entry.expect("an entry").file_name();
        let Some(unit) = name.to_str().and_then(|name| name.strip_suffix(".service")) else {
            continue;
        };
        let rule = format!("$nrconf{{override_rc}}{{qr(^{unit})}} = 0;");
        let is_excluded = config.lines().any(|line| line == rule);
        assert_eq!(is_excluded, !HARMLESS.contains(&unit), "{unit}");
        checked += 1;
    }
    assert!(checked > HARMLESS.len());
}
