//! Keeps a node from filling the thin pools below its files and devices, which others use too.

#[cfg(test)]
mod tests;

use std::path::Path;

use data_path::reactor::thin::{self, Shortage, ThinVolume};
use repl_base::nodes::on_disk;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::inspect::inspect;
use repl_cluster::node::room::Place;
use repl_cluster::node::stores::space;

use super::{Contents, CreateError};

/// Describes a store whose unwritten parts would change by themselves. A file system never shows such
/// parts.
fn instability(store: &Place) -> Option<Problem> {
    let storage = &store.storage;
    let has_holes = storage.unwritten_bytes(store.bytes, store.held_bytes) > 0;
    let is_unstable = |v: &&ThinVolume| v.used_bytes < v.bytes && !v.pool.clears_chunks;
    let volume = storage.volumes.iter().find(is_unstable);
    let pool = &volume.filter(|_| storage.is_device && has_holes)?.pool;
    let seen = format!(
        "the thin pool {} does not clear new chunks, so other volumes' old data would appear in the \
         unwritten parts of {}",
        pool.name,
        store.path.display()
    );
    Some(Problem::warning(Code::ThinPool, seen).fix(pool.clearing_advice()))
}

/// Returns the first reason why the journal cannot be written, and the stores zeroed or kept.
fn refusal(journal: &Place, zeroed: &[Place], kept: &[Place]) -> Result<(), String> {
    if let Some(problem) = kept.iter().find_map(instability) {
        return Err(problem.to_string());
    }
    let mut demands = journal.filling();
    for store in zeroed {
        demands.extend(store.storage.zeroing(&store.path, store.bytes, 0)?);
    }
    let shortage = thin::shortages(&demands).into_iter().next();
    shortage.map_or(Ok(()), |shortage| Err(shortage.refusal()))
}

/// Refuses to create a node whose journal or zeroes do not fit their pool.
pub(super) fn refuse(config: &Config, node: &Node, contents: Contents) -> Result<(), CreateError> {
    let stores = config.volumes.iter();
    let stores = Vec::from_iter(stores.map(|v| Place::at(node.store_path(v), v.size_bytes)));
    let result = match contents {
        Contents::Zeroed => refusal(&journal(config, node), &stores, &[]),
        Contents::Seed | Contents::Image => refusal(&journal(config, node), &[], &stores),
    };
    result.map_err(CreateError::ThinPool)
}

/// Returns the free space of the pool below a directory, if that is less than its volume can take.
pub fn room_bytes(dir: &Path) -> Option<u64> {
    let demands = Place::at(dir.to_owned(), u64::MAX)
        .storage
        .writing(dir, u64::MAX)
        .into_iter();
    let limits = demands.filter(|demand| demand.bytes > demand.volume.pool.free_bytes);
    limits.map(|demand| demand.volume.pool.free_bytes).min()
}

/// Examines the pools of a node, which need not be created yet. A failure is the reason why `create`
/// would refuse the node.
pub fn problems(config: &Config, node: &Node) -> Vec<Problem> {
    if node.role != NodeRole::Data {
        return Vec::new();
    }
    let is_created = node.meta_path().exists();
    let stores = on_disk::stores(config, node).into_iter();
    let stores = stores.map(|(path, bytes)| Place::at(path, bytes));
    // `create` zeroes other stores only with `--wipe`.
    let is_blank = |store: &Place| inspect(&store.path).and_then(|found| found.is_blank());
    let (zeroed, kept): (Vec<_>, Vec<_>) =
        stores.partition(|store| !is_created && is_blank(store).unwrap_or(false));
    let undo = config.undo_file(node);
    let mut others = Vec::from_iter(undo.map(|undo| Place::of_undo_file(undo.path, undo.bytes)));
    let mut journal = Some(journal(config, node));
    // A written journal needs room only if a snapshot shares it.
    others.extend(journal.take_if(|_| is_created).map(Place::into_written));
    judge(journal.as_ref(), &zeroed, &kept, &others)
}

/// `journal` is `None` if it has been written.
fn judge(
    journal: Option<&Place>,
    zeroed: &[Place],
    kept: &[Place],
    others: &[Place],
) -> Vec<Problem> {
    let warning = |seen: String| Problem::warning(Code::ThinPool, seen);
    let refusal = journal.and_then(|journal| refusal(journal, zeroed, &[]).err());
    let is_refused = refusal.is_some();
    let mut found = Vec::from_iter(refusal.map(|why| Problem::failure(Code::ThinPool, why)));
    found.extend(kept.iter().filter_map(instability));
    let places = || (zeroed.iter().chain(kept)).chain(journal).chain(others);
    if !is_refused {
        let shortages = thin::shortages(&Vec::from_iter(places().flat_map(Place::filling)));
        found.extend(shortages.iter().map(Shortage::warning).map(warning));
        let unchecked = places().find_map(Place::unchecked).map(warning);
        found.extend(unchecked.map(|problem| problem.fix("run replctl check as root")));
    }
    let is_filled = |store: &&Place| store.storage.is_device && store.storage.has_undefined_holes;
    found.extend(zeroed.iter().filter(is_filled).map(|store| {
        let (path, size) = (store.path.display(), space::rounded(store.bytes));
        let seen = format!(
            "{path} is thin, but does not promise that its unused blocks read as zeroes, so create \
             zeroes all {size}"
        );
        warning(seen).fix("make sure that its storage has that room, or use a file as the store")
    }));
    found
}

fn journal(config: &Config, node: &Node) -> Place {
    Place::at(node.journal_path(), config.journal.size_bytes)
}
