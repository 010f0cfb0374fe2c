//! The code, text and advice of every finding that `repld` reports.
//!
//! The checks only detect a fault, and call the function for it here. `node` is always the name of
//! the node that has the fault.

use std::fmt::Display;
use std::net::IpAddr;
use std::path::Path;

use super::Code;
use crate::admin::advice::Action;
use crate::admin::{Advice, Finding, Severity, repairs};
use crate::config::{Config, Node, Service, size};
use crate::host::disk_probe::{Cause, Fault};
use crate::host::shell::quoted;

fn degraded(code: Code, text: impl AsRef<str>, remedy: impl AsRef<str>) -> Finding {
    Finding::new(code, Severity::Degraded, text, remedy)
}

/// A disk failed, and the node has stopped serving. `reason` is the core's health reason.
pub fn node_failed(node: &Node, reason: &str, failure: &str, advice: &str) -> Finding {
    let text = format!("{reason}: {failure}");
    let remedy = format!("{advice}, then restart repld");
    Finding::new(Code::DiskFailed, Severity::Down, text, remedy)
        .with_advice([Advice::manual(&node.name, advice), repairs::restart(node)])
}

/// A disk operation failed, but the node continues to work.
pub fn disk_error(
    config: &Config,
    node: &Node,
    serves: bool,
    failure: &str,
    advice: &str,
) -> Finding {
    let first = match (serves, &config.failover) {
        (true, Some(_)) => "run replctl move NODE to move the service away, ",
        (true, None) => "let a cluster manager move the service, or else promote another node, ",
        (false, _) => "",
    };
    let remedy = format!("{first}{advice}, then restart repld");
    let work = Advice::manual(&node.name, format!("{first}{advice}"));
    degraded(Code::DiskFailed, failure, remedy).with_advice([work, repairs::restart(node)])
}

/// The config file lacks volumes of the resource, so the node cannot create their stores.
pub fn volumes_not_in_config(config: &Config, node: &str, volumes: &[&str]) -> Finding {
    let (file, volumes) = (config.file.display(), volumes.join(", "));
    let text = format!("{file} on {node} lacks the volume {volumes}, so {node} cannot catch up");
    let work = "copy the config file from the Primary's host";
    degraded(
        Code::StaleConfig,
        text,
        format!("{work}, then run replctl adjust on {node}"),
    )
    .with_advice([Advice::manual(node, work), repairs::adjust(config, node)])
}

/// The witness refuses a copy of `host`, and would accept it as soon as `host` is away.
pub fn host_copied(node: &str, host: &str) -> Finding {
    let text = format!("a second {host} dials {node}, and would take the place of the real one");
    let work = format!("switch the copy of {host} off, or block its way to the witness");
    degraded(Code::HostCopied, text, work).by_hand(node)
}

/// A disk operation does not complete.
pub fn disk_hangs(severity: Severity, operation: &str) -> Finding {
    Finding::new(Code::DiskHangs, severity, operation, "check that device")
}

fn file_system(node: &str, path: &Path) -> String {
    format!("the file system of {} on {node}", path.display())
}

/// Another program has frozen the file system of `dir`. The disk may be sound.
pub fn frozen(code: Code, severity: Severity, node: &str, dir: &Path) -> Finding {
    let text = format!("{} is frozen, so writes to it wait", file_system(node, dir));
    let work = format!(
        "let the snapshot that has frozen it end. If that hangs, or none runs, thaw it with fsfreeze -u {}",
        quoted(&dir.to_string_lossy())
    );
    Finding::new(code, severity, text, work).by_hand(node)
}

/// The finding for a probe's fault. `effect` follows the disk's state in its text.
fn probed_disk(code: Code, node: &str, fault: &Fault, effect: &str) -> Finding {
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

fn repair_disk(code: Code, node: &str, text: &str) -> Finding {
    let remedy = format!("look for disk errors with journalctl -k on {node}");
    degraded(code, text, remedy).with_advice([Advice::manual(
        node,
        "repair or replace the disk; journalctl -k shows its errors",
    )])
}

/// A probe has found that a disk of a data node would fail the next write.
pub fn idle_disk(node: &str, fault: &Fault) -> Finding {
    let (code, effect) = match fault.cause {
        Cause::Hangs | Cause::Frozen => (Code::DiskHangs, "the next write waits"),
        _ => (Code::DiskFailed, "the next write fails"),
    };
    probed_disk(code, node, fault, effect)
}

/// A probe has found that a witness could not record its next vote.
pub fn witness_disk(node: &str, fault: &Fault) -> Finding {
    probed_disk(
        Code::WitnessDisk,
        node,
        fault,
        "that witness cannot vote when a host fails",
    )
}

/// The same fault as the Primary repeats it, with the text that the witness has sent.
pub fn reported_witness_disk(node: &str, text: &str) -> Finding {
    repair_disk(Code::WitnessDisk, node, text).sparing()
}

/// The file system that holds `path` has less than `limit_bytes` free.
pub fn little_space(node: &str, path: &Path, limit_bytes: u64) -> Finding {
    let limit = size::text(limit_bytes);
    let state = format!("is full or nearly full (less than {limit} free)");
    disk_full(node, path, &state)
}

/// The file system that holds `path` has no free inodes.
pub fn no_inodes(node: &str, path: &Path) -> Finding {
    disk_full(node, path, "has no free inodes")
}

fn disk_full(node: &str, path: &Path, state: &str) -> Finding {
    let subject = file_system(node, path);
    let text = format!("{subject} {state}, and the node stops when a write finds no room");
    let remedy = "delete other files there, or enlarge the file system";
    degraded(Code::DiskFull, text, remedy)
}

/// An open data file was deleted, replaced or truncated.
pub fn data_file_gone(node: &str, cause: &str) -> Finding {
    let text = format!("on {node}, {cause}: this node's copy is lost when repld stops");
    let remedy = "if it was moved, move it back; otherwise leave repld running and follow replctl explain files-gone";
    degraded(Code::FilesGone, text, remedy)
}

/// The lock file was deleted or replaced.
pub fn lock_file_gone(resource: &str, node: &str, cause: &str) -> Finding {
    let text = format!("on {node}, {cause}: other programs cannot see that repld runs");
    let restart = format!("systemctl restart repld@{resource}");
    let remedy = format!("run {restart} on {node} while it is not Primary");
    let step = Advice::run(
        node,
        "restart repld while this node is not Primary",
        restart,
    );
    let finding = degraded(Code::FilesGone, text, remedy).sparing();
    finding.with_advice([step.doing(Action::StopNode)])
}

/// A verification left damaged blocks on these nodes, of which another node may have good copies.
pub fn damaged_blocks(config: &Config, node: &str, nodes: &[&str]) -> Finding {
    let text = format!("verify found damaged blocks on {}", nodes.join(" and "));
    let finding = degraded(Code::DamagedBlocks, text, "run replctl verify --repair")
        .with_advice([repairs::repair_blocks(config, node)]);
    match nodes.contains(&node) {
        true => finding,
        false => finding.sparing(),
    }
}

/// A verification found blocks that are bad on every node. So no node is less fit than another.
pub fn lost_everywhere(config: &Config, primary: &str) -> Finding {
    let text = "verify found blocks of which no node has a good copy";
    let remedy = "on the Primary, replctl verify names their files: restore or delete those, then \
                  run replctl verify --zero-lost";
    let step = |text, arguments| Advice::replctl(config, primary, text, arguments);
    let finding = degraded(Code::LostBlocks, text, remedy).sparing();
    finding.with_advice([
        step("list their files, and restore or delete those", "verify"),
        step("overwrite the blocks with zeroes", "verify --zero-lost"),
    ])
}

/// Read repair found no intact copy of a block. The other nodes lack it too, but may not know that.
pub fn lost_blocks(config: &Config, node: &str) -> Finding {
    let text = format!("{node} has damaged blocks, and no connected node had a good copy");
    let remedy = "start all data nodes, then run replctl verify --repair";
    degraded(Code::LostBlocks, text, remedy)
        .sparing()
        .with_advice([repairs::repair_blocks(config, node)])
}

/// A writable loop device is on top of a store. `undo` says how to remove `device`.
pub fn store_mounted(
    config: &Config,
    node: &str,
    found: impl Display,
    device: &Path,
    undo: impl Display,
) -> Finding {
    let remedy = format!(
        "first save any files that you changed there; on {node} run {undo}, then replctl verify --repair"
    );
    let device = quoted(&device.to_string_lossy());
    let remove = format!("umount -d {device} || losetup -d {device}");
    degraded(Code::StoreMounted, format!("on {node}, {found}"), remedy).with_advice([
        Advice::run(
            node,
            "copy any files that you changed there, and remove the device",
            remove,
        ),
        repairs::repair_blocks(config, node),
    ])
}

/// A writable loop device was on top of a store, and no verification has been clean since.
pub fn store_was_mounted(node: &str) -> Finding {
    let text = format!("a store of {node} had a writable loop device, and may be damaged");
    let remedy = "run replctl verify --repair";
    Finding::new(Code::StoreMounted, Severity::Notice, text, remedy)
}

/// An attached device has lost its connection. `user` describes the mount or program that uses it.
pub(crate) fn dead_mount(
    node: &str,
    user: &str,
    device: &str,
    volume: &str,
    commands: &[String],
    action: Action,
) -> Finding {
    let text = format!(
        "{user} on {node} gets I/O errors: {device} (volume {volume}) has lost its connection to \
         repld and does not reconnect"
    );
    let commands = commands.join(" && ");
    let remedy = format!("on {node} stop the programs that use it, then run: {commands}");
    let step = repairs::unmount(node, commands).doing(action);
    degraded(Code::DeadMount, text, remedy).with_advice([step])
}

/// A device of `nbd-client` has lost its connection, and nothing is mounted or built on it.
pub(crate) fn dead_device(node: &str, device: &str, volume: &str, commands: &[String]) -> Finding {
    let text = format!(
        "{device} (volume {volume}) on {node} has lost its connection to repld and does not reconnect"
    );
    let commands = commands.join(" && ");
    let remedy = format!("on {node} stop any program that uses it, then run: {commands}");
    let step = Advice::run(node, "stop any program that uses it, then run", commands);
    Finding::new(Code::DeadMount, Severity::Notice, text, remedy).with_advice([step])
}

/// The nodes in `missing`, which must not be empty, left the config file without `replctl drop`.
pub fn not_in_config(config: &Config, node: &str, missing: &[&str]) -> Finding {
    let text = format!(
        "{} is missing from {} on {node}, but still counts as a node that is down",
        missing.join(", "),
        config.file.display(),
    );
    let remedy = format!(
        "add it to the file again and run replctl adjust; to remove it, first run replctl drop {} on the Primary",
        missing[0]
    );
    degraded(Code::NotInConfig, text, remedy).with_advice(repairs::list_again(
        config,
        node,
        &missing.join(", "),
    ))
}

/// A Secondary is StandAlone towards `peer`, and has no Primary.
pub fn standalone(node: &str, peer: &str) -> Finding {
    let text = format!("{node} is disconnected from {peer}, and follows no Primary");
    degraded(Code::Standalone, text, "run replctl explain standalone")
}

fn no_restart(node: &str, error: impl Display) -> String {
    format!("repld on {node} runs, but would not start again: {error}")
}

/// The config file can no longer be loaded.
pub fn bad_config(severity: Severity, node: &str, error: impl Display) -> Finding {
    let remedy = format!("correct the file, then run replctl check on {node}");
    Finding::new(Code::NoRestart, severity, no_restart(node, error), remedy).with_advice([
        Advice::manual(
            node,
            "correct or restore that file, or run replctl adjust --all on another host",
        ),
    ])
}

/// The TLS secret or certificates can no longer be loaded. `error` contains the first step.
pub fn bad_identity(node: &str, error: impl Display) -> Finding {
    let remedy = format!("then run replctl check on {node}");
    degraded(Code::NoRestart, no_restart(node, error), remedy)
        .with_advice([Advice::manual(node, "correct or restore that file")])
}

/// The certificate in `file` expires soon, or has expired.
pub fn certificate_ends(
    config: &Config,
    node: &str,
    file: &Path,
    day: &str,
    has_expired: bool,
) -> Finding {
    let subject = format!("the certificate in {} on {node}", file.display());
    let text = if has_expired {
        format!("{subject} expired on {day}, so new connections are refused")
    } else {
        format!("{subject} expires on {day}")
    };
    let remedy = format!("replace the file and run replctl adjust on {node}");
    degraded(Code::CertificateEnds, text, remedy).with_advice([
        Advice::manual(node, "replace that file"),
        repairs::adjust(config, node),
    ])
}

/// The host no longer has the node's replication address.
pub fn address_lost(node: &str, address: IpAddr, config_file: &Path) -> Finding {
    let text =
        format!("{node} no longer has its address {address}, so other nodes cannot connect to it");
    let remedy = format!(
        "give {node} that address again, or set its new address in {} on every host and restart repld",
        config_file.display()
    );
    degraded(Code::BadAddress, text, remedy)
}

/// A socket file was deleted, and binding it again failed.
pub fn socket_lost(resource: &str, node: &str, error: impl Display) -> Finding {
    let text = format!("a socket of {node} was deleted and cannot be created again ({error})");
    let remedy = format!(
        "correct that on {node}; if the fault stays, move the service to another node and run \
         systemctl restart repld@{resource} on {node}"
    );
    let work = "correct that; if the fault stays, move the service away and restart repld";
    degraded(Code::SocketLost, text, remedy).with_advice([Advice::manual(node, work)])
}

/// The program of the config key `key` cannot run. `cause` contains the first step.
pub fn no_program(node: &str, key: &str, cause: &str) -> Finding {
    let text = format!("{key} cannot run on {node}: {cause}");
    let remedy = format!("then run replctl check on {node}");
    Finding {
        spares_service: key != crate::config::programs::FAILOVER_KEY,
        ..degraded(Code::NoProgram, text, remedy)
    }
    .with_advice([Advice::manual(node, "correct that program")])
}

/// The `[notify]` command failed.
///
/// This is only a notice: a lower health would be another change for the same command to report.
pub fn notify_failed(resource: &str, node: &str, program: &Path, why: &str) -> Finding {
    let program = program.display();
    let text = format!("the last alert from {node} was not sent: {program} failed ({why})");
    let remedy =
        format!("read its output with journalctl -u repld@{resource} on {node}, and correct it");
    Finding::new(Code::NotifyFailed, Severity::Notice, text, remedy)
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
pub fn service_down(config: &Config, node: &str, why: &str) -> Finding {
    let (_, units) = service_names(config);
    let text = format!("the service does not answer on {node}: {why}");
    let remedy = format!("if that lasts, run journalctl -u {units} on {node}");
    degraded(Code::ServiceDown, text, remedy).with_advice([repairs::log_of(
        node,
        "if that lasts, read the cause",
        &units,
    )])
}

/// The service of `[service]` waits on this node for a lease, with its calls.
pub fn service_silenced(node: &str) -> Finding {
    let text = format!(
        "the service on {node} is silenced until the node has a lease again; its calls continue \
         then, unless another host has taken over"
    );
    let work = "restore the contact with a majority; do not restart the service or this host, \
                because that ends the calls";
    degraded(Code::ServiceSilenced, text, work)
        .by_hand(node)
        .sparing()
}

/// The service of `[service]` has a fault that ends no call. `what` includes the remedy.
pub fn service_impaired(config: &Config, node: &str, what: &str) -> Finding {
    let (_, units) = service_names(config);
    let step = repairs::log_of(node, "read the cause", &units);
    degraded(Code::ServiceImpaired, format!("on {node}, {what}"), "")
        .with_advice([step])
        .sparing()
}

/// The audit of this host has a finding.
pub fn not_replicated(node: &str, found: &crate::manager::admin::service::AuditFinding) -> Finding {
    let step = match &found.command {
        Some(command) => Advice::run(node, &found.remedy, command),
        None => Advice::manual(node, &found.remedy),
    };
    let text = format!("on {node}, {}", found.text);
    degraded(Code::NotReplicated, text, found.advice())
        .with_advice([step])
        .sparing()
}

/// This host lacks a unit or a network of `[service]`. `why` includes the remedy.
pub fn service_unfit(node: &str, why: &str) -> Finding {
    let text = format!("{node} could not start the service");
    degraded(Code::ServiceUnfit, text, why).by_hand(node)
}

/// The `[failover]` service failed.
pub fn service_failed(config: &Config, node: &str, how: &str) -> Finding {
    let (name, units) = service_names(config);
    let text = format!("the service {name} failed on {node} ({how})");
    let remedy = format!("on {node} run journalctl -u {units}");
    degraded(Code::ServiceFailed, text, remedy).with_advice([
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
) -> Finding {
    let effect = if is_primary {
        "nothing starts or watches the service there"
    } else {
        "that node cannot take over"
    };
    let text = format!("auto-failover is not running on {node}, so {effect}");
    // A replaced host has not enabled the unit. A restart also replaces a process of version 0.1,
    // which sends no reports.
    let unit = format!("replicator-failover@{resource}");
    let command = format!("systemctl enable {unit} && systemctl restart {unit}");
    Finding::new(
        Code::NoAutoFailover,
        severity,
        text,
        format!("on {node} run {command}"),
    )
    .with_advice([Advice::run(node, "start auto-failover", command)])
}

/// The service has failed, and stays on this node because no other host would do better.
pub fn service_retried(config: &Config, node: &str, how: &str, pause_s: u64) -> Finding {
    let failed = service_failed(config, node, how);
    let text = format!(
        "the other hosts cannot run the service or have failed lately, so {node} retries it after a pause of {pause_s} s: {}",
        failed.text
    );
    let retry = Advice::replctl(config, node, "retry at once", "service start");
    degraded(Code::ServiceFailed, text, failed.remedy)
        .with_advice(failed.advice)
        .with_advice([retry])
}

/// An operator has run `replctl maintenance on`.
pub fn maintenance(config: &Config, node: &str) -> Finding {
    let text = "maintenance is on: the service is not restarted, and no host takes over";
    let step = Advice::replctl(
        config,
        node,
        "end the maintenance when the work is done",
        "maintenance off",
    );
    degraded(
        Code::Maintenance,
        text,
        "to end it, run replctl maintenance off",
    )
    .with_advice([step])
}

/// An operator has run `replctl service stop`.
pub fn service_stopped(config: &Config, node: &str) -> Finding {
    let text = "an operator has stopped the service on all hosts";
    let step = Advice::replctl(config, node, "start the service", "service start");
    degraded(Code::ServiceStopped, text, "run replctl service start")
        .with_advice([step])
        .sparing()
}

/// The gateway of `[service]` does not answer this host. The verdict compares the hosts, because a
/// gateway that is dead for all makes none of them a worse choice.
pub fn no_gateway(config: &Config, node: &str) -> Finding {
    let gateway = config.service.as_ref().and_then(|service| service.gateway);
    let gateway = gateway.map_or_else(|| "of [service]".to_owned(), |ip| ip.to_string());
    let text = format!("the gateway {gateway} does not answer {node}, so phones may not reach it");
    let remedy = "check the link to the phones' network, and that the gateway answers ping";
    gateway_fault(node, text, remedy)
}

/// `replctl auto-failover` may not open an ICMP socket.
pub fn gateway_untested(node: &str) -> Finding {
    let text = format!("auto-failover on {node} may not send pings, so the gateway is not tested");
    gateway_fault(node, text, "run auto-failover as root, with CAP_NET_RAW")
}

fn gateway_fault(node: &str, text: String, remedy: &str) -> Finding {
    degraded(Code::NoGateway, text, remedy)
        .by_hand(node)
        .sparing()
}
