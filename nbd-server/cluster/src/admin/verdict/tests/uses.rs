//! The table of faults and uses: a fault gets the same verdict in every use in which it can occur.
//!
//! | fault | with real programs, below `integration/real` |
//! |---|---|
//! | a full volume | `faults/volume-use.sh` |
//! | a stopped file system | `kernel/mount-faults-guest.sh`, `asterisk/protected/stopped-mount.sh` |
//! | a dead device | `clients/attach.sh`, `kernel/plain-client-guest.sh` |
//! | an unfit standby | `pacemaker/managed/unfit.sh` |
//! | a part on another host | `pacemaker/managed/elsewhere.sh`, `asterisk/protected/start-on-standby.sh` |

use super::mounts::{Use, dead, find, mounted, used};
use super::needs::equip;
use super::*;
use crate::admin::catalogue::mounts::{Mounter, broken};
use crate::admin::facts::needs::Need;
use crate::admin::facts::pacemaker::View;
use crate::admin::load::volume_full;
use crate::manager::admin::impairment::unfit;

const USES: [Use; 4] = [Use::NbdClient, Use::Attach, Use::Pacemaker, Use::Protect];

#[derive(Clone, Copy)]
enum Cell {
    /// The verdict has the row's health and code, and these words in its text or its first command.
    Says(&'static str),
    /// Like `Says`, with another health and code.
    Differs(Health, Code, &'static str),
    /// The reason why the fault cannot occur.
    Cannot(&'static str),
}

use Cell::{Cannot, Differs, Says};

const NO_UNITS: Cell = Cannot("without a cluster manager, nothing says which units use the disk");
const NO_AGENTS: Cell = Cannot("only Pacemaker runs agents");

struct Row {
    cause: fn(&mut Scene, Use),
    health: Health,
    code: Code,
    /// Whether the Primary loses its successor.
    bars_stop: bool,
    /// In the order of [`USES`].
    cells: [Cell; 4],
}

fn degraded(cause: fn(&mut Scene, Use), code: Code, cells: [Cell; 4]) -> Row {
    Row {
        cause,
        health: Health::Degraded,
        code,
        bars_stop: code == Code::ServiceUnfit,
        cells,
    }
}

fn fill(scene: &mut Scene, bytes: u64, inodes: u64) {
    let finding = volume_full(
        &scene.config,
        "a",
        &used(bytes, inodes),
        Severity::Degraded,
        None,
    );
    find(scene, "a", finding);
}

fn stop_file_system(scene: &mut Scene, of: Use) {
    let mounter = match of {
        Use::NbdClient | Use::Attach => Mounter::Operator("umount".into()),
        Use::Pacemaker => Mounter::Pacemaker,
        Use::Protect => Mounter::AutoFailover,
    };
    let finding = broken(&scene.config, "a", &used(1, 1), mounter);
    find(scene, "a", finding);
}

fn kill_device(scene: &mut Scene, of: Use) {
    let mut finding = dead("a", of);
    // A cluster manager's host keeps the steps that it has worded.
    if matches!(of, Use::Pacemaker | Use::Protect) {
        finding.advice = vec![Advice::run("a", "recover it", "own step")];
    }
    find(scene, "a", finding);
}

fn strip_standbys(scene: &mut Scene, need: &Need) {
    equip(scene, "a", &[need], &[]);
    for standby in ["b", "c"] {
        equip(scene, standby, &[], &[need]);
    }
}

fn remove_unit(scene: &mut Scene, of: Use) {
    if of == Use::Pacemaker {
        return strip_standbys(scene, &Need::Unit("pbx.service".into()));
    }
    for standby in ["b", "c"] {
        find(
            scene,
            standby,
            faults::service_unfit(standby, unfit("pbx.service is missing").fix("install it")),
        );
    }
}

fn misplace_part(scene: &mut Scene, of: Use) {
    if of == Use::Protect {
        let text = "pbx.service runs on b";
        return find(
            scene,
            "b",
            Problem::warning(Code::NotReplicated, text).fix("stop it"),
        );
    }
    let view = View {
        missing: vec!["address".into()],
        elsewhere: vec!["address".into()],
        ..pacemaker::view(Some("b"), &[])
    };
    pacemaker::tell(scene, "b", Ok(view));
}

fn rows() -> Vec<Row> {
    vec![
        degraded(
            |s, _| fill(s, 95, 1),
            Code::VolumeFull,
            [Says("du -x -h"); 4],
        ),
        degraded(
            |s, _| fill(s, 1, 100),
            Code::VolumeFull,
            [Says("du -x --inodes"); 4],
        ),
        degraded(
            stop_file_system,
            Code::BrokenMount,
            [
                "a# umount",
                "a# umount",
                "a# crm_standby -v on",
                "a# replctl service stop",
            ]
            .map(Says),
        ),
        degraded(
            kill_device,
            Code::DeadMount,
            [
                "a# disconnect",
                "a# remove && restore",
                "a# own step",
                "a# own step",
            ]
            .map(Says),
        ),
        degraded(
            |s, _| strip_standbys(s, &Need::Program("nbd-client".into())),
            Code::ServiceUnfit,
            [Says("b lacks the program nbd-client"); 4],
        ),
        degraded(
            remove_unit,
            Code::ServiceUnfit,
            [NO_UNITS, NO_UNITS, Says("pbx.service"), Says("pbx.service")],
        ),
        degraded(
            |s, _| strip_standbys(s, &Need::Agent("/ocf/nbd".into())),
            Code::ServiceUnfit,
            [
                NO_AGENTS,
                NO_AGENTS,
                Says("b lacks the agent /ocf/nbd"),
                NO_AGENTS,
            ],
        ),
        Row {
            cause: misplace_part,
            health: Health::Down,
            code: Code::ServiceDown,
            bars_stop: false,
            cells: [
                NO_UNITS,
                NO_UNITS,
                Says("runs address on another host"),
                // The active host still runs all parts, so the standby's is only a second one.
                Differs(
                    Health::Degraded,
                    Code::NotReplicated,
                    "pbx.service runs on b",
                ),
            ],
        },
    ]
}

#[test]
fn each_fault_has_the_same_verdict_in_every_use() {
    for row in rows() {
        for (of, cell) in USES.into_iter().zip(row.cells) {
            let (health, code, words) = match cell {
                Says(words) => (row.health, row.code, words),
                Differs(health, code, words) => (health, code, words),
                Cannot(why) => {
                    println!("{:?} cannot occur with {of:?}: {why}", row.code);
                    continue;
                }
            };
            let mut scene = mounted(of);
            assert_eq!(scene.verdict().health, Health::Ok, "{of:?}");
            (row.cause)(&mut scene, of);
            let verdict = scene.verdict();
            let said = format!("{} {:?}", verdict.text, scene.commands().first());
            assert_eq!(verdict.health, health, "{of:?}: {said}");
            assert!(
                verdict.faults().all(|cause| cause.is(code)),
                "{of:?}: {:?}",
                scene.codes()
            );
            assert!(said.contains(words), "{of:?}: {said}");
            assert!(
                !row.bars_stop || !verdict.stop_of("a").is_allowed(),
                "{of:?}: {said}"
            );
        }
    }
}
