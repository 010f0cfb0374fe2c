//! `replctl check`: finds problems that would keep this node from starting or from reaching its
//! peers. `init`, `drbd` and `protect` run parts of the same [`table`].
//!
//! This crate has the rows of the disk. A caller passes in those of the manager. The observers also
//! work before the node is formatted, and remove every probe file that they create.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

mod backing_files;
mod block_stack;
mod cluster;
mod contents;
mod encryption;
mod exposure;
mod host;
mod json;
mod limits;
mod observer;
mod peers;
mod platform;
mod programs;
mod running;
mod screen;
mod snapshots;
mod start;
mod table;
mod tls;
mod undo;

use std::io::IsTerminal;

use repl_base::Failure;
use repl_base::nodes::on_disk::is_running;
use repl_base::ui::output::{is_brief, print, readable};
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node};

pub use backing_files::free_bytes;
pub use encryption::loses_encryption;
pub use host::{Host, Outcome, Plan, is_data_node};
pub use observer::{Observer, Stage, User, always, of_service, row};
pub use start::daemon;

/// Runs the rows of `user`, both the disk's and `more`, and adds their lines to `host`.
fn observe(host: &mut Host<'_>, user: User, more: &[Observer]) {
    observer::run(host, user, table::rows().iter().chain(more));
}

/// Runs all checks and prints one line for each, or JSON. Returns an error if any check failed.
pub fn check(
    config: &Config,
    node: &Node,
    more: &[Observer],
    as_json: bool,
) -> Result<(), Failure> {
    let mut host = Host::new(config, node);
    host.report = match running::report(config, node) {
        Ok(report) => report,
        // Most other checks query `repld` too, and each would wait for its time-out.
        Err(silent) => {
            host.add("status", Err(silent.clone()));
            print(&match as_json {
                true => json::text(node, &host.lines)?,
                false => readable(screen::for_scripts(&host.lines)),
            })?;
            return Err(Failure::Failed(silent.to_string()));
        }
    };
    host.daemon = start::daemon(config, node);
    // The lock file may have been deleted under a running `repld`.
    host.is_running = host.report.is_some() || host.daemon.is_some() || is_running(&node.data_dir);
    host.denial = repl_base::system::host::denial(&node.admin_socket());
    observe(&mut host, User::Check, more);
    print(&match std::io::stdout().is_terminal() {
        _ if as_json => json::text(node, &host.lines)?,
        true => screen::for_terminal(&node.name, &host.lines, is_brief()),
        false => screen::for_scripts(&host.lines),
    })?;
    match failures(&host).as_slice() {
        [] => Ok(()),
        [only] => Err(Failure::Failed(only.clone())),
        [first, rest @ ..] => Err(Failure::Failed(format!(
            "{first} (and {} more)",
            rest.len()
        ))),
    }
}

/// Checks this host against a config that is not written yet.
///
/// Fails with all problems that the config causes. Otherwise returns the host's problems and all
/// warnings. If DRBD `has_stores`, it is no problem that they are in use and hold data.
pub fn before_writing(
    config: &Config,
    node: &Node,
    has_stores: bool,
    more: &[Observer],
) -> Result<Vec<String>, Failure> {
    let look = |user| {
        let mut host = Host::new(config, node);
        (host.is_running, host.drbd_has_stores) = (is_running(&node.data_dir), has_stores);
        observe(&mut host, user, more);
        host
    };
    let of_config = look(User::Layout);
    refuse("nothing was written: ", &of_config)?;
    let of_host = look(User::Init);
    let mut problems = Vec::from_iter(of_host.problems().chain(of_config.problems()));
    problems.sort_by_key(|problem| !problem.is_failure());
    Ok(problems.into_iter().map(Problem::to_string).collect())
}

/// Checks a config that is not installed yet, for a stopped node. Prints one line for each check.
pub fn before_installing(config: &Config, node: &Node, more: &[Observer]) -> Result<(), Failure> {
    let mut host = Host::new(config, node);
    host.is_running = is_running(&node.data_dir);
    observe(&mut host, User::Layout, more);
    observe(&mut host, User::Install, more);
    print(&readable(screen::for_scripts(&host.lines)))?;
    refuse("", &host)
}

/// Fails with all problems of this host that would keep `repld` from starting on DRBD's disks.
pub fn before_taking_disks(config: &Config, node: &Node) -> Result<(), Failure> {
    let mut host = Host::new(config, node);
    observe(&mut host, User::Drbd, &[]);
    refuse("", &host)
}

/// Returns the paths of the config that the unit of `repld` could not use.
#[must_use]
pub fn of_sandbox(config: &Config, node: &Node) -> Vec<Problem> {
    Vec::from_iter(
        start::sandbox(config, node)
            .into_iter()
            .filter_map(Result::err),
    )
}

/// Refuses a set-up on a host that a hypervisor's snapshot would hang.
pub fn refuse_hanging_snapshots(node: &Node) -> Result<(), Failure> {
    let problem = snapshots::check(node, repl_cluster::admin::Problem::failure);
    problem.map_or(Ok(()), |problem| Err(Failure::Failed(problem.to_string())))
}

/// Returns the warnings for a plan of `protect`.
pub fn before_protecting(
    config: &Config,
    node: &Node,
    plan: Plan<'_>,
    more: &[Observer],
) -> Vec<Problem> {
    let mut host = Host::new(config, node);
    host.plan = Some(plan);
    observe(&mut host, User::Protect, more);
    host.problems().cloned().collect()
}

fn failures(host: &Host<'_>) -> Vec<String> {
    let failed = host.problems().filter(|problem| problem.is_failure());
    failed.map(Problem::to_string).collect()
}

fn refuse(preface: &str, host: &Host<'_>) -> Result<(), Failure> {
    match failures(host).join("; also, ") {
        all if all.is_empty() => Ok(()),
        all => Err(Failure::Failed(format!("{preface}{all}"))),
    }
}
