//! Measures the lower bound for a replicated write at depth 1, with bare system calls.
//!
//! A client sends a write to a primary thread, which forwards it to two secondary threads. All
//! three write it to a journal. The client gets its reply once the primary and one secondary have
//! written it. No three-node system on this machine can be faster.

use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::Serialize;

use crate::storage::make_zeroed;

/// The sizes of an NBD request with 4 KiB of data, and of its reply.
const REQUEST_BYTES: usize = 28 + 4096;
const REPLY_BYTES: usize = 16;

/// The sizes of the journal batch for such a write, and of a peer's acknowledgement.
pub(crate) const BATCH_BYTES: usize = 8192;
const ACK_BYTES: usize = 88;

const JOURNAL_BYTES: u64 = 16 << 20;

#[repr(align(4096))]
pub(crate) struct Batch(pub(crate) [u8; BATCH_BYTES]);

/// The lower bound for the latency of a write at depth 1, in microseconds.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct LowerBound {
    /// The median.
    pub median_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
}

impl LowerBound {
    /// Summarizes measured latencies. Returns `None` if there are none.
    #[must_use]
    pub fn of(mut times: Vec<Duration>) -> Option<Self> {
        times.sort_unstable();
        let within = |part: usize| Some(times.get(times.len() * part / 100)?.as_secs_f64() * 1e6);
        Some(Self {
            median_us: within(50)?,
            p99_us: within(99)?,
        })
    }
}

/// Sends writes for the duration `bound`, and returns their latencies. The journals are temporary
/// files next to `path`.
///
/// # Errors
/// Fails if a journal cannot be created or written.
pub fn measure_writes(path: &Path, bound: Duration) -> io::Result<Vec<Duration>> {
    let (mut client, server) = UnixStream::pair()?;
    let (first, first_peer) = loopback_pair()?;
    let (second, second_peer) = loopback_pair()?;
    let journal = |number| Journal::new(path, number);
    let (own, others) = (journal(0)?, [journal(1)?, journal(2)?]);
    let times = thread::scope(|scope| {
        let [one, two] = others;
        let nodes = [
            scope.spawn(move || primary(server, [first, second], own)),
            scope.spawn(move || secondary(first_peer, one)),
            scope.spawn(move || secondary(second_peer, two)),
        ];
        let (mut request, mut reply) = ([0x5a; REQUEST_BYTES], [0; REPLY_BYTES]);
        let (begun, mut times) = (Instant::now(), Vec::new());
        while begun.elapsed() < bound || times.len() < 20 {
            let sent = Instant::now();
            client.write_all(&request)?;
            client.read_exact(&mut reply)?;
            times.push(sent.elapsed());
            request[28..].rotate_left(1);
        }
        // Closing the client ends the primary, which in turn ends the secondaries.
        drop(client);
        for node in nodes {
            node.join().expect("the thread does not panic")?;
        }
        Ok::<_, io::Error>(times)
    })?;
    Ok(times)
}

/// Returns both ends of a TCP connection over loopback.
pub(crate) fn loopback_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let near = TcpStream::connect(listener.local_addr()?)?;
    let (far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    Ok((near, far))
}

/// A file that is written durably and sequentially, wrapping around at its end.
pub(crate) struct Journal {
    file: std::fs::File,
    end: u64,
}

impl Journal {
    /// Creates journal number `number` next to `path`.
    pub(crate) fn new(path: &Path, number: usize) -> io::Result<Self> {
        let path = path.with_extension(format!("journal-{number}"));
        make_zeroed(&path, JOURNAL_BYTES).map_err(io::Error::other)?;
        let flags = (OFlag::O_DIRECT | OFlag::O_DSYNC).bits();
        let mut options = OpenOptions::new();
        let file = options.write(true).custom_flags(flags).open(&path)?;
        // The unlinked file exists until it is closed, so nothing is left behind.
        std::fs::remove_file(&path)?;
        Ok(Self { file, end: 0 })
    }

    pub(crate) fn write(&mut self, batch: &Batch) -> io::Result<()> {
        self.file.write_all_at(&batch.0, self.end)?;
        self.end = (self.end + BATCH_BYTES as u64) % JOURNAL_BYTES;
        Ok(())
    }
}

/// Fills `into`. Returns `false` if the other end has closed the connection.
fn read_or_end(from: &mut impl Read, into: &mut [u8]) -> io::Result<bool> {
    match from.read_exact(into) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

fn primary(
    mut client: UnixStream,
    mut peers: [TcpStream; 2],
    mut journal: Journal,
) -> io::Result<()> {
    let mut batch = Box::new(Batch([0; BATCH_BYTES]));
    let mut ack = [0; ACK_BYTES];
    // The number of outstanding acknowledgements of each peer.
    let mut owed = [0_u32; 2];
    while read_or_end(&mut client, &mut batch.0[..REQUEST_BYTES])? {
        for (peer, owed) in peers.iter_mut().zip(&mut owed) {
            peer.write_all(&batch.0)?;
            *owed += 1;
        }
        journal.write(&batch)?;
        while owed.iter().all(|owed| *owed > 0) {
            let mut sockets = peers
                .each_ref()
                .map(|peer| PollFd::new(peer.as_fd(), PollFlags::POLLIN));
            poll(&mut sockets, PollTimeout::NONE)?;
            let ready = sockets.map(|socket| socket.any().unwrap_or(false));
            for ((peer, owed), ready) in peers.iter_mut().zip(&mut owed).zip(ready) {
                if ready {
                    peer.read_exact(&mut ack)?;
                    *owed -= 1;
                }
            }
        }
        client.write_all(&ack[..REPLY_BYTES])?;
    }
    // Closing a socket with unread data would reset the connection.
    for (peer, owed) in peers.iter_mut().zip(owed) {
        (0..owed).try_for_each(|_| peer.read_exact(&mut ack))?;
    }
    Ok(())
}

fn secondary(mut primary: TcpStream, mut journal: Journal) -> io::Result<()> {
    let mut batch = Box::new(Batch([0; BATCH_BYTES]));
    while read_or_end(&mut primary, &mut batch.0)? {
        journal.write(&batch)?;
        primary.write_all(&batch.0[..ACK_BYTES])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_timed_and_leave_no_files() {
        let dir = tools::demo::scratch_dir(None).unwrap();
        let path = dir.path().join("file");
        let times = measure_writes(&path, Duration::from_millis(1)).unwrap();
        assert!(times.len() >= 20);
        let bound = LowerBound::of(times).unwrap();
        assert!(0.0 < bound.median_us && bound.median_us <= bound.p99_us);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
