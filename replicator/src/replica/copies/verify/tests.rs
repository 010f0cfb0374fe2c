use super::*;
use crate::replica::common::store_reads::Reader;
use crate::replica::testing::{B, Bench, C, Heap, VOLUME, node_on, sum_of};
use crate::store::sums::BlockSum;
use crate::view::FindingKind;
use crate::wire::frame::{CheckAsk, Checked};

fn context(bench: &mut Bench) -> Context<'_, Heap> {
    Context {
        env: &mut bench.rig.env,
        disk: &mut bench.rig.disk,
        peers: &mut bench.peers,
        reads: &mut bench.reads,
        repairs: &mut bench.repairs,
        role: bench.role,
        conditions: bench.conditions,
        has_lost_sums: false,
        is_held: false,
    }
}

/// Runs one turn, and returns the frames that the verifier sent.
fn turn(bench: &mut Bench, verifier: &mut Verifier) -> Vec<(ConnId, VerifyFrame)> {
    verifier.poll(&mut context(bench));
    for (reader, contents) in bench.tick() {
        let Reader::Verification { serial } = reader else {
            panic!("{reader:?}")
        };
        verifier.on_read(&mut context(bench), serial, &contents, false);
    }
    let frames = bench
        .sent()
        .into_iter()
        .map(|(conn, frame, _)| match frame {
            Frame::Verify(frame) => (conn, frame),
            other => panic!("{other:?}"),
        });
    frames.collect()
}

/// Asks for the first page, as a peer would.
fn check_first_page(bench: &mut Bench) -> Box<Checked> {
    let ask = CheckAsk {
        token: 7,
        volume: VOLUME,
        page: 0,
        as_of: Seq(1),
        read: true,
        repair: false,
        sums: false,
    };
    let mut verifier = Verifier::default();
    verifier.on_frame(&mut context(bench), B, node_on(B), VerifyFrame::Ask(ask));
    let answer = (0..200).find_map(|_| turn(bench, &mut verifier).pop());
    let Some((B, VerifyFrame::Checked(checked))) = answer else {
        panic!("{answer:?}")
    };
    checked
}

/// Runs a repairing verification of the first page, on which the peers hold `bytes` in block 0.
/// Returns the findings, and the nodes that were told to replace that block.
fn compare(bench: &mut Bench, bytes: [u8; 2]) -> (Vec<Finding>, Vec<NodeId>) {
    let (own, mut verifier) = (check_first_page(bench), Verifier::default());
    verifier.start(&mut context(bench), true, 0).unwrap();
    for _ in 0..200 {
        let mut ordered = Vec::new();
        for (conn, frame) in turn(bench, &mut verifier) {
            let VerifyFrame::Ask(ask) = frame else {
                ordered.push(node_on(conn));
                continue;
            };
            let mut checked = Checked {
                token: ask.token,
                digest: own.digest ^ 1,
                ..*own.clone()
            };
            if ask.sums {
                checked.sums = (0..own.blocks).map(|_| BlockSum::ZERO).collect();
                checked.sums[0] = sum_of(0, bytes[usize::from(conn == C)]);
            }
            verifier.on_frame(
                &mut context(bench),
                conn,
                node_on(conn),
                VerifyFrame::Checked(Box::new(checked)),
            );
        }
        ordered.extend(bench.repairs.orders.drain(..).map(|_| NodeId(0)));
        if !ordered.is_empty() {
            return (verifier.view(&bench.rig.env).findings.to_vec(), ordered);
        }
    }
    panic!("no repair was ordered");
}

#[test]
fn a_check_reads_the_store_and_names_its_bad_blocks() {
    let mut bench = Bench::new();
    bench.write(300);
    let sound = check_first_page(&mut bench);
    assert_eq!((sound.bad, sound.as_of), (0, Seq(1)));

    bench.rig.damage(300);
    let damaged = check_first_page(&mut bench);
    assert_eq!(
        (damaged.bad, damaged.left, &damaged.named[..]),
        (1, 1, &[300][..])
    );
    assert_eq!(
        damaged.digest, sound.digest,
        "the digest covers the recorded checksums"
    );
}

#[test]
fn a_node_in_resync_declines_checks_and_runs() {
    let mut bench = Bench::new();
    bench.write(0);
    bench.conditions = Conditions::from_fn(|c| c == Condition::Resyncing);
    assert_eq!(check_first_page(&mut bench).blocks, 0);
    assert!(
        Verifier::default()
            .start(&mut context(&mut bench), false, 0)
            .is_err()
    );
}

#[test]
fn the_majority_outvotes_the_primary() {
    let mut bench = Bench::new();
    let other = bench.write(0) ^ 1;
    let (findings, ordered) = compare(&mut bench, [other, other]);
    assert_eq!(ordered, [NodeId(0)]);
    assert_eq!(
        findings,
        [Finding {
            node: NodeId(0),
            volume: VOLUME,
            block: 0,
            kind: FindingKind::Differs
        }]
    );
}

#[test]
fn without_a_majority_the_primary_is_right() {
    let mut bench = Bench::new();
    let own = bench.write(0);
    bench.follow(Seq(1));
    let (_, mut ordered) = compare(&mut bench, [own ^ 1, own ^ 2]);
    ordered.sort();
    assert_eq!(ordered, [NodeId(0), node_on(C)]);
}

#[test]
fn a_stopped_run_is_not_clean_and_is_announced() {
    let (mut bench, mut verifier) = (Bench::new(), Verifier::default());
    verifier.start(&mut context(&mut bench), false, 0).unwrap();
    assert!(verifier.start(&mut context(&mut bench), false, 0).is_err());
    verifier.stop(&mut context(&mut bench)).unwrap();
    let frames = turn(&mut bench, &mut verifier);
    let [(B, VerifyFrame::Verified(result)), (C, _)] = frames[..] else {
        panic!("{frames:?}")
    };
    assert!(!result.is_clean() && !result.finished);
    assert_eq!(result.missed, 0b111);
}

#[test]
fn a_cancelled_check_does_not_keep_the_stores_from_advancing() {
    let (mut bench, mut verifier) = (Bench::new(), Verifier::default());
    // A check for exact checksums sets this limit while it waits.
    bench.rig.disk.stop_at(Some(Seq(1)));
    verifier.on_disconnected(B, node_on(B));
    assert!(!verifier.is_idle(&bench.rig.disk));
    verifier.poll(&mut context(&mut bench));
    assert!(verifier.is_idle(&bench.rig.disk));
}
