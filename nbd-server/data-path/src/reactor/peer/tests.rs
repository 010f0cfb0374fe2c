use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::*;
use crate::channel::Stream;
use crate::reactor::pool::PoolSizes;

fn ring() -> Ring<Tag> {
    Ring::new(8).unwrap()
}

/// Takes all complete frames, after which the connection must wait for its socket.
fn take_frames(peer: &mut Peer, ring: &mut Ring<Tag>, pool: &mut Pool, into: &mut Vec<Received>) {
    loop {
        match peer.next_event(ring, pool, 0) {
            Ok(Event::Frame { frame, batch, .. }) => into.push((frame, batch)),
            Ok(other) => panic!("{other:?}"),
            Err(progress) => return assert_eq!(progress, Progress::Waits),
        }
    }
}

fn pool() -> Pool {
    let sizes = PoolSizes {
        client_blocks: 2048,
        edge_blocks: 1,
        core_blocks: 1,
        apply_blocks: 1,
        peer_blocks: 512,
        connection_blocks: 1024,
    };
    Pool::new(&sizes).unwrap()
}

/// Returns a connection to a peer, and the peer's end of it.
fn connect(pool: &Pool) -> (Peer, UnixStream) {
    let (far, near) = UnixStream::pair().unwrap();
    let link = Link::new(Stream::Unix(near), None, &[], pool).unwrap();
    let peer = Peer::new(link, ConnId(1), NodeId(1), pool).unwrap();
    (peer, far)
}

fn complete(ring: &mut Ring<Tag>) -> Vec<Result<u32, Errno>> {
    let mut completions = Vec::new();
    ring.enter(Some(Duration::from_secs(5))).unwrap();
    ring.reap(&mut completions);
    completions.into_iter().map(|c| c.result).collect()
}

const APPEND: Frame = Frame::Append {
    epoch: Epoch(1),
    committed: Seq(0),
};

/// Returns a batch whose header block has `used` bytes before its zeroes.
fn batch_of(used: usize, payload_blocks: usize) -> Vec<u8> {
    let mut batch = vec![7; (1 + payload_blocks) * BLOCK_BYTES];
    batch[used..BLOCK_BYTES].fill(0);
    batch
}

/// Returns the bytes that a peer gets for the batches.
fn on_the_wire(batches: &[Vec<u8>]) -> Vec<u8> {
    let pool = pool();
    let mut ring = ring();
    let (mut peer, mut far) = connect(&pool);
    for batch in batches {
        let blocks = u32::try_from(batch.len() / BLOCK_BYTES).unwrap();
        let mut buffer = pool.alloc_connection(blocks).unwrap();
        buffer.bytes_mut().copy_from_slice(batch);
        peer.push(APPEND, Some(buffer));
    }
    peer.flush(&mut ring, 0);
    while peer.is_busy() {
        for result in complete(&mut ring) {
            peer.sent(&mut ring, 0, result);
        }
    }
    drop(peer);
    let mut wire = Vec::new();
    far.read_to_end(&mut wire).unwrap();
    wire
}

#[test]
fn a_batch_is_sent_without_its_zeroes() {
    let batch = [batch_of(164, 1)];
    let mut whole = vec![0; FRAME_BYTES_MAX];
    let frame_bytes = encode(&APPEND, 2, &mut whole);
    let short = on_the_wire(&batch);
    assert_eq!(short.len(), frame_bytes + 192 + BLOCK_BYTES);
}

#[test]
fn short_batches_arrive_whole_in_any_pieces() {
    let shapes = [(164, 1), (160, 0), (0, 1), (4033, 2), (4096, 0), (192, 17)];
    let batches = shapes.map(|(used, blocks)| batch_of(used, blocks));
    let wire = on_the_wire(&batches);
    for piece_bytes in [31, 100, 5000] {
        let mut pool = pool();
        // The zeroes must not depend on the earlier contents of the memory.
        let mut used = pool.alloc(Purpose::Peer, 512).unwrap();
        used.bytes_mut().fill(9);
        drop(used);
        let mut ring = ring();
        let (mut peer, mut far) = connect(&pool);
        // This thread also submits the receives, so it must not wait for room in the socket.
        far.set_nonblocking(true).unwrap();
        let mut rest = wire.as_slice();
        let mut frames = Vec::new();
        while frames.len() < batches.len() {
            match far.write(&rest[..piece_bytes.min(rest.len())]) {
                Ok(bytes) => rest = &rest[bytes..],
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
            let mut completions = Vec::new();
            ring.enter(Some(Duration::ZERO)).unwrap();
            ring.reap(&mut completions);
            completions.iter().for_each(|c| peer.received(c.result));
            take_frames(&mut peer, &mut ring, &mut pool, &mut frames);
        }
        let received = frames.iter();
        let received = received.map(|(_, batch)| batch.as_ref().unwrap().bytes());
        assert!(received.eq(batches.iter().map(Vec::as_slice)));
    }
}

#[test]
fn a_large_batch_in_transit_is_reported_as_pings() {
    const BLOCKS: u32 = 256;
    let mut pool = pool();
    let mut ring = ring();
    let (mut peer, mut far) = connect(&pool);

    let frame = APPEND;
    let mut bytes = vec![0; FRAME_BYTES_MAX];
    let header = encode(&frame, BLOCKS, &mut bytes);
    bytes.truncate(header);
    let batch: Vec<u8> = (0..BLOCKS as usize * BLOCK_BYTES)
        .map(|n| (n / 1000 % 251) as u8)
        .collect();
    bytes.extend_from_slice(&batch);

    let mut frames = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(move || far.write_all(&bytes).unwrap());
        loop {
            take_frames(&mut peer, &mut ring, &mut pool, &mut frames);
            if frames.last().is_some_and(|f| f.1.is_some()) {
                break;
            }
            for result in complete(&mut ring) {
                peer.received(result);
            }
        }
    });
    let (last, pings) = frames.split_last().unwrap();
    assert!(pings.len() >= 3, "{} times", pings.len());
    assert!(pings.iter().all(|(frame, _)| *frame == Frame::Ping));
    assert_eq!(last.0, frame);
    assert_eq!(last.1.as_ref().unwrap().bytes(), batch);
}

#[test]
fn frames_and_batches_of_any_size_go_through_in_order() {
    let (mut pool, mut ring) = (pool(), ring());
    let (near, far) = UnixStream::pair().unwrap();
    let [mut sender, mut receiver] = [near, far].map(|end| {
        let link = Link::new(Stream::Unix(end), None, &[], &pool).unwrap();
        Peer::new(link, ConnId(1), NodeId(1), &pool).unwrap()
    });
    let nth = |n: u64| {
        let (epoch, seq) = (Epoch(1), Seq(n));
        match [0, 1, 0, 2, 40, 300, 7][n as usize % 7] {
            0 => (Frame::Ack { epoch, seq }, None),
            blocks => {
                let bytes = (0..blocks * BLOCK_BYTES).map(|at| (at / 7 + n as usize) as u8);
                (
                    Frame::Append {
                        epoch,
                        committed: seq,
                    },
                    Some(Vec::from_iter(bytes)),
                )
            }
        }
    };
    for round in (0..70).step_by(7).map(|first| first..first + 7) {
        for (frame, bytes) in round.clone().map(nth) {
            let batch = bytes.map(|bytes| {
                let blocks = u32::try_from(bytes.len() / BLOCK_BYTES).unwrap();
                let mut buffer = pool.alloc(Purpose::Client, blocks).unwrap();
                buffer.bytes_mut().copy_from_slice(&bytes);
                buffer
            });
            sender.push(frame, batch);
        }
        sender.flush(&mut ring, 1);
        let (mut frames, mut batches_sent) = (Vec::new(), 0);
        loop {
            take_frames(&mut receiver, &mut ring, &mut pool, &mut frames);
            frames.retain(|(frame, _)| *frame != Frame::Ping);
            if frames.len() == 7 && !sender.is_busy() {
                break;
            }
            let mut completions = Vec::new();
            ring.enter(Some(Duration::from_secs(5))).unwrap();
            ring.reap(&mut completions);
            for completion in completions {
                match completion.tag {
                    Tag::PeerSend(key) => {
                        batches_sent += sender.sent(&mut ring, key, completion.result)
                    }
                    _ => receiver.received(completion.result),
                }
            }
        }
        let received = frames
            .into_iter()
            .map(|(frame, batch)| (frame, batch.map(|b| b.bytes().to_vec())));
        assert!(received.eq(round.map(nth)));
        assert_eq!(batches_sent, 5);
    }
}
