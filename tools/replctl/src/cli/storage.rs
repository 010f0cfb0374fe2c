//! Checks and warnings around the verbs that create, grow or copy stores.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use repl_base::Failure;
use repl_base::nodes::room::{Need, Size, Survey};
use repl_base::nodes::send::{send, send_with_bar};
use repl_base::system::blkid;
use repl_base::ui::bar::Waiting;
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::hold::{self, HoldId};
use repl_cluster::admin::protocol::Request;
use repl_cluster::admin::{AdminError, Code, ExitCode, Role, Status, Suspended};
use repl_cluster::config::{Config, Node, VOLUME_BYTES_MAX, Volume, size};
use repl_cluster::node::mounts;
use repl_volume::hiding;

use super::{confirm, requests};

/// Returns the volumes that `wanted` would add or grow, on a node with this report.
fn growing<'v>(report: &Status, wanted: &'v [Volume]) -> Vec<&'v Volume> {
    let has = |name: &str| report.volumes.iter().find(|own| own.name == name);
    let grows = |v: &&Volume| has(&v.name).is_none_or(|own| own.size < v.size_bytes);
    wanted.iter().filter(grows).collect()
}

fn need_of(host: &Node, volumes: &[&Volume]) -> Need {
    let size = |volume: &&Volume| {
        let (bytes, store) = (volume.size_bytes, host.store_path(volume));
        (volume.name.clone(), Size { bytes, store })
    };
    Need {
        sizes: volumes.iter().map(size).collect(),
        ..Need::default()
    }
}

/// Refuses to add or grow a volume unless every host has the room. Leaves all other refusals, as on a
/// Secondary, to `repld`.
fn require_room(config: &Config, node: &Node, volume: &Volume) -> Result<(), Failure> {
    let report = status_of(node)?;
    let volumes = growing(&report, std::slice::from_ref(volume));
    if volumes.is_empty() || report.role != Role::Primary || volume.size_bytes > VOLUME_BYTES_MAX {
        return Ok(());
    }
    Survey::of(config, node, &config.nodes, |host| need_of(host, &volumes)).require_room()
}

/// Refuses a new volume whose store on this host cannot be hidden from udev.
fn require_name(config: &Config, node: &Node, volume: &Volume) -> Result<(), Failure> {
    let path = node.store_path(volume);
    if node.role == repl_cluster::config::NodeRole::Data
        && let Some(why) = hiding::lacks_name(config, &volume.name, &path)?
    {
        bail!("cannot use {}: {why}", path.display());
    }
    Ok(())
}

/// The hosts that load a new config.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reloading {
    ThisHost,
    AllHosts,
}

/// Looks at the hosts on which `wanted` enlarges the volumes or the undo file. `running` is the config
/// of this host's `repld`.
pub(super) fn require_room_for_config(
    running: Option<&Config>,
    wanted: &Config,
    node: &Node,
    reloading: Reloading,
) -> Result<(), Failure> {
    let Some(report) = requests::optional_report(node) else {
        return Ok(());
    };
    let is_new = |new: &&Volume| report.volumes.iter().all(|old| old.name != new.name);
    let own = wanted.node(&node.name).map_or(node, |(_, own)| own);
    (wanted.volumes.iter().filter(is_new)).try_for_each(|new| require_name(wanted, own, new))?;
    // Only the Primary's reload changes them.
    let volumes = growing(&report, &wanted.volumes);
    let changes_volumes = reloading == Reloading::AllHosts || report.role == Role::Primary;
    let config = running.unwrap_or(wanted);
    let need = |host: &Node| {
        let (_, new) = wanted.node(&host.name).ok()?;
        let reloads = reloading == Reloading::AllHosts || host.name == node.name;
        let old = config.undo_file(host);
        let undo = wanted.undo_file(new).filter(|new| {
            reloads && old.is_none_or(|old| old.path != new.path || old.bytes < new.bytes)
        });
        let need = Need {
            undo_file: undo.map(|file| (file.path, file.bytes)),
            ..need_of(new, &volumes)
        };
        Some(need).filter(|need| (reloads || changes_volumes) && *need != Need::default())
    };
    let hosts = config.nodes.iter().filter(|host| need(host).is_some());
    let need = |host: &Node| need(host).unwrap_or_default();
    let mut survey = Survey::of(config, node, hosts, need);
    if running.is_some() {
        survey = survey.or_with(wanted, node, need);
    }
    if changes_volumes {
        return survey.require_room();
    }
    if let Some(why) = survey.refusal() {
        eprintln!("replctl: warning: the Primary cannot enlarge the volumes: no space {why}");
    }
    survey.warn();
    Ok(())
}

/// Looks at the room of `target` for the Primary's data. The Primary's stores can have space that holds
/// only zeroes, so the operator may overrule a shortage by giving `name`.
pub(super) fn require_room_for_copy(
    config: &Config,
    node: &Node,
    target: &str,
    name: &str,
    is_staged: bool,
) -> Result<(), Failure> {
    let report = requests::optional_report(node);
    let primary = report.and_then(|report| report.primary);
    let source = primary.and_then(|name| Some(config.node(&name).ok()?.1));
    let source = source.filter(|source| source.name != target);
    let survey = Survey::for_copy(config, node, source, config.node(target)?.1, is_staged);
    match survey.refusal() {
        Some(why) => confirm::copy_without_room(name, &why)?,
        None => survey.warn(),
    }
    Ok(())
}

/// Adds the cause that this host sees to a refusal to make room for `volume`. Nodes report only an
/// error number.
fn with_local_cause(failure: Failure, node: &Node, volume: &Volume) -> Failure {
    let unmounted = || mounts::unmounted_above(&node.store_path(volume), &node.sums_path());
    match &failure {
        Failure::Refused(error) if error.code == ExitCode::Failed => match unmounted() {
            Some(why) => {
                let text = format!("{error}. On {}, {why}: mount it first", node.name);
                AdminError::new(error.code, text).into()
            }
            None => failure,
        },
        _ => failure,
    }
}

fn configured_size(config: &Config, volume: &str) -> Option<u64> {
    let listed = config.volumes.iter().find(|listed| listed.name == volume);
    listed.map(|listed| listed.size_bytes)
}

/// Returns the size that the operator has typed, or else the one in the config.
pub(super) fn new_size(config: &Config, volume: &str, typed: Option<&str>) -> Result<u64, Failure> {
    match typed {
        Some(text) => size::parse(text).map_err(|why| usage!("{why}")),
        None => configured_size(config, volume).ok_or_else(|| {
            let file = config.file.display();
            usage!("{file} has no volume {volume:?}: correct the name, or add the size after it")
        }),
    }
}

/// Gives a volume of the resource the size of `volume`.
pub(super) fn resize(
    config: &Config,
    node: &Node,
    volume: &Volume,
    force: bool,
    timeout_ms: u64,
) -> Result<(), Failure> {
    let mut present = status_of(node)?.volumes.into_iter();
    if present.any(|own| own.name == volume.name) {
        require_room(config, node, volume)?;
    }
    let request = Request::Resize {
        volume: volume.name.clone(),
        size: volume.size_bytes,
        force,
        timeout_ms,
    };
    let bar = || Waiting::start("resize", timeout_ms);
    send_with_bar(bar, node, &request)
        .map_err(|failure| with_local_cause(failure, node, volume))?;
    if configured_size(config, &volume.name) != Some(volume.size_bytes) {
        eprintln!(
            "replctl: set size = \"{}\" for {} in the config file on every node",
            size::format(volume.size_bytes),
            volume.name
        );
    }
    Ok(())
}

/// Adds a volume of the config.
pub(super) fn add_volume(
    config: &Config,
    node: &Node,
    volume: String,
    timeout_ms: u64,
) -> Result<(), Failure> {
    let listed = config.volumes.iter().find(|v| v.name == volume);
    listed.map_or(Ok(()), |volume| require_room(config, node, volume))?;
    listed.map_or(Ok(()), |volume| require_name(config, node, volume))?;
    let request = Request::AddVolume { volume, timeout_ms };
    let bar = || Waiting::start("add-volume", timeout_ms);
    send_with_bar(bar, node, &request).map_err(|failure| match listed {
        Some(volume) => with_local_cause(failure, node, volume),
        None => failure,
    })?;
    if listed.is_some_and(|volume| is_block_device(&node.store_path(volume))) {
        // The unit that hides the store may not have run yet. The warning names any failure.
        let _ = hiding::follow(config, node);
        hiding::warn(config, node);
    }
    Ok(())
}

fn is_block_device(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|file| file.file_type().is_block_device())
}

/// Names the contents of each device that `invalidate` overwrites, if one is not this node's own.
pub(super) fn warn_of_foreign_stores(config: &Config, node: &Node) {
    if !status_of(node).is_ok_and(|report| report.codes(config).contains(&Code::WrongStore)) {
        return;
    }
    for volume in &config.volumes {
        let path = node.store_path(volume);
        let contents = match is_block_device(&path).then(|| blkid::kind(&path)) {
            Some(Ok(Some(kind))) => match blkid::tag(&["-p"], "LABEL", &path) {
                Some(label) => format!("{kind} with the label {label:?}"),
                None => kind,
            },
            Some(Err(why)) => format!("unknown data ({why})"),
            _ => continue,
        };
        eprintln!(
            "replctl: warning: this overwrites {}, which holds {contents}. Disks can change their \
             names at a boot, so make sure that this one is meant for volume {}",
            path.display(),
            volume.name
        );
    }
}

/// Whether this stopped node has data, and no other node is known to have a current copy.
pub(super) fn may_be_last_copy(config: &Config, node: &Node) -> bool {
    use repl_base::nodes::{on_disk, queries};
    let is_data = |node: &&Node| node.role == repl_cluster::config::NodeRole::Data;
    let others = config.nodes.iter().filter(|other| other.name != node.name);
    let is_current = |status: &repl_cluster::admin::Status| {
        status.epoch > 0 && queries::has_current_disks(status)
    };
    is_data(&node)
        && !on_disk::is_running(&node.data_dir)
        && on_disk::has_history(node)
        && !(queries::reports_of(config, node, others.filter(is_data)).iter()).any(is_current)
}

/// The default limit of a hold, so that a killed script cannot stop the writes for good.
pub(super) const HOLD_SECONDS: u64 = 30 * 60;

/// Holds writes with a time limit.
pub(super) fn hold_for(
    node: &Node,
    timeout_ms: u64,
    limit_seconds: u64,
) -> Result<HoldId, Failure> {
    let bar = Waiting::start("suspend-io", timeout_ms);
    let answer = hold::begin(
        &mut Client::connect_to(node)?,
        timeout_ms,
        limit_seconds * 1000,
    );
    drop(bar);
    let (id, notice) = answer??;
    if let Some(notice) = notice {
        eprintln!("replctl: {notice}");
    }
    if limit_seconds == HOLD_SECONDS {
        eprintln!(
            "replctl: all writes now wait until replctl resume-io, or for 30 minutes; --max-hold sets \
             another time"
        );
    }
    Ok(id)
}

/// Ends one hold. Fails if it has ended already.
pub(super) fn end_hold(node: &Node, id: HoldId) -> Result<(), Failure> {
    Ok(hold::end(&mut Client::connect_to(node)?, id)??)
}

/// Lets writes continue. Fails if the node was not holding writes.
pub(super) fn resume_io(node: &Node) -> Result<(), Failure> {
    let is_held = status_of(node).is_ok_and(|status| status.suspended == Suspended::User);
    send(node, &Request::ResumeIo)?;
    if !is_held {
        bail!(
            "discard the copy and start again: {} held no writes, so the hold ended early or was \
             on a former Primary",
            node.name
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_always_resume_but_only_a_hold_of_the_user_is_the_expected_one() {
        let site = repl_testing::Site::new("a");
        let repld = site.mock_repld();
        for (suspended, succeeds) in [
            (Suspended::User, true),
            (Suspended::Quorum, false),
            (Suspended::No, false),
        ] {
            repld.change(|r| r.suspended = suspended);
            assert_eq!(resume_io(site.node()).is_ok(), succeeds, "{suspended}");
            assert_eq!(repld.take_commands(), [Request::ResumeIo]);
        }
    }
}
