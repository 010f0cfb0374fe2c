//! Finds devices whose I/O waits for a connection, or will wait once their connection ends.
//!
//! A device counts whether or not it is mounted, because a program may use it directly.

use std::path::{Path, PathBuf};

use super::holder::{self, Report};
use super::{Holder, Recorded, records, replctl_on, with_pacemaker_first};
use crate::admin::advice::Action;
use crate::admin::{Advice, Code, Problem, Status};
use crate::config::{Config, Node};
use crate::host::lossy;
use crate::host::shell::quoted;
use crate::node::pacemaker;

/// An attached device that is meant to reconnect.
#[derive(Debug, Clone)]
pub struct HeldDevice {
    pub path: PathBuf,
    volume: String,
    /// `None` if no holder runs.
    report: Option<Report>,
    /// The holder's pid, if a signal has stopped it.
    stopped: Option<i32>,
}

/// The reason why a device needs an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault<'a> {
    NoHolder {
        waits: bool,
    },
    HolderStopped {
        pid: i32,
        waits: bool,
    },
    NoPrimary,
    /// The device has no connection to this Primary.
    Unreached(&'a str),
}

/// Returns the node's devices that are meant to reconnect.
pub fn held_devices(node: &Node) -> Vec<HeldDevice> {
    let root = Path::new("/");
    let is_stopped = |pid: &i32| {
        lossy::read(format!("/proc/{pid}/status")).is_ok_and(|text| text.contains("\nState:\tT"))
    };
    let read = |record: PathBuf| {
        let device = Recorded::read(root, &record, node)?;
        let is_held =
            Holder::of(&record) == Holder::Reconnects && device.block.join("pid").exists();
        is_held.then(|| HeldDevice {
            path: device.path,
            volume: device.volume,
            report: Report::read(&record),
            stopped: holder::pid(&record).filter(is_stopped),
        })
    };
    let mut devices: Vec<_> = records(root).filter_map(read).collect();
    devices.sort_by(|a, b| a.path.cmp(&b.path));
    devices
}

impl HeldDevice {
    /// Compares the device's connection with the Primary that `status`, of the same host, names.
    pub fn fault<'a>(&self, status: &'a Status) -> Option<Fault<'a>> {
        let volume = status.export(&self.volume);
        let has_local_client = volume.is_some_and(|volume| volume.nbd_clients > Some(0));
        let Some(report) = &self.report else {
            let waits = !has_local_client;
            return Some(Fault::NoHolder { waits });
        };
        if let Some(pid) = self.stopped {
            let waits = !has_local_client || !report.connected || report.remote;
            return Some(Fault::HolderStopped { pid, waits });
        }
        let Some(primary) = &status.primary else {
            return (!report.connected).then_some(Fault::NoPrimary);
        };
        // A connection to a frozen former Primary stays open until the holder finds the new one.
        let leads_to_primary = if *primary == status.node {
            !report.remote
        } else {
            report.remote && report.server.as_ref().is_none_or(|name| name == primary)
        };
        (!(report.connected && leads_to_primary)).then_some(Fault::Unreached(primary))
    }

    pub fn finding(&self, fault: Fault<'_>, config: &Config, node: &Node) -> Problem {
        let (name, device) = (&node.name, quoted(&self.path.display().to_string()));
        let subject = format!("{device} (volume {}) on {name}", quoted(&self.volume));
        let waiting = |cause: &str| (Code::MountWaits, format!("I/O of {subject} waits: {cause}"));
        let holderless = |waits, cause: &str| {
            if waits {
                return waiting(cause);
            }
            let text = format!("{subject} will hang when its connection ends: {cause}");
            (Code::NoHolder, text)
        };
        let give_up = || {
            let command = format!("replctl detach --force {device}");
            Advice::run(name, "to give the device up instead, fail its I/O", command)
                .losing(format!("the writes that only the cache of {device} has"))
        };
        let has_pacemaker = pacemaker::manages(node);
        let is_managed = config.failover.is_some() || has_pacemaker;
        let ((code, text), advice) = match fault {
            Fault::NoHolder { waits } => {
                let (replctl, volume) = (replctl_on(config, node), quoted(&self.volume));
                let command = format!("{replctl} attach {volume} {device}");
                let step = Advice::run(name, "start a new holder", command);
                (holderless(waits, "its holder has ended"), vec![step])
            }
            Fault::HolderStopped { pid, waits } => {
                let step = Advice::run(name, "continue the holder", format!("kill -CONT {pid}"));
                (
                    holderless(waits, "a signal has stopped its holder"),
                    vec![step],
                )
            }
            Fault::NoPrimary => {
                let step = if is_managed {
                    Advice::manual(name, "let the cluster manager promote this node")
                } else {
                    let command = format!("{} promote", replctl_on(config, node));
                    Advice::run(name, "promote this node", command).doing(Action::Promote)
                };
                (waiting("there is no Primary"), vec![step, give_up()])
            }
            Fault::Unreached(primary) => {
                let (cause, mut steps) = self.unreached(primary, config, node, is_managed);
                steps.push(give_up());
                (waiting(&cause), steps)
            }
        };
        let finding = Problem::warning(code, text).with(advice);
        // Continuing a holder changes nothing that Pacemaker manages, and avoids a restart.
        let is_leftover = matches!(fault, Fault::Unreached(primary) if primary != name);
        if has_pacemaker && !is_leftover && !matches!(fault, Fault::HolderStopped { .. }) {
            return with_pacemaker_first(finding, name);
        }
        finding
    }

    /// Returns why the device does not reach `primary`, and the steps that lose nothing.
    fn unreached(
        &self,
        primary: &str,
        config: &Config,
        node: &Node,
        is_managed: bool,
    ) -> (String, Vec<Advice>) {
        let name = &node.name;
        let stays_local = is_managed || self.report.as_ref().is_some_and(|r| r.stays_local);
        let listens = config.node(primary).ok().and_then(|(_, p)| p.nbd_listen);
        if primary == name {
            let command = format!("{} check", replctl_on(config, node));
            let step = Advice::run(name, "find out why its NBD socket fails", command);
            (
                "it does not reach the repld on this host".to_owned(),
                vec![step],
            )
        } else if stays_local {
            let cause = format!("it reconnects only to this host, and {primary} is Primary");
            let steps = [
                Advice::replctl(config, primary, "give up the Primary role", "demote")
                    .doing(Action::StopNode),
                Advice::replctl(config, name, "promote this node", "promote")
                    .doing(Action::Promote),
            ];
            // A cluster manager has moved the service, and this device is a leftover.
            (cause, steps.into_iter().filter(|_| !is_managed).collect())
        } else if let Some(address) = listens {
            let text = format!(
                "make sure that {primary} runs with nbd_listen = \"{address}\", and that no \
                 firewall blocks that port"
            );
            let cause = format!("it does not reach the Primary, {primary}");
            (cause, vec![Advice::manual(primary, text)])
        } else {
            let edit = format!("set nbd_listen for {primary} in the config file");
            let steps = [primary, name].map(|host| {
                let apply = Advice::replctl(config, host, "apply the file", "adjust");
                [Advice::manual(host, &edit), apply]
            });
            (
                format!("the Primary, {primary}, has no nbd_listen"),
                steps.concat(),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::example;

    fn device(report: Option<Report>) -> HeldDevice {
        HeldDevice {
            path: "/dev/nbd0".into(),
            volume: String::new(),
            report,
            stopped: None,
        }
    }

    fn status(primary: Option<&str>, clients: u32) -> Status {
        let mut status = example();
        (status.node, status.primary) = ("a".to_owned(), primary.map(str::to_owned));
        status.volumes[0].nbd_clients = Some(clients);
        status
    }

    #[test]
    fn a_device_is_well_only_while_its_connection_leads_to_the_primary() {
        for (connected, server, primary, fault) in [
            (true, None, Some("a"), None),
            (true, Some("b"), Some("b"), None),
            (true, Some("b"), None, None),
            (false, None, None, Some(Fault::NoPrimary)),
            (false, None, Some("a"), Some(Fault::Unreached("a"))),
            (false, Some("b"), Some("b"), Some(Fault::Unreached("b"))),
            (true, Some("b"), Some("c"), Some(Fault::Unreached("c"))),
            (true, Some("b"), Some("a"), Some(Fault::Unreached("a"))),
            (true, None, Some("b"), Some(Fault::Unreached("b"))),
        ] {
            let report = Report {
                connected,
                remote: server.is_some(),
                server: server.map(str::to_owned),
                ..Report::default()
            };
            let status = status(primary, 1);
            let found = device(Some(report)).fault(&status);
            assert_eq!(found, fault, "{connected}, {server:?}, {primary:?}");
        }
    }

    #[test]
    fn a_missing_holder_is_a_fault_before_any_request_waits() {
        for (clients, waits) in [(1, false), (0, true)] {
            let status = status(Some("a"), clients);
            assert_eq!(device(None).fault(&status), Some(Fault::NoHolder { waits }));
        }
    }

    #[test]
    fn under_a_stopped_holder_only_a_local_connection_keeps_working() {
        for (clients, connected, remote, waits) in [
            (1, true, false, false),
            (0, true, false, true),
            (1, false, false, true),
            (1, true, true, true),
        ] {
            let mut device = device(Some(Report {
                connected,
                remote,
                ..Report::default()
            }));
            device.stopped = Some(7);
            let status = status(Some("a"), clients);
            assert_eq!(
                device.fault(&status),
                Some(Fault::HolderStopped { pid: 7, waits })
            );
        }
    }

    #[test]
    fn the_steps_towards_the_primary_depend_on_what_keeps_the_device_from_it() {
        let mut config = crate::fixtures::Site::new("abc").config;
        config.nodes[2].nbd_listen = Some("127.0.0.1:1".parse().unwrap());
        for (primary, stays_local, is_managed, words, hosts) in [
            ("a", true, false, "the repld on this host", "a"),
            ("b", true, false, "reconnects only to this host", "ba"),
            ("b", false, true, "reconnects only to this host", ""),
            ("b", false, false, "has no nbd_listen", "bbaa"),
            ("c", false, false, "does not reach the Primary", "c"),
        ] {
            let device = device(Some(Report {
                stays_local,
                ..Report::default()
            }));
            let (cause, steps) = device.unreached(primary, &config, &config.nodes[0], is_managed);
            assert!(cause.contains(words), "{cause}");
            assert_eq!(
                String::from_iter(steps.into_iter().map(|step| step.host)),
                hosts
            );
        }
    }
}
