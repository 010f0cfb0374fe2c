//! `replctl mark` and `replctl rewind`. A volume that accepts clients is never half rewound (U10).

mod interruptions;
mod lost_blocks;
mod origins;
pub(crate) mod steps;

use std::ops::Range;

use integration::{BOUND, Scene, small};
use repl_cluster::nbd_client::{Client, ClientError, ClientRequest, Uri};
use repl_cluster::node::points::Files;
use replicator::types::VolumeId;
use replicator::undo::catalogue::Catalogue;
use replicator::undo::image::Image;
use replicator::undo::point::{CLOSE_MS, Point};
use tools::cluster::Spec;

use crate::write_leases::{await_report, node};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const MIB: usize = 1 << 20;
const BLOCK: usize = 4096;
const VOLUMES: [&str; 2] = ["db", "recordings"];

fn spec(volume_mib: u64, undo_mib: u64) -> Spec {
    Spec {
        volumes: VOLUMES.map(|name| (name.into(), volume_mib << 20)).into(),
        more: format!("\n[undo]\nsize = \"{undo_mib}MiB\"\n"),
        ..small()
    }
}

fn serving(spec: Spec) -> Scene {
    let mut scene = Scene::serving(spec);
    await_undo(&mut scene);
    scene
}

/// Waits until every node has a point.
pub(crate) fn await_undo(scene: &mut Scene) {
    for at in 0..scene.cluster.len() {
        await_points(scene, at, |points| !points.is_empty());
    }
}

fn await_points(scene: &mut Scene, at: usize, condition: impl Fn(&[Point]) -> bool) -> Vec<Point> {
    let node = node(scene, at);
    let load = || Some(Catalogue::load(&mut Files::open(&node).ok()?).ok()?.points);
    let found = scene.cluster.wait("the node has the points", BOUND, |_| {
        Ok(match load() {
            Some(points) if condition(&points) => Ok(points),
            other => Err(format!("{other:?}")),
        })
    });
    found.unwrap_or_else(|error| panic!("{error}"))
}

fn is_named(point: &Point, name: &str) -> bool {
    point.bookmark.is_some_and(|mark| mark.as_str() == name)
}

/// Runs `replctl`, checks its exit code and a part of its output, and returns all of that.
#[track_caller]
pub(crate) fn expect(scene: &Scene, at: usize, line: &str, code: i32, part: &str) -> String {
    let done = scene
        .cluster
        .ctl(at, &Vec::from_iter(line.split(' ')), 2 * BOUND)
        .expect("it runs");
    let text = done.stderr + &done.stdout;
    assert!(
        done.code == code && text.contains(part),
        "{line}: {}: {text}",
        done.code
    );
    text
}

/// Writes blocks that differ from each other and for each `version`, without waiting in between.
fn fill(scene: &Scene, at: usize, volume: &str, range: Range<usize>, version: u8) {
    let block = |at: usize| format!("{volume:12}{version:4}{at:16}").repeat(BLOCK / 32);
    let data: String = range.clone().step_by(BLOCK).map(block).collect();
    let mut client = scene.open(at, volume);
    for (data, offset) in data
        .as_bytes()
        .chunks(MIB)
        .zip((range.start as u64..).step_by(MIB))
    {
        client
            .submit(&ClientRequest::Write {
                offset,
                data,
                fua: false,
            })
            .expect("sent");
    }
    let replies = client.disconnect().expect("all are answered");
    assert!(replies.iter().all(|reply| reply.result.is_ok()));
}

pub(crate) fn image(scene: &Scene, at: usize, volume: &str) -> Vec<u8> {
    let mut client = scene.open(at, volume);
    let mut data = vec![0; client.size() as usize];
    for (part, offset) in data.chunks_mut(32 * MIB).zip((0..).step_by(32 * MIB)) {
        client.read_at(offset, part).expect("readable");
    }
    client.disconnect().expect("closed");
    data
}

fn images(scene: &Scene, at: usize) -> [Vec<u8>; 2] {
    VOLUMES.map(|volume| image(scene, at, volume))
}

/// Fills `range` of both volumes, and returns their images.
fn change(scene: &Scene, at: usize, range: Range<usize>, version: u8) -> [Vec<u8>; 2] {
    for volume in VOLUMES {
        fill(scene, at, volume, range.clone(), version);
    }
    images(scene, at)
}

fn is_locked(scene: &Scene, at: usize, volume: &str) -> bool {
    match Client::connect(&Uri::unix(volume, scene.cluster.nbd_socket(at))) {
        Ok(_) => false,
        Err(ClientError::Policy { text }) if text.contains("unfinished rewind") => true,
        Err(error) => panic!("{error}"),
    }
}

fn has_file(scene: &Scene, at: usize) -> bool {
    let mut entries = scene
        .cluster
        .data_dir(at)
        .read_dir()
        .expect("a directory")
        .flatten();
    entries.any(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with("undo.rewind")
    })
}

#[test]
fn all_data_is_overwritten_trimmed_and_rewound_and_the_rewind_is_undone() {
    let mut scene = serving(spec(8, 96));
    let good = change(&scene, A, BLOCK..7 * MIB, 1);
    expect(&scene, A, "mark good", 0, "mark good is set at");
    change(&scene, A, 0..8 * MIB, 2);
    scene
        .open(A, "recordings")
        .trim(0, 8 << 20, false)
        .expect("trimmed");
    let bad = images(&scene, A);

    expect(
        &scene,
        A,
        "rewind --to good",
        2,
        "all changes to db, recordings since",
    );
    assert!(images(&scene, A) == bad);
    let text = expect(
        &scene,
        A,
        "rewind --to good --yes",
        0,
        "rewound db, recordings",
    );
    assert!(images(&scene, A) == good && !has_file(&scene, A));

    let back = text.rsplit("replctl ").next().expect("a command").trim();
    expect(&scene, A, &format!("{back} --yes"), 0, "rewound");
    assert!(images(&scene, A) == bad);

    expect(&scene, A, "rewind --to good --yes", 0, "rewound");
    expect(&scene, A, "mark end", 0, "is set");
    for at in [B, C] {
        await_points(&mut scene, at, |points| {
            points.iter().any(|p| is_named(p, "end"))
        });
        assert!(
            VOLUMES.map(|v| std::fs::read(scene.cluster.store(at, v)).expect("a store")) == good
        );
    }
}

#[test]
fn the_oldest_point_of_a_full_ring_is_reached_although_the_rewind_drops_it() {
    let mut scene = serving(spec(20, 16));
    fill(&scene, A, "db", 0..20 * MIB, 1);
    let first = image(&scene, A, "db");
    for step in 0..5 {
        expect(&scene, A, &format!("mark step{step}"), 0, "is set");
        fill(&scene, A, "db", step * 4 * MIB..(step + 1) * 4 * MIB, 2);
    }
    expect(&scene, A, "mark last", 0, "is set");
    let oldest = await_points(&mut scene, A, |_| true)[0];
    assert!(!is_named(&oldest, "step0"), "the ring is full");
    let mut expected = vec![0; 20 * MIB];
    let mut files = Files::open(&node(&scene, A)).expect("readable");
    let point = Image::open(&mut files, &oldest, VolumeId(0));
    point
        .expect("offered")
        .read(&mut files, 0, &mut expected)
        .expect("intact");
    assert!(expected[12 * MIB..] == first[12 * MIB..] && expected != first);

    expect(
        &scene,
        A,
        &format!("rewind --yes --to {}", oldest.record),
        0,
        "rewound",
    );
    assert!(image(&scene, A, "db") == expected);
    await_points(&mut scene, A, |points| {
        points[0].record.seq > oldest.record.seq
    });
}

#[test]
fn only_named_detached_volumes_change_and_they_keep_their_size() {
    let scene = serving(spec(1, 16));
    let [mut db, recordings] = change(&scene, A, 0..MIB, 1);
    expect(&scene, A, "mark good", 0, "is set");
    expect(&scene, A, "resize db 3MiB", 0, "");
    let config = std::fs::read_to_string(scene.cluster.config()).expect("a config");
    let config = config + "\n[[volume]]\nname = \"archive\"\nsize = \"1MiB\"\n";
    std::fs::write(scene.cluster.config(), config).expect("written");
    expect(&scene, A, "add-volume archive", 0, "");
    fill(&scene, A, "archive", 0..MIB, 2);
    fill(&scene, A, "db", BLOCK..3 * MIB, 2);
    fill(&scene, A, "recordings", 0..BLOCK, 2);
    let archive = image(&scene, A, "archive");

    let mut client = scene.open(A, "recordings");
    expect(
        &scene,
        A,
        "rewind --yes --to good",
        12,
        "recordings is in use",
    );
    expect(&scene, A, "rewind --yes --to good dv", 2, "no volume");
    expect(
        &scene,
        A,
        "rewind --yes --to good archive",
        1,
        "did not exist",
    );
    expect(
        &scene,
        A,
        "rewind --yes --to good db",
        0,
        "db keeps its size",
    );
    client.flush().expect("it is still connected");
    client.disconnect().expect("closed");
    db.resize(3 * MIB, 0);
    assert!(image(&scene, A, "db") == db && image(&scene, A, "recordings") != recordings);

    expect(
        &scene,
        A,
        "rewind --yes --to good",
        0,
        "archive stays as it is",
    );
    assert!(images(&scene, A) == [db, recordings] && image(&scene, A, "archive") == archive);
}

#[test]
fn marks_reach_every_node_and_the_wrong_host_names_the_right_one() {
    let mut scene = serving(spec(1, 16));
    let printed = [(); 2].map(|()| expect(&scene, A, "mark twice", 0, "is set"));
    expect(&scene, A, "mark once", 0, "is set");
    for at in [A, B, C] {
        let points = await_points(&mut scene, at, |all| {
            all.iter().any(|p| is_named(p, "once"))
        });
        let records = points
            .iter()
            .filter(|p| is_named(p, "twice"))
            .map(|p| format!("{}\n", p.record));
        assert!(
            records.eq(printed.iter().filter_map(|text| text.rsplit(' ').next())),
            "{printed:?}"
        );
    }
    expect(&scene, A, "rewind --yes --to twice", 1, "ambiguous");
    expect(&scene, A, "mark a\tb", 2, "control characters");
    expect(&scene, A, "rewind --abandon", 1, "no rewind is unfinished");
    assert_eq!(
        scene
            .ctl_with_input(A, &["mark", "after rewind 9 (volume slots 0)"], "")
            .0,
        2
    );
    for line in ["mark other", "rewind --yes --to once"] {
        expect(&scene, B, line, 11, "pbx-a is Primary");
    }

    scene.cluster.terminate(A).expect("it stops");
    std::fs::remove_file(scene.cluster.data_dir(A).join("undo.rings")).expect("removed");
    scene.cluster.start(A).expect("it starts");
    scene.promote(A);
    expect(
        &scene,
        A,
        "rewind --yes --to once",
        1,
        "replctl promote on pbx-",
    );
}

#[test]
fn a_time_in_an_outage_leads_to_the_node_with_the_closest_point() {
    let mut scene = serving(spec(1, 16));
    scene.cluster.terminate(B).expect("it stops");
    // The outage must span more time than a close point may lack.
    let (began, mut version) = (std::time::Instant::now(), 0);
    while began.elapsed().as_millis() < u128::from(CLOSE_MS) * 3 / 2 {
        version += 1;
        fill(&scene, A, "db", 0..BLOCK, version);
        std::thread::sleep(std::time::Duration::from_millis(500));
    }
    let wanted = await_points(&mut scene, C, |_| true)
        .pop()
        .expect("a point")
        .time
        .0;
    fill(&scene, A, "db", 0..BLOCK, 0);
    scene.cluster.start(B).expect("it starts");
    scene.await_caught_up(B, A);
    expect(&scene, A, "demote --force", 0, "");
    scene.promote(B);
    let line = format!("rewind --yes --to {wanted}");
    let refusal = expect(&scene, B, &line, 1, "has a point from");
    assert!(refusal.contains("replctl promote on pbx-"), "{refusal}");
    expect(&scene, B, "undo", 0, "  gap  ");
    expect(&scene, B, "demote", 0, "");
    scene.promote(C);
    expect(&scene, C, &line, 0, "rewound");
}
