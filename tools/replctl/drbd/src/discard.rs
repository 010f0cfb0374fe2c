//! `replctl drbd discard`: gives up this host's copy, so that DRBD copies the data of its Primary.
//!
//! DRBD fills a blank disk from any peer. With more than two disks, another standby may still have
//! the writes that are to be discarded. So the disk meets only the Primary until it is UpToDate.

use std::time::Duration;

use repl_base::Failure;
use repl_base::procedure::refused;
use repl_base::system::drbd::Peer;
use repl_base::system::programs::{UNLIMITED, poll, within};
use repl_base::ui::output::print;
use repl_cluster::admin::{Code, Problem};
use repl_cluster::node::migration::Step;

use super::metadata::{self, Generations};
use super::migration::Migration;
use super::starters::boot::{self, BootUnits};
use super::{Confirm, Loss, Resource, State, daemon, peers, revert, service};

/// How long the Primary may take to wait for this host again, after their connection has ended.
const PRIMARY_LIMIT: Duration = Duration::from_secs(10);
/// The pause between two looks at a copy.
const COPY_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn discard(
    migration: &mut Migration<'_>,
    discards_writes: bool,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let state = migration.state()?;
    let is_copying = migration.record.is_discarding
        && state
            .as_ref()
            .is_some_and(|state| state.has_primary_peer() && copy_has_ended(state).is_ok());
    let has_other_standby = migration.other_disk_hosts().count() > 1;
    if !is_copying {
        check(migration, state.as_ref(), discards_writes).map_err(refused)?;
        confirm(Loss::OwnCopy, migration.name())?;
        let source = has_other_standby
            .then(|| find_source(migration))
            .transpose()?;
        blank_disks(migration, has_other_standby)?;
        source.map_or(Ok(()), |source| begin_copy(migration, &source))?;
    }
    if has_other_standby {
        await_copy(migration)?;
    }
    migration.drbdadm(&["adjust"])?;
    boot::restore(migration)?;
    migration.record.is_discarding = false;
    migration.reach(Step::Prepared)?;
    let (me, name, back) = (
        &migration.node.name,
        migration.name(),
        migration.command("switch-back"),
    );
    print(&match has_other_standby {
        true => format!(
            "{me} has the data of DRBD's Primary. `replctl status` there names the hosts that still \
             lack it. Under Pacemaker, finally run there: {back}\n"
        ),
        false => format!(
            "{me} has discarded its copy. DRBD copies the data from its Primary once it connects: run \
             `drbdadm adjust {name}` there, and under Pacemaker also `{back}`.\n"
        ),
    })
    .map(drop)
}

/// Returns why a discard in this state would replace nothing, or the wrong copy.
fn obstacle(state: &State, resource: &Resource, me: &str) -> Option<Problem> {
    let refusal = |text: &str| Problem::failure(Code::DrbdMove, text);
    if state.is_primary() {
        let problem = refusal(&format!("DRBD is Primary on {me}"));
        return Some(problem.fix("run this on the host whose copy is to be replaced"));
    }
    if state.is_synced(resource) {
        return Some(refusal(
            "all copies of DRBD are UpToDate, so there is nothing to replace",
        ));
    }
    let primary = state.primary_peer().filter(|_| state.is_up_to_date())?;
    let text = format!(
        "{me} has the same data as DRBD's Primary {primary}, so there is nothing to replace"
    );
    Some(refusal(&text).fix(format!(
        "to lose the writes of both, first stop the service, unmount, and run `drbdadm down {}` \
         on {primary}",
        resource.name
    )))
}

fn check(
    migration: &mut Migration<'_>,
    state: Option<&State>,
    discards_writes: bool,
) -> Result<(), Failure> {
    let me = &migration.node.name;
    if let Some(why) = state.and_then(|state| obstacle(state, &migration.resource, me)) {
        return Err(Failure::Failed(why.to_string()));
    }
    service::refuse_attached(migration)?;
    if let Some(primary) = migration.other_primary() {
        bail!(
            "{} has not gone back to DRBD: run `{}` there first",
            primary.node,
            migration.command("switch-back")
        );
    }
    let has_served = match migration.step() {
        Step::Stopping | Step::Erasing | Step::Joining => false,
        Step::Joined => migration.has_received_writes(),
        Step::Prepared | Step::Back => migration.has_node(),
        _ => true,
    };
    let is_ahead = || {
        let mut found = metadata::all(migration)?.into_iter().flatten();
        Ok::<_, Failure>(found.any(Generations::is_ahead_of_peer))
    };
    if !discards_writes && !migration.record.is_discarding && (has_served || is_ahead()?) {
        bail!(
            "{me} may have writes that DRBD's Primary lacks. Copy the files that you need from it. \
             To lose those writes, add --discard-writes"
        );
    }
    let has_source =
        || state.is_some_and(State::has_primary_peer) || !migration.waiting_drbd_hosts().is_empty();
    if !discards_writes && !has_source() {
        bail!(
            "no other host offers its data through DRBD, so this may be the only way back: run \
             `drbdadm adjust {}` on the host that has gone back. To discard this copy anyway, add \
             --discard-writes",
            migration.name()
        );
    }
    if !migration.has_node() {
        metadata::note_geometries(migration)?;
    }
    for volume in &migration.config.volumes {
        let sizes = &mut migration.record.volume_bytes;
        sizes
            .entry(volume.name.clone())
            .or_insert(volume.size_bytes);
    }
    revert::check_tools(migration).map(drop)
}

/// Connects to DRBD's Primary alone, without the disks.
fn find_source(migration: &Migration<'_>) -> Result<Peer, Failure> {
    let name = migration.name();
    let found = within(PRIMARY_LIMIT, || {
        peers::connect_to_primary(migration)?.ok_or_else(|| {
            failed!(
                "no Primary of DRBD waits for this host, and DRBD is down here now. On the host \
                 whose data you keep, run `drbdadm adjust {name}`, and mount the volume or run \
                 `drbdadm primary {name}`"
            )
        })
    });
    found.map_err(|failure| failed!("{failure}. This host's copy is unchanged: run this again"))
}

/// Removes the node, and gives the disks metadata that asks for a full copy.
fn blank_disks(migration: &mut Migration<'_>, has_other_standby: bool) -> Result<(), Failure> {
    if has_other_standby {
        // A boot would connect to all hosts.
        boot::disable(migration, &BootUnits::read(migration.name())?.own)?;
    }
    if migration.has_node() {
        daemon::stop(migration)?;
    }
    // From here on no verb may present these disks as the newest data.
    migration.record.is_discarding = true;
    migration.reach(Step::Prepared)?;
    revert::remove_node_files(migration)?;
    if !migration.state()?.is_some_and(|state| state.is_diskless()) {
        migration.stop_drbd()?;
    }
    for (place, checked) in revert::check_tools(migration)? {
        metadata::create_blank(&place, checked.geometry)?;
    }
    repl_volume::hiding::end(migration.config);
    Ok(())
}

fn begin_copy(migration: &Migration<'_>, source: &Peer) -> Result<(), Failure> {
    let _ = print(&format!("Copying the data from {}.\n", source.name));
    migration.drbdadm(&["attach"])
}

/// Whether the copy from the Primary has ended. Fails if it cannot end, or may have another source.
fn copy_has_ended(state: &State) -> Result<bool, &'static str> {
    if !state.has_disks() {
        return Err("DRBD has detached a disk");
    }
    if state.has_primary_peer() && state.is_up_to_date() {
        return Ok(true);
    }
    match Vec::from_iter(state.peers().filter(|peer| !peer.is_given_up))[..] {
        [
            Peer {
                is_connected: true,
                is_primary: true,
                ..
            },
        ] => Ok(false),
        [] | [_] => Err("the copy has lost DRBD's Primary"),
        _ => Err("another program has connected DRBD to more hosts than its Primary"),
    }
}

fn await_copy(migration: &Migration<'_>) -> Result<(), Failure> {
    let name = migration.name();
    let _ = print(&format!(
        "Waiting for the copy. `drbdadm status {name}` shows its progress.\n"
    ));
    let look = || {
        let has_ended = copy_has_ended(&State::of_running(name)?);
        has_ended.map_err(|why| unfinished(migration, why))
    };
    poll(UNLIMITED, COPY_PAUSE, look, |found| {
        !matches!(found, Ok(false))
    })
    .map(drop)
}

/// Stops DRBD, so that no other host fills the disks, and returns the failure to report.
fn unfinished(migration: &Migration<'_>, why: &str) -> Failure {
    match migration.stop_drbd() {
        Ok(()) => {
            failed!("{why}. This host has no usable copy, and DRBD is down here: run this again")
        }
        Err(second) => failed!("{why}. This host has no usable copy, and {second}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{resource_of, state_of};

    #[test]
    fn a_standby_with_the_data_of_its_primary_discards_nothing() {
        for (hosts, more) in [("abc", ""), ("abcde", " d:Secondary:UpToDate e:Connecting")] {
            let why = |words: &str| {
                obstacle(
                    &state_of(&format!("{words}{more}")),
                    &resource_of(hosts),
                    "pbx-b",
                )
                .map(|why| why.to_string())
            };
            let same = why("Secondary:UpToDate a:StandAlone c:Primary:UpToDate").unwrap();
            assert!(same.ends_with("`drbdadm down r0` on pbx-c"), "{same}");
            assert!(
                why("Primary:UpToDate a:StandAlone c:Connecting")
                    .unwrap()
                    .contains("Primary on pbx-b")
            );
            assert_eq!(
                why("Secondary:UpToDate a:StandAlone c:Secondary:UpToDate"),
                None
            );
            assert_eq!(
                why("Secondary:Inconsistent a:Primary:UpToDate c:Connecting"),
                None
            );
        }
    }

    #[test]
    fn a_blank_disk_is_filled_only_while_it_meets_the_primary_alone() {
        for (words, expected) in [
            (
                "Secondary:Inconsistent a:Primary:UpToDate c:StandAlone",
                Some(false),
            ),
            (
                "Secondary:UpToDate a:Primary:UpToDate c:StandAlone",
                Some(true),
            ),
            (
                "Secondary:UpToDate a:Primary:UpToDate c:Connecting",
                Some(true),
            ),
            (
                "Secondary:Inconsistent a:Primary:UpToDate c:Connecting",
                None,
            ),
            (
                "Secondary:Inconsistent a:Primary:UpToDate c:Secondary:UpToDate",
                None,
            ),
            ("Secondary:UpToDate a:StandAlone c:Secondary:UpToDate", None),
            ("Secondary:Inconsistent a:Connecting c:StandAlone", None),
            ("Secondary:Diskless a:Primary:UpToDate c:StandAlone", None),
        ] {
            for more in ["", " d:StandAlone e:StandAlone"] {
                assert_eq!(
                    copy_has_ended(&state_of(&format!("{words}{more}"))).ok(),
                    expected,
                    "{words}"
                );
            }
        }
    }
}
