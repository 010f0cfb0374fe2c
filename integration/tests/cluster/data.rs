//! Reads return the written bytes: P1 (acknowledged writes are durable), P2 (one order of writes)
//! and P10 (a store is the raw image).

use integration::{MIB, Scene, small};
use repl_cluster::nbd_client::ClientRequest;
use tools::cluster::Spec;
use tools::demo::workload::{Job, Pace, Stream};

#[test]
fn stores_are_equal_and_as_written_after_a_clean_stop() {
    let mut scene = Scene::serving(small());
    let load = scene.start_load(0, scene.busy_streams());
    // Write three times the journal's size, so that it wraps and records are applied under load.
    while scene.tally.write_bytes() < 48 * MIB {
        scene.await_writes(&load, 100);
    }
    scene.stop_load(load);
    scene.stop_and_compare(0);
}

#[test]
fn reads_and_writes_of_any_offset_and_length_agree_with_the_model() {
    let mut scene = Scene::serving(small());
    // Mix small writes that share blocks with large writes that span records. Both kinds of stream
    // also trim and zero.
    let (small, db, recordings) = (
        Job::Scribble { most: 700 },
        &scene.volumes[0],
        &scene.volumes[1],
    );
    let large = Job::Scribble { most: 300_000 };
    let read = Job::Read {
        least: 1,
        most: 50_000,
    };
    let streams = vec![
        Stream::new(1, db, 0..64 << 10, small, Pace::unbounded(8)),
        Stream::new(2, db, 0..64 << 10, small, Pace::unbounded(8)),
        Stream::new(3, db, 0..16 * MIB, read, Pace::unbounded(4)),
        Stream::new(4, recordings, 0..32 * MIB, large, Pace::unbounded(4)),
        Stream::new(5, recordings, 0..32 * MIB, small, Pace::unbounded(4)),
        Stream::new(6, recordings, 0..32 * MIB, read, Pace::unbounded(4)),
    ];
    let load = scene.start_load(0, streams);
    while scene.tally.writes() < 4000 {
        scene.await_writes(&load, 100);
    }
    scene.stop_load(load);
    assert!(
        scene.tally.reads() > 100,
        "few reads: {}",
        scene.tally.reads()
    );
    scene.verify(0);
    scene.stop_and_compare(0);
}

#[test]
fn every_length_around_a_block_is_written_exactly() {
    let scene = Scene::serving(small());
    let mut client = scene.open(0, "db");

    for start in [0, 1, 511, 512, 4095, 4096, 4097, 8191] {
        for length in [1, 2, 511, 513, 4095, 4096, 4097, 8191, 8192, 8193, 12_289] {
            scene.write(&mut client, "db", start..start + length, false);
        }
        scene.verify_range(&mut client, "db", 0..64 << 10);
    }
    // The largest request that the contract promises.
    scene.write(&mut client, "db", 0..16 * MIB, true);
    scene.verify_range(&mut client, "db", 0..16 * MIB);
    client.disconnect().expect("goodbye");
}

#[test]
fn an_acknowledged_write_is_visible_on_every_connection() {
    let scene = Scene::serving(small());
    let mut connections: Vec<_> = (0..4).map(|_| scene.open(0, "db")).collect();
    for round in 0..400u64 {
        let writer = (round % 4) as usize;
        let offset = (round % 64) * 1000;
        scene.write(&mut connections[writer], "db", offset..offset + 800, false);
        for other in &mut connections {
            scene.verify_range(other, "db", offset..offset + 800);
        }
    }
}

#[test]
fn a_flush_on_one_connection_covers_answered_writes_of_all() {
    let mut scene = Scene::serving(small());

    {
        let mut writers: Vec<_> = (0..3).map(|_| scene.open(0, "db")).collect();
        let mut flusher = scene.open(0, "db");
        for page in 0..60u64 {
            let writer = &mut writers[(page % 3) as usize];
            scene.write(writer, "db", page * 4096..(page + 1) * 4096, false);
        }
        flusher.flush().expect("flushed");
        for node in 0..3 {
            scene.cluster.kill(node).expect("killed");
        }
    }
    scene.cluster.start_all().expect("all start again");
    scene.promote(1);
    scene.verify(1);
}

#[test]
fn overlapping_large_writes_have_the_same_order_on_every_node() {
    let scene = Scene::serving(small());
    // Two connections write the same 8 MiB concurrently, in one request each. Either write may win
    // in each block, but all nodes and all later reads must agree.
    let mut left = scene.open(0, "recordings");
    let mut right = scene.open(0, "recordings");
    let (ones, twos) = (vec![1; 8 << 20], vec![2; 8 << 20]);
    left.submit(&ClientRequest::Write {
        offset: 1000,
        data: &ones,
        fua: false,
    })
    .expect("sent");
    right
        .submit(&ClientRequest::Write {
            offset: 1000,
            data: &twos,
            fua: false,
        })
        .expect("sent");
    for client in [&mut left, &mut right] {
        client.wait().expect("answered").result.expect("written");
    }
    let mut first = vec![0; 8 << 20];
    left.read_at(1000, &mut first).expect("read");
    assert!(first.iter().all(|byte| [1, 2].contains(byte)));
    left.disconnect().expect("goodbye");
    right.disconnect().expect("goodbye");
    assert_eq!(
        scene
            .cluster
            .ctl(0, &["demote"], integration::BOUND)
            .expect("runs")
            .code,
        0
    );
    scene.promote(2);
    let mut second = vec![0; 8 << 20];
    scene
        .open(2, "recordings")
        .read_at(1000, &mut second)
        .expect("read");
    assert!(
        first == second,
        "the nodes disagree about the order of two overlapping writes"
    );
}

#[test]
fn bad_requests_get_an_error_and_the_connection_stays_open() {
    let scene = Scene::serving(Spec {
        volumes: vec![("db".into(), 16 * MIB)],
        ..small()
    });
    // If there is only one volume, the empty export name selects it.
    let mut client = scene.open(0, "");
    assert_eq!(client.size(), 16 * MIB);
    let mut data = [0; 1024];
    client
        .read_at(16 * MIB - 512, &mut data)
        .expect_err("past the end");
    client
        .write_at(16 * MIB, &[1], false)
        .expect_err("past the end");
    client
        .trim(u64::MAX - 10, 100, false)
        .expect_err("an overflow");
    client
        .write_at(16 * MIB - 1, &[9], true)
        .expect("the last byte");
    let mut last = [0];
    client
        .read_at(16 * MIB - 1, &mut last)
        .expect("the last byte");
    assert_eq!(last, [9]);
    client.disconnect().expect("goodbye");
}
