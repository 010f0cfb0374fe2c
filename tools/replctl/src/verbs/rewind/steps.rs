//! The steps of one run, in the order that makes an interruption harmless (U10):
//!
//! 1. Lock the volumes. That ends the claims of every older rewind file.
//! 2. Set a mark, and copy the differences to the file. The writes of step 3 may push the point
//!    out of a full ring, so they must not depend on it.
//! 3. Write the changes.
//! 4. Set the closing mark, rename the file, unlock the volumes, and delete the file.

use repl_base::Failure;
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::{AdminError, Status};
use repl_cluster::host::durable;
use repl_cluster::node::rewind::state::{Goal, Phase, RewindState, RewindVolume};
use repl_volume::undo::mark;
use replicator::types::VolumeId;
use replicator::undo::point::Point;
use replicator::write_lease::LeaseNumber;

use super::differences::Differences;
use super::file::{Header, Locked, Writer};
use super::plan::{Part, Plan};
use super::site::Site;
use super::{apply, clients};

/// Runs steps 1 and 2. `seen` is the report that the plan was made from. After a failure, only the
/// volumes that were half rewound before stay locked, unless the node can no longer commit.
pub(super) fn prepare(
    site: &Site<'_>,
    seen: &Status,
    plan: &Plan,
    starts_service: bool,
) -> Result<Header, Failure> {
    clients::require_detached(site, &Vec::from_iter(&plan.parts))?;
    let numbers = |report: &Status| Vec::from_iter(report.rewinds().map(|lease| lease.number));
    if numbers(&mark::ready_primary(site.node)?) != numbers(seen) {
        bail!("another rewind has run meanwhile");
    }
    let mut header = Header {
        volumes: Vec::new(),
        outcome: plan.outcome.clone(),
        starts_service,
    };
    let Err(failure) = lock_and_copy(site, plan, &mut header) else {
        return Ok(header);
    };
    let run = run_of(&header.volumes);
    let is_whole = |v: &Locked| {
        plan.parts
            .iter()
            .any(|p| p.id.0 == v.slot && !p.is_partial())
    };
    if !header.volumes.is_empty() && site.names.remove_all().is_ok() {
        header.volumes.retain(is_whole);
        // The caller reports any lock that remains.
        let _ = close(site, run, &header.volumes).and_then(|()| unlock(site, &header));
    }
    Err(failure)
}

fn lock_and_copy(site: &Site<'_>, plan: &Plan, header: &mut Header) -> Result<(), Failure> {
    let failed = |error| site.file_failure(error);
    // Locked volumes come first, so that a file with valid claims always covers all locks.
    let mut parts = Vec::from_iter(&plan.parts);
    parts.sort_by_key(|part| part.former.is_none());
    for part in parts {
        let lease = site.lock(&part.name, part.former.map(|(number, _)| number))?;
        header.volumes.push(Locked {
            slot: part.id.0,
            lease,
        });
    }
    site.names.remove_all().map_err(failed)?;
    let written = Vec::from_iter(plan.parts.iter().filter(|part| part.target.is_some()));
    if written.is_empty() {
        return Ok(());
    }
    let state = RewindState {
        run: run_of(&header.volumes),
        phase: Phase::Writing(plan.goal),
        volumes: written
            .iter()
            .map(|part| RewindVolume {
                id: part.id,
                is_partial: part.is_partial(),
            })
            .collect(),
    };
    let present = mark::make_point(site.config, site.node, state.encode(), site.timeout)?;
    if plan.goal != Goal::Start {
        header.outcome += &way_back(&written, &present);
    }
    let mut differences = Differences::open(site, &plan.parts, Some(&present))?;
    differences.check_space(false)?;
    let mut file = Writer::create(&site.names, header).map_err(failed)?;
    differences.for_each("copying", |change, _| file.add(change).map_err(failed))?;
    file.publish(&site.names).map_err(failed)
}

/// Returns the commands that undo a run, whose own mark is `present`.
fn way_back(written: &[&Part], present: &Point) -> String {
    let before = |part: &Part| match part.is_partial() {
        true => part.start.map(|point| point.record),
        false => Some(present.record),
    };
    let line = |group: &[&Part]| {
        let names = Vec::from_iter(group.iter().map(|part| part.name.as_str())).join(" ");
        Some(format!(
            "to undo this, while replctl points lists the mark: replctl rewind --to {} {names}\n",
            before(group[0])?
        ))
    };
    written
        .chunk_by(|a, b| before(a) == before(b))
        .filter_map(line)
        .collect()
}

/// How much of a run is left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rest {
    /// Steps 3 and 4.
    Writes,
    /// Step 4, in a run without a file.
    Closing,
    /// The part of step 4 after the rename.
    Unlocking,
}

/// Runs steps 3 and 4.
pub(super) fn complete(site: &Site<'_>, header: &Header, rest: Rest) -> Result<(), Failure> {
    let (names, failed) = (&site.names, |error| site.file_failure(error));
    if rest == Rest::Writes {
        apply::write_all(site)?;
    }
    if rest != Rest::Unlocking {
        close(site, run_of(&header.volumes), &header.volumes)?;
    }
    if rest == Rest::Writes {
        durable::rename(&names.ready, &names.written).map_err(failed)?;
    }
    unlock(site, header)?;
    names.remove_all().map_err(failed)
}

fn run_of(volumes: &[Locked]) -> LeaseNumber {
    LeaseNumber(volumes.iter().map(|v| v.lease.number).max().unwrap_or(0))
}

/// Sets the closing mark. No volume is unlocked without one, or a later lock could be taken for a
/// part of this rewind.
fn close(site: &Site<'_>, run: LeaseNumber, volumes: &[Locked]) -> Result<(), Failure> {
    if volumes.is_empty() {
        return Ok(());
    }
    let volumes = volumes
        .iter()
        .map(|v| RewindVolume {
            id: VolumeId(v.slot),
            is_partial: false,
        })
        .collect();
    let state = RewindState {
        run,
        phase: Phase::Ended,
        volumes,
    };
    mark::commit(site.node, state.encode(), site.timeout)
}

fn unlock(site: &Site<'_>, header: &Header) -> Result<(), Failure> {
    header
        .volumes
        .iter()
        .try_for_each(|volume| site.unlock(&volume.lease))
}

/// Whether this node is certain that no volume is locked.
pub(super) fn is_unlocked(site: &Site<'_>) -> bool {
    status_of(site.node).is_ok_and(|r| r.quorum == Some(true) && r.rewinds().next().is_none())
}

/// Adds the state of the volumes to the message of a failure.
pub(super) fn leaving(failure: &Failure, state: &str) -> Failure {
    AdminError::new(failure.exit_code(), format!("{failure}. {state}")).into()
}
