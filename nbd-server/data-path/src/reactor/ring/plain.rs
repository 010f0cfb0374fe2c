//! The engine for hosts without io_uring: epoll for sockets, and threads for disks.

mod sockets;
mod workers;

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};

use self::sockets::Sockets;
use self::workers::Workers;
use super::call::{CallResult, SlotId};

/// The results that the ring has not reaped yet.
type Ended = Vec<(SlotId, CallResult)>;

pub(super) struct Plain {
    pub(super) sockets: Sockets,
    pub(super) workers: Workers,
    ended: Ended,
}

impl Plain {
    /// Allocates all queues for that many `operations` in flight.
    pub(super) fn new(operations: u32) -> io::Result<Self> {
        let operations = operations as usize;
        Ok(Self {
            sockets: Sockets::new(operations)?,
            workers: Workers::new(operations)?,
            ended: Vec::with_capacity(operations),
        })
    }

    /// Starts the queued calls, and waits up to `timeout` for `wanted` results. It looks for results
    /// even if it has enough, so that a busy socket cannot starve the others.
    pub(super) fn submit_and_wait(
        &mut self,
        wanted: usize,
        mut timeout: Option<Duration>,
    ) -> io::Result<()> {
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        // The sends go first: a peer needs longer to make a batch durable than the local journal.
        self.sockets.start_queued(&mut self.ended);
        self.workers.start_queued(&mut self.ended);
        if self.ended.len() >= wanted {
            timeout = Some(Duration::ZERO);
        }
        loop {
            self.wait(timeout)?;
            if self.ended.len() >= wanted {
                return Ok(());
            }
            timeout = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if timeout == Some(Duration::ZERO) {
                return Ok(());
            }
        }
    }

    /// Waits in `ppoll`, because `epoll_wait` would round the core's timers to milliseconds.
    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let sources = [self.sockets.as_fd(), self.workers.as_fd()];
        let mut polled = sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        match ppoll(&mut polled, timeout.map(Into::into), None) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let [has_ready_socket, has_disk_result] = polled.map(|fd| fd.any() == Some(true));
        if has_ready_socket {
            self.sockets.continue_ready(&mut self.ended)?;
        }
        if has_disk_result {
            self.workers.collect(&mut self.ended);
            self.workers.start_queued(&mut self.ended);
        }
        Ok(())
    }

    /// Passes all available results to `end`. Each call has exactly one.
    pub(super) fn reap(&mut self, mut end: impl FnMut(SlotId, CallResult)) {
        for (slot, result) in self.ended.drain(..) {
            end(slot, result);
        }
    }
}
