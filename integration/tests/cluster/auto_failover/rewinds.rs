//! `auto-failover` starts no service on a volume that a rewind has locked.

use super::moves::Guarded;
use super::*;
use crate::paused::Paused;
use crate::rewind::steps::Step;
use crate::rewind::{await_undo, expect};

#[test]
fn the_service_waits_for_the_end_of_a_rewind_and_the_primary_can_move_meanwhile() {
    if !integration::machine::has_ptrace() {
        return;
    }
    let mut guarded = Guarded(Failover::with_nodes(|mut spec| {
        spec.more += "[undo]\nsize = \"16MiB\"\n";
        let mut scene = Scene::serving(spec);
        await_undo(&mut scene);
        expect(&scene, A, "mark good", 0, "is set");
        drop(Paused::before(
            &scene,
            A,
            "rewind --yes --to good",
            Step::Mark,
            2,
        ));
        scene
    }));
    let failover = &mut guarded.0;
    for at in 0..3 {
        crate::write_leases::await_report(&mut failover.scene, at, "auto-failover reports", |r| {
            r.rewinds().count() == 2
                && r.service
                    .as_ref()
                    .is_some_and(|service| service.phase.is_some())
        });
    }
    expect(&failover.scene, A, "service start", 1, "during a rewind");
    expect(&failover.scene, A, "move pbx-b", 0, "rewind --finish there");
    assert_eq!(failover.starts(), [""; 0]);
    expect(&failover.scene, 1, "rewind --yes --finish", 0, "rewound");
    assert_eq!(failover.await_start(0), 1);
    expect(
        &failover.scene,
        1,
        "rewind --yes --to good",
        12,
        "replctl service stop",
    );
}
