//! The physical faults that last until somebody repairs them. A repair runs no command of the
//! product: any that it needs must be in the advice.

use std::fs;

use crate::machine::on_router;
use crate::plan::{Network, Node, PathFault};
use crate::site::{CONFIG, Site, UNDO_DIR};
use crate::{declared, trace};

/// The machines of a test restore.
pub(crate) const LAB: [Node; 2] = ["lab-a", "lab-b"];
/// The machine with a copy of the witness.
pub(crate) const WITNESS_COPY: Node = "copy-w";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Off(Node),
    /// An old voter after a forced promotion. Two of them are a majority that nothing can stop, so
    /// the operator has to keep this one off until the other has rejoined.
    KeptOff(Node),
    Frozen(Node),
    /// Packets from the first node to the second are lost.
    OneWay(Node, Node),
    Cut(Node, Node),
    Path(PathFault),
    BadDisk(Node),
    /// The directory of the undo file is gone.
    NoUndoDir(Node),
    /// The web server of `[service]` does not start.
    BrokenWeb(Node),
    /// The cable to the phones is out.
    NoCarrier(Node),
    NoNetwork(Node, Network),
    /// The node has another config file than the rest. The right one is beside it.
    WrongConfig(Node),
    /// The host has its own `odbc.ini`.
    OtherFile(Node),
    /// The host's config lacks `[notify]`.
    NoNotify(Node),
    /// This host reaches a copy of the witness.
    WitnessCopy(Node),
    /// Copies of both hosts reach the witness.
    Lab,
}

impl Fault {
    /// Returns whether an operator who looks at `node` finds this fault.
    pub(crate) fn concerns(&self, node: &str) -> bool {
        match *self {
            Self::Off(at) | Self::KeptOff(at) | Self::Frozen(at) => at == node,
            Self::BadDisk(at) | Self::NoUndoDir(at) | Self::WrongConfig(at) => at == node,
            Self::BrokenWeb(at) | Self::NoCarrier(at) | Self::NoNetwork(at, _) => at == node,
            Self::OtherFile(at) | Self::NoNotify(at) => at == node,
            Self::OneWay(one, other) | Self::Cut(one, other) => one == node || other == node,
            Self::Path(PathFault { from, to, .. }) => from == node || to == node,
            Self::WitnessCopy(_) | Self::Lab => true,
        }
    }
}

impl Site {
    pub(crate) fn inject(&mut self, fault: Fault) {
        let fault = match fault {
            Fault::Cut(one, other) => Fault::Cut(one.min(other), one.max(other)),
            Fault::Off(node) if self.init(node).is_off() => return,
            fault => fault,
        };
        if self.faults.contains(&fault) {
            return;
        }
        match fault {
            Fault::Off(node) | Fault::KeptOff(node) => self.power_off(node),
            Fault::Frozen(node) => self.init(node).freeze(),
            Fault::BadDisk(node) => self.init(node).set_bad_disk(true),
            Fault::NoUndoDir(node) => self.machine(node).must(&format!("rm -rf {UNDO_DIR}")),
            Fault::OtherFile(host) => self.machine(host).must(
                "cd /etc; touch odbc.ini; echo [own] > /run/own; mount --bind /run/own odbc.ini",
            ),
            Fault::WrongConfig(node) | Fault::NoNotify(node) => {
                let path = self.machine(node).path(CONFIG);
                fs::copy(&path, path.with_extension("right")).expect("a config");
            }
            Fault::BrokenWeb(host) => self.init(host).set_broken_web(true),
            Fault::NoCarrier(host) => self.machine(host).must("ip link set switch down"),
            Fault::NoNetwork(host, lost) => self.machine(host).must(declared::switch(lost, false)),
            _ => self.change_routes(&fault, "add"),
        }
        self.faults.push(fault);
    }

    pub(crate) fn repair(&mut self, fault: &Fault) {
        trace(format!("repair: {fault:?}"));
        let index = self.faults.iter().position(|other| other == fault);
        self.faults.remove(index.expect("an injected fault"));
        match *fault {
            Fault::Off(node) | Fault::KeptOff(node) => self.boot(node),
            // The machine may have lost power since.
            Fault::Frozen(node) if self.init(node).is_off() => {}
            Fault::Frozen(node) => self.init(node).thaw(),
            Fault::BadDisk(node) => self.init(node).set_bad_disk(false),
            Fault::NoUndoDir(node) => self.machine(node).must(&format!("mkdir -p {UNDO_DIR}")),
            Fault::OtherFile(host) => self.machine(host).must("umount -l /etc/odbc.ini"),
            Fault::WrongConfig(node) | Fault::NoNotify(node) => {
                let path = self.machine(node).path(CONFIG);
                fs::rename(path.with_extension("right"), &path).expect("the right config");
            }
            Fault::BrokenWeb(host) => self.init(host).set_broken_web(false),
            Fault::NoCarrier(host) => self.machine(host).must("ip link set switch up"),
            Fault::NoNetwork(host, lost) => self.machine(host).must(declared::switch(lost, true)),
            Fault::WitnessCopy(_) => self.power_off(WITNESS_COPY),
            Fault::Lab => LAB.iter().for_each(|name| self.power_off(name)),
            Fault::OneWay(..) | Fault::Cut(..) | Fault::Path(_) => {}
        }
        self.change_routes(fault, "del");
    }

    fn change_routes(&self, fault: &Fault, verb: &str) {
        // The preference tells apart the rules of faults that overlap.
        let lose_on = |preference: u8, from: Node, to: Node, is_spare| {
            let [from, to] = [from, to].map(|node| match is_spare {
                true => self.machine(node).spare_address(),
                false => self.machine(node).address.clone(),
            });
            on_router(&format!(
                "ip rule {verb} pref {preference} from {from} to {to} blackhole"
            ));
        };
        let lose = |preference, from, to| {
            lose_on(preference, from, to, false);
            lose_on(preference, from, to, true);
        };
        match *fault {
            Fault::Path(PathFault { from, to, is_spare }) => lose_on(5, from, to, is_spare),
            Fault::OneWay(from, to) => lose(2, from, to),
            Fault::Cut(one, other) => {
                lose(3, one, other);
                lose(3, other, one);
            }
            Fault::WitnessCopy(host) => {
                let address = &self.machine(WITNESS_COPY).address;
                on_router(&format!(
                    "ip route {verb} {address} dev {WITNESS_COPY} table 7
                    ip rule {verb} pref 4 iif {host} table 7"
                ));
            }
            Fault::Lab => {
                for name in LAB {
                    let address = &self.machine(name).address;
                    on_router(&format!("ip route {verb} {address} dev {name}"));
                }
            }
            _ => {}
        }
    }
}
