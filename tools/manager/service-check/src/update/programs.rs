//! Observes which versions run on this host and on the other nodes.

use std::path::{Path, PathBuf};

use repl_base::nodes::queries::{Reply, is_data_node};
use repl_base::system::systemd::{self, Property};
use repl_base::system::{descriptors, processes};
use repl_cluster::admin::client::{Client, as_it_runs};
use repl_cluster::admin::{Code, Connection, DiskState, PeerStatus, Role, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::shell::quoted;
use repl_cluster::tls::identity::replctl;
use repl_failover as failover;
use repl_service::update_step::refused_peers;
use repl_volume::attach;

use super::restarts::{Facts, Manager, Peer, Program, Version};

/// The kernel adds this to the name of an open file that has been replaced.
const REPLACED: &str = " (deleted)";

pub(super) fn observe(config: &Config, node: &Node, report: &Status, replies: &[Reply]) -> Facts {
    let socket = as_it_runs(node).nbd_socket();
    let (devices, repld) = (attach::devices(&socket), repld_pid(node));
    let in_place = failover::Running::find(node).map(|found| found.pid());
    let supervisor = in_place.unwrap_or_else(|| main_pid(config, "failover"));
    let helpers = replaced_helpers();
    let has_old_holder = helpers.iter().any(|words| match words.as_slice() {
        [verb, path, ..] if verb == "hold" => devices.iter().any(|d| d.device == Path::new(path)),
        _ => false,
    });
    let runs_old =
        |unit, script| main_pid(config, unit).is_some_and(|pid| reads_replaced(pid, script));
    let old = [
        (Program::Repld, repld.is_some_and(is_replaced)),
        (Program::Supervisor, supervisor.is_some_and(is_replaced)),
        (Program::Holder, has_old_holder),
        (
            Program::Page,
            main_pid(config, "web").is_some_and(is_replaced),
        ),
        (Program::Reset, runs_old("reset", "reset-when-fenced")),
        (Program::Standby, runs_old("standby", "standby")),
    ];
    let word = |path: PathBuf| quoted(&path.to_string_lossy());
    let is_current = |peer: &&PeerStatus| {
        (peer.connection, peer.disk_state) == (Connection::Connected, DiskState::UpToDate)
            && is_data_node(config, &peer.name)
    };
    // Another node may be connected to a peer that this one does not reach.
    let reports = replies.iter().flatten().chain([report]);
    let refused = reports.flat_map(refused_peers);
    Facts {
        replctl: replctl(config),
        instance: instance(config).unwrap_or_else(|| config.resource.clone()),
        manager: match supervisor {
            Some(_) => Manager::Supervisor,
            None if repl_cluster::node::pacemaker::manages(node) => Manager::Pacemaker,
            None => Manager::None,
        },
        version: Version::of(&report.version),
        unchanged_file: repld
            .and_then(file_of)
            .filter(|file| !file.ends_with(REPLACED)),
        old: Vec::from_iter(
            old.into_iter()
                .filter_map(|(program, is_old)| is_old.then_some(program)),
        ),
        is_primary: report.role == Role::Primary,
        successor: report
            .peers
            .iter()
            .filter(is_current)
            .min_by_key(|seen| peer(config, seen, replies).is_older != Some(false))
            .map(|peer| peer.name.clone()),
        counts_calls: config.service.as_ref().is_some_and(|s| s.calls.is_some()),
        has_fragile_device: devices.iter().any(|device| device.obstacle.is_some()),
        unleased: attach::without_lease(&socket)
            .into_iter()
            .map(word)
            .collect(),
        level: (report.epoch > 0 && !report.has(Code::DrbdMove))
            .then(|| report.feature_level.unwrap_or(0)),
        peers: report
            .peers
            .iter()
            .map(|seen| peer(config, seen, replies))
            .collect(),
        refused: refused
            .filter(|name| *name != node.name)
            .map(str::to_owned)
            .collect(),
    }
}

fn peer(config: &Config, seen: &PeerStatus, replies: &[Reply]) -> Peer {
    let report = replies.iter().flatten().find(|r| r.node == seen.name);
    let is_older = report.map(|report| Version::of(&report.version) < Version::installed());
    Peer {
        name: seen.name.clone(),
        runs_repl_witness: config.repl_witness().is_some_and(|w| w.name == seen.name),
        is_older,
    }
}

/// Returns the part of a unit's name after the `@`, if the units read this config.
pub(super) fn instance(config: &Config) -> Option<String> {
    Some(systemd::repld_unit(config)?.split_once('@')?.1.to_owned())
}

fn repld_pid(node: &Node) -> Option<i32> {
    Client::connect_to(node).ok()?.process().ok()
}

fn main_pid(config: &Config, name: &str) -> Option<i32> {
    let instance = instance(config).filter(|_| systemd::is_present())?;
    let unit = format!("replicator-{name}@{instance}");
    let shown = systemd::unit(&[Property::MainPID], &unit).ok()?;
    shown.number(Property::MainPID)
}

fn file_of(pid: i32) -> Option<String> {
    let file = processes::dir(pid).join("exe").read_link().ok()?;
    Some(file.display().to_string())
}

fn is_replaced(pid: i32) -> bool {
    file_of(pid).is_some_and(|file| file.ends_with(REPLACED))
}

/// A shell keeps its script open.
fn reads_replaced(pid: i32, script: &str) -> bool {
    let mut open = descriptors::paths(pid).into_iter().flatten();
    open.any(|file| file.ends_with(format!("{script}{REPLACED}")))
}

/// Returns the arguments of each of root's processes whose `replctl` has been replaced.
fn replaced_helpers() -> Vec<Vec<String>> {
    let name = format!("/replctl{REPLACED}");
    processes::all()
        .filter(|pid| file_of(*pid).is_some_and(|file| file.ends_with(&name)))
        .filter(|pid| processes::account(*pid) == Some(0))
        .flat_map(|pid| processes::read(pid, "cmdline"))
        .map(|line| {
            line.split_terminator('\0')
                .skip(1)
                .map(str::to_owned)
                .collect()
        })
        .collect()
}
