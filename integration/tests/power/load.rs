//! Concurrent clients that make a mix of writes, trims and zeroings.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use integration::Rng;
use repl_nbd::protocol::CommandFlags;
use repl_nbd::wire::request;
use repl_nbd::{Cookie, SIMPLE_REPLY_BYTES};
use replicator::types::VolumeId;

use crate::cluster::{BOUND, Cluster, VOLUMES};

const WRITE: u16 = 1;
const TRIM: u16 = 4;
const WRITE_ZEROES: u16 = 6;

/// The kind of requests that a connection sends.
#[derive(Clone, Copy, Debug)]
enum Job {
    /// Writes of a few whole blocks, like a database.
    Pages,
    /// Partial writes, all within the first few blocks.
    PartialBlocks,
    /// Writes of up to 3 MiB at any offset.
    Large,
    /// TRIM and WRITE_ZEROES, small and large, at any offset.
    Zeroes,
}

/// The job, volume and queue depth of each connection.
const CONNECTIONS: [(Job, u16, u64); 6] = [
    (Job::Pages, 0, 8),
    (Job::Pages, 1, 4),
    (Job::PartialBlocks, 0, 8),
    (Job::PartialBlocks, 1, 2),
    (Job::Large, 1, 2),
    (Job::Zeroes, 1, 1),
];

impl Job {
    /// Returns the command, flags, offset and length of a random request.
    fn draw(self, volume_bytes: u64, rng: &mut Rng) -> (u16, CommandFlags, u64, u64) {
        let (command, flags, most) = match self {
            Self::Pages => {
                let length = 4096 * (1 + rng.below(4));
                let offset = rng.below((volume_bytes - length) / 4096) * 4096;
                return (WRITE, CommandFlags::NONE, offset, length);
            }
            Self::PartialBlocks => {
                let length = 8 + rng.below(700);
                let offset = rng.below((64 << 10) - length);
                return (WRITE, CommandFlags::NONE, offset, length);
            }
            Self::Large => (WRITE, CommandFlags::NONE, 3 << 20),
            Self::Zeroes => match rng.below(3) {
                0 => (TRIM, CommandFlags::NONE, 1 << 20),
                1 => (WRITE_ZEROES, CommandFlags::NONE, 64 << 10),
                _ => (WRITE_ZEROES, CommandFlags::NO_HOLE, 64 << 10),
            },
        };
        let length = 1 + rng.below(most);
        (command, flags, rng.below(volume_bytes - length), length)
    }
}

/// A set of running clients.
pub(crate) struct Load {
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the clients on a node.
    pub(crate) fn start(cluster: &Cluster, node: usize, seed: u64) -> Self {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let connect = |(number, (job, volume, depth)): (u64, (Job, u16, u64))| {
            let mut client = Client {
                socket: cluster.client(node, VolumeId(volume)),
                rng: Rng::from_numbers(&[seed, number]),
                acknowledged: Arc::clone(&acknowledged),
            };
            let (stop, bytes) = (Arc::clone(&stop), VOLUMES[usize::from(volume)]);
            std::thread::spawn(move || {
                // An error means that the node disconnected the client, because it is no longer
                // Primary.
                while !stop.load(Ordering::Relaxed) && client.round(job, bytes, depth).is_ok() {}
            })
        };
        let threads = (0..).zip(CONNECTIONS).map(connect).collect();
        Self {
            acknowledged,
            stop,
            threads,
        }
    }

    /// Waits until `bytes` bytes have been acknowledged since the start.
    pub(crate) fn wait(&self, bytes: u64) {
        let began = Instant::now();
        while self.acknowledged.load(Ordering::Relaxed) < bytes {
            assert!(began.elapsed() < BOUND, "the clients do not get on");
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Tells the clients to send no more requests.
    pub(crate) fn halt(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops the clients, and waits until each has its replies or is disconnected.
    pub(crate) fn finish(self) {
        self.halt();
        for thread in self.threads {
            thread.join().expect("clients do not panic");
        }
    }
}

struct Client {
    socket: UnixStream,
    rng: Rng,
    acknowledged: Arc<AtomicU64>,
}

impl Client {
    /// Sends `depth` requests at once, and reads their replies.
    fn round(&mut self, job: Job, volume_bytes: u64, depth: u64) -> io::Result<()> {
        let (mut bytes, mut total) = (Vec::new(), 0);
        for cookie in 0..depth {
            let (command, flags, offset, length) = job.draw(volume_bytes, &mut self.rng);
            let cookie = Cookie(cookie);
            bytes.extend(request(command, flags, cookie, offset, length as u32));
            if command == WRITE {
                let from = bytes.len();
                bytes.resize(from + length as usize, 0);
                self.rng.fill(&mut bytes[from..]);
                total += length;
            }
        }
        self.socket.write_all(&bytes)?;
        for _ in 0..depth {
            let mut reply = [0; SIMPLE_REPLY_BYTES];
            self.socket.read_exact(&mut reply)?;
            assert_eq!(reply[..8], [0x67, 0x44, 0x66, 0x98, 0, 0, 0, 0], "no error");
        }
        self.acknowledged.fetch_add(total, Ordering::Relaxed);
        Ok(())
    }
}
