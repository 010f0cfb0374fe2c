//! Checks and warnings around the verbs that create, grow or copy stores.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use nbd_server::admin::client::{Client, report_of, status_of};
use nbd_server::admin::{AdminError, Code, ExitCode, Suspended};
use nbd_server::config::{Config, Node, NodeRole, Volume};
use nbd_server::internal::admin::Request;
use nbd_server::internal::admin::hold::{self, HoldId};
use nbd_server::mounts;
use nbd_server::stores::space;
use repl_base::Failure;
use repl_base::nodes::send::{send, send_with_bar};
use repl_base::system::blkid;
use repl_base::ui::bar::Waiting;
use repl_base::ui::output::print;
use repl_volume::create::pools;
use repl_volume::hiding;

/// Warns if this host's file systems or thin pools cannot hold the stores of these volumes once they
/// are full.
pub(super) fn warn_of_sparse_stores(node: &Node, volumes: &[Volume]) {
    if node.role != NodeRole::Data {
        return;
    }
    let stores = volumes.iter().map(|v| (node.store_path(v), v.size_bytes));
    let shortages = space::shortages(stores.clone()).into_iter();
    let pools = pools::warnings(stores).into_iter().map(|p| p.to_string());
    for text in (shortages.map(|shortage| shortage.warning())).chain(pools) {
        eprintln!("replctl: warning: {text}");
    }
}

/// Runs a command that may add or grow volumes or the undo file, and warns if they outgrow the disk.
pub(super) fn growing(
    node: &Node,
    command: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let sizes = || {
        let report = report_of(node).ok()?;
        let volumes = report
            .volumes
            .iter()
            .map(|v| Volume::named(&v.name, v.size));
        Some((
            Vec::from_iter(volumes),
            report.undo.and_then(|undo| undo.size),
        ))
    };
    let before = sizes();
    command()?;
    if let Some((volumes, _)) = sizes().filter(|after| Some(after) != before.as_ref()) {
        warn_of_sparse_stores(node, &volumes);
    }
    Ok(())
}

/// Adds the cause that this host sees to a refusal to make room for `volume`. Nodes report only an
/// error number.
pub(super) fn with_local_cause(failure: Failure, node: &Node, volume: &Volume) -> Failure {
    let cause = || {
        let store = node.store_path(volume);
        let unmounted = mounts::unmounted_above(&store, &node.sums_path());
        let unmounted = unmounted.map(|why| format!("{why}: mount it first"));
        unmounted.or_else(|| pools::refuse_zeroes(&store, volume.size_bytes).err())
    };
    match &failure {
        Failure::Refused(error) if error.code == ExitCode::Failed => match cause() {
            Some(why) => {
                AdminError::new(error.code, format!("{error}. On {}, {why}", node.name)).into()
            }
            None => failure,
        },
        _ => failure,
    }
}

/// Adds a volume of the config.
pub(super) fn add_volume(
    config: &Config,
    node: &Node,
    volume: String,
    timeout_ms: u64,
) -> Result<(), Failure> {
    let listed = config.volumes.iter().find(|v| v.name == volume);
    let request = Request::AddVolume { volume, timeout_ms };
    let bar = || Waiting::start("add-volume", timeout_ms);
    let add = || send_with_bar(bar, node, &request);
    growing(node, add).map_err(|failure| match listed {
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
    if !report_of(node).is_ok_and(|report| report.codes(config).contains(&Code::WrongStore)) {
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

/// Holds writes with a time limit, and prints the hold's id.
pub(super) fn hold_for(node: &Node, timeout_ms: u64, limit_ms: u64) -> Result<(), Failure> {
    let bar = Waiting::start("suspend-io", timeout_ms);
    let answer = hold::begin(&mut Client::connect_to(node)?, timeout_ms, limit_ms);
    drop(bar);
    let (id, notice) = answer??;
    if let Some(notice) = notice {
        eprintln!("replctl: {notice}");
    }
    print(&format!("{id}\n")).map(drop)
}

/// Ends one hold. Fails if it has ended already.
pub(super) fn end_hold(node: &Node, id: HoldId) -> Result<(), Failure> {
    Ok(hold::end(&mut Client::connect_to(node)?, id)??)
}

/// Lets writes continue. With `expect_hold`, fails if the node was not holding writes.
pub(super) fn resume_io(node: &Node, expect_hold: bool) -> Result<(), Failure> {
    let is_held = || status_of(node).is_ok_and(|status| status.suspended == Suspended::User);
    let lacks_hold = expect_hold && !is_held();
    send(node, &Request::ResumeIo)?;
    if lacks_hold {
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
        for (suspended, expect_hold, succeeds) in [
            (Suspended::User, true, true),
            (Suspended::Quorum, true, false),
            (Suspended::No, true, false),
            (Suspended::No, false, true),
        ] {
            repld.change(|r| r.status.suspended = suspended);
            assert_eq!(
                resume_io(site.node(), expect_hold).is_ok(),
                succeeds,
                "{suspended}"
            );
            assert_eq!(repld.take_commands(), [Request::ResumeIo]);
        }
    }
}
