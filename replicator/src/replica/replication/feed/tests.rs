//! A Primary's feeds, to peers whose reports and acknowledgements the test decides.

use super::*;
use crate::disk::Ended;
use crate::disk::tests::rig::Rig;
use crate::env::For;
use crate::io::{DiskError, Output};
use crate::journal::batch::{self, Kind};
use crate::journal::testing::HISTORY;
use crate::meta::superblock::Fork;
use crate::replica::common::append::Control;
use crate::replica::testing::{B, Bench, C, Heap, node_on, with_members};

const EPOCH: Epoch = Epoch(1);
const ALL: &[&str] = &["a", "b", "c"];

fn id(epoch: u64, seq: u64) -> RecordId {
    RecordId {
        epoch: Epoch(epoch),
        seq: Seq(seq),
    }
}

/// A Primary of three members with `writes` uncommitted batches of one record.
fn primary(writes: u64) -> Bench {
    let mut bench = Bench::with_config(with_members(ALL));
    for block in 0..writes {
        bench.append(block);
    }
    bench
}

/// Like [`primary`], but the batches are applied, and so no longer in memory.
fn applied(writes: u64) -> Bench {
    let mut bench = primary(writes);
    bench.rig.commit(Seq(writes));
    bench.rig.disk.apply_now();
    bench.rig.settle();
    bench
}

fn feeder(bench: &mut Bench) -> Feeder<'_, Heap> {
    Feeder {
        env: &mut bench.rig.env,
        disk: &mut bench.rig.disk,
        peers: &mut bench.peers,
    }
}

/// Starts the feed of a peer after `edit` has changed its report.
fn start(bench: &mut Bench, conn: ConnId, edit: impl FnOnce(&mut Report)) -> Feed {
    edit(bench.peer(conn).report_mut().unwrap());
    feeder(bench).start(node_on(conn));
    bench.peer(conn).feed()
}

/// Starts the feed of "b", which has the records through `seq` of epoch 1.
fn start_after(bench: &mut Bench, seq: u64) -> Feed {
    start(bench, B, |r| {
        (r.tail, r.epochs) = (id(1, seq), [id(1, 1)].into_iter().collect())
    })
}

fn ack(bench: &mut Bench, conn: ConnId, seq: u64) {
    let (log, now) = (bench.rig.disk.log(), bench.rig.env.now());
    let (end, tail) = (log.end_of(Seq(seq)), log.tail());
    bench.peer(conn).on_ack(Seq(seq), end, tail, now);
}

/// The first record of each batch that was sent to a peer. Discards all other frames.
fn batches_to(bench: &mut Bench, conn: ConnId) -> Vec<u64> {
    let sent = bench.sent_so_far().into_iter().filter(|s| s.0 == conn);
    let headers = sent
        .filter_map(|s| s.2)
        .map(|b| batch::read_header(b.bytes()).unwrap());
    headers.map(|header| header.first.0).collect()
}

/// Runs all feeds, and returns the result of [`batches_to`].
fn send(bench: &mut Bench, conn: ConnId) -> Vec<u64> {
    feeder(bench).send_all(EPOCH, |_| false);
    batches_to(bench, conn)
}

/// Fails a journal read of the applied entry `number`. The log then begins after it.
fn lose_entry(bench: &mut Bench, number: u64) {
    let Rig { env, disk, .. } = &mut bench.rig;
    assert!(disk.load(env, number, LoadFor::Feed(B)));
    let Some(Output::Disk { ticket, .. }) = env.take() else {
        panic!("no disk operation was issued");
    };
    let For::Load { slot } = env.complete(ticket) else {
        panic!("the operation is no journal read");
    };
    let mut load = disk.on_load_read(slot, Err(DiskError::Os(5))).unwrap();
    assert!(disk.next_loaded_batch(&mut load).is_err());
}

fn too_far_behind(floor: u64) -> [(ConnId, Frame); 1] {
    [(
        B,
        Frame::TooFarBehind {
            journal_floor: Seq(floor),
        },
    )]
}

#[test]
fn a_feed_starts_with_the_batch_of_the_last_common_record() {
    // The reported tail, epoch history and committed floor, and the first batch that is sent.
    let cases = [
        (RecordId::NONE, vec![], 0, 1),
        (id(1, 2), vec![id(1, 1)], 0, 2),
        (id(1, 9), vec![id(1, 1)], 0, 3),
        (id(2, 9), vec![id(1, 1), id(2, 3)], 0, 2),
        (id(3, 4), vec![id(1, 1), id(3, 4)], 0, 4),
        (id(2, 9), vec![id(2, 3)], 2, 2),
    ];
    for (tail, epochs, committed, first) in cases {
        let mut bench = primary(3);
        bench.append_control(Epoch(3), Control::Epoch(&with_members(ALL)));
        start(&mut bench, B, |r| {
            (r.tail, r.committed) = (tail, Seq(committed));
            r.epochs = epochs.iter().copied().collect();
        });
        assert_eq!(
            send(&mut bench, B),
            Vec::from_iter(first..=4),
            "{tail} {epochs:?}"
        );
    }
}

#[test]
fn a_peer_needs_a_resync_exactly_if_the_journal_lacks_its_next_record() {
    let mut bench = applied(3);
    lose_entry(&mut bench, 1);
    assert_eq!(start_after(&mut bench, 2), Feed::Sending(2));
    assert_eq!(bench.frames(), []);
    assert_eq!(start_after(&mut bench, 1), Feed::NeedsResync);
    assert_eq!(bench.frames(), too_far_behind(3));
}

#[test]
fn a_feed_that_the_journal_has_overtaken_ends_in_a_resync() {
    let mut bench = applied(3);
    assert_eq!(start_after(&mut bench, 1), Feed::Sending(0));
    lose_entry(&mut bench, 1);
    feeder(&mut bench).send_all(EPOCH, |_| false);
    assert_eq!(bench.peer(B).feed(), Feed::NeedsResync);
    assert_eq!(bench.frames(), too_far_behind(3));
}

#[test]
fn an_inconsistent_peer_is_not_fed_from_the_log() {
    let mut bench = primary(2);
    assert_eq!(
        start(&mut bench, B, |r| r.inconsistent = true),
        Feed::NeedsResync
    );
    feeder(&mut bench).send_all(EPOCH, |_| false);
    assert_eq!(bench.frames(), too_far_behind(1));
}

#[test]
fn a_blank_peer_replays_the_log_only_if_it_has_the_volumes_and_they_never_changed() {
    let mut bench = primary(1);
    let volumes = bench.rig.disk.volumes().clone();
    let other = volumes.resized("db", BLOCK_BYTES_U64).unwrap();
    let blank = |digest| move |r: &mut Report| (r.fresh, r.volumes) = (true, digest);
    assert_eq!(
        start(&mut bench, B, blank(other.digest())),
        Feed::NeedsResync
    );
    assert_eq!(
        start(&mut bench, B, blank(volumes.digest())),
        Feed::Sending(0)
    );
    bench.append_control(EPOCH, Control::Volumes(&other));
    assert_eq!(
        start(&mut bench, B, blank(volumes.digest())),
        Feed::NeedsResync
    );

    bench.rig.commit(Seq(2));
    bench.run_until(|rig| matches!(rig.ended.last(), Some(Ended::AtVolumes)));
    bench.rig.disk.take_volumes(&other, Seq(2));
    bench.rig.disk.apply_volumes(&mut bench.rig.env);
    bench.rig.settle();
    assert_eq!(
        start(&mut bench, B, blank(other.digest())),
        Feed::NeedsResync
    );
}

#[test]
fn no_feed_sends_records_from_before_a_forced_promotion() {
    let mut bench = primary(3);
    let fork = Fork {
        parent: HISTORY,
        at: id(1, 2),
    };
    bench.rig.disk.update_superblock(|sb| sb.fork = Some(fork));
    assert_eq!(start(&mut bench, B, |_| {}), Feed::NeedsResync);
    assert_eq!(start_after(&mut bench, 2), Feed::NeedsResync);
    assert_eq!(start_after(&mut bench, 3), Feed::Sending(2));

    bench.persist();
    bench.rig.commit(Seq(3));
    feeder(&mut bench).start_resync_stream(B, 7, id(1, 1), Seq(1));
    assert_eq!(bench.peer(B).feed(), Feed::Sending(3));
}

#[test]
fn each_peer_has_its_own_window_which_its_acks_move() {
    let mut bench = primary(0);
    for _ in 0..6 {
        // With its header, the batch fills a quarter of the window.
        bench.rig.append(&[(Kind::Write, 0, WINDOW_BLOCKS / 4 - 1)]);
    }
    start(&mut bench, B, |_| {});
    start(&mut bench, C, |_| {});
    assert_eq!(send(&mut bench, B), [1, 2, 3, 4]);
    // A batch stays in the window even when the journal no longer has it.
    bench.rig.commit(Seq(1));
    bench.rig.settle();
    lose_entry(&mut bench, 0);
    assert_eq!(send(&mut bench, B), []);
    ack(&mut bench, B, 1);
    assert_eq!(send(&mut bench, B), [5]);
    ack(&mut bench, B, 2);
    assert_eq!(send(&mut bench, C), []);
}

#[test]
fn the_drivers_queue_is_bounded_and_shorter_before_the_first_ack() {
    let (first_max, max) = (u64::from(FIRST_QUEUE_MAX), u64::from(QUEUE_MAX));
    let mut bench = primary(max + 5);
    start(&mut bench, B, |_| {});
    assert_eq!(send(&mut bench, B), Vec::from_iter(1..=first_max));
    ack(&mut bench, B, 1);
    assert_eq!(send(&mut bench, B), Vec::from_iter(first_max + 1..=max));
    bench.peer(B).on_batch_sent();
    assert_eq!(send(&mut bench, B), [max + 1]);
}

#[test]
fn a_restarted_feed_skips_the_batches_that_are_acknowledged() {
    let mut bench = primary(4);
    start_after(&mut bench, 1);
    ack(&mut bench, B, 3);
    assert_eq!(send(&mut bench, B), [4]);
}

#[test]
fn batches_from_the_journal_are_sent_in_order_and_before_newer_ones() {
    let mut bench = primary(3);
    let log = bench.rig.disk.log();
    let buffers = [0, 1, 2].map(|n| log.entry(n).unwrap().buffer.clone().unwrap());
    bench.rig.commit(Seq(3));
    bench.rig.settle();
    bench.append(3);
    start(&mut bench, B, |_| {});
    assert_eq!(send(&mut bench, B), []);
    ack(&mut bench, B, 1);
    // The first batch belongs to a read for an earlier feed.
    for number in [2_u8, 0, 1, 2] {
        let buffer = buffers[usize::from(number)].clone();
        feeder(&mut bench).on_batch_loaded(B, EPOCH, number.into(), buffer);
    }
    assert_eq!(send(&mut bench, B), [2, 3]);
    feeder(&mut bench).on_load_finished(B);
    assert_eq!(send(&mut bench, B), [4]);
}

#[test]
fn a_newcomer_gets_nothing_until_the_config_that_lists_it_is_settled() {
    let mut bench = Bench::with_config(with_members(ALL).without("c"));
    let digest = bench.rig.disk.volumes().digest();
    let feed = start(&mut bench, C, |r| (r.fresh, r.volumes) = (true, digest));
    assert_eq!(feed, Feed::NotMember);

    let mut config = with_members(&["a", "b"]);
    (config.nodes[2].voter, config.nodes[2].joining) = (false, true);
    let at = bench.append_control(EPOCH, Control::Membership(&config));
    bench.persist();
    bench.rig.commit(at.seq);
    feeder(&mut bench).adapt_to_membership();
    assert_eq!(bench.peer(C).feed(), Feed::NotMember);
    assert_eq!(bench.frames(), []);

    bench.persist();
    feeder(&mut bench).adapt_to_membership();
    assert_eq!(bench.peer(C).feed(), Feed::Sending(0));
    assert!(matches!(&bench.frames()[..], [(C, Frame::Invite(told))] if told.config.at == at));
}

#[test]
fn a_dropped_node_gets_its_drop_once_no_promotion_can_miss_it_and_nothing_later() {
    let mut bench = primary(1);
    start(&mut bench, C, |_| {});
    let mut config = with_members(&["a", "b"]);
    config.nodes[2].voter = false;
    bench.append_control(EPOCH, Control::Membership(&config));
    bench.append(1);
    bench.persist();
    assert_eq!(send(&mut bench, C), [1]);
    ack(&mut bench, B, 3);
    assert_eq!(send(&mut bench, C), [2]);
}

#[test]
fn a_witness_gets_each_config_once_and_only_when_the_members_have_its_record() {
    let mut bench = Bench::new();
    let mut file = bench.rig.env.config().clone();
    file.witnesses = vec![node_on(C)];
    bench.rig.env.set_config(file, Vec::new());
    bench.append(0);
    let at = bench.append_control(EPOCH, Control::Epoch(&with_members(&["a", "b"])));
    bench.persist();
    start(&mut bench, C, |_| {});
    let mut frames_after_ack = |seq| {
        ack(&mut bench, B, seq);
        feeder(&mut bench).send_all(EPOCH, |_| false);
        bench.frames()
    };
    assert_eq!(frames_after_ack(1), []);
    assert!(matches!(&frames_after_ack(2)[..], [(C, Frame::Config(told))] if told.config.at == at));
    assert_eq!(frames_after_ack(2), []);

    let without_witness = with_members(&["a", "b"]).without("c");
    bench.append_control(EPOCH, Control::Membership(&without_witness));
    bench.persist();
    ack(&mut bench, B, 3);
    feeder(&mut bench).send_all(EPOCH, |_| false);
    assert_eq!(bench.frames(), [], "a removed witness gets no config");
}

#[test]
fn a_resync_continues_after_the_staged_records_that_are_certainly_committed() {
    // The last staged record, the peer's committed floor, and the record before the stream.
    let cases = [
        (RecordId::NONE, 0, 3),
        (id(1, 2), 1, 2),
        (id(2, 2), 1, 1),
        (id(1, 4), 1, 3),
    ];
    for (staged, committed, before) in cases {
        let mut bench = primary(4);
        bench.persist();
        bench.rig.commit(Seq(3));
        feeder(&mut bench).start_resync_stream(B, 7, staged, Seq(committed));
        let [(B, Frame::ResyncFrom(from))] = &bench.frames()[..] else {
            panic!("the stream does not start after {staged}");
        };
        assert_eq!((from.token, from.at), (7, id(1, before)), "{staged}");
        assert_eq!(
            send(&mut bench, B),
            Vec::from_iter(before + 1..=3),
            "{staged}"
        );
    }
}

#[test]
fn a_resync_stream_starts_before_an_unapplied_volume_change_and_pauses_for_answers() {
    let mut bench = primary(1);
    let old = bench.rig.disk.volumes().clone();
    let grown = old.resized("db", 2 << 30).unwrap();
    bench.append_control(EPOCH, Control::Volumes(&grown));
    bench.append(1);
    bench.persist();
    bench.rig.commit(Seq(3));
    feeder(&mut bench).start_resync_stream(B, 7, RecordId::NONE, Seq(0));
    feeder(&mut bench).send_all(EPOCH, |conn| conn == B);
    let [(B, Frame::ResyncFrom(from))] = &bench.frames()[..] else {
        panic!("the start of the stream is not the only frame");
    };
    assert_eq!((from.at, &from.volumes.volumes), (id(1, 1), &old));
    assert_eq!(send(&mut bench, B), [2, 3]);
}

#[test]
fn a_candidate_fetches_only_whole_and_durable_batches() {
    let mut bench = primary(1);
    bench
        .rig
        .append(&[(Kind::Write, 1, 1), (Kind::Write, 2, 1)]);
    bench.persist();
    bench.append(3);
    feeder(&mut bench).on_fetch(B, 7, Seq(1));
    assert_eq!(batches_to(&mut bench, B), [2]);
    for after in 2..=4 {
        feeder(&mut bench).on_fetch(B, 7, Seq(after));
        let sent = bench.sent_so_far();
        assert!(
            matches!(sent[..], [(B, Frame::Fetched { token: 7 }, None)]),
            "after {after}"
        );
    }
}
