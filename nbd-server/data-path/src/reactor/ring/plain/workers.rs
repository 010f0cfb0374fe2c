//! Makes disk calls on worker threads.
//!
//! Each file has two *lanes*, one for reads and one for all other calls. A lane runs at most
//! [`LANE_THREADS_MAX`] calls at a time, and gets a new thread if none is idle. So a stalled disk
//! takes no thread that another disk needs, and a read does not queue behind the write-back. Threads
//! stay until the ring ends.
//!
//! The ring's thread owns the queue, and gives each worker one call at a time. It never waits for a
//! worker, which may have a lower priority.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};

use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::Ended;
use crate::reactor::ring::call::{CallResult, DiskCall, SlotId};

/// The most calls that one lane runs at a time.
const LANE_THREADS_MAX: usize = 8;

/// A worker only makes system calls, and `repld` may lock its stack into memory.
const STACK_BYTES: usize = 128 << 10;

pub(in crate::reactor::ring) struct Workers {
    /// The calls without a worker, oldest first.
    queued: Vec<Job>,
    busy: Vec<(Worker, Job)>,
    /// The last of these has run most recently, and is used first.
    idle: Vec<Worker>,
    /// Each worker signals its results here.
    bell: Arc<EventFd>,
}

/// A call without a result. Its slot owns the file and the memory.
#[derive(Clone, Copy)]
struct Job {
    slot: SlotId,
    file: RawFd,
    call: DiskCall,
}

impl Job {
    fn shares_lane_with(&self, other: &Self) -> bool {
        let is_read = |job: &Self| matches!(job.call, DiskCall::Read { .. });
        self.file == other.file && is_read(self) == is_read(other)
    }
}

impl Workers {
    pub(super) fn new(operations: usize) -> io::Result<Self> {
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Self {
            queued: Vec::with_capacity(operations),
            busy: Vec::with_capacity(operations),
            idle: Vec::with_capacity(operations),
            bell: Arc::new(bell),
        })
    }

    /// # Safety
    /// The slot must own `file` and the call's memory until its result is reaped.
    pub(in crate::reactor::ring) unsafe fn queue(
        &mut self,
        slot: SlotId,
        file: RawFd,
        call: DiskCall,
    ) {
        self.queued.push(Job { slot, file, call });
    }

    /// Starts each queued call whose lane has room.
    pub(super) fn start_queued(&mut self, ended: &mut Ended) {
        self.queued.retain(|job| {
            let lane = self
                .busy
                .iter()
                .filter(|(_, other)| job.shares_lane_with(other));
            let running = lane.count();
            if running == LANE_THREADS_MAX {
                return true;
            }
            match self.idle.pop().or_else(|| Worker::spawn(&self.bell).ok()) {
                Some(worker) => {
                    worker.start(*job);
                    self.busy.push((worker, *job));
                }
                // The host allows no more threads, but this lane will free one.
                None if running > 0 => return true,
                // The caller retries after a pause, and reports the error if it lasts.
                None => ended.push((job.slot, Err(Errno::EAGAIN))),
            }
            false
        });
    }

    /// Takes the results of the workers that have finished.
    pub(super) fn collect(&mut self, ended: &mut Ended) {
        // Reset the eventfd first, so that a later result signals it again.
        let _ = self.bell.read();
        let finished = self.busy.extract_if(.., |(worker, job)| {
            let result = worker.shared.result.take();
            ended.extend(result.map(|result| (job.slot, result)));
            result.is_some()
        });
        self.idle.extend(finished.map(|(worker, _)| worker));
    }
}

/// The descriptor is readable while [`Workers::collect`] has work.
impl AsFd for Workers {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }
}

/// The handle of a thread. Once it is dropped, the thread ends after its current call.
struct Worker {
    thread: Thread,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    job: Mailbox<Job>,
    result: Mailbox<CallResult>,
    must_end: AtomicBool,
}

impl Worker {
    fn spawn(bell: &Arc<EventFd>) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let (theirs, bell) = (Arc::clone(&shared), Arc::clone(bell));
        let builder = thread::Builder::new()
            .name("disk".into())
            .stack_size(STACK_BYTES);
        let thread = builder
            .spawn(move || work(&theirs, &bell))?
            .thread()
            .clone();
        Ok(Self { thread, shared })
    }

    fn start(&self, job: Job) {
        self.shared.job.put(job);
        self.thread.unpark();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.must_end.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

fn work(shared: &Shared, bell: &EventFd) {
    while !shared.must_end.load(Ordering::Acquire) {
        let Some(job) = shared.job.take() else {
            thread::park();
            continue;
        };
        // SAFETY: the job has no result yet, so its slot still owns the file and the memory.
        shared.result.put(unsafe { job.call.run(job.file) });
        // The write fails only if the counter is full, and the eventfd is then readable anyway.
        let _ = bell.write(1);
    }
}

/// Passes one value at a time between two threads that take turns. The flag keeps the receiver away
/// from the lock until the sender has released it, so neither thread ever waits. A channel of the
/// standard library can spin until its other end has run.
struct Mailbox<T> {
    is_full: AtomicBool,
    value: Mutex<Option<T>>,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self {
            is_full: AtomicBool::new(false),
            value: Mutex::new(None),
        }
    }
}

impl<T> Mailbox<T> {
    fn put(&self, value: T) {
        *self.value.try_lock().expect("the threads take turns") = Some(value);
        self.is_full.store(true, Ordering::Release);
    }

    fn take(&self) -> Option<T> {
        if !self.is_full.swap(false, Ordering::Acquire) {
            return None;
        }
        self.value
            .try_lock()
            .expect("the threads take turns")
            .take()
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use nix::poll::{PollFd, PollFlags, poll};

    use super::*;
    use crate::reactor::ring::call::Room;

    fn await_slots(workers: &mut Workers, count: usize) -> Vec<u32> {
        let mut ended = Ended::new();
        while ended.len() < count {
            workers.start_queued(&mut ended);
            let bell = PollFd::new(workers.as_fd(), PollFlags::POLLIN);
            assert_eq!(poll(&mut [bell], 60_000_u16), Ok(1), "only {ended:?}");
            workers.collect(&mut ended);
        }
        let mut slots = Vec::from_iter(ended.iter().map(|(slot, _)| slot.0));
        slots.sort_unstable();
        slots
    }

    #[test]
    fn stalled_writes_take_few_threads_and_delay_no_other_lane() {
        let [stalled, healthy] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let mut workers = Workers::new(128).unwrap();
        // These workers have no thread, so their calls hang as on a stalled disk.
        workers.idle.resize_with(LANE_THREADS_MAX, || Worker {
            thread: thread::current(),
            shared: Arc::default(),
        });
        let into = Room {
            start: std::ptr::dangling_mut(),
            bytes: 0,
        };
        let mut calls = vec![(&stalled, DiskCall::DataSync); 100];
        calls.extend([
            (&healthy, DiskCall::DataSync),
            (&stalled, DiskCall::Read { offset: 0, into }),
        ]);
        for (slot, (file, call)) in (0..).zip(calls) {
            // SAFETY: the calls use no memory, and the files outlive them.
            unsafe { workers.queue(SlotId(slot), file.as_raw_fd(), call) };
        }
        assert_eq!(await_slots(&mut workers, 2), [100, 101]);

        // The disk recovers, and the same threads serve its whole queue.
        for (worker, _) in &mut workers.busy {
            let (shared, bell) = (Arc::clone(&worker.shared), Arc::clone(&workers.bell));
            worker.thread = thread::spawn(move || work(&shared, &bell)).thread().clone();
        }
        assert_eq!(await_slots(&mut workers, 100), Vec::from_iter(0..100));
        assert_eq!(workers.idle.len(), LANE_THREADS_MAX + 2);
    }
}
