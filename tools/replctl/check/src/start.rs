//! Checks that the next start of `repld` works: the role, the systemd unit's sandbox, and settings
//! that were changed while the daemon runs.

use repl_base::nodes::on_disk;
use repl_base::ui::explain::Code;
use repl_base::ui::output::counted;
use repl_cluster::admin::Problem;
use repl_cluster::admin::client::{Client, as_it_runs, status_of};
use repl_cluster::config::compare::changed_sections;
use repl_cluster::config::{Config, Node};
use repl_cluster::node::running::{self, Running};
use repl_cluster::node::sandbox::Sandbox;
use repl_cluster::startup::{self, Daemon};

use crate::host::{Host, Outcome};

/// Returns the node's running daemon, even if it was started with another config file.
pub fn daemon(config: &Config, node: &Node) -> Option<Running> {
    running::find(&config.file, &node.name).or_else(|| {
        let pid = Client::connect_to(node).ok()?.process().ok()?;
        running::find(&running::config_file(pid)?, &node.name)
    })
}

pub(super) fn summary(&Host { config, node, .. }: &Host<'_>) -> Outcome {
    Ok(format!(
        "{}: resource {}, {}, {}; this is {}",
        config.file.display(),
        config.resource,
        counted(config.nodes.len() as u64, "node"),
        counted(config.volumes.len() as u64, "volume"),
        node.name
    ))
}

/// Compares the config with the running daemon and with the node's superblock.
pub(super) fn obstacle(host: &Host<'_>) -> Option<Problem> {
    let (config, node) = (host.config, host.node);
    let created_as = || {
        startup::check_role(config, node)?;
        let superblock = startup::superblock(node).filter(|_| host.is_data());
        superblock.map_or(Ok(()), |found| {
            startup::check_unused_volumes(config, &found)
        })
    };
    let changes = (host.daemon.as_ref()).map_or(Ok(()), |running| changes(config, node, running));
    let text = changes.and_then(|()| created_as()).err()?;
    Some(Problem::failure(Code::NoRestart, text))
}

pub(super) fn journal_size(&Host { config, node, .. }: &Host<'_>) -> Option<Problem> {
    let advice =
        startup::journal_size_advice(config, node, startup::superblock(node)?.journal_bytes);
    Some(Problem::warning(Code::JournalSize, advice?))
}

pub(super) fn pending(host: &Host<'_>) -> Option<Problem> {
    not_adjusted(host.config, host.node, &host.daemon.as_ref()?.config)
}

/// Warns of changed settings that `repld` has not loaded.
fn not_adjusted(file: &Config, node: &Node, runs: &Config) -> Option<Problem> {
    let changed = changed_sections(file, node, runs);
    (file.file == runs.file && !changed.is_empty()).then(|| {
        let seen = format!(
            "repld has not loaded the changes to {} in {}",
            changed.join(", "),
            file.file.display()
        );
        let remedy = format!("run replctl adjust on {}", node.name);
        Problem::warning(Code::OtherSettings, seen).fix(remedy)
    })
}

/// Returns the config with the journal size from the superblock, which is the size that `repld`
/// uses.
pub(super) fn as_created(&Host { config, node, .. }: &Host<'_>) -> Config {
    let mut config = config.clone();
    if let Some(superblock) = startup::superblock(node).filter(|s| s.journal_bytes > 0) {
        config.journal.size_bytes = superblock.journal_bytes;
    }
    config
}

/// Runs the checks that `replctl adjust` would run on this config.
fn changes(config: &Config, node: &Node, running: &Running) -> Result<(), String> {
    let runs = &running.config;
    let (_, old) = runs.node(&node.name).map_err(|error| error.to_string())?;
    if runs == config {
        return Ok(());
    }
    let old = as_it_runs(old);
    let volumes = on_disk::volumes(runs, &old);
    let strange_stores = status_of(&old).is_ok_and(|status| status.strange_stores == Some(true));
    let daemon = Daemon::new(running.pid, runs, &old, &volumes, strange_stores);
    startup::check_changes(&daemon, config)
}

/// Compares the config with the sandbox of the unit that would run it.
pub(super) fn sandbox(config: &Config, node: &Node) -> Vec<Outcome> {
    let Some(sandbox) = Sandbox::of(config) else {
        return Vec::new();
    };
    // Without systemd, as in a container, the installed unit may never be used.
    let has_systemd = repl_base::system::systemd::is_present();
    let conflict = |text| {
        if has_systemd {
            Err(Problem::failure(Code::Sandbox, text))
        } else {
            Err(Problem::warning(Code::Sandbox, text))
        }
    };
    let conflicts = sandbox.conflicts(config, node);
    let mut findings: Vec<_> = conflicts.into_iter().map(conflict).collect();
    // Only a warning: the check merely searches the script for the names of mail programs.
    let notify = config.notify.as_ref();
    let mail = notify.and_then(|notify| sandbox.mail_conflict(&notify.command));
    findings.extend(mail.map(|text| Err(Problem::warning(Code::Sandbox, text))));
    if findings.is_empty() {
        let text = format!("{} may use every path of the config", sandbox.name());
        findings.push(Ok(text));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_that_repld_has_not_loaded_is_named_but_only_for_its_own_file() {
        let site = repl_testing::Site::new("ab");
        let pending = |file: &Config| not_adjusted(file, site.node(), &site.config).map(|f| f.text);
        let mut file = site.config.clone();
        file.volumes[0].size_bytes *= 2;
        assert_eq!(pending(&file), None);
        file.nodes[1].address.set_port(1);
        file.policy.lease_ms += 1;
        file.tls.insecure ^= true;
        assert!(
            pending(&file)
                .unwrap()
                .contains("to [[node]], [policy], [tls] in")
        );
        file.file = site.path("other.toml");
        assert_eq!(pending(&file), None);
    }

    #[test]
    fn a_created_node_keeps_the_size_of_its_journal() {
        let site = repl_testing::Site::new("a");
        let mut file = site.config.clone();
        file.journal.size_bytes = 64 << 20;
        assert_eq!(
            as_created(&Host::new(&file, site.node()))
                .journal
                .size_bytes,
            64 << 20
        );
        site.format();
        assert_eq!(
            as_created(&Host::new(&file, site.node()))
                .journal
                .size_bytes,
            16 << 20
        );
    }
}
