//! Carries one step out on its host.

use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::ssh::Login;
use repl_base::procedure::check_interrupt;
use repl_base::system::systemd;
use repl_base::ui::output::say;
use repl_cluster::config::Config;
use repl_cluster::host::shell::quoted;
use repl_service::files::carry;
use repl_service::files::store::Store;

use super::facts::{Task, task_path};
use super::observe::Hosts;
use super::remote_file::{Keep, RemoteFile, word};
use super::step::{Action, Step};
use super::{outcome, rescue};

/// The longest wait for the first copy to a new host.
const FIRST_COPY: Duration = Duration::from_secs(86_400);

pub(super) fn apply(hosts: &Hosts<'_>, step: &Step) -> Result<(), Failure> {
    let (config, login) = (hosts.config, hosts.login(&step.host)?);
    let run = |script: &str| login.run(script, b"").map(drop);
    let watch = |words: &[&str]| login.watch(words, check_interrupt);
    match &step.action {
        Action::Seed(paths) => {
            let mounts = config
                .service
                .as_ref()
                .map_or(&[][..], |service| &service.mounts);
            let seeded =
                Store::on_volume(mounts).and_then(|volume| carry::seed(login.node, paths, &volume));
            seeded.map_err(|error| {
                Failure::Failed(format!("cannot copy the files to the volume: {error}"))
            })
        }
        Action::Record(task) => record(config, login, *task),
        Action::ArmRescue => rescue::arm(config, login),
        Action::StopSupervisor => rescue::stop(config, login),
        Action::Release => rescue::release(config, login),
        Action::Write {
            old,
            bytes,
            mode,
            keep,
        } => old.replace(login, bytes, *mode, *keep),
        Action::CheckCopy { files, task } => run(&login.replctl(&["protect", "--dry-run"]))
            .or_else(|refusal| {
                for before in files {
                    let bytes = before.bytes.as_deref().unwrap_or_default();
                    RemoteFile::read(login, before.path.clone())?.replace(
                        login,
                        bytes,
                        0o644,
                        Keep::Not,
                    )?;
                }
                record(config, login, *task).and(Err(refusal))
            }),
        Action::Protect => watch(&["protect", "--yes"]),
        Action::Adjust {
            discards_points,
            timeout_seconds,
            planned,
        } => {
            let timeout = timeout_seconds.map(|seconds| format!("--timeout={seconds}"));
            let words = Vec::from_iter(["adjust"].into_iter().chain(timeout.as_deref()));
            let confirmation = if *discards_points {
                &config.resource
            } else {
                ""
            };
            let script = outcome::ask(&login.replctl(&words), &hosts.names());
            let output = login.run(&script, confirmation.as_bytes())?;
            for line in planned.rest(&outcome::read(&output)) {
                say(&format!("{}: {line}", step.host));
            }
            Ok(())
        }
        Action::CreateNode => {
            let (meta, create) = (word(&login.node.meta_path()), login.replctl(&["create"]));
            let unit = quoted(&systemd::repld_unit(config).unwrap_or_default());
            run(&format!(
                "[ -e {meta} ] || {create}; systemctl enable --now {unit}"
            ))
        }
        Action::Admit(name) => {
            let timeout = FIRST_COPY.as_secs().to_string();
            watch(&["replace", name, "--confirm", name, "--timeout", &timeout])
        }
        Action::EnableBackup => watch(&["backup", "--enable"]),
    }
}

fn record(config: &Config, login: &Login<'_>, task: Option<Task>) -> Result<(), Failure> {
    let change = match task {
        Some(task) => format!(
            r#"mkdir -p "${{f%/*}}/"; printf {} > "$f.new"; sync "$f.new"; mv "$f.new" "$f""#,
            task.name()
        ),
        None => r#"rm -f "$f""#.to_owned(),
    };
    let file = word(&task_path(config, login.node));
    login
        .run(&format!(r#"f={file}; {change}; sync "${{f%/*}}/""#), b"")
        .map(drop)
}
