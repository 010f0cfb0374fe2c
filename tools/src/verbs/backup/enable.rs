//! `replctl backup --enable`: sets up the built-in backup on this host.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use nbd_server::config::{Config, Node};
use nbd_server::internal::admin::Request;
use nbd_server::internal::backup::Method;
use nbd_server::internal::protection::read_parts;
use nbd_server::tls::identity::replctl;
use toml::{Table, Value};

use super::processes::say;
use crate::Failure;
use crate::nodes::send::send;
use crate::service::backups::description::Description;
use crate::service::backups::restic::{Repository, default_file};
use crate::system::tree::{cannot, rewrite};
use crate::system::watched::{Stop, Watched};
use crate::system::{programs, systemd};
use crate::volume::undo::local;

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(config: &Config, node: &Node) -> Result<(), Failure> {
    let stop: Stop<'_> = &|| Ok(());
    let file = match node.backup().map(|backup| &backup.method) {
        Some(Method::Restic { file, .. }) => file.clone(),
        Some(Method::Command { .. }) => {
            return Err(Failure::Failed(format!(
                "[backup] has a command of your own: to replace it, first remove that table from {}",
                config.file.display()
            )));
        }
        None => {
            default_file(&std::path::absolute(&config.file).map_err(cannot("find", &config.file))?)
        }
    };
    local::open(config, node)?;
    programs::require(&crate::service::backups::MOUNT_PROGRAMS)?;
    let repository = Repository::from_file(&file)?;
    std::fs::set_permissions(&file, Permissions::from_mode(0o600))
        .map_err(cannot("protect", &file))?;
    let place = repository.place();
    match repository.open(stop) {
        Ok(()) => say(&format!("opened the repository {place}")),
        Err(why) => {
            repository
                .create(stop)
                .map_err(|second| match second.line().contains("already") {
                    true => why,
                    false => Failure::Failed(format!(
                        "cannot create {place}: {second}; check {}",
                        file.display()
                    )),
                })?;
            repository.open(stop)?;
            say(&format!("created the repository {place}"));
        }
    }
    if place.starts_with('/') {
        say(&format!(
            "{place} must be storage outside the cluster, which every data host mounts"
        ));
    }
    if node.backup().is_none() {
        add_table(config, &file, former_table(config, &repository, stop)?)?;
    }
    let timeout_ms = TIMEOUT.as_secs() * 1000;
    send(
        node,
        &Request::Adjust {
            dry_run: false,
            timeout_ms,
            discard_points: false,
        },
    )?;
    if let Some(timer) = systemd::backup_timer(config) {
        let mut systemctl = Watched::new(systemd::SYSTEMCTL, TIMEOUT);
        systemctl.command.args(["enable", "--now", &timer]);
        systemctl.run(stop)?;
        say(&format!("enabled {timer}"));
    } else {
        say(&format!(
            "no timer reads this config: run `{} backup --if-due` each hour",
            replctl(config)
        ));
    }
    say(&format!(
        "keep a copy of {} outside the cluster: no restore works without it",
        file.display()
    ));
    Ok(())
}

/// Returns `[backup]` as the last backup has it. With the default retention, a new host could
/// delete backups that the old ones kept.
fn former_table(
    config: &Config,
    repository: &Repository,
    stop: Stop<'_>,
) -> Result<Table, Failure> {
    let all = repository.snapshots(stop)?;
    let Some(last) = all
        .iter()
        .rfind(|s| s.is_described() && s.hostname == config.resource)
    else {
        return Ok(Table::new());
    };
    let former = Description::fetch(repository, last, stop)?.config;
    Ok(former
        .get("backup")
        .and_then(Value::as_table)
        .cloned()
        .unwrap_or_default())
}

fn add_table(config: &Config, file: &Path, mut table: Table) -> Result<(), Failure> {
    table.insert("restic".to_owned(), file.display().to_string().into());
    let mut parts = read_parts(config).map_err(Failure::Failed)?;
    let end = if parts.rest.contains("\r\n") {
        "\r\n"
    } else {
        "\n"
    };
    parts.rest += &format!("\n[backup]\n{table}").replace('\n', end);
    Config::parse(&config.file, &parts.text())?;
    rewrite(&config.file, parts.text().as_bytes()).map_err(cannot("write", &config.file))
}
