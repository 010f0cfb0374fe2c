//! Limits on queues and memory (P8), however far a peer lags.

use replicator::event::Event;
use replicator::io::AdminCommand;
use replicator::replica::INCOMING_MAX;
use replicator::types::Seq;
use replicator::wire::frame::{Changed, Frame};

use super::*;
use crate::model::client::Kind;
use crate::model::disk_queue::JOURNAL;

#[test]
fn a_peer_whose_disk_hangs_is_not_sent_the_whole_journal() {
    // C receives batches but writes none, while the Primary's journal wraps around. With
    // `reconnects`, C has not acknowledged anything on its current connection.
    for reconnects in [false, true] {
        let mut c = serving(1, Options::default());
        c.must_write(A, 0, 0, 8);
        c.until_caught_up(A);
        c.nodes[C].io.hung_until[JOURNAL] = c.now + 100 * SECOND;
        if reconnects {
            c.reset(A, C);
            assert!(c.run_until(SECOND, |c| !c.is_connected(A, C)));
            c.must_write(A, 0, 0, 128);
            assert!(c.run_until(5 * SECOND, |c| c.is_connected(A, C)));
        }
        let before = c.sent(A, C);
        let ring = c.nodes[A].view.journal_bytes / 4096;
        for round in 0..ring / 128 + 10 {
            c.must_write(A, 0, 128 * (round % 4), 128);
        }
        let sent = c.sent(A, C) - before;
        assert!((700..1024 + 2 * 129).contains(&sent), "{sent}");
    }
}

#[test]
fn partial_writes_complete_when_writes_hold_all_memory() {
    // Each write must first read the blocks at its two ends. Together, the writes hold all the
    // memory that is reserved for requests.
    let shares = [700, 800, 1100, 400];
    let mut c = serving(
        1,
        Options {
            shares,
            ..Options::default()
        },
    );
    let owned = Kind::Write { owned: true };
    let writes: Vec<u64> = (0..6)
        .map(|n| c.request(A, owned, 0, 4 * 40 * n + 1..4 * 40 * n + 4 * 231 + 3))
        .collect();
    for write in writes {
        assert_eq!(c.outcome(write, 5 * SECOND), Some(Outcome::Done));
    }
    c.conclude();
}

#[test]
fn a_node_whose_log_was_cut_frees_the_memory_of_later_batches() {
    let shares = [1700, 800, 800, 400];
    let mut c = serving(
        1,
        Options {
            shares,
            ..Options::default()
        },
    );
    c.until_caught_up(A);
    assert_eq!(c.command(A, AdminCommand::Demote), Ok(()));
    assert_eq!(c.promote(C, 5 * SECOND), Ok(()));
    // C, now isolated, admits more writes than it can keep in memory.
    c.isolate(C);
    for _ in 0..45 {
        c.write(C, 0, 0, 40);
        c.run_for(MS);
    }
    assert_eq!(c.promote(A, 20 * SECOND), Ok(()));
    // B receives more from A than fits in C's memory, and never learns that any of it is committed.
    c.cut(B, A);
    for _ in 0..6 {
        c.write(A, 0, 0, 254);
    }
    c.run_for(100 * MS);
    c.crash(A, true);
    c.heal();
    assert_eq!(c.promote(B, 20 * SECOND), Ok(()));
    c.conclude();
}

#[test]
fn a_source_that_sends_unrequested_replies_is_disconnected() {
    let mut c = super::resync::in_resync(1);
    let mut conns = c.net.conns.iter();
    let conn = conns
        .rposition(|conn| conn.nodes == [A, C] && conn.up[1])
        .expect("they are connected");
    // Tell the checks that the following frames from A are forged.
    c.net.conns[conn].tampered = true;
    let (id, now) = (c.net.conns[conn].ids[1], c.local(C, c.now));
    let mut replica = c.nodes[C].replica.take().expect("the node is up");
    for token in 0..2 * INCOMING_MAX as u64 {
        let groups = [Seq(1)].into_iter().collect();
        let frame = Frame::Changed(Box::new(Changed {
            token,
            groups,
            unchanged_after: 0,
        }));
        let batch = None;
        let conn = id;
        replica.on_event(now, Event::Frame { conn, frame, batch });
        assert!(replica.view().incoming as usize <= INCOMING_MAX);
    }
    c.nodes[C].replica = Some(replica);
    c.wake_by(C, c.now);
    assert!(c.run_until(MS, |c| !c.net.conns[conn].up[1]));
    // The resync continues on the next connection.
    c.until_follows(A, C);
    c.conclude();
}
