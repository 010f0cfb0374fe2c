//! Rates different versions of the service's programs by their effect on a failover and on a move.

use std::cmp::Ordering;

use super::{Difference, Found, Pair};
use crate::admin::facts::topics::{Entries, NOT_INSTALLED, STILL_RUNNING, SUPERVISOR, VERSIONS};
use crate::admin::verdict::harm::Harm;
use crate::admin::{Advice, Code};

pub(super) fn versions(pair: Pair<'_>) -> Found {
    let ((ours, theirs), (active, standby)) = (pair.get(&VERSIONS)?, pair.names());
    let has_database_fault =
        matches!(pair.active.get(&SUPERVISOR), Ok(Some(runs)) if runs.has_database_fault);
    let mut all = other_versions((active, &ours), (standby, &theirs));
    // After a failover to another release, only the former host can open the files.
    for found in all
        .iter_mut()
        .filter(|found| has_database_fault && found.harm == Harm::NoData)
    {
        found.harm = Harm::OneWay;
        let text = format!("if the database has never started on {active}, move the service back");
        let back = Advice::replctl(pair.config, standby, text, &format!("move {standby}"));
        let other = Advice::manual(
            standby,
            format!(
                "only if the database has run on {active} with its present release, {}",
                found.finding.remedy
            ),
        );
        found.finding.advice = vec![other, back.losing("the calls")];
    }
    Ok(all)
}

fn is_postgres(program: &str) -> bool {
    program.ends_with("postgres")
}

/// Returns the numbers of a version that an update within one release leaves alone.
fn release(program: &str, version: &str) -> Vec<u32> {
    let has_one = matches!(program, "asterisk" | "psql") || is_postgres(program);
    let numbers = version
        .split(|c: char| !c.is_ascii_digit())
        .flat_map(str::parse);
    numbers.take(if has_one { 1 } else { 2 }).collect()
}

/// Compares the programs that write the files now with those that the standby would start.
pub(super) fn other_versions(
    (active, ours): (&str, &Entries),
    (standby, theirs): (&str, &Entries),
) -> Vec<Difference> {
    // A host with an older `repld` reports only the version of PostgreSQL's client.
    let has_servers = [ours, theirs]
        .iter()
        .all(|all| all.keys().any(|name| is_postgres(name)));
    let is_compared = |program: &str| match program {
        "psql" => !has_servers,
        _ if is_postgres(program) => theirs.contains_key(program),
        _ => !program.ends_with(STILL_RUNNING),
    };
    let found = |(program, installed): (&String, &String)| {
        let runs = ours
            .get(&format!("{program}{STILL_RUNNING}"))
            .unwrap_or(installed);
        let other = theirs.get(program);
        // A missing unit is `service-unfit`.
        let order = other.map_or(Ordering::Equal, |other| {
            release(program, other).cmp(&release(program, runs))
        });
        let other = other.map_or(NOT_INSTALLED, String::as_str);
        let same = format!("install the version of {active} on {standby}");
        let (harm, effect, host, remedy) = match (program.as_str(), order) {
            (_, Ordering::Equal) if installed == other => return None,
            (_, Ordering::Equal) => (
                Harm::Unknown,
                "",
                standby,
                "install the same version on both hosts".to_owned(),
            ),
            ("mariadbd", Ordering::Greater) => (
                Harm::OneWay,
                ", which may refuse the database after a crash, and converts it for good after a move",
                active,
                match release(program, installed) == release(program, other) {
                    true => {
                        format!("restart MariaDB on {active}, which still runs its former version")
                    }
                    false => format!("upgrade MariaDB on {active} too"),
                },
            ),
            (name, _) if name == "mariadbd" || is_postgres(name) => (
                Harm::NoData,
                ", which cannot open the database",
                standby,
                same,
            ),
            _ => (
                Harm::Drift,
                ", and one release may not read the files of the other",
                standby,
                "install the same release on both hosts".to_owned(),
            ),
        };
        let text =
            format!("{program} has version {runs} on {active}, but {other} on {standby}{effect}");
        let step = Advice::manual(host, &remedy);
        Some(Difference::new(standby, Code::OtherSettings, harm, text, remedy).with([step]))
    };
    ours.iter()
        .filter(|(program, _)| is_compared(program))
        .filter_map(found)
        .collect()
}
