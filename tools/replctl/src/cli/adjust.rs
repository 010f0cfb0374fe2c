//! `replctl adjust`. The daemon reads only the file that it was started with, so another file can
//! be previewed but not applied: the next start would silently undo it.

use std::path::Path;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::procedure::Consent;
use repl_base::system::programs::within;
use repl_base::system::systemd;
use repl_base::ui::output::{print, to_json};
use repl_cluster::admin::adjusted::{Line, Meaning, Summary};
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::{Config, DEFAULT_FILE, Node, NodeRole};
use repl_cluster::host::shell::quoted;
use repl_cluster::node::mounts::real;
use repl_cluster::node::running;
use repl_cluster::tls::identity::replctl;
use repl_failover as failover;
use repl_operate::outdated::{self, Remedy};
use repl_operate::rollout;

use super::storage::{self, Reloading};
use super::{confirm, lost_points, requests};

/// How long the web page may take until it listens.
const PAGE_START: Duration = Duration::from_secs(10);

/// Applies or previews `file` on node `name`.
pub(super) fn adjust(
    file: &Path,
    name: &str,
    dry_run: bool,
    timeout_ms: u64,
) -> Result<Vec<Line>, Failure> {
    let bytes = Config::read(file)?;
    let wanted = Config::from_bytes(file, &bytes)?;
    if let (false, Ok((_, node))) = (dry_run, wanted.node(name)) {
        repl_base::nodes::private_files::close(&wanted, node);
    }
    // If the file no longer leads to the daemon, reach it anyway, so that it can report the fault.
    let (config, _) = in_use::choose(file, name, Renamed::Follow)?;
    let (_, node) = config.node(name)?;
    let mut client = Client::connect_to(node)?;
    let is_other = |own: &_| {
        let is_same = std::path::absolute(file).is_ok_and(|file| real(&file) == real(own));
        !is_same && Config::read(own).ok().as_ref() != Some(&bytes)
    };
    let pid = client.process().ok();
    let own = pid.and_then(running::config_file);
    let Some(own) = own.filter(|own| is_other(own.as_path())) else {
        drop(client);
        let before = pid.and_then(|pid| running::published(pid, file, name));
        storage::require_room_for_config(before.as_ref(), &wanted, node, Reloading::ThisHost)?;
        let discard_points = !dry_run && lost_points::confirm_reload(&wanted, node)?;
        let moving = rollout::moving_hosts(before.as_ref(), &wanted);
        let lines = requests::adjust(node, dry_run, timeout_ms, discard_points, &moving)?;
        return Ok(adjust_others(
            lines,
            before.as_ref(),
            &wanted,
            node,
            dry_run,
        ));
    };
    let before = pid.and_then(|pid| running::published(pid, &own, name));
    let wanted = Config::from_bytes(&own, &bytes)?;
    let [new, own] = [file, &own].map(|path| quoted(&path.display().to_string()));
    let refuse = |text: String| Err(AdminError::new(ExitCode::Usage, text).into());
    let adjust = format!("replctl --config {own} --node {name} adjust");
    if !dry_run {
        // The first request verifies the daemon's identity. The advice below must not name the
        // config file of another resource.
        client.request(&Request::Status)?;
        return refuse(format!(
            "repld reads {own}, not {new}, so nothing is changed. Add --dry-run to see what {new} \
             would change. To apply it, run: cp {new} {own} && {adjust}"
        ));
    }
    drop(client);
    preview(before.as_ref(), &wanted, &bytes, node)
}

/// Asks the `repld` that runs with `before` what `wanted` would change. `bytes` are those of its file.
pub(super) fn preview(
    before: Option<&Config>,
    wanted: &Config,
    bytes: &[u8],
    node: &Node,
) -> Result<Vec<Line>, Failure> {
    storage::require_room_for_config(before, wanted, node, Reloading::ThisHost)?;
    let text = Config::text(bytes).unwrap_or_default();
    let preview = |may_lose| Request::PreviewConfig {
        text: text.clone(),
        may_lose,
    };
    let moving = rollout::moving_hosts(before, wanted);
    match repl_operate::reload::request(node, &moving, preview)? {
        Response::Done { lines, .. } => Ok(adjust_others(lines, before, wanted, node, true)),
        other => Err(Failure::of(other)),
    }
}

pub(super) fn print_lines(lines: &[Line], json: bool) -> Result<(), Failure> {
    match json {
        true => print(&(to_json(&Summary::of(lines), true)? + "\n")).map(drop),
        false => rollout::print_outcome(lines),
    }
}

/// Applies or previews `file` on all hosts. It replaces the file that `repld` reads.
pub(super) fn adjust_all(
    file: &Path,
    name: &str,
    consent: Consent,
    timeout_seconds: u64,
    prints_facts: bool,
) -> Result<(), Failure> {
    let bytes = Config::read(file)?;
    let mut config = Config::from_bytes(file, &bytes)?;
    let node = config.local_node(name)?.1.clone();
    // The other hosts get the modes of this one's files.
    if !matches!(consent, Consent::DryRun) {
        repl_base::nodes::private_files::close(&config, &node);
    }
    if let Some(text) = repl_base::system::host::denial(&node.admin_socket()) {
        return Err(AdminError::new(ExitCode::Unreachable, text).into());
    }
    let pid = Client::connect_to(&node)
        .ok()
        .and_then(|client| client.process().ok());
    if pid.is_none()
        && file != Path::new(DEFAULT_FILE).with_file_name(format!("{}.toml", config.resource))
    {
        bail!("repld does not run here, so the path of its config is unknown: start it first");
    }
    let command = format!("{} adjust --all", replctl(&config));
    config.file = pid.and_then(running::config_file).unwrap_or(config.file);
    let (text, confirm) = (Config::text(&bytes).unwrap_or_default(), |loss: &str| {
        confirm::loss(&config.resource, loss)
    });
    let mut request = rollout::Request::new(&config.file, text, consent, command)?;
    request.timeout_seconds = Some(timeout_seconds);
    if prints_facts {
        return rollout::print_facts(&request, &node);
    }
    let before = pid.and_then(|pid| running::published(pid, &config.file, name));
    storage::require_room_for_config(before.as_ref(), &config, &node, Reloading::AllHosts)?;
    rollout::run(&request, &node.name, &confirm)
}

/// Adjusts the programs beside `repld`, and returns their lines after its own `lines`.
fn adjust_others(
    mut lines: Vec<Line>,
    before: Option<&Config>,
    file: &Config,
    node: &Node,
    dry_run: bool,
) -> Vec<Line> {
    let supervisor = adjust_supervisor(file, node, dry_run);
    let page = adjust_page(before, file, node, dry_run);
    let others = [supervisor, page, pending_start(file, node)];
    for line in others.into_iter().flatten().chain(obstacles(file, node)) {
        lines.retain(|line| line.meaning != Meaning::Unchanged);
        lines.push(line);
    }
    lines
}

fn adjust_supervisor(file: &Config, node: &Node, dry_run: bool) -> Option<Line> {
    Some(match outdated::supervisor(file, node)? {
        (supervisor, Remedy::Reload) => {
            reload("auto-failover", dry_run, || supervisor.replace().map(drop))
        }
        (_, remedy) => remedy.line(node),
    })
}

/// `before` is the previous config of `repld`. A stopped page starts only if `[web]` has changed.
fn adjust_page(before: Option<&Config>, file: &Config, node: &Node, dry_run: bool) -> Option<Line> {
    let is_edited = before.is_some_and(|old| !outdated::has_same_page(old, file, &node.name));
    (is_edited || outdated::is_page_outdated(file, node)).then(|| match systemd::web_unit(file) {
        Some(unit) => reload("the web page", dry_run, || {
            restart_page(file, node, &unit).map_err(|failure| failure.line())
        }),
        None => Line::left("restart replctl web"),
    })
}

fn restart_page(file: &Config, node: &Node, unit: &str) -> Result<(), Failure> {
    systemd::order(&["restart"], &[unit])?;
    within(PAGE_START, || {
        let is_ready = file.web.is_none() || outdated::page_config(file, node).is_some();
        let why = || failed!("it does not listen; see journalctl -u {unit}");
        is_ready.then_some(()).ok_or_else(why)
    })
}

/// Names a change that the running service gets only at its next start.
fn pending_start(file: &Config, node: &Node) -> Option<Line> {
    let line = Line::left(
        "the service runs with its earlier units, addresses, mounts and probe until its next \
         start: run replctl check, and then move it",
    );
    failover::awaits_next_start(node, file.service.as_ref()?)
        .then_some(line.means(Meaning::AwaitsStart))
}

/// Names the faults with which the next start would fail, such as a mistyped unit, and the networks
/// that it would lack.
fn obstacles(file: &Config, node: &Node) -> impl Iterator<Item = Line> {
    let service = file.service.iter().filter(|_| node.role == NodeRole::Data);
    let line = |why| {
        Line::left(format!("the service cannot start here, because {why}"))
            .means(Meaning::CannotStart)
    };
    let links = service.clone().flat_map(failover::missing_links);
    let links = links.map(Line::left);
    service.flat_map(failover::obstacles).map(line).chain(links)
}

/// Returns the line for one program. Its failure is not the command's, because `repld` has changed.
fn reload(program: &str, dry_run: bool, act: impl FnOnce() -> Result<(), String>) -> Line {
    match (!dry_run).then(act) {
        None | Some(Ok(())) => Line::change(&format!("the settings of {program}"), dry_run),
        Some(Err(why)) => Line::left(format!(
            "run replctl adjust again, since {program} was not reloaded: {why}"
        )),
    }
}
