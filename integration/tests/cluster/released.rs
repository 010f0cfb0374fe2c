//! Data directories of released versions must open without loss, and their nodes must form a
//! cluster.
//!
//! Each archive was made after its Primary was killed. `db` and `recordings` have 24 written blocks
//! each, which start with the volume's name and the block's number.

use std::path::Path;
use std::process::Command;

use integration::{Scene, has_xz, small};

const BLOCK_BYTES: usize = 4096;
const BLOCKS: usize = 24;

#[test]
fn data_directories_of_released_versions_open_without_loss() {
    if !has_xz() {
        return;
    }
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/released");
    let packed = std::fs::read_dir(released).expect("a directory");
    let mut opened = 0;
    for file in packed {
        let file = file.expect("an entry").path();
        let mut scene = Scene::configured(small());
        for node in 0..scene.cluster.len() {
            let to = scene.cluster.data_dir(node);
            std::fs::create_dir_all(to).expect("made");
            let unpacked = Command::new("tar")
                .arg("--strip-components=1")
                .arg("-C")
                .arg(to)
                .arg("-xJf")
                .arg(&file)
                .arg(scene.cluster.name(node))
                .status();
            assert!(unpacked.expect("tar runs").success(), "{}", file.display());
        }
        scene.cluster.start_all().expect("they start");
        scene.promote(1);
        for (volume, _) in small().volumes {
            let mut client = scene.open(1, &volume);
            let mut block = vec![0; BLOCK_BYTES];
            for number in 0..BLOCKS {
                let at = (number * BLOCK_BYTES) as u64;
                client.read_at(at, &mut block).expect("readable");
                let text = format!("{volume} {number} ");
                assert!(
                    block.starts_with(text.as_bytes()),
                    "block {number} of {volume}"
                );
            }
        }
        scene.await_caught_up(0, 1);
        scene.await_caught_up(2, 1);
        let level =
            crate::write_leases::await_report(&mut scene, 1, "a status", |_| true).feature_level;
        assert_eq!(level, Some(replicator::wire::hello::FEATURE_LEVEL));
        // These resources have no undo file.
        crate::rewind::expect(&scene, 1, "mark old", 1, "no node has an undo file");
        opened += 1;
    }
    assert!(opened > 0);
}
