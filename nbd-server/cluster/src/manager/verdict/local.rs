//! The rules for the parts of the service that stay on each host: files, programs and shares.

use crate::admin::Problem;
use std::path::Path;

use crate::admin::facts::Topic;
use crate::admin::facts::topics::{Entries, FILES, HOST_FILES, LOADED, MEDIA, SHARES};
use crate::admin::verdict::harm::Harm;
use crate::admin::verdict::rules::{Found, Pair, Unknown, differing, listed};
use crate::admin::{Advice, Code};
use crate::config::Node;
use crate::host::shell::quoted;

/// The most paths that a finding's text names.
const NAMED_MAX: usize = 4;
/// The most bytes of paths in one command. The next verdict has the remaining ones.
const PATHS_BYTES_MAX: usize = 900;
const OPT_OUT: &str = "run replctl files local PATH";

pub(crate) fn files(pair: Pair<'_>) -> Found {
    of_topic(pair, &FILES, Harm::Drift)
}

pub(crate) fn host_files(pair: Pair<'_>) -> Found {
    of_topic(pair, &HOST_FILES, Harm::Unknown)
}

pub(crate) fn media(pair: Pair<'_>) -> Found {
    of_topic(pair, &MEDIA, Harm::Drift)
}

/// Returns a test for the paths that both hosts observe in full. One host gets a new config first.
pub(crate) fn compared(pair: Pair<'_>) -> Result<impl Fn(&str) -> bool, Unknown> {
    let (ours, theirs) = pair.get(&LOADED)?;
    let [ours, theirs] = [ours, theirs].map(|host| host.service.unwrap_or_default().skipped);
    let one_sided = &ours ^ &theirs;
    Ok(move |path: &str| {
        !one_sided
            .iter()
            .any(|dir| dir.starts_with(path) || Path::new(path).starts_with(dir))
    })
}

fn of_topic(pair: Pair<'_>, topic: &Topic<Entries>, harm: Harm) -> Found {
    let ((mut ours, mut theirs), is_compared) = (pair.get(topic)?, compared(pair)?);
    ours.retain(|path, _| is_compared(path));
    theirs.retain(|path, _| is_compared(path));
    Ok(Vec::from_iter(other_files(
        (pair.active.node, &ours),
        (pair.standby.node, &theirs),
        harm,
    )))
}

/// After a failover the active host may be the one with the wrong files, so the operator chooses.
pub(crate) fn other_files(
    active: (&Node, &Entries),
    standby: (&Node, &Entries),
    harm: Harm,
) -> Option<Problem> {
    let (paths, one, other) = (
        differing(active.1, standby.1),
        &active.0.name,
        &standby.0.name,
    );
    let copy = |(from, files): (&Node, &Entries), to: &Node| {
        let own = paths
            .iter()
            .filter(|path| path.starts_with('/') && files.contains_key(**path));
        let mut words = String::new();
        for word in own.map(|path| quoted(path)) {
            if words.len() + word.len() < PATHS_BYTES_MAX {
                words += &format!("{word} ");
            }
        }
        // Without -c, rsync skips a file with the same size and time, such as a generated password.
        let command = format!("rsync -acR {words}{}:/", to.copy_target());
        let mut text = format!(
            "if the files of {} are the right ones, copy them",
            from.name
        );
        if to.name == *one {
            text +=
                &format!(", and then reload the servers on {one}, which still use the old ones");
        }
        let loss = format!("the present contents of these files on {}", to.name);
        (!words.is_empty()).then(|| Advice::run(&from.name, text, command).losing(loss))
    };
    let copies = Vec::from_iter(
        copy(active, standby.0)
            .into_iter()
            .chain(copy(standby, active.0)),
    );
    let shown = |path: &&str| match (active.1.contains_key(*path), standby.1.contains_key(*path)) {
        (true, false) => format!("{} (empty or missing on {other})", quoted(path)),
        (false, true) => format!("{} (empty or missing on {one})", quoted(path)),
        _ => quoted(path).to_string(),
    };
    let more = (paths.len() > NAMED_MAX).then(|| format!("{} more", paths.len() - NAMED_MAX));
    let names = listed(paths.iter().take(NAMED_MAX).map(shown).chain(more));
    let effect = match harm {
        Harm::Drift => ", so the service may not work on one of them",
        _ => "",
    };
    let text = format!("{one} and {other} differ in {names}{effect}");
    let choose = Advice::manual(
        other,
        format!(
            "find out which host has the right version of each file, and copy it from there, or delete a stray one. If a file should move with the service, run replctl files carry PATH instead; if it is meant to differ, {OPT_OUT}"
        ),
    );
    // The checksum of a directory does not show which file differs.
    let dirs = paths.iter().filter(|path| {
        path.starts_with('/') && path.ends_with('/') && active.1.contains_key(**path)
    });
    let dirs = Vec::from_iter(dirs.map(|dir| quoted(dir))).join(" ");
    let list = (!dirs.is_empty()).then(|| {
        let text = format!("list the files that differ; \"deleting\" marks those that only {other} has, which a copy does not remove");
        let target = standby.0.copy_target();
        Advice::run(one, text, format!("rsync --dry-run -rliR --size-only --delete {dirs} {target}:/"))
    });
    (!paths.is_empty()).then(|| {
        Problem::difference(other, Code::OtherSettings, harm, text)
            .with(list)
            .with([choose])
            .with(copies)
    })
}

pub(crate) fn shares(pair: Pair<'_>) -> Found {
    let ((ours, theirs), (active, standby)) = (pair.get(&SHARES)?, pair.names());
    let found = |point: &String| {
        let (with, without) = if ours.contains(point) {
            (active, standby)
        } else {
            (standby, active)
        };
        let text = format!(
            "{with} has a share at {}, but {without} has none",
            quoted(point)
        );
        let remedy =
            format!("mount it on {without} too; if that path is meant to differ, {OPT_OUT}");
        Problem::difference(without, Code::OtherSettings, Harm::Drift, text).fix(remedy)
    };
    let is_compared = compared(pair)?;
    Ok(ours
        .symmetric_difference(&theirs)
        .filter(|point| is_compared(point))
        .map(found)
        .collect())
}
