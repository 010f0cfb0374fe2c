//! `replctl can-stop`: tests whether the cluster keeps serving without this host, and waits for it.
//!
//! Two hosts that only test could both get a yes. With `--announce`, a host first publishes that it
//! is about to stop, and tests afterwards. Of two such hosts, at least one sees the other's
//! announcement. A host that gets a no withdraws its own and tries again after a random pause, so
//! two hosts cannot keep each other waiting.

use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::nodes::idle::{self, IdleWait};
use repl_base::nodes::queries::{ask_service, judge};
use repl_base::ui::output::print;
use repl_cluster::admin::client::{ClientError, set_findings};
use repl_cluster::admin::{AdminError, Advice, Code, ExitCode, Problem, Role, Stopping};
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::service::{CallCount, ServiceRequest};
use repl_pacemaker::reporter::ask_all;
use repl_volume::attach;

use super::requests::optional_report;

/// The average pause between two queries of the nodes.
const PAUSE: Duration = Duration::from_millis(500);
const COUNT_PAUSE: Duration = Duration::from_millis(50);
/// How long the result of a test holds while this host waits for its calls.
const TEST_LIFETIME: Duration = Duration::from_secs(3);
/// How long an announcement lasts if `repld` does not end. systemd forces a shutdown after this
/// time.
const ANNOUNCED_FOR: Duration = Duration::from_secs(30 * 60);
/// The source of the finding that is the announcement.
const SOURCE: &str = "can-stop";

fn test(config: &Config, node: &Node) -> Stopping {
    judge(config, &ask_all(config, node)).stop_of(&node.name)
}

fn permits(stopping: &Stopping) -> bool {
    matches!(stopping, Stopping::Safe(_) | Stopping::Degrades(_))
}

/// Tests, and leaves an announcement if the answer is yes.
fn test_and_announce(config: &Config, node: &Node) -> Stopping {
    // A host that has to wait anyway must not hold up the others.
    let mut result = test(config, node);
    if permits(&result) && announce(config, node) {
        result = test(config, node);
    }
    if !permits(&result) {
        // The next attempt repeats this, and the announcement ends with `repld` in any case.
        let _ = withdraw(node);
    }
    result
}

/// Returns whether `repld` has taken the announcement.
fn announce(config: &Config, node: &Node) -> bool {
    let name = &node.name;
    let text = format!("{name} is about to stop");
    let remedy = "stop no other host until it is back";
    let step = Advice::replctl(
        config,
        name,
        "if it does not stop after all, tell the others",
        "can-stop --withdraw",
    );
    let finding = Problem::notice(Code::Stopping, text)
        .on(name)
        .fix(remedy)
        .with([step]);
    match set_findings(node, SOURCE, &[finding], Some(ANNOUNCED_FOR)) {
        Ok(true) => return true,
        // The others do not count on a node without `repld`.
        Err(ClientError::Absent { .. }) => {}
        Ok(false) => eprintln!("replctl: warning: repld has refused to announce the stop"),
        Err(error) => eprintln!("replctl: warning: the stop is not announced: {error}"),
    }
    false
}

pub(super) fn withdraw(node: &Node) -> Result<(), ClientError> {
    set_findings(node, SOURCE, &[], None).map(drop)
}

/// A device follows the Primary, so its users may run on a host that the cluster does not need.
fn warn_of_remote_devices(node: &Node) {
    let devices = attach::attached(node);
    if !devices.is_empty() && optional_report(node).is_some_and(|r| r.role == Role::Secondary) {
        let devices = Vec::from_iter(devices.into_iter().map(|attached| attached.device));
        eprintln!(
            "replctl: warning: the programs that use {} run on this host, and stop with it",
            devices.join(", ")
        );
    }
}

/// Says what happens to a mount that no cluster manager moves. Returns whether there is one.
fn warn_of_mounts(config: &Config, node: &Node) -> bool {
    let is_managed = config.failover.is_some() || repl_pacemaker::host::manages(config, node);
    let used = repl_cluster::node::attached::used_devices(node);
    let places = Vec::from_iter(
        used.iter()
            .map(|device| device.place().display().to_string()),
    );
    if is_managed || places.is_empty() {
        return false;
    }
    let sequel = match judge(config, &ask_all(config, node)).has_auto_failover {
        true => "the disk is then free for the protected service",
        false => {
            "nobody takes over: to move it, unmount it here, and mount it on another host. For a \
             device that you have attached yourself, also detach and demote"
        }
    };
    let places = places.join(", ");
    eprintln!("replctl: warning: the mount of {places} ends with this host, and {sequel}");
    true
}

fn random_pause() -> Duration {
    PAUSE * fastrand::u32(..200) / 100
}

/// Returns the count of this host's calls. `None` without a counted service.
fn count(node: &Node) -> Option<CallCount> {
    idle::count_in(&ask_service(node, ServiceRequest::AwaitCount)?.report?)
}

/// Waits for a moment without calls. Returns `false` if that took so long that the cluster may have
/// changed.
fn await_idle(node: &Node, wait: &mut IdleWait) -> Result<bool, String> {
    let began = Instant::now();
    while let Some(count) = count(node)
        && !wait.is_over(&count)?
    {
        std::thread::sleep(COUNT_PAUSE);
    }
    Ok(began.elapsed() < TEST_LIFETIME)
}

pub(super) fn can_stop(
    config: &Config,
    node: &Node,
    wait: Duration,
    announces: bool,
    when_idle: bool,
) -> Result<(), Failure> {
    let (began, mut idle) = (Instant::now(), IdleWait::new(wait));
    if !warn_of_mounts(config, node) {
        warn_of_remote_devices(node);
    }
    loop {
        let result = await_others(
            config,
            node,
            wait.saturating_sub(began.elapsed()),
            announces,
        );
        // A shutdown goes on after a refusal too, so it waits for the calls in any case.
        match when_idle.then(|| await_idle(node, &mut idle)) {
            Some(Ok(false)) if began.elapsed() < wait => {}
            Some(Err(why)) if result.is_ok() => {
                let _ = announces.then(|| withdraw(node));
                let text = format!("stopping this host may end calls, because {why}");
                return Err(AdminError::new(ExitCode::NoQuorum, text).into());
            }
            _ => return print(&result?).map(drop),
        }
    }
}

/// Waits until the other nodes can do without this one. Returns the text for standard output.
fn await_others(
    config: &Config,
    node: &Node,
    wait: Duration,
    announces: bool,
) -> Result<String, Failure> {
    let (began, mut told) = (Instant::now(), String::new());
    let attempt = if announces { test_and_announce } else { test };
    let why = loop {
        match attempt(config, node) {
            Stopping::Safe(text) => return Ok(text + "\n"),
            Stopping::Degrades(text) => {
                eprintln!("replctl: warning: {text}");
                return Ok(String::new());
            }
            Stopping::NotYet(why) if began.elapsed() < wait => {
                if why != told {
                    let left = wait.saturating_sub(began.elapsed()).as_secs_f64().ceil();
                    eprintln!("replctl: waiting for up to {left} s, because {why}");
                    told = why;
                }
                std::thread::sleep(random_pause());
            }
            Stopping::NotYet(why) | Stopping::Never(why) => break why,
        }
    };
    let text = format!("stopping this host stops the service: {why}; see replctl status --all");
    Err(AdminError::new(ExitCode::NoQuorum, text).into())
}
