//! Rewinds to a point at which no node could read a block.

use std::os::unix::fs::FileExt;

use super::*;

#[test]
fn a_lost_block_keeps_no_other_block_from_its_rewind() {
    let mut scene = serving(spec(1, 16));
    fill(&scene, A, "db", 0..8 * BLOCK, 1);
    let mut wanted = image(&scene, A, "db");
    expect(&scene, A, "mark good", 0, "is set");
    for at in [A, B, C] {
        await_points(&mut scene, at, |points| {
            points.iter().any(|p| is_named(p, "good"))
        });
    }
    for at in [A, B, C] {
        let mut options = std::fs::File::options();
        let store = options.write(true).open(scene.cluster.store(at, "db"));
        let store = store.expect("it opens");
        let damaged = store.write_all_at(b"rot", 2 * BLOCK as u64);
        damaged.and_then(|()| store.sync_all()).expect("written");
    }
    expect(&scene, A, "verify --zero-lost --confirm pbx", 0, "zeroed 1");
    fill(&scene, A, "db", 0..8 * BLOCK, 2);

    let rewind = "rewind --yes --to good";
    let refusal = expect(&scene, A, rewind, 1, "lacks 1 block of db, from block 2 on");
    assert!(refusal.contains("--zero-lost"), "{refusal}");
    assert!(!expect(&scene, A, "points", 0, "good").contains("rewind"));
    expect(&scene, A, &format!("{rewind} --zero-lost"), 0, "rewound");
    wanted[2 * BLOCK..3 * BLOCK].fill(0);
    assert!(image(&scene, A, "db") == wanted);
}
