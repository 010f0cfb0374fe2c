//! The part of `replctl protect` that `repld` shares: a host's inventory, the recorded step, and
//! the findings that name the next command. Nothing here is an interface of this crate.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use nix::unistd::{Group, User};
use serde::Deserialize;

use crate::admin::client::Client;
use crate::admin::protocol::{Request, Response};
use crate::admin::{Advice, Code, Problem};
use crate::config::section::Parts;
use crate::config::{Config, Node, compare};
use crate::host::bounded;
use crate::host::own_address;
use crate::host::unit_properties::Property;
use crate::manager::admin::inventory::{
    Account, Found, Inventory, Kind, NAMES_MAX, Query, Spares, Step, Traits, WORK,
};
use crate::manager::host::units;
use crate::manager::node::software::{self, Question, helper};
use crate::node::running;

/// Packages take system ids upwards from 100 or downwards from 999, so these are rarely used.
const SPARE_IDS: Range<u32> = 600..664;

/// Returns the path of the record, which only `replctl` writes.
#[must_use]
pub fn record_path(node: &Node) -> PathBuf {
    node.data_dir.join("protect.json")
}

/// Returns the path of the file that a running `replctl protect` keeps locked.
#[must_use]
pub fn lock_path(node: &Node) -> PathBuf {
    node.data_dir.join("protect.lock")
}

/// Returns the file with a host's unfinished task of `adjust --all`. A `protect` that succeeds there
/// ends each kind.
#[must_use]
pub fn task_path(config: &Config, node: &Node) -> PathBuf {
    config.file.with_extension(format!("{}.pending", node.name))
}

/// Returns the step in the record.
///
/// # Errors
/// Fails if the record exists and cannot be read.
pub fn step(node: &Node) -> io::Result<Step> {
    Ok(stored(node)?.step)
}

/// The keys of the record that `repld` reads.
#[derive(Default, Deserialize)]
pub(crate) struct Stored {
    pub(crate) step: Step,
    pub(crate) reverted_at: Option<(u64, u64)>,
    pub(crate) protected_in_epoch: Option<u64>,
    pub(crate) left_in_epoch: Option<u64>,
}

pub(crate) fn stored(node: &Node) -> io::Result<Stored> {
    match bounded::read(record_path(node)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Stored::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

/// Reads the config file as it is now.
///
/// # Errors
/// Returns the reason if the file cannot be read or split.
pub fn read_parts(config: &Config) -> Result<Parts, String> {
    let bytes = Config::read(&config.file).map_err(|error| error.to_string())?;
    let parts = Config::text(&bytes).and_then(|text| Parts::of(&text));
    parts.ok_or_else(|| {
        let file = config.file.display();
        format!("{file} must be valid, with the service's keys below a line [service]: edit it")
    })
}

/// Returns the name of a user or group on this host.
#[must_use]
pub fn name_of(kind: Kind, id: u32) -> Option<String> {
    Some(match kind {
        Kind::User => User::from_uid(id.into()).ok()??.name,
        Kind::Group => Group::from_gid(id.into()).ok()??.name,
    })
}

/// Returns this host's versions and local files for the units and accounts of the query, in the
/// form that a backup stores.
#[must_use]
pub fn traits_of(query: &Query) -> Traits {
    software::traits(query).flattened()
}

/// Returns the id of a user or group on this host.
#[must_use]
pub fn id_of(kind: Kind, name: &str) -> Option<u32> {
    Some(match kind {
        Kind::User => User::from_name(name).ok()??.uid.as_raw(),
        Kind::Group => Group::from_name(name).ok()??.gid.as_raw(),
    })
}

/// Returns systemd's load state of a unit, such as `loaded`, `masked` or `not-found`.
///
/// # Errors
/// Returns the reason if systemd does not answer.
pub fn load_state(unit: &str) -> Result<String, String> {
    let shown = units::ask(Property::LoadState, unit, WORK)?;
    Ok(shown.text(Property::LoadState).to_owned())
}

/// Answers a query about this host. This can block.
///
/// # Errors
/// Returns the reason if the query is too long, or systemd or a file cannot be read.
pub fn inventory(config: &Config, node: &Node, query: &Query) -> Result<Inventory, String> {
    if query.units.len().max(query.accounts.len()) > NAMES_MAX {
        return Err(format!(
            "at most {NAMES_MAX} units and {NAMES_MAX} file owners can be compared"
        ));
    }
    let mut unusable_units = Vec::new();
    for unit in &query.units {
        let state = load_state(unit)?;
        if state != "loaded" {
            unusable_units.push((unit.clone(), state));
        }
    }
    let find = |account: &Account| Found {
        id: id_of(account.kind, &account.name),
        name: name_of(account.kind, account.id),
    };
    let is_spare = |id: &u32| {
        name_of(Kind::User, *id)
            .or(name_of(Kind::Group, *id))
            .is_none()
    };
    let candidates = SPARE_IDS.filter(|_| !query.accounts.is_empty());
    let parts = read_parts(config)?;
    let file = Config::load(&config.file).ok();
    Ok(Inventory {
        near: query.neighbour.and_then(own_address::near),
        spares: file.as_ref().map(spares_of).unwrap_or_default(),
        settings: compare::checksums(&parts.text()),
        not_loaded: file.map(|file| not_loaded(&file, &node.name)),
        unusable_units,
        accounts: query.accounts.iter().map(find).collect(),
        spare_ids: candidates.filter(is_spare).collect(),
        section: parts.section,
        traits: if query.wants_traits {
            let answer = helper::ask(&Question::Traits(query.clone()), WORK)?;
            serde_json::from_value(answer).map_err(|error| error.to_string())?
        } else {
            Traits::default()
        },
        step: step(node)
            .map_err(|e| format!("cannot read {}: {e}", record_path(node).display()))?,
    })
}

/// Returns the spare addresses of each node that has some.
#[must_use]
pub fn spares_of(config: &Config) -> Spares {
    let nodes = config.nodes.iter();
    let with = nodes.filter(|node| !node.spare_addresses().is_empty());
    with.map(|node| (node.name.clone(), node.spare_addresses().to_vec()))
        .collect()
}

/// Names the sections of `file` that this `repld` has not loaded.
pub(crate) fn not_loaded(file: &Config, name: &str) -> BTreeSet<String> {
    let both = file.node(name).ok().zip(running::own(&file.file));
    let changed = both.map(|((_, node), runs)| compare::changed_sections(file, node, &runs));
    changed.into_iter().flatten().map(str::to_owned).collect()
}

/// Sends a query to another host.
///
/// # Errors
/// Returns the reason and the remedy if there is no inventory.
pub fn ask(client: &mut Client, query: &Query) -> Result<Inventory, String> {
    let query = query.clone();
    let sent = client.submit(&Request::Inventory { query });
    match sent.and_then(|()| client.receive(Some(WORK))) {
        Ok(Response::Inventory(answer)) => answer,
        Ok(Response::Error(_)) => Err(
            "its repld refuses the query; install this version there, and run replctl restart"
                .to_owned(),
        ),
        Ok(_) => Err("its answer is no inventory; install this version there".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Reports a `replctl protect` that has not finished on this host.
pub fn unfinished(config: &Config, node: &Node) -> io::Result<Option<Problem>> {
    let step = step(node)?;
    Ok(step.continuation().map(|verb| Problem {
        // A restore continues only on the Primary, so a move to this host must stay possible.
        spares_service: step == Step::Restoring,
        ..open_command(config, node, step, verb)
    }))
}

fn open_command(config: &Config, node: &Node, step: Step, verb: &str) -> Problem {
    let name = &node.name;
    let unprotected = |text: &str| Problem::warning(Code::Unprotected, text).on(name);
    let lock = File::open(lock_path(node)).map(|lock| lock.try_lock_shared());
    if matches!(lock, Ok(Err(TryLockError::WouldBlock))) {
        let text = format!("replctl {verb} is running on {name}, and may have stopped the service");
        return unprotected(&text).fix("wait until it ends");
    }
    let text = format!("replctl {verb} did not finish on {name}, so the service may be stopped");
    // `protect` alone is refused once the standbys run again. `--yes` would accept other edits too.
    if matches!(step, Step::Copying | Step::Starting) && task_path(config, node).exists() {
        let advice = Advice::replctl(config, name, "finish the change", "adjust --all");
        return unprotected(&text).with([advice]);
    }
    if step != Step::Restoring {
        let advice = Advice::replctl(config, name, "finish it", &format!("{verb} --yes"));
        return unprotected(&text).with([advice]);
    }
    // The service may have run since. So both commands must show their effect, and ask.
    let abandon = "keep the data from before the restore";
    let advice = [
        Advice::replctl(config, name, abandon, "restore --abandon"),
        Advice::replctl(config, name, "or finish the restore", verb)
            .losing("all changes since the backup"),
    ];
    unprotected(&text).with(advice)
}
