use super::*;
use crate::replica::common::condition::Condition;
use crate::replica::testing::{B, Bench, Bytes, C, VOLUME, sum_of};

/// Polls the server until it sends a frame.
fn next_answer(
    bench: &mut Bench,
    server: &mut BlockServer<Bytes>,
) -> (ConnId, Frame, Option<Bytes>) {
    for _ in 0..200 {
        poll(bench, server);
        deliver_reads(bench, server);
        if let Some(first) = bench.sent().into_iter().next() {
            return first;
        }
    }
    panic!("no answer");
}

fn poll(bench: &mut Bench, server: &mut BlockServer<Bytes>) {
    server.poll(&mut Context {
        env: &mut bench.rig.env,
        disk: &mut bench.rig.disk,
        peers: &mut bench.peers,
        reads: &mut bench.reads,
        repairs: &mut bench.repairs,
        throttle: &mut ResyncThrottle::new(),
        role: bench.role,
        conditions: bench.conditions,
        client_requests: 0,
    });
}

fn deliver_reads(bench: &mut Bench, server: &mut BlockServer<Bytes>) {
    for (reader, contents) in bench.tick() {
        let Reader::BlockServer { serial } = reader else {
            panic!("{reader:?}")
        };
        server.on_read(serial, contents);
    }
}

fn ask(bench: &mut Bench, query: Query) -> (Frame, Vec<u8>) {
    let mut server = BlockServer::new();
    server.enqueue(&mut bench.rig.env, B, query).unwrap();
    let (_, frame, data) = next_answer(bench, &mut server);
    (frame, first_bytes(data))
}

/// The first byte of each block.
fn first_bytes(data: Option<Bytes>) -> Vec<u8> {
    data.map_or(Vec::new(), |d| {
        d.bytes().iter().step_by(BLOCK_BYTES).copied().collect()
    })
}

fn difference(sums: &[BlockSum]) -> Query {
    Query::difference(Compare {
        token: 7,
        volume: VOLUME,
        block: 0,
        sums: sums.iter().copied().collect(),
    })
}

#[test]
fn an_answer_has_the_store_overlaid_with_unapplied_records() {
    let mut bench = Bench::new();
    let (stored, _) = (bench.write(0), bench.write(1));
    let unapplied = bench.append(1);
    let (Frame::Blocks(answer), bytes) = ask(&mut bench, Query::contents(7, VOLUME, 0, 3)) else {
        panic!()
    };
    assert_eq!(bytes, [stored, unapplied, 0]);
    assert_eq!(
        (answer.token, answer.changed, answer.through),
        (7, Seq(3), Seq(3))
    );
}

#[test]
fn a_resync_gets_only_the_blocks_that_differ() {
    let mut bench = Bench::new();
    let (same, newer) = (bench.write(0), bench.write(1));
    let query = difference(&[sum_of(0, same), sum_of(1, 0xff), sum_of(2, 0xff)]);
    let (Frame::Compared(answer), bytes) = ask(&mut bench, query) else {
        panic!()
    };
    assert_eq!(bytes, [newer]);
    assert_eq!(answer.given.iter().collect::<Vec<_>>(), [1]);
    assert_eq!(
        answer.sums[..],
        [sum_of(0, same), sum_of(1, newer), BlockSum::ZERO]
    );
}

#[test]
fn a_bad_block_is_never_sent() {
    let mut bench = Bench::new();
    let byte = bench.write(0);
    bench.rig.damage(0);
    let (Frame::Blocks(refusal), bytes) = ask(&mut bench, Query::contents(7, VOLUME, 0, 1)) else {
        panic!()
    };
    assert!(bytes.is_empty() && refusal.sums.is_empty());
    assert_eq!(refusal.through, Seq(1), "the peer need not ask again");

    let (Frame::Compared(answer), bytes) = ask(&mut bench, difference(&[BlockSum::UNKNOWN])) else {
        panic!()
    };
    assert!(bytes.is_empty() && answer.lost.has(0));
    assert_eq!(answer.sums[0], sum_of(0, byte));
}

#[test]
fn an_answer_starts_again_if_the_store_changes_during_its_read() {
    let (mut bench, mut server) = (Bench::new(), BlockServer::new());
    bench.write(0);
    server
        .enqueue(&mut bench.rig.env, B, Query::contents(7, VOLUME, 0, 1))
        .unwrap();
    poll(&mut bench, &mut server);
    assert!(server.is_answering(B) && !server.is_answering(C));
    let newer = bench.write(0);
    let (_, Frame::Blocks(answer), data) = next_answer(&mut bench, &mut server) else {
        panic!()
    };
    assert_eq!((first_bytes(data), answer.changed), (vec![newer], Seq(2)));
    assert_eq!(answer.sums[0], sum_of(0, newer));
}

#[test]
fn a_node_with_doubtful_data_refuses() {
    let refuses = |bench: &mut Bench| ask(bench, Query::contents(7, VOLUME, 0, 1)).1.is_empty();
    let mut bench = Bench::new();
    bench.write(0);
    bench.follow(Seq(1));
    assert!(!refuses(&mut bench));

    bench.conditions = Conditions::from_fn(|c| c == Condition::Damaged);
    assert!(refuses(&mut bench));

    bench.conditions = Conditions::default();
    bench.append(9);
    assert!(
        refuses(&mut bench),
        "the last record is not verified against the Primary"
    );
}

#[test]
fn the_list_of_changes_includes_unapplied_records() {
    let mut bench = Bench::new();
    bench.write(0);
    bench.append(2 * GROUP_BLOCKS);
    let (Frame::Changed(list), _) = ask(&mut bench, Query::changes(7, VOLUME, 0, Seq(0))) else {
        panic!()
    };
    assert_eq!(list.groups[..4], [Seq(1), Seq(0), Seq(2), Seq(0)]);
}

#[test]
fn a_repair_overtakes_the_queries_of_a_resync() {
    let (mut bench, mut server) = (Bench::new(), BlockServer::new());
    server
        .enqueue(&mut bench.rig.env, B, difference(&[BlockSum::ZERO]))
        .unwrap();
    server
        .enqueue(&mut bench.rig.env, C, Query::contents(8, VOLUME, 0, 1))
        .unwrap();
    assert_eq!(next_answer(&mut bench, &mut server).0, C);
}

#[test]
fn empty_oversized_and_excess_queries_break_the_protocol() {
    let (mut bench, mut server) = (Bench::new(), BlockServer::new());
    let mut accepts = |conn, count| {
        server
            .enqueue(
                &mut bench.rig.env,
                conn,
                Query::contents(7, VOLUME, 0, count),
            )
            .is_ok()
    };
    assert!(!accepts(B, 0) && !accepts(B, ASKED_BLOCKS_MAX as u64 + 1));
    assert!((0..QUERIES_MAX).all(|_| accepts(B, 1)));
    assert!(!accepts(B, 1) && accepts(C, 1));
}
