//! The code, text and advice of every finding that `repld` reports.
//!
//! The checks only detect a fault, and call the function for it here. `node` is always the name of
//! the node that has the fault.

use std::fmt::Display;
use std::net::IpAddr;
use std::path::Path;

use super::Code;
use crate::admin::advice::Action;
use crate::admin::{Advice, Problem, Severity, repairs};
use crate::config::{Config, Node, Service, size};
use crate::host::disk_probe::{Cause, Fault};
use crate::host::shell::quoted;

/// A disk failed, and the node has stopped serving. `reason` is the core's health reason.
pub fn node_failed(node: &Node, reason: &str, failure: &str, advice: &str) -> Problem {
    let text = format!("{reason}: {failure}");
    Problem::failure(Code::DiskFailed, text)
        .with([Advice::manual(&node.name, advice), repairs::restart(node)])
}

/// A disk operation failed, but the node continues to work.
pub fn disk_error(
    config: &Config,
    node: &Node,
    serves: bool,
    failure: &str,
    advice: &str,
) -> Problem {
    let first = match (serves, &config.failover) {
        (true, Some(_)) => "run replctl move NODE to move the service away, ",
        (true, None) => "let a cluster manager move the service, or else promote another node, ",
        (false, _) => "",
    };
    let work = Advice::manual(&node.name, format!("{first}{advice}"));
    Problem::warning(Code::DiskFailed, failure).with([work, repairs::restart(node)])
}

/// The config file lacks volumes of the resource, so the node cannot create their stores.
pub fn volumes_not_in_config(config: &Config, node: &str, volumes: &[&str]) -> Problem {
    let (file, volumes) = (config.file.display(), volumes.join(", "));
    let text = format!("{file} on {node} lacks the volume {volumes}, so {node} cannot catch up");
    let work = "copy the config file from the Primary's host";
    Problem::warning(Code::StaleConfig, text)
        .with([Advice::manual(node, work), repairs::adjust(config, node)])
}

/// The witness refuses a copy of `host`, and would accept it as soon as `host` is away.
pub fn host_copied(node: &str, host: &str) -> Problem {
    let text = format!("a second {host} dials {node}, and would take the place of the real one");
    let work = format!("switch the copy of {host} off, or block its way to the witness");
    Problem::warning(Code::HostCopied, text).on(node).fix(work)
}

/// A disk operation does not complete.
pub fn disk_hangs(severity: Severity, operation: &str) -> Problem {
    Problem::new(Code::DiskHangs, severity, operation).fix("check that device")
}

fn file_system(node: &str, path: &Path) -> String {
    format!("the file system of {} on {node}", path.display())
}

/// Another program has frozen the file system of `dir`. The disk may be sound.
pub fn frozen(code: Code, severity: Severity, node: &str, dir: &Path) -> Problem {
    let text = format!("{} is frozen, so writes to it wait", file_system(node, dir));
    let work = format!(
        "let the snapshot that has frozen it end. If that hangs, or none runs, thaw it with fsfreeze -u {}",
        quoted(&dir.to_string_lossy())
    );
    Problem::new(code, severity, text).on(node).fix(work)
}

/// The finding for a probe's fault. `effect` follows the disk's state in its text.
fn probed_disk(code: Code, node: &str, fault: &Fault, effect: &str) -> Problem {
    let state = match &fault.cause {
        Cause::Frozen => return frozen(code, Severity::Degraded, node, &fault.path),
        Cause::ReadOnly => "is read-only".to_owned(),
        Cause::Hangs => "does not answer".to_owned(),
        Cause::Fails(error) => format!("fails ({error})"),
    };
    let path = fault.path.display();
    repair_disk(
        code,
        node,
        &format!("the disk of {path} on {node} {state}, so {effect}"),
    )
}

fn repair_disk(code: Code, node: &str, text: &str) -> Problem {
    let work = "repair or replace the disk; journalctl -k shows its errors";
    Problem::warning(code, text).on(node).fix(work)
}

/// A probe has found that a disk of a data node would fail the next write.
pub fn idle_disk(node: &str, fault: &Fault) -> Problem {
    let (code, effect) = match fault.cause {
        Cause::Hangs | Cause::Frozen => (Code::DiskHangs, "the next write waits"),
        _ => (Code::DiskFailed, "the next write fails"),
    };
    probed_disk(code, node, fault, effect)
}

/// A probe has found that a witness could not record its next vote.
pub fn witness_disk(node: &str, fault: &Fault) -> Problem {
    probed_disk(
        Code::WitnessDisk,
        node,
        fault,
        "that witness cannot vote when a host fails",
    )
}

/// The same fault as the Primary repeats it, with the text that the witness has sent.
pub fn reported_witness_disk(node: &str, text: &str) -> Problem {
    repair_disk(Code::WitnessDisk, node, text).sparing()
}

/// The file system that holds `path` has less than `limit_bytes` free.
pub fn little_space(node: &str, path: &Path, limit_bytes: u64) -> Problem {
    let limit = size::text(limit_bytes);
    let state = format!("is full or nearly full (less than {limit} free)");
    disk_full(node, path, &state)
}

/// The file system that holds `path` has no free inodes.
pub fn no_inodes(node: &str, path: &Path) -> Problem {
    disk_full(node, path, "has no free inodes")
}

fn disk_full(node: &str, path: &Path, state: &str) -> Problem {
    let subject = file_system(node, path);
    let text = format!("{subject} {state}, and the node stops when a write finds no room");
    let remedy = "delete other files there, or enlarge the file system";
    Problem::warning(Code::DiskFull, text).fix(remedy)
}

/// An open data file was deleted, replaced or truncated.
pub fn data_file_gone(node: &str, cause: &str) -> Problem {
    let text = format!("on {node}, {cause}: this node's copy is lost when repld stops");
    let remedy = "if it was moved, move it back; otherwise leave repld running and follow replctl explain files-gone";
    Problem::warning(Code::FilesGone, text).fix(remedy)
}

/// The lock file was deleted or replaced.
pub fn lock_file_gone(resource: &str, node: &str, cause: &str) -> Problem {
    let text = format!("on {node}, {cause}: other programs cannot see that repld runs");
    let restart = format!("systemctl restart repld@{resource}");
    let when = "restart repld while this node is not Primary";
    let step = Advice::run(node, when, restart).doing(Action::StopNode);
    Problem::warning(Code::FilesGone, text)
        .with([step])
        .sparing()
}

/// A verification left damaged blocks on these nodes, of which another node may have good copies.
pub fn damaged_blocks(config: &Config, node: &str, nodes: &[&str]) -> Problem {
    let text = format!("verify found damaged blocks on {}", nodes.join(" and "));
    let finding =
        Problem::warning(Code::DamagedBlocks, text).with([repairs::repair_blocks(config, node)]);
    match nodes.contains(&node) {
        true => finding,
        false => finding.sparing(),
    }
}

/// A verification found blocks that are bad on every node. So no node is less fit than another.
pub fn lost_everywhere(config: &Config, primary: &str) -> Problem {
    let text = "verify found blocks of which no node has a good copy";
    let step = |text, arguments| Advice::replctl(config, primary, text, arguments);
    let finding = Problem::warning(Code::LostBlocks, text).sparing();
    finding.with([
        step("list their files, and restore or delete those", "verify"),
        step("overwrite the blocks with zeroes", "verify --zero-lost"),
    ])
}

/// Read repair found no intact copy of a block. The other nodes lack it too, but may not know that.
pub fn lost_blocks(config: &Config, node: &str) -> Problem {
    let text = format!("{node} has damaged blocks, and no connected node had a good copy");
    Problem::warning(Code::LostBlocks, text).sparing().with([
        Advice::manual(node, "start all data nodes"),
        repairs::repair_blocks(config, node),
    ])
}

/// A writable loop device is on top of a store.
pub fn store_mounted(config: &Config, node: &str, found: impl Display, device: &Path) -> Problem {
    let device = quoted(&device.to_string_lossy());
    let remove = format!("umount -d {device} || losetup -d {device}");
    Problem::warning(Code::StoreMounted, format!("on {node}, {found}")).with([
        Advice::run(
            node,
            "copy any files that you changed there, and remove the device",
            remove,
        ),
        repairs::repair_blocks(config, node),
    ])
}

/// A writable loop device was on top of a store, and no verification has been clean since.
pub fn store_was_mounted(node: &str) -> Problem {
    let text = format!("a store of {node} had a writable loop device, and may be damaged");
    Problem::notice(Code::StoreMounted, text).fix("run replctl verify --repair")
}

/// An attached device has lost its connection. `user` describes the mount or program that uses it.
pub(crate) fn dead_mount(
    node: &str,
    user: &str,
    device: &str,
    volume: &str,
    commands: &[String],
    action: Action,
) -> Problem {
    let text = format!(
        "{user} on {node} gets I/O errors: {device} (volume {volume}) has lost its connection to \
         repld and does not reconnect"
    );
    let commands = commands.join(" && ");
    let step = repairs::unmount(node, commands).doing(action);
    Problem::warning(Code::DeadMount, text).with([step])
}

/// A device of `nbd-client` has lost its connection, and nothing is mounted or built on it.
pub(crate) fn dead_device(node: &str, device: &str, volume: &str, commands: &[String]) -> Problem {
    let text = format!(
        "{device} (volume {volume}) on {node} has lost its connection to repld and does not reconnect"
    );
    let commands = commands.join(" && ");
    let step = "stop any program that uses it, and replace the device";
    Problem::notice(Code::DeadMount, text)
        .on(node)
        .run(step, commands)
}

/// The nodes in `missing`, which must not be empty, left the config file without `replctl drop`.
pub fn not_in_config(config: &Config, node: &str, missing: &[&str]) -> Problem {
    let text = format!(
        "{} is missing from {} on {node}, but still counts as a node that is down",
        missing.join(", "),
        config.file.display(),
    );
    Problem::warning(Code::NotInConfig, text).with(repairs::list_again(
        config,
        node,
        &missing.join(", "),
    ))
}

/// A Secondary is StandAlone towards `peer`, and has no Primary.
pub fn standalone(node: &str, peer: &str) -> Problem {
    let text = format!("{node} is disconnected from {peer}, and follows no Primary");
    Problem::warning(Code::Standalone, text).fix("run replctl explain standalone")
}

fn no_restart(node: &str, error: impl Display) -> String {
    format!("repld on {node} runs, but would not start again: {error}")
}

/// The config file can no longer be loaded.
pub fn bad_config(severity: Severity, node: &str, error: impl Display) -> Problem {
    let work = "correct or restore that file, or run replctl adjust --all on another host";
    Problem::new(Code::NoRestart, severity, no_restart(node, error))
        .with([Advice::manual(node, work)])
}

/// The TLS secret or certificates can no longer be loaded. `error` contains the first step.
pub fn bad_identity(node: &str, error: impl Display) -> Problem {
    Problem::warning(Code::NoRestart, no_restart(node, error))
        .on(node)
        .fix("correct or restore that file; the other data hosts have the same secret")
}

/// The certificate in `file` expires soon, or has expired.
pub fn certificate_ends(
    config: &Config,
    node: &str,
    file: &Path,
    day: &str,
    has_expired: bool,
) -> Problem {
    let subject = format!("the certificate in {} on {node}", file.display());
    let text = if has_expired {
        format!("{subject} expired on {day}, so new connections are refused")
    } else {
        format!("{subject} expires on {day}")
    };
    Problem::warning(Code::CertificateEnds, text).with([
        Advice::manual(node, "replace that file"),
        repairs::adjust(config, node),
    ])
}

/// The host no longer has the node's replication address.
pub fn address_lost(node: &str, address: IpAddr, config_file: &Path) -> Problem {
    let text =
        format!("{node} no longer has its address {address}, so other nodes cannot connect to it");
    let remedy = format!(
        "give {node} that address again, or replace it in {} on every host, also in keys such as \
         nbd_listen, and restart repld",
        config_file.display()
    );
    Problem::warning(Code::BadAddress, text).fix(remedy)
}

/// A socket file was deleted, and binding it again failed.
pub fn socket_lost(node: &str, error: impl Display) -> Problem {
    let text = format!("a socket of {node} was deleted and cannot be created again ({error})");
    let work = "correct that; if the fault stays, move the service away and restart repld";
    Problem::warning(Code::SocketLost, text).with([Advice::manual(node, work)])
}

/// The program of the config key `key` cannot run. `cause` contains the first step.
pub fn no_program(node: &str, key: &str, cause: &str) -> Problem {
    let text = format!("{key} cannot run on {node}: {cause}");
    let spares_service = key != crate::config::programs::FAILOVER_KEY;
    let problem = Problem {
        spares_service,
        ..Problem::warning(Code::NoProgram, text)
    };
    problem.on(node).fix("correct that program")
}

/// The `[notify]` command failed.
///
/// This is only a notice: a lower health would be another change for the same command to report.
pub fn notify_failed(resource: &str, node: &str, program: &Path, why: &str) -> Problem {
    let program = program.display();
    let text = format!("the last alert from {node} was not sent: {program} failed ({why})");
    let remedy =
        format!("read its output with journalctl -u repld@{resource} on {node}, and correct it");
    Problem::notice(Code::NotifyFailed, text).fix(remedy)
}

/// Returns the name of the service, and the units whose logs explain it, joined by `-u`.
fn service_names(config: &Config) -> (String, String) {
    let own_unit = format!("replicator-failover@{}", config.resource);
    match (
        &config.service,
        config.failover.as_ref().map(|f| &f.service),
    ) {
        (Some(declared), _) => {
            let units = [&[own_unit], &declared.units[..]].concat();
            (config.resource.clone(), units.join(" -u "))
        }
        (_, Some(Service::Command(path))) => (path.display().to_string(), own_unit),
        (_, Some(Service::Unit(unit))) => (unit.clone(), format!("{own_unit} -u {unit}")),
        (_, None) => ("of [failover]".to_owned(), own_unit),
    }
}

/// The service of `[service]` is on this node, but does not pass its checks.
pub fn service_down(config: &Config, node: &str, why: &str) -> Problem {
    let (_, units) = service_names(config);
    let text = format!("the service does not answer on {node}: {why}");
    let step = repairs::log_of(node, "if that lasts, read the cause", &units);
    Problem::warning(Code::ServiceDown, text).with([step])
}

/// The service of `[service]` waits on this node for a lease, with its calls.
pub fn service_silenced(node: &str) -> Problem {
    let text = format!(
        "the service on {node} is silenced until the node has a lease again; its calls continue \
         then, unless another host has taken over"
    );
    let work = "restore the contact with a majority; do not restart the service or this host, \
                because that ends the calls";
    Problem::warning(Code::ServiceSilenced, text)
        .on(node)
        .fix(work)
        .sparing()
}

/// The service of `[service]` has a fault that ends no call.
pub fn service_impaired(config: &Config, node: &str, found: Problem) -> Problem {
    let (_, units) = service_names(config);
    let log = (found.advice.is_empty()).then(|| repairs::log_of(node, "read the cause", &units));
    Problem::warning(Code::ServiceImpaired, format!("on {node}, {}", found.text))
        .with(found.advice)
        .with(log)
        .on(node)
        .sparing()
}

/// The audit of this host has a finding.
pub fn not_replicated(node: &str, found: &Problem) -> Problem {
    let problem = Problem::warning(Code::NotReplicated, format!("on {node}, {}", found.text));
    problem.with(found.advice.clone()).on(node).sparing()
}

/// This host lacks a unit or a network of `[service]`.
pub fn service_unfit(node: &str, found: Problem) -> Problem {
    let text = format!("the service cannot start on {node}: {}", found.text);
    Problem::warning(Code::ServiceUnfit, text)
        .with(found.advice)
        .on(node)
}

/// The `[failover]` service failed.
pub fn service_failed(config: &Config, node: &str, how: &str) -> Problem {
    let (name, units) = service_names(config);
    let text = format!("the service {name} failed on {node} ({how})");
    Problem::warning(Code::ServiceFailed, text).with([
        repairs::log_of(node, "read the cause", &units),
        Advice::manual(node, "correct it, or if the file is on the volume, do that on the Primary; the service then starts by itself"),
    ])
}

/// `replctl auto-failover` is configured, but sends no reports.
pub fn no_auto_failover(
    severity: Severity,
    resource: &str,
    node: &str,
    is_primary: bool,
) -> Problem {
    let effect = if is_primary {
        "nothing starts or watches the service there"
    } else {
        "that node cannot take over"
    };
    let text = format!("auto-failover is not running on {node}, so {effect}");
    // A replaced host has not enabled the unit. A restart also replaces a process that hangs.
    let unit = format!("replicator-failover@{resource}");
    let command = format!("systemctl enable {unit} && systemctl restart {unit}");
    let step = Advice::run(node, "start auto-failover", command);
    Problem::new(Code::NoAutoFailover, severity, text).with([step])
}

/// The service has failed, and stays on this node because no other host would do better.
pub fn service_retried(config: &Config, node: &str, how: &str, pause_s: u64) -> Problem {
    let failed = service_failed(config, node, how);
    let text = format!(
        "the other hosts cannot run the service or have failed lately, so {node} retries it after a pause of {pause_s} s: {}",
        failed.text
    );
    let retry = Advice::replctl(config, node, "retry at once", "service start");
    Problem::warning(Code::ServiceFailed, text)
        .with(failed.advice)
        .with([retry])
}

/// An operator has run `replctl maintenance on`.
pub fn maintenance(config: &Config, node: &str) -> Problem {
    let text = "maintenance is on: the service is not restarted, and no host takes over";
    let end = "end the maintenance when the work is done";
    let step = Advice::replctl(config, node, end, "maintenance off");
    Problem::warning(Code::Maintenance, text).with([step])
}

/// An operator has run `replctl service stop`.
pub fn service_stopped(config: &Config, node: &str) -> Problem {
    let text = "an operator has stopped the service on all hosts";
    let step = Advice::replctl(config, node, "start the service", "service start");
    Problem::warning(Code::ServiceStopped, text)
        .with([step])
        .sparing()
}

/// The gateway of `[service]` does not answer this host. The verdict compares the hosts, because a
/// gateway that is dead for all makes none of them a worse choice.
pub fn no_gateway(config: &Config, node: &str) -> Problem {
    let gateway = config.service.as_ref().and_then(|service| service.gateway);
    let gateway = gateway.map_or_else(|| "of [service]".to_owned(), |ip| ip.to_string());
    let text = format!("the gateway {gateway} does not answer {node}, so phones may not reach it");
    let problem = Problem::warning(Code::NoGateway, text).on(node).sparing();
    problem.fix("check the link to the phones' network, and that the gateway answers ping")
}

/// `replctl auto-failover` may not open an ICMP socket.
pub fn gateway_untested(node: &str) -> Problem {
    let text = format!("auto-failover on {node} may not send pings, so the gateway is not tested");
    let problem = Problem::warning(Code::NoGateway, text).on(node).sparing();
    problem.fix("run auto-failover as root, with CAP_NET_RAW")
}
