//! The checks that the other tests rely on must fail when a volume holds wrong data.

use std::panic::{AssertUnwindSafe, catch_unwind};

use integration::{Scene, small};
use tools::cluster::Spec;
use tools::demo::oracle::Found;
use tools::demo::{stop_cleanly, stores};

const BLOCK: u64 = 4096;

#[test]
fn lost_stale_and_misplaced_blocks_fail_every_check() {
    let mut scene = Scene::serving(Spec {
        nodes: vec!["pbx-a".into()],
        ..small()
    });
    let mut client = scene.open(0, "db");
    let block = |number: u64| number * BLOCK..(number + 1) * BLOCK;
    let (sound, lost, stale, misplaced) = (0, 1, 2, 3);
    for number in [sound, lost, stale, misplaced] {
        scene.write(&mut client, "db", block(number), false);
    }
    let mut old = vec![0; 4 * BLOCK as usize];
    client.read_at(0, &mut old).expect("read");
    scene.write(&mut client, "db", block(stale), false);
    scene.verify(0);

    // These writes bypass the oracle, so they look like faults of the cluster.
    let old = |number: u64| &old[(number * BLOCK) as usize..][..BLOCK as usize];
    let zeroes = [0; BLOCK as usize];
    for (number, data) in [
        (lost, &zeroes[..]),
        (stale, old(stale)),
        (misplaced, old(sound)),
    ] {
        client
            .write_at(number * BLOCK, data, true)
            .expect("written");
    }

    let fails = |check: &mut dyn FnMut()| catch_unwind(AssertUnwindSafe(check)).is_err();
    for number in [sound, lost, stale, misplaced] {
        let failed = fails(&mut || scene.verify_range(&mut client, "db", block(number)));
        assert_eq!(failed, number != sound, "block {number}");
    }
    client.disconnect().expect("disconnected");

    assert!(fails(&mut || scene.verify(0)));
    let losses = scene.tally.losses();
    let offsets: Vec<_> = losses.iter().map(|(_, loss)| loss.offset).collect();
    assert_eq!(offsets, [lost, stale, misplaced].map(|n| n * BLOCK));
    assert!(matches!(losses[1].1.found, Found::Stale(_)), "{losses:?}");

    stop_cleanly(&mut scene.cluster, 0).expect("stopped");
    let findings = stores::compare(&scene.cluster, &scene.volumes, &scene.tally);
    assert_eq!(findings.expect("the stores are readable").len(), 1);
    assert_eq!(scene.tally.losses()[losses.len()..], losses);
}
