//! DRBD's role on this host: a switch gives it up, and the way back restores it as it was.
//!
//! By default DRBD 9 is Primary only while its device is mounted. After `drbdadm primary` it stays
//! Primary, and no other host can mount.

use repl_base::Failure;
use repl_base::system::programs::{ask, within};

use super::State;
use super::migration::Migration;
use super::peers::CONNECT_LIMIT;
use super::service::{self, Side};

/// Demotes DRBD once it is unmounted, and records whether that was needed.
pub(super) fn demote(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let is_primary = migration.state()?.is_some_and(|state| state.is_primary());
    migration.record.stayed_primary.get_or_insert(is_primary);
    migration.reach(migration.step())?;
    match is_primary {
        true => migration.drbdadm(&["secondary"]),
        false => Ok(()),
    }
}

/// Starts DRBD on disks that have the newest data, and promotes it.
pub(super) fn start_as_primary(migration: &Migration<'_>) -> Result<(), Failure> {
    migration.drbdadm(&["adjust"])?;
    let state = State::of_running(migration.name())?;
    if state.has_primary_peer() {
        bail!(
            "DRBD is Primary on another host: there, stop the service, unmount, and run `drbdadm \
             secondary {}`",
            migration.name()
        );
    }
    if state.is_primary() {
        return Ok(());
    }
    // Quorum or fencing may keep a host without peers from being promoted. The switch has marked
    // an old copy Outdated.
    let may_force = state.is_consistent() || migration.record.has_old_copy && state.is_whole();
    match migration.drbdadm(&["primary"]) {
        Err(_) if may_force => migration.drbdadm(&["primary", "--force"]),
        result => result,
    }
}

/// Promotes DRBD once it has connected, because another host may have served meanwhile.
pub(super) fn promote_connected(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let name = migration.name();
    let is_primary = within(CONNECT_LIMIT, || {
        let state = State::of_running(name)?;
        if state.is_primary() || state.is_connected(&migration.resource) {
            return Ok(state.is_primary());
        }
        Err(failed!(
            "DRBD is not connected, so another host may have newer data, or have made the switch. \
             Run `replctl status` on each. If none has made the switch, run `drbdadm adjust \
             {name}` there. Only if all are lost for good, run `drbdadm primary {name}` here"
        ))
    })?;
    match is_primary {
        true if migration.record.stayed_primary.is_none() => return Ok(()),
        true => {}
        false => migration.drbdadm(&["primary"])?,
    }
    leave_to_mount(migration)
}

/// Whether the output of `drbdsetup show --show-defaults` has automatic promotion on.
fn promotes_on_mount(shown: &str) -> bool {
    let mut lines = shown.lines();
    lines.any(|line| line.split_whitespace().take(2).eq(["auto-promote", "yes;"]))
}

/// Ends an explicit promotion if the next mount promotes DRBD, and did so before the switch.
pub(super) fn leave_to_mount(migration: &Migration<'_>) -> Result<(), Failure> {
    let (name, record) = (migration.name(), &migration.record);
    if record.under_pacemaker
        || record.stayed_primary == Some(true)
        || !ask("drbdsetup", &["show", "--show-defaults", name])
            .is_ok_and(|shown| promotes_on_mount(&shown))
        || !service::mounts(migration, Side::Drbd)?.is_empty()
    {
        return Ok(());
    }
    // The service must start, even if a program such as LVM has opened the device already.
    if let Err(failure) = migration.drbdadm(&["secondary"]) {
        eprintln!(
            "replctl: warning: {failure}. Before another host can mount, run `drbdadm secondary \
             {name}` here"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_drbd_9_with_automatic_promotion_promotes_on_a_mount() {
        let shown = "    options {\n        auto-promote    \tyes; # default\n        \
                     auto-promote-timeout\t20; # 1/10 seconds, default\n";
        assert!(promotes_on_mount(shown));
        assert!(!promotes_on_mount(&shown.replace("yes; # default", "no;")));
        assert!(!promotes_on_mount("resource r0 {\n}\n"));
    }
}
