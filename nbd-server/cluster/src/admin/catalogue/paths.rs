//! The findings about the paths between nodes.

use std::net::IpAddr;
use std::path::Path;

use super::Code;
use super::load::sparing;
use crate::admin::paths::{PathState, PathStatus};
use crate::admin::{Problem, Severity};

/// Reports the faulty paths of `node`, apart from those to a peer that answers on no path.
pub fn findings(node: &str, paths: &[PathStatus]) -> Vec<Problem> {
    let is_reached = |peer: &str| {
        let mut own = paths.iter().filter(|path| path.peer == peer);
        own.any(|path| path.state != PathState::NoAnswer)
    };
    let faulty = |has_worked: bool| {
        let faulty = paths.iter().filter(|path| {
            path.state.is_fault() && !path.state.is_poor() && path.has_worked == has_worked
        });
        let texts = Vec::from_iter(faulty.filter(|path| is_reached(&path.peer)).map(describe));
        (!texts.is_empty()).then(|| texts.join(", and "))
    };
    let work = "check the cable, the switch, the MTU and the firewall of that network";
    let lost = faulty(true).map(|paths| {
        let text = format!("{node} has lost a path: {paths}");
        sparing(Code::PathLost, Severity::Degraded, &text)
            .on(node)
            .fix(work)
    });
    let untried = faulty(false).map(|paths| {
        let text = format!("a spare path of {node} has never worked: {paths}");
        let remedy = "open that port in the firewall, or remove the address from spare_addresses";
        Problem::notice(Code::NoSparePath, text).fix(remedy)
    });
    lost.into_iter().chain(untried).collect()
}

/// Reports the paths of `node` that carry data badly. `paths` has each peer's first path first.
pub fn poor(node: &str, paths: &[PathStatus]) -> Option<Problem> {
    // A spare network or the only one may be slow by design. Writes that wait are `slow-link`.
    let is_defect = |path: &PathStatus| {
        let mut own = paths.iter().filter(|other| other.peer == path.peer);
        matches!(path.state, PathState::Lossy | PathState::Damaging)
            || own.next() == Some(path) && own.any(|spare| !spare.state.is_fault())
    };
    let poor = || paths.iter().filter(|path| path.state.is_poor());
    poor().next()?;
    let texts = Vec::from_iter(poor().map(describe));
    let text = format!("{node} has a bad path: {}", texts.join(", and "));
    let work = "check the cable, the switch, the interfaces and the other traffic of that network";
    if !poor().any(is_defect) {
        return Some(Problem::notice(Code::BadPath, text).fix(work));
    }
    Some(
        sparing(Code::BadPath, Severity::Degraded, &text)
            .on(node)
            .fix(work),
    )
}

/// The text leaves the error out, because that varies while a cable is dead.
fn describe(path: &PathStatus) -> String {
    let PathStatus { peer, address, .. } = path;
    match path.state {
        PathState::Unstable => format!("the path to {peer} at {address} keeps failing"),
        PathState::SmallPackets => format!("the path to {peer} at {address} loses large packets"),
        PathState::Slow => format!("the path to {peer} at {address} is slow"),
        state if state.is_poor() => format!("the path to {peer} at {address} {}", state.words()),
        _ => format!("{peer} does not answer at {address}"),
    }
}

/// `peer` has spare addresses, but it is the one that dials, and `node` has none.
pub fn one_sided(node: &str, peer: &str, config_file: &Path) -> Problem {
    let text = format!("{node} has no spare address, so {peer} has only one path to it");
    let remedy = format!(
        "add spare_addresses under {node} in {}, and run replctl adjust --all",
        config_file.display()
    );
    Problem::notice(Code::NoSparePath, text).fix(remedy)
}

/// `peer` runs with a config that lacks a spare address which this node's config gives it.
pub fn not_configured(peer: &str, address: &str) -> Problem {
    let text =
        format!("{peer} does not listen at {address}, because it runs with a config that lacks it");
    let remedy =
        "run replctl adjust --all; during protect or its revert, finish that on the other hosts";
    Problem::notice(Code::NoSparePath, text).fix(remedy)
}

/// The host lacks one of the node's addresses, but has another one.
pub fn address_missing(node: &str, address: IpAddr) -> Problem {
    let text = format!("{node} does not have its address {address}");
    let remedy = "check the cable and the settings of that interface";
    Problem::notice(Code::BadAddress, text).fix(remedy)
}

/// The node cannot listen at one of its spare addresses.
pub fn not_listening(node: &str, error: impl std::fmt::Display) -> Problem {
    Problem::notice(Code::NoSparePath, format!("{node} {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_may_be_slow_by_design_is_only_a_notice() {
        use PathState::*;
        for (states, expected) in [
            (&[Works, Works][..], None),
            (&[Slow], Some(Severity::Notice)),
            (&[Slow, Slow], Some(Severity::Notice)),
            (&[Works, Delayed], Some(Severity::Notice)),
            (&[Slow, Works], Some(Severity::Degraded)),
            (&[Works, Lossy], Some(Severity::Degraded)),
            (&[Damaging], Some(Severity::Degraded)),
        ] {
            let paths = Vec::from_iter(states.iter().zip(1..).map(|(&state, port)| PathStatus {
                peer: "b".into(),
                address: format!("192.0.2.2:{port}"),
                in_use: false,
                state,
                has_worked: true,
                reason: None,
            }));
            assert_eq!(
                poor("a", &paths).map(|f| f.severity),
                expected,
                "{states:?}"
            );
            assert!(findings("a", &paths).is_empty());
        }
    }

    #[test]
    fn only_the_loss_of_a_path_that_has_worked_to_a_running_peer_is_an_alert() {
        use PathState::*;
        for (first, spare, has_worked, expected) in [
            (Works, Untested, false, None),
            (NoAnswer, NoAnswer, true, None),
            (Works, NoAnswer, false, Some(Severity::Notice)),
            (Works, NoAnswer, true, Some(Severity::Degraded)),
            (Works, Unstable, true, Some(Severity::Degraded)),
            (SmallPackets, Works, true, Some(Severity::Degraded)),
        ] {
            let paths =
                [(first, true), (spare, has_worked)].map(|(state, has_worked)| PathStatus {
                    peer: "b".into(),
                    address: "192.0.2.2:1".into(),
                    in_use: false,
                    state,
                    has_worked,
                    reason: None,
                });
            let found = findings("a", &paths).pop();
            assert_eq!(found.as_ref().map(|f| f.severity), expected, "{paths:?}");
            assert!(found.is_none_or(|f| f.spares_service || f.severity == Severity::Notice));
        }
    }
}
