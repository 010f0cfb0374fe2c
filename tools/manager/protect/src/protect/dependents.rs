//! Finds the admin's units that systemd stops with the service, and does not start with it again.

use std::collections::btree_map::{BTreeMap, Entry};

use repl_base::Failure;
use repl_base::system::systemd::{self, Property};

/// The properties that name the units which stop with a unit.
const STOPS: [Property; 5] = [
    Property::RequiredBy,
    Property::RequisiteOf,
    Property::BoundBy,
    Property::ConsistsOf,
    Property::PropagatesStopTo,
];
/// The properties that name the units which a unit starts.
const STARTS: [Property; 4] = [
    Property::Wants,
    Property::Requires,
    Property::BindsTo,
    Property::Triggers,
];

#[derive(Debug, Default)]
struct Unit {
    is_active: bool,
    /// Whether a socket, timer or path starts it when it is needed.
    has_trigger: bool,
    stops: Vec<String>,
    starts: Vec<String>,
}

fn observe(name: &str) -> Result<Unit, Failure> {
    let state = [Property::ActiveState, Property::TriggeredBy];
    let shown = systemd::unit(&[&STOPS[..], &STARTS, &state].concat(), name)?;
    let units =
        |lists: &[Property]| Vec::from_iter(lists.iter().flat_map(|list| shown.units(*list)));
    Ok(Unit {
        is_active: shown.text(Property::ActiveState) == "active",
        has_trigger: !shown.text(Property::TriggeredBy).is_empty(),
        stops: units(&STOPS),
        starts: units(&STARTS),
    })
}

/// Returns the plan's warning, if there are such units.
pub(super) fn warning(listed: &[String]) -> Result<Option<String>, Failure> {
    let (mut stopped, mut open) = (BTreeMap::new(), listed.to_vec());
    while let Some(name) = open.pop() {
        if let Entry::Vacant(place) = stopped.entry(name) {
            let unit = observe(place.key())?;
            open.extend(unit.stops.iter().cloned());
            place.insert(unit);
        }
    }
    let lost = left_stopped(listed, stopped).join(", ");
    Ok((!lost.is_empty()).then(|| {
        format!(
            "systemd stops {lost} with the service, now and at each move, and nothing starts that \
             again. Add each unit with --unit, or turn its dependency on the service into Wants=."
        )
    }))
}

/// `stopped` has the `listed` units, and all that stop with them.
fn left_stopped(listed: &[String], mut stopped: BTreeMap<String, Unit>) -> Vec<String> {
    let mut started = listed.to_vec();
    while let Some(name) = started.pop() {
        started.extend(
            stopped
                .remove(&name)
                .into_iter()
                .flat_map(|unit| unit.starts),
        );
    }
    stopped.retain(|name, unit| name.ends_with(".service") && unit.is_active && !unit.has_trigger);
    stopped.into_keys().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_service_that_nothing_starts_again_is_named() {
        let unit = |is_active, has_trigger, starts: &[&str]| Unit {
            is_active,
            has_trigger,
            starts: starts.iter().map(ToString::to_string).collect(),
            ..Unit::default()
        };
        let stopped = [
            ("db.service", unit(true, false, &["main.service"])),
            ("main.service", unit(true, false, &["log.service"])),
            ("log.service", unit(true, false, &[])),
            ("billing.service", unit(true, false, &["db.service"])),
            ("idle.service", unit(false, false, &[])),
            ("timed.service", unit(true, true, &[])),
            ("all.target", unit(true, false, &[])),
        ];
        let stopped = stopped.map(|(name, unit)| (name.to_owned(), unit)).into();
        assert_eq!(
            left_stopped(&["db.service".to_owned()], stopped),
            ["billing.service"]
        );
    }
}
