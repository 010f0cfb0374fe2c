//! Decides how the running programs become the installed ones, and when to raise the feature level.

use std::collections::BTreeSet;

use repl_cluster::admin::Problem;
use repl_service::update_step;
use replicator::wire::hello::FEATURE_LEVEL;

/// From this level on, devices have write leases, and a Primary can restart in place.
const RESTART_LEVEL: u16 = 2;
/// The oldest version that hands its state over to the installed one.
const RESTARTS_IN_PLACE: Version = Version([0, 7, 0]);
const INSTALLED: &str = env!("CARGO_PKG_VERSION");

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version([u32; 3]);

impl Version {
    pub(super) fn of(text: &str) -> Self {
        let mut numbers = text.split(['.', '-', '+']).map(|part| part.parse().ok());
        Self([(); 3].map(|()| numbers.next().flatten().unwrap_or(0)))
    }

    pub(super) fn installed() -> Self {
        Self::of(INSTALLED)
    }
}

/// The program that promotes this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Manager {
    #[default]
    None,
    Supervisor,
    Pacemaker,
}

/// A program that runs on this host, although its file has been replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Repld,
    Supervisor,
    Holder,
    Page,
    Reset,
    Standby,
}

#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) runs_repl_witness: bool,
    /// `None` if the node is out of reach.
    pub(super) is_older: Option<bool>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    /// The start of a command for this config.
    pub(super) replctl: String,
    /// The part of a unit's name after the `@`.
    pub(super) instance: String,
    pub(super) manager: Manager,
    /// The version of the running `repld`.
    pub(super) version: Version,
    /// The file that `repld` runs from, if that is still in place.
    pub(super) unchanged_file: Option<String>,
    pub(super) old: Vec<Program>,
    pub(super) is_primary: bool,
    /// A data node that is up to date, and has the installed version if any has.
    pub(super) successor: Option<String>,
    /// Whether a move can wait for a moment without calls.
    pub(super) counts_calls: bool,
    /// Whether a device would not survive a restart of `repld`.
    pub(super) has_fragile_device: bool,
    /// The devices without a write lease.
    pub(super) unleased: Vec<String>,
    /// `None` before the first promotion, and during a move from DRBD.
    pub(super) level: Option<u16>,
    pub(super) peers: Vec<Peer>,
    /// The other nodes that the installed `repld` would refuse.
    pub(super) refused: BTreeSet<String>,
}

impl Facts {
    fn has_old(&self, program: Program) -> bool {
        self.old.contains(&program)
    }
}

pub(super) fn steps(facts: &Facts) -> Vec<Problem> {
    // Any restart would cut these nodes off, so no other step is offered yet.
    if !facts.refused.is_empty() {
        return Vec::from_iter(
            facts
                .refused
                .iter()
                .map(|name| update_step::update_first(name)),
        );
    }
    let own = own_programs(facts);
    let older = facts.peers.iter().filter(|p| p.is_older == Some(true));
    let mut steps = Vec::from_iter(older.map(other_node));
    // The Primary comes last.
    let at = if facts.is_primary { steps.len() } else { 0 };
    steps.splice(at..at, own);
    steps.extend(level(facts, steps.is_empty()));
    steps.extend(side_units(facts));
    if facts.level >= Some(RESTART_LEVEL) {
        steps.extend(facts.unleased.iter().map(|device| {
            let seen = format!("{device} has no write lease, so it cannot reconnect");
            let remedy = "move the service once, or detach the device and attach it again";
            update_step::new(seen).fix(remedy)
        }));
    }
    steps
}

fn other_node(peer: &Peer) -> Problem {
    let command = match peer.runs_repl_witness {
        true => "systemctl restart repl-witness",
        false => "replctl check",
    };
    update_step::new(format!("{} runs an older version", peer.name)).fix(format!(
        "once {INSTALLED} is installed there, run {command} there"
    ))
}

fn own_programs(facts: &Facts) -> Option<Problem> {
    let replctl = &facts.replctl;
    let is_older = facts.version < Version::installed();
    if let Some(file) = facts.unchanged_file.as_ref().filter(|_| is_older) {
        let seen = format!("repld runs from {file}, which is an older version");
        let remedy = format!("install {INSTALLED} there, and repeat this check");
        return Some(update_step::new(seen).fix(remedy));
    } else if is_older || facts.has_old(Program::Repld) {
        return Some(daemon(facts));
    }
    let parts = [
        (Program::Holder, "the holder of a device", "attach"),
        (Program::Supervisor, "auto-failover", "auto-failover"),
    ];
    let old = parts.into_iter().filter(|part| facts.has_old(part.0));
    let (names, commands): (Vec<_>, Vec<_>) = old
        .map(|(_, name, only)| (name, format!("{replctl} restart --only {only}")))
        .unzip();
    let text = format!(
        "the installed version has not replaced {}",
        names.join(" and ")
    );
    (!names.is_empty()).then(|| update_step::run(text, commands.join(" && ")))
}

/// Chooses the gentlest restart that the running `repld` allows.
fn daemon(facts: &Facts) -> Problem {
    let (replctl, instance) = (&facts.replctl, &facts.instance);
    let mut text = "the running repld is not the installed one".to_owned();
    if facts.is_primary && facts.peers.iter().any(|peer| peer.is_older == Some(true)) {
        text += "; update the other nodes first";
    }
    // A newer version may hand over state that the installed one cannot read.
    let is_in_place = (RESTARTS_IN_PLACE..=Version::installed()).contains(&facts.version);
    let is_low = facts.level.is_some_and(|level| level < RESTART_LEVEL);
    let must_move = facts.is_primary && (!is_in_place || is_low || facts.has_fragile_device);
    let mut restart = format!("{replctl} restart");
    if must_move {
        text += "; the service has to leave this host, which can end its calls";
    }
    if facts.peers.len() == 1 && (must_move || !facts.is_primary) {
        text += "; with only two nodes, I/O waits for the restart";
        restart += " --force";
    }
    let by_systemd = format!("systemctl restart repld@{instance}");
    let command = match (facts.manager, &facts.successor) {
        _ if is_in_place && !must_move => restart,
        (Manager::Supervisor, Some(host)) if is_in_place => {
            let wait = if facts.counts_calls {
                " --when-idle"
            } else {
                ""
            };
            format!("{replctl} move{wait} {host} && {restart}")
        }
        (_, None) if must_move && !facts.peers.is_empty() => {
            return update_step::new(text).fix("repeat this check when another host is up to date");
        }
        (Manager::Supervisor, _) => {
            let unit = format!("replicator-failover@{instance}");
            format!("systemctl stop {unit} && {by_systemd} && systemctl start {unit}")
        }
        (Manager::Pacemaker, _) => format!(
            "crm_standby -v on && crm_resource --wait && {by_systemd} && crm_standby -v off"
        ),
        (Manager::None, _) if must_move => {
            let remedy = format!(
                "stop its clients, run {replctl} demote, promote another node, and repeat this \
                 check"
            );
            return update_step::new(text).fix(remedy);
        }
        (Manager::None, _) => by_systemd,
    };
    update_step::run(text, command)
}

/// `is_next` says that no known step has to come first.
fn level(facts: &Facts, is_next: bool) -> Option<Problem> {
    let level = facts.level.filter(|level| *level < FEATURE_LEVEL)?;
    let text = format!(
        "the resource has feature level {level} of {FEATURE_LEVEL}; raising it ends the way back to \
         older versions"
    );
    let command = format!("{} upgrade", facts.replctl);
    let is_ready = is_next && facts.peers.iter().all(|peer| peer.is_older.is_some());
    Some(match is_ready && facts.is_primary {
        true => update_step::run(text, command),
        false => update_step::new(text).fix(format!(
            "when all nodes run {INSTALLED}, run {command} on the Primary"
        )),
    })
}

fn side_units(facts: &Facts) -> impl Iterator<Item = Problem> {
    let units = [
        (Program::Page, "web"),
        (Program::Reset, "reset"),
        (Program::Standby, "standby"),
    ];
    let old = units.into_iter().filter(|unit| facts.has_old(unit.0));
    old.map(|(program, name)| {
        let unit = format!("replicator-{name}@{}", facts.instance);
        let effect = match program == Program::Standby && facts.is_primary {
            true => ", and its restart moves the service",
            false => "",
        };
        update_step::run(
            format!("{unit} does not run the installed version{effect}"),
            format!("systemctl try-restart {unit}"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the commands for a supervised Primary of three nodes. `-` is a step by hand.
    fn commands(version: &str, change: impl Fn(&mut Facts)) -> String {
        let peer = |name: &str| Peer {
            name: name.into(),
            runs_repl_witness: name == "w",
            is_older: Some(false),
        };
        let mut facts = Facts {
            replctl: "r".into(),
            instance: "x".into(),
            manager: Manager::Supervisor,
            version: Version::of(version),
            is_primary: true,
            successor: Some("b".into()),
            level: Some(FEATURE_LEVEL),
            peers: vec![peer("b"), peer("w")],
            ..Facts::default()
        };
        change(&mut facts);
        let all = steps(&facts).into_iter();
        Vec::from_iter(all.map(|step| step.commands().next().unwrap_or("-").to_owned())).join(", ")
    }

    #[test]
    fn a_current_cluster_has_no_step() {
        assert_eq!(commands(INSTALLED, |_| ()), "");
        assert_eq!(commands(INSTALLED, |f| f.level = None), "");
        assert_eq!(commands(INSTALLED, |f| f.peers[0].is_older = None), "");
        assert_eq!(
            commands(INSTALLED, |f| f.unchanged_file = Some("/r".into())),
            ""
        );
        assert!(Version::of("0.10.0") > Version::of("0.9.1"));
    }

    #[test]
    fn repld_gets_the_gentlest_restart_that_works() {
        type Change = fn(&mut Facts);
        let cold = "systemctl stop replicator-failover@x && systemctl restart repld@x && systemctl start replicator-failover@x";
        let standby = "crm_standby -v on && crm_resource --wait && systemctl restart repld@x && crm_standby -v off";
        let cases: &[(&str, Change, &str)] = &[
            ("0.7.0", |_| (), "r restart"),
            ("0.7.0", |f| f.old.push(Program::Holder), "r restart"),
            (
                "0.7.0",
                |f| f.has_fragile_device = true,
                "r move b && r restart",
            ),
            (
                "0.7.0",
                |f| (f.has_fragile_device, f.counts_calls) = (true, true),
                "r move --when-idle b && r restart",
            ),
            ("0.7.0", |f| f.level = Some(1), "r move b && r restart, -"),
            ("0.7.0", |f| f.peers.truncate(1), "r restart"),
            (
                "0.7.0",
                |f| (f.is_primary, _) = (false, f.peers.pop()),
                "r restart --force",
            ),
            (
                "0.7.0",
                |f| f.peers[0].is_older = Some(true),
                "-, r restart",
            ),
            ("0.6.0", |f| f.unchanged_file = Some("/r".into()), "-"),
            ("0.6.0", |_| (), cold),
            ("99.0.0", |_| (), cold),
            ("99.0.0", |f| f.successor = None, "-"),
            ("99.0.0", |f| f.manager = Manager::Pacemaker, standby),
            ("99.0.0", |f| f.manager = Manager::None, "-"),
            (
                "99.0.0",
                |f| (f.manager, f.is_primary) = (Manager::None, false),
                "systemctl restart repld@x",
            ),
        ];
        for (version, change, expected) in cases {
            let found = commands(version, |facts| {
                facts.old = vec![Program::Repld];
                change(facts);
            });
            assert_eq!(found, *expected, "{version}");
        }
    }

    #[test]
    fn a_node_that_would_be_refused_is_the_only_step() {
        let facts = Facts {
            old: vec![Program::Repld, Program::Page],
            level: Some(7),
            refused: ["w".to_owned()].into(),
            ..Facts::default()
        };
        let [step] = &steps(&facts)[..] else {
            panic!("not one step")
        };
        assert_eq!(step.commands().count(), 0);
        repl_testing::assert_contains(&step.to_string(), &["w runs", "update w to 0.7.0 first"]);
    }

    #[test]
    fn a_program_that_was_left_out_is_restarted_alone() {
        for (program, expected) in [
            (Program::Holder, "r restart --only attach"),
            (Program::Supervisor, "r restart --only auto-failover"),
            (Program::Page, "systemctl try-restart replicator-web@x"),
        ] {
            assert_eq!(commands(INSTALLED, |f| f.old = vec![program]), expected);
        }
    }

    #[test]
    fn the_level_is_raised_last_and_only_on_the_primary() {
        let at_level_1 = |change: fn(&mut Facts)| {
            commands(INSTALLED, |facts| {
                facts.level = Some(1);
                change(facts);
            })
        };
        assert_eq!(at_level_1(|f| f.unleased = vec!["/d".into()]), "r upgrade");
        assert_eq!(commands(INSTALLED, |f| f.unleased = vec!["/d".into()]), "-");
        assert_eq!(at_level_1(|f| f.is_primary = false), "-");
        assert_eq!(at_level_1(|f| f.peers[1].is_older = None), "-");
        assert_eq!(at_level_1(|f| f.peers[1].is_older = Some(true)), "-, -");
    }
}
