use std::io::Write;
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
    fn handle(&mut self, _: Time, input: Input<'_, PoolBuffer>) {
        if let Input::Frame { frame, batch, .. } = input {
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

#[test]
fn a_large_batch_in_transit_is_reported_as_pings() {
    const BLOCKS: u32 = 256;
    let sizes = PoolSizes {
        client_blocks: 2048,
        edge_blocks: 1,
        core_blocks: 1,
        apply_blocks: 1,
        peer_blocks: 512,
        connection_blocks: 1024,
    };
    let pool = Pool::new(&sizes).unwrap();
    let mut engine = engine(&pool);
    let (mut far, near) = UnixStream::pair().unwrap();
    let link = Link::new(Stream::Unix(near), None, &[], &pool).unwrap();
    let mut peer = Peer::new(link, ConnId(1), NodeId(1), &pool).unwrap();

    let frame = Frame::Append {
        epoch: Epoch(1),
        committed: Seq(0),
    };
    let mut bytes = vec![0; FRAME_BYTES_MAX];
    let header = encode(&frame, BLOCKS, &mut bytes);
    bytes.truncate(header);
    let batch: Vec<u8> = (0..BLOCKS as usize * BLOCK_BYTES)
        .map(|n| (n / 1000 % 251) as u8)
        .collect();
    bytes.extend_from_slice(&batch);

    std::thread::scope(|scope| {
        scope.spawn(move || far.write_all(&bytes).unwrap());
        let mut completions = Vec::new();
        loop {
            assert_eq!(peer.advance(&mut engine, 0), Progress::Waits);
            if engine.core.frames.last().is_some_and(|f| f.1.is_some()) {
                break;
            }
            engine.ring.enter(Some(Duration::from_secs(5))).unwrap();
            engine.ring.reap(&mut completions);
            for completion in completions.drain(..) {
                peer.received(completion.result);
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
