//! The steps that a command prints for DRBD's other hosts, a diskless one included.

use std::path::Path;

use repl_base::system::systemd;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::shell::quoted;

use super::migration::Migration;
use super::record::Record;
use super::starters::{boot, reactor};

/// Returns the commands that keep a host's old copy from being served.
pub(super) fn stop_commands(record: &Record) -> Vec<String> {
    let down = format!("drbdadm down {}", quoted(&record.resource));
    [down]
        .into_iter()
        .chain(boot::command("disable", &record.boot_units))
        .collect()
}

/// Returns the witnesses that run `repld`. The way back leaves them without a cluster.
pub(super) fn witnesses(config: &Config) -> impl Iterator<Item = &Node> {
    let nodes = config.nodes.iter();
    nodes.filter(|node| node.role != NodeRole::Data && !node.runs_repl_witness())
}

/// Returns the command that stops a witness for good, if a unit runs it.
pub(super) fn stop_witness(config: &Config) -> Option<String> {
    systemd::repld_unit(config).map(|unit| format!("systemctl disable --now {unit}"))
}

fn step(heading: &str, commands: impl IntoIterator<Item = String>) -> String {
    let lines = String::from_iter(commands.into_iter().map(|line| format!("  {line}\n")));
    match lines.is_empty() {
        true => lines,
        false => format!("\n{heading}:\n{lines}"),
    }
}

fn every_other_host(migration: &Migration<'_>) -> String {
    let own = migration.resource.host(migration.node).ok();
    let others = migration
        .resource
        .hosts
        .iter()
        .filter(|host| Some(*host) != own);
    let names = Vec::from_iter(others.map(repl_base::system::drbd::Host::label));
    format!("every other host ({})", names.join(", "))
}

pub(super) fn after_switch(migration: &Migration<'_>) -> String {
    let heading = format!(
        "Now on {}, so that its old copy is not served",
        every_other_host(migration)
    );
    step(&heading, stop_commands(&migration.record))
}

/// Returns the steps with which DRBD gets its other copies back, and starts as it did before.
/// `is_connected` is whether it has connected to all hosts already.
pub(super) fn after_way_back(migration: &Migration<'_>, is_connected: bool) -> String {
    let (name, record) = (quoted(migration.name()), &migration.record);
    let (others, enable) = (
        every_other_host(migration),
        boot::command("enable", &record.boot_units),
    );
    let (adjust, discard) = (
        format!("drbdadm adjust {name}"),
        migration.command("discard"),
    );
    // Without the old UUID, DRBD cannot know that another copy is the older one.
    let is_related = !record.taken_uuids.is_empty() || record.has_old_copy;
    let rejoin = [if is_related { &adjust } else { &discard }.clone()]
        .into_iter()
        .chain(enable.clone());
    let mut text = format!(
        "DRBD has all its copies once `drbdadm status {name}` shows UpToDate everywhere.\n"
    );
    if is_connected {
        text += &step(
            &format!("On {others}, so that DRBD starts at boot again"),
            enable,
        );
    } else if record.has_old_copy {
        if migration.resource.hosts.len() > 2 {
            text += &step(&format!("On {others} that is not lost"), rejoin);
            text += &step(
                "Instead, on a host that has run `replctl drbd join`",
                [discard.clone()],
            );
        }
        let heading = "If the lost host returns, start no service there, and run there";
        text += &step(heading, [discard + " --discard-writes"]);
        let last = match record.under_pacemaker {
            true => migration.command("switch-back"),
            false => adjust,
        };
        text += &step("Then on this host", [last]);
    } else {
        text += &step(
            &format!("On {others}, so that DRBD replaces its older copy"),
            rejoin,
        );
        let heading =
            "Instead, on a host that has run `replctl drbd join`, or has served since the switch";
        text += &step(heading, [discard]);
        text += &step("Then on this host", [adjust]);
    }
    for witness in witnesses(migration.config) {
        let stop = stop_witness(migration.config).unwrap_or_else(|| "# stop repld".to_owned());
        text += &step(
            &format!("If the witness runs on {}, there", witness.name),
            [stop],
        );
    }
    let snippet = reactor::disabled_snippet(Path::new("/"), migration.name());
    let heading = format!(
        "To hand the service to drbd-reactor again, stop it, unmount, and run `drbdadm secondary \
         {name}`. Then on every host, first on this one"
    );
    text + &step(
        &heading,
        snippet.map(|name| format!("drbd-reactorctl enable {}", quoted(&name))),
    )
}

#[cfg(test)]
mod tests {
    use repl_testing::{Site, assert_contains};

    use super::*;
    use crate::migration::tests::migration;
    use crate::tests::resource_of;

    #[test]
    fn each_other_host_stops_drbd_and_starts_it_again_with_the_same_units() {
        let site = Site::new("a");
        for (hosts, others) in [
            ("abc", "(pbx-b, pbx-c)"),
            ("abw", "(pbx-b, pbx-w)"),
            ("abcde", "(pbx-b, pbx-c, pbx-d, pbx-e)"),
        ] {
            let mut migration = migration(&site);
            (migration.resource, migration.record.resource) = (resource_of(hosts), "r0".into());
            migration.record.boot_units.insert("drbd@r0.target".into());
            migration.record.taken_uuids.insert("db".into(), 2);
            assert_contains(
                &after_switch(&migration),
                &[
                    others,
                    ":\n  drbdadm down r0\n  systemctl disable drbd@r0.target\n",
                ],
            );
            let again = ":\n  drbdadm adjust r0\n  systemctl enable drbd@r0.target\n";
            for has_old_copy in [false, true] {
                migration.record.has_old_copy = has_old_copy;
                assert_contains(
                    &after_way_back(&migration, false),
                    &[others, again, "Instead, on a host that has run"],
                );
                assert_contains(
                    &after_way_back(&migration, true),
                    &[others, "again:\n  systemctl enable drbd@r0.target\n"],
                );
            }
        }
    }

    #[test]
    fn other_hosts_discard_their_copies_unless_drbd_knows_that_they_are_older() {
        let site = Site::new("a");
        let mut migration = migration(&site);
        let steps = |migration: &Migration<'_>| after_way_back(migration, false);
        let discard = format!("older copy:\n  {}\n", migration.command("discard"));
        assert!(steps(&migration).contains(&discard));
        migration.record.taken_uuids.insert("db".into(), 2);
        assert!(steps(&migration).contains("older copy:\n  drbdadm adjust r0\n"));
        assert!(!steps(&migration).contains("--discard-writes"));
        migration.record.has_old_copy = true;
        assert!(
            steps(&migration)
                .contains("--discard-writes\n\nThen on this host:\n  drbdadm adjust r0\n")
        );
        assert!(!steps(&migration).contains("not lost"));
        migration.record.under_pacemaker = true;
        assert!(steps(&migration).contains("drbd switch-back r0\n"));
    }

    #[test]
    fn the_way_back_stops_the_witness() {
        let mut site = Site::new("abw");
        site.config.file = "/etc/replicator/pbx.toml".into();
        assert_contains(
            &after_way_back(&migration(&site), false),
            &["witness runs on pbx-w, there:\n  systemctl disable --now repld@pbx\n"],
        );
    }
}
