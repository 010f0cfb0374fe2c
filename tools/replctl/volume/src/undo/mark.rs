//! `replctl mark`: gives the present state of all volumes a name, on every node (U9).

use std::time::{Duration, Instant};

use clap::Args;
use repl_base::Failure;
use repl_base::nodes::send::send;
use repl_base::system::{step, tree};
use repl_base::ui::help::seconds;
use repl_base::ui::output::print;
use repl_base::ui::when::{Clock, When};
use repl_cluster::admin::client::status_of;
use repl_cluster::admin::protocol::Request;
use repl_cluster::admin::{AdminError, ExitCode, Role, Status, Suspended};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::shell::quoted;
use repl_cluster::node::attached::space::mount_points;
use repl_cluster::node::rewind::state::RewindState;
use replicator::meta::bookmark::Bookmark;
use replicator::undo::point::Point;

use super::local;

/// The pause between two searches for the mark's point.
const POLL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub struct MarkArgs {
    /// One line of text, of at most 200 bytes
    name: Bookmark,
    /// Give up if a step takes longer than this many seconds
    #[arg(long, value_name = "SECS", default_value_t = 60, value_parser = seconds(1))]
    timeout: u64,
}

pub fn run(config: &Config, node: &Node, args: &MarkArgs) -> Result<(), Failure> {
    let (name, timeout) = (args.name, Duration::from_secs(args.timeout));
    if RewindState::decode(&name).is_some() {
        return Err(usage!(
            "names of this form belong to replctl rewind: choose another name"
        ));
    }
    if name
        .as_str()
        .parse::<When>()
        .is_ok_and(|words| words.has_meaning(&Clock::system()))
    {
        return Err(usage!(
            "--at and --to would read this name as a time or a record: add a word to it"
        ));
    }
    let keepers = config
        .nodes
        .iter()
        .filter(|n| config.undo_file(n).is_some());
    let keepers = Vec::from_iter(keepers.map(|node| node.name.as_str()));
    if keepers.is_empty() {
        bail!(
            "no node has an undo file, so none could keep the mark: set [undo] size in {}, and \
             run replctl adjust --all",
            config.file.display()
        );
    }
    let shown = quoted(name.as_str());
    sync_volumes(node, timeout)?;
    let line = match local::open_marks(config, node) {
        Ok(_) => {
            let point = make_point(config, node, name, timeout)?;
            let time = Clock::system().exact(point.time);
            format!("mark {shown} is set at {time}, record {}\n", point.record)
        }
        Err(why) if keepers == [node.name.as_str()] => return Err(why),
        Err(_) => {
            commit(node, name, timeout)?;
            let here = &node.name;
            format!(
                "mark {shown} is set; {here} keeps no points, so look for it in replctl points\n"
            )
        }
    };
    print(&line).map(drop)
}

/// Syncs the mounted volumes, commits a mark, and returns this node's point for it. `timeout`
/// limits each of these steps.
pub fn set(
    config: &Config,
    node: &Node,
    name: Bookmark,
    timeout: Duration,
) -> Result<Point, Failure> {
    sync_volumes(node, timeout)?;
    let point = make_point(config, node, name, timeout)?;
    // A rewind may have begun during the sync.
    refuse_half_rewound(&status_of(node)?).map(|()| point)
}

/// A half rewound volume is no state to return to, and must not replace a good backup.
fn refuse_half_rewound(report: &Status) -> Result<(), Failure> {
    report.rewinds().next().map_or(Ok(()), |lease| {
        Err(failed!(
            "{} is in the middle of a rewind: replctl status shows how to finish or abandon that",
            lease.volume
        ))
    })
}

/// Like [`set`], without the sync.
pub fn make_point(
    config: &Config,
    node: &Node,
    name: Bookmark,
    timeout: Duration,
) -> Result<Point, Failure> {
    let points = || local::open_marks(config, node).map(|(_, catalogue)| catalogue.points);
    // Earlier marks may have the same name, and the status may be a moment older than the points.
    let newest = points()?.last().map(|point| point.record.seq.0);
    let floor = status_of(node)?.seq.committed.max(newest);
    commit(node, name, timeout)?;
    let is_new = |point: &Point| point.bookmark == Some(name) && Some(point.record.seq.0) > floor;
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(point) = points()?.into_iter().rfind(is_new) {
            return Ok(point);
        }
        if Instant::now() >= deadline {
            bail!(
                "the mark is committed, but {} has no point for it after {} s; see replctl status \
                 and replctl points",
                node.name,
                timeout.as_secs()
            );
        }
        std::thread::sleep(POLL);
    }
}

/// Commits a mark's record. This node needs no undo file for that.
pub fn commit(node: &Node, name: Bookmark, timeout: Duration) -> Result<(), Failure> {
    let (name, timeout_ms) = (name.to_string(), timeout.as_secs() * 1000);
    send(node, &Request::Mark { name, timeout_ms })
}

/// Returns the node's report, or the reason why the node cannot commit a mark now.
pub fn ready_primary(node: &Node) -> Result<Status, Failure> {
    let report = status_of(node)?;
    let (code, text) = match &report.primary {
        Some(primary) if *primary != node.name => {
            let text = format!("{primary} is Primary: run this command there");
            return Err(AdminError::new(ExitCode::OtherPrimary, text).into());
        }
        _ if report.role != Role::Primary => (
            ExitCode::Failed,
            "this node is not Primary: run this command on the Primary; see replctl status --all",
        ),
        _ if report.suspended == Suspended::User => (
            ExitCode::Failed,
            "writes are held: run replctl resume-io first",
        ),
        _ => return Ok(report),
    };
    Err(AdminError::new(code, text).into())
}

/// Writes out the caches of the file systems that this host has mounted from the volumes.
fn sync_volumes(node: &Node, timeout: Duration) -> Result<(), Failure> {
    let report = ready_primary(node)?;
    refuse_half_rewound(&report)?;
    for lease in report.write_leases {
        if let Some(owner) = lease.owner.filter(|owner| *owner != node.name)
            && lease.connected == Some(true)
        {
            eprintln!(
                "replctl: warning: {} is attached on {owner}, so the mark lacks the writes in that \
                 host's cache; to include them, run sync there first",
                lease.volume
            );
        }
    }
    for mount_point in mount_points(node) {
        // Without a quorum the call blocks, and cannot be interrupted.
        let path = mount_point.clone();
        let synced = step::call(timeout, &|| false, move || tree::sync_file_system(&path));
        synced.map_err(|error| {
            failed!(
                "no mark was set, because {} cannot be synced: {error}; see replctl status",
                mount_point.display()
            )
        })?;
    }
    Ok(())
}
