//! The step that corrects the udev rules of an older version, or adds them.

use repl_base::system::systemd::{self, Property};
use repl_base::ui::help::MANUAL_DIR;
use repl_cluster::admin::Problem;
use repl_cluster::admin::Status;
use repl_cluster::config::Config;
use repl_cluster::host::shell::quoted;
use repl_service::update_step;
use repl_volume::hiding::{self, Survey};

#[derive(Clone, Copy)]
struct Facts {
    /// Whether a store that could be hidden is not.
    is_exposed: bool,
    has_stale_rule: bool,
    has_unsafe_rule: bool,
    /// Whether `repld` runs, and has recognized all its stores.
    is_recognized: bool,
    /// Whether the unit of `repld` starts the path unit at each boot.
    has_units: bool,
    is_watching: bool,
}

pub(super) fn step(config: &Config, report: Option<&Status>, survey: &Survey) -> Option<Problem> {
    let named = || survey.stores.iter().filter(|store| store.can_be_hidden());
    let has_wrong_rule = survey.has_stale_rule || survey.has_unsafe_rule;
    let unit = hiding::unit(config).filter(|_| named().next().is_some() || has_wrong_rule)?;
    let path = format!("{unit}.path");
    let repld = systemd::repld_unit(config).filter(|_| systemd::is_present())?;
    let properties = [Property::Wants, Property::LoadState, Property::ActiveState];
    let (repld, state) = match [&repld, &path].map(|unit| systemd::unit(&properties, unit)) {
        [Ok(repld), Ok(state)] => (repld, state),
        [Err(why), _] | [_, Err(why)] => return Some(Problem::unchecked(&path, why)),
    };
    let facts = Facts {
        is_exposed: named().any(|store| !store.is_hidden),
        has_stale_rule: survey.has_stale_rule,
        has_unsafe_rule: survey.has_unsafe_rule,
        is_recognized: report.is_some_and(|own| own.strange_stores == Some(false)),
        has_units: repld.units(Property::Wants).any(|unit| unit == path) && state.is_loaded(),
        is_watching: state.text(Property::ActiveState) == "active",
    };
    decide(&unit, facts)
}

fn decide(unit: &str, facts: Facts) -> Option<Problem> {
    let text = if facts.has_unsafe_rule {
        "a rule for udev names a slot or a clone, so it can hide another disk than the store and stop a boot"
    } else if facts.is_exposed {
        "the stores are not hidden from udev, so a boot can mount them without replication"
    } else if facts.has_stale_rule {
        "the disk of a removed volume is still hidden from udev"
    } else if !facts.has_units || facts.is_recognized && !facts.is_watching {
        "udev's rules do not follow changes of the stores"
    } else {
        return None;
    };
    Some(if !facts.has_units {
        let remedy = format!(
            "install this version's units, or remove older copies as in \
             {MANUAL_DIR}/reference/packages.md, and run systemctl daemon-reload"
        );
        update_step::new(text).fix(remedy)
    } else if facts.is_recognized || facts.has_unsafe_rule {
        update_step::run(
            text,
            format!("systemctl start {0}.path {0}.service", quoted(unit)),
        )
    } else {
        let remedy = "if a store was mounted, first save its files as in replctl explain \
                      exposed-store. Then start repld: the stores are hidden once it has \
                      recognised them";
        update_step::new(text).fix(remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_is_offered_only_when_it_can_work() {
        let done = Facts {
            is_exposed: false,
            has_stale_rule: false,
            has_unsafe_rule: false,
            is_recognized: true,
            has_units: true,
            is_watching: true,
        };
        let exposed = Facts {
            is_exposed: true,
            ..done
        };
        let unwatched = Facts {
            is_watching: false,
            ..done
        };
        for (facts, has_command) in [
            (done, None),
            (exposed, Some(true)),
            (unwatched, Some(true)),
            (
                Facts {
                    has_unsafe_rule: true,
                    is_recognized: false,
                    ..done
                },
                Some(true),
            ),
            (
                Facts {
                    has_stale_rule: true,
                    ..done
                },
                Some(true),
            ),
            (
                Facts {
                    is_recognized: false,
                    ..unwatched
                },
                None,
            ),
            (
                Facts {
                    is_recognized: false,
                    ..exposed
                },
                Some(false),
            ),
            (
                Facts {
                    has_units: false,
                    ..done
                },
                Some(false),
            ),
        ] {
            assert_eq!(
                decide("u", facts).map(|step| step.commands().count() == 1),
                has_command
            );
        }
    }
}
