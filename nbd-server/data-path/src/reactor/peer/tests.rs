use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::eventfd::EventFd;
use replicator::io::Output;
use replicator::meta::volumes::Volumes;
use replicator::replica::Capacity;
use replicator::view::View;

use super::*;
use crate::channel::Stream;
use crate::reactor::engine::ReadBudget;
use crate::reactor::holes::{Cover, Mapper};
use crate::reactor::pool::PoolSizes;
use crate::reactor::record::Recorder;
use crate::reactor::ring::Ring;
use crate::reactor::slab::Slab;

/// A fake core that records the received frames.
struct RecordingCore {
    pool: Pool,
    volumes: Volumes,
    frames: Vec<(Frame, Option<PoolBuffer>)>,
}

impl Core for RecordingCore {
    fn handle(&mut self, _: Time, input: Event<'_, PoolBuffer>) {
        if let Event::Frame { frame, batch, .. } = input {
            self.frames.push((frame, batch));
        }
    }
    fn end_turn(&mut self, _: Time) {}
    fn poll(&mut self) -> Option<Output<PoolBuffer>> {
        None
    }
    fn poll_timeout(&self) -> Option<Time> {
        None
    }
    fn capacity(&self) -> Capacity {
        Capacity { requests: 0 }
    }
    fn memory_mut(&mut self) -> &mut Pool {
        &mut self.pool
    }
    fn view(&self) -> View {
        View::default()
    }
    fn volumes(&self) -> &Volumes {
        &self.volumes
    }
    fn unapplied(&self, _: VolumeId, _: (u64, u64), _: &mut Cover) {}
}

fn engine(pool: &Pool) -> Engine<RecordingCore> {
    let core = RecordingCore {
        pool: pool.clone(),
        volumes: Volumes::default(),
        frames: Vec::new(),
    };
    let bell = Arc::new(EventFd::new().unwrap());
    Engine {
        core,
        ring: Ring::new(8).unwrap(),
        asked: Slab::new(1),
        reads: ReadBudget::new(pool.total_blocks(Purpose::Client)),
        mapper: Mapper::start(&[], &bell).unwrap(),
        admitted_at: Time(0),
        now: Time(0),
        recorder: Recorder::default(),
        meters: Arc::default(),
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

fn complete(engine: &mut Engine<RecordingCore>) -> Vec<Result<u32, Errno>> {
    let mut completions = Vec::new();
    engine.ring.enter(Some(Duration::from_secs(5))).unwrap();
    engine.ring.reap(&mut completions);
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
    let mut engine = engine(&pool);
    let (mut peer, mut far) = connect(&pool);
    for batch in batches {
        let blocks = u32::try_from(batch.len() / BLOCK_BYTES).unwrap();
        let mut buffer = pool.alloc_connection(blocks).unwrap();
        buffer.bytes_mut().copy_from_slice(batch);
        peer.push(APPEND, Some(buffer));
    }
    peer.flush(&mut engine, 0);
    while peer.is_busy() {
        for result in complete(&mut engine) {
            peer.sent(&mut engine, 0, result);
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
        let mut engine = engine(&pool);
        let (mut peer, mut far) = connect(&pool);
        // This thread also submits the receives, so it must not wait for room in the socket.
        far.set_nonblocking(true).unwrap();
        let mut rest = wire.as_slice();
        while peer.advance(&mut engine, 0) == Progress::Waits
            && engine.core.frames.len() < batches.len()
        {
            match far.write(&rest[..piece_bytes.min(rest.len())]) {
                Ok(bytes) => rest = &rest[bytes..],
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
            let mut completions = Vec::new();
            engine.ring.enter(Some(Duration::ZERO)).unwrap();
            engine.ring.reap(&mut completions);
            completions.iter().for_each(|c| peer.received(c.result));
        }
        let received = engine.core.frames.iter();
        let received = received.map(|(_, batch)| batch.as_ref().unwrap().bytes());
        assert!(received.eq(batches.iter().map(Vec::as_slice)));
    }
}

#[test]
fn a_large_batch_in_transit_is_reported_as_pings() {
    const BLOCKS: u32 = 256;
    let pool = pool();
    let mut engine = engine(&pool);
    let (mut peer, mut far) = connect(0, &pool);

    let frame = APPEND;
    let mut bytes = vec![0; FRAME_BYTES_MAX];
    let header = encode(&frame, BLOCKS, &mut bytes);
    bytes.truncate(header);
    let batch: Vec<u8> = (0..BLOCKS as usize * BLOCK_BYTES)
        .map(|n| (n / 1000 % 251) as u8)
        .collect();
    bytes.extend_from_slice(&batch);

    std::thread::scope(|scope| {
        scope.spawn(move || far.write_all(&bytes).unwrap());
        loop {
            assert_eq!(peer.advance(&mut engine, 0), Progress::Waits);
            if engine.core.frames.last().is_some_and(|f| f.1.is_some()) {
                break;
            }
            for result in complete(&mut engine) {
                peer.received(result);
            }
        }
    });
    let frames = std::mem::take(&mut engine.core.frames);
    let (last, pings) = frames.split_last().unwrap();
    assert!(pings.len() >= 3, "{} times", pings.len());
    assert!(pings.iter().all(|(frame, _)| *frame == Frame::Ping));
    assert_eq!(last.0, frame);
    assert_eq!(last.1.as_ref().unwrap().bytes(), batch);
}
