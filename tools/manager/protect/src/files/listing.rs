//! Prints each item of the footprint with its class and its reason.

use std::collections::BTreeMap;

use repl_base::Failure;
use repl_base::ui::output::{self, to_json};
use repl_failover::is_set_up;
use repl_service::containers;
use repl_service::files::carry::proposal;
use repl_service::files::class::{self, Class, Site};
use repl_service::files::footprint::{Footprint, Reason, build};
use serde::Serialize;

const NAME_COLUMNS_MAX: usize = 44;

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Row {
    class: &'static str,
    kind: &'static str,
    name: String,
    reason: String,
}

fn rows(site: Site<'_>, footprint: &Footprint) -> Vec<Row> {
    let service = site.service;
    let listed = service
        .carry
        .iter()
        .chain(&service.compare)
        .chain(&service.local);
    let mut files = BTreeMap::from_iter(listed.map(|path| (path, &Reason::Listed)));
    for (path, item) in footprint
        .files
        .iter()
        .filter(|(_, item)| item.reason != Reason::Listed)
    {
        // A carried directory gets one line.
        files.insert(site.carried_root(path).unwrap_or(path), &item.reason);
    }
    let mut rows = Vec::new();
    let mut add = |class, kind, name: &str, reason| {
        rows.push(Row {
            class,
            kind,
            name: name.to_owned(),
            reason,
        })
    };
    for (path, reason) in files {
        let (class, reason) = match (site.class_of(path), reason) {
            (Class::Replicated, _) => continue,
            (Class::Carried, _) if class::is_job(path) => {
                ("carried", format!("{reason}; only on the active host"))
            }
            (Class::Carried, _) => ("carried", reason.to_string()),
            (Class::Compared, Reason::WrittenBy(_)) => ("local", format!("only {reason}")),
            (Class::Compared, _) => ("compared", reason.to_string()),
            (Class::Local(why), _) => ("local", why.to_owned()),
        };
        add(class, "file", &path.to_string_lossy(), reason);
    }
    for (path, dir) in &footprint.directories {
        add(
            "compared",
            "folder",
            &path.to_string_lossy(),
            format!("{}; must only exist", dir.reason),
        );
    }
    for (name, package) in &footprint.packages {
        add("compared", "package", name, package.reason.to_string());
    }
    for (name, account) in &footprint.accounts {
        let reason = if account.owns_directory {
            "owns a replicated directory"
        } else {
            "runs a unit"
        };
        add("compared", "account", name, reason.to_owned());
    }
    for unit in &service.units {
        add("compared", "unit", unit, Reason::Listed.to_string());
    }
    for (container, image) in containers::images(service) {
        add("compared", "image", &image, format!("runs as {container}"));
    }
    rows.sort();
    rows
}

pub(super) fn print(site: Site<'_>, is_json: bool) -> Result<(), Failure> {
    let is_active = is_set_up(site.node);
    let footprint = if is_active {
        Some(build::at_present(site))
    } else {
        Footprint::load(site.node)
    };
    let unknown = "this host has not received the list yet: run this on the host with the service";
    let footprint = footprint.ok_or(Failure::Failed(unknown.to_owned()))?;
    let rows = rows(site, &footprint);
    if is_json {
        let list = serde_json::json!({ "observed_on": footprint.host, "items": rows });
        return output::print(&to_json(&list, true)?).map(drop);
    }
    let width = rows
        .iter()
        .map(|row| row.name.len())
        .max()
        .unwrap_or(0)
        .min(NAME_COLUMNS_MAX);
    let line = |class, kind, name: &str, reason: &str| {
        repl_base::text::line(format!("{class:9} {kind:8} {name:width$}  {reason}")) + "\n"
    };
    let mut text = line(
        "CLASS",
        "KIND",
        "NAME",
        &format!("REASON, AS SEEN ON {}", footprint.host),
    );
    text.extend(
        rows.iter()
            .map(|row| line(row.class, row.kind, &row.name, &row.reason)),
    );
    let known = is_active
        .then(|| proposal::propose(site, &footprint, containers::project_files(site.service)));
    if let Some(known) = known.filter(|known| !known.is_empty()) {
        text += &format!(
            "\nreplctl files carry would let these follow the service:\n{}",
            proposal::lines(&known)
        );
    }
    output::print(&text).map(drop)
}
