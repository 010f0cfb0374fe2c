//! Rates different versions of the service's programs by their effect on a failover and on a move.

use crate::admin::Problem;
use std::cmp::Ordering;

use servers::{OtherRelease, VersionRule};

use crate::admin::facts::topics::{Entries, NOT_INSTALLED, STILL_RUNNING, SUPERVISOR, VERSIONS};
use crate::admin::verdict::harm::Harm;
use crate::admin::verdict::rules::{Found, Pair};
use crate::admin::{Advice, Code};

pub(crate) fn versions(pair: Pair<'_>) -> Found {
    let ((ours, theirs), (active, standby)) = (pair.get(&VERSIONS)?, pair.names());
    Ok(with_way_back(
        pair,
        other_versions((active, &ours), (standby, &theirs)),
    ))
}

/// Advises a move back if the active host's database has not started.
pub(crate) fn with_way_back(pair: Pair<'_>, mut all: Vec<Problem>) -> Vec<Problem> {
    let (active, standby) = pair.names();
    let has_database_fault =
        matches!(pair.active.get(&SUPERVISOR), Ok(Some(runs)) if runs.has_database_fault);
    // After a failover to another release, only the former host can open the files.
    for found in all
        .iter_mut()
        .filter(|found| has_database_fault && found.harm == Harm::NoData)
    {
        found.harm = Harm::WayBack;
        let text = format!("if the database has never started on {active}, move the service back");
        let back = Advice::replctl(pair.config, standby, text, &format!("move {standby}"));
        let other = Advice::manual(
            standby,
            format!(
                "only if the database has run on {active} with its present release, {}",
                found.advice[0].text
            ),
        );
        found.advice = vec![other, back.losing("the calls")];
    }
    all
}

/// Compares the programs that write the files now with those that the standby would start.
pub(crate) fn other_versions(
    (active, ours): (&str, &Entries),
    (standby, theirs): (&str, &Entries),
) -> Vec<Problem> {
    let both_report = |name: &str| {
        let is_it = |key: &String| servers::program(key).is_some_and(|(_, own)| own.name == name);
        ours.keys().any(is_it) && theirs.keys().any(is_it)
    };
    let is_compared = |key: &str| match servers::program(key) {
        Some((_, program)) if program.releases.is_some() => theirs.contains_key(key),
        Some((_, program)) => !program.stands_in_for.is_some_and(both_report),
        None => !key.ends_with(STILL_RUNNING),
    };
    let found = |(program, installed): (&String, &String)| {
        let (server, rule) = match servers::program(program) {
            Some((profile, program)) => (profile.name, program.rule),
            None => (program.as_str(), VersionRule::USUAL),
        };
        let runs = ours
            .get(&format!("{program}{STILL_RUNNING}"))
            .unwrap_or(installed);
        let other = theirs.get(program);
        // A missing unit is `service-unfit`.
        let order = other.map_or(Ordering::Equal, |other| {
            rule.release(other).cmp(&rule.release(runs))
        });
        let other = other.map_or(NOT_INSTALLED, String::as_str);
        let same = format!("install the version of {active} on {standby}");
        let (harm, effect, host, remedy) = match (rule.other_release, order) {
            (_, Ordering::Equal) if installed == other => return None,
            (_, Ordering::Equal) => (
                Harm::Unknown,
                "",
                standby,
                "install the same version on both hosts".to_owned(),
            ),
            (OtherRelease::Converts, Ordering::Greater) => (
                Harm::OneWay,
                ", which may refuse the database after a crash, and converts it for good after a move",
                active,
                match rule.release(installed) == rule.release(other) {
                    true => {
                        format!("restart {server} on {active}, which still runs its former version")
                    }
                    false => format!("upgrade {server} on {active} too"),
                },
            ),
            (OtherRelease::Converts | OtherRelease::Refuses, _) => (
                Harm::NoData,
                ", which cannot open the database",
                standby,
                same,
            ),
            (OtherRelease::MayDiffer, _) => (
                Harm::Drift,
                ", and one release may not read the files of the other",
                standby,
                "install the same release on both hosts".to_owned(),
            ),
        };
        // A server that cannot run reports no version either.
        let place = if other == NOT_INSTALLED {
            "runs on"
        } else {
            "on"
        };
        let text = format!(
            "{program} has version {runs} on {active}, but {other} {place} {standby}{effect}"
        );
        let step = Advice::manual(host, &remedy);
        Some(Problem::difference(standby, Code::OtherSettings, harm, text).with([step]))
    };
    ours.iter()
        .filter(|(program, _)| is_compared(program))
        .filter_map(found)
        .collect()
}
