//! Makes disk calls on worker threads.
//!
//! Each file has two *lanes*, one for reads and one for all other calls. A lane runs at most
//! [`LANE_THREADS_MAX`] calls at a time, and gets a new thread if none is idle. So a stalled disk
//! takes no thread that another disk needs, and a read does not queue behind the write-back. Threads
//! stay until the ring ends.
//!
//! The ring's thread owns the queue, and gives each worker one call at a time. It never waits for a
//! worker, which may have a lower priority. It does not start one either, because that allocates
//! (P8): a [`Starter`] does.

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
    starter: Starter,
    /// Whether the host has just refused a new thread.
    is_refused: bool,
    /// The workers and the starter signal their results here.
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
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        let bell = Arc::new(EventFd::from_flags(flags)?);
        Ok(Self {
            queued: Vec::with_capacity(operations),
            busy: Vec::with_capacity(operations),
            idle: Vec::with_capacity(operations),
            starter: Starter::spawn(&bell)?,
            is_refused: false,
            bell,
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

    /// Starts each queued call whose lane has room, and orders a worker if none is idle.
    pub(super) fn start_queued(&mut self, ended: &mut Ended) {
        let is_refused = std::mem::take(&mut self.is_refused);
        self.queued.retain(|job| {
            let lane = self
                .busy
                .iter()
                .filter(|(_, other)| job.shares_lane_with(other));
            let running = lane.count();
            if running == LANE_THREADS_MAX {
                return true;
            }
            match self.idle.pop() {
                Some(worker) => {
                    worker.start(*job);
                    self.busy.push((worker, *job));
                }
                None if !is_refused => {
                    self.starter.order();
                    return true;
                }
                // The host allows no more threads, but this lane will free one.
                None if running > 0 => return true,
                // The caller retries after a pause, and reports the error if it lasts.
                None => ended.push((job.slot, Err(Errno::EAGAIN))),
            }
            false
        });
    }

    /// Takes the results of the workers that have finished, and a new worker.
    pub(super) fn collect(&mut self, ended: &mut Ended) {
        // Reset the eventfd first, so that a later result signals it again.
        let _ = self.bell.read();
        let finished = self.busy.extract_if(.., |(worker, job)| {
            let result = worker.shared.result.take();
            ended.extend(result.map(|result| (job.slot, result)));
            result.is_some()
        });
        self.idle.extend(finished.map(|(worker, _)| worker));
        match self.starter.take() {
            // It was ordered for a call without a worker, so `idle` has room.
            Some(Some(worker)) => self.idle.push(worker),
            Some(None) => self.is_refused = true,
            None => {}
        }
    }
}

/// The descriptor is readable while [`Workers::collect`] has work.
impl AsFd for Workers {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }
}

/// The handle of a thread that answers one job at a time. Once the handle is dropped, the thread ends
/// after its current job.
struct Helper<J, R> {
    thread: Thread,
    shared: Arc<Shared<J, R>>,
}

type Worker = Helper<Job, CallResult>;

struct Shared<J, R> {
    job: Mailbox<J>,
    result: Mailbox<R>,
    must_end: AtomicBool,
}

impl<J, R> Default for Shared<J, R> {
    fn default() -> Self {
        Self {
            job: Mailbox::default(),
            result: Mailbox::default(),
            must_end: AtomicBool::new(false),
        }
    }
}

impl<J: Send + 'static, R: Send + 'static> Helper<J, R> {
    fn spawn(
        name: &str,
        bell: &Arc<EventFd>,
        run: impl Fn(J) -> R + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::<Shared<J, R>>::default();
        let (theirs, bell) = (Arc::clone(&shared), Arc::clone(bell));
        let builder = thread::Builder::new()
            .name(name.into())
            .stack_size(STACK_BYTES);
        let thread = builder
            .spawn(move || work(&theirs, &bell, run))?
            .thread()
            .clone();
        Ok(Self { thread, shared })
    }

    fn start(&self, job: J) {
        self.shared.job.put(job);
        self.thread.unpark();
    }
}

impl<J, R> Drop for Helper<J, R> {
    fn drop(&mut self) {
        self.shared.must_end.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

fn work<J, R>(shared: &Shared<J, R>, bell: &EventFd, run: impl Fn(J) -> R) {
    while !shared.must_end.load(Ordering::Acquire) {
        let Some(job) = shared.job.take() else {
            thread::park();
            continue;
        };
        shared.result.put(run(job));
        // The write fails only if the counter is full, and the eventfd is then readable anyway.
        let _ = bell.write(1);
    }
}

fn make_call(job: Job) -> CallResult {
    // SAFETY: the job has no result yet, so its slot still owns the file and the memory.
    unsafe { job.call.run(job.file) }
}

/// The thread that starts the workers, one at a time.
struct Starter {
    helper: Helper<(), Option<Worker>>,
    is_busy: bool,
}

impl Starter {
    fn spawn(bell: &Arc<EventFd>) -> io::Result<Self> {
        let theirs = Arc::clone(bell);
        let start = move |()| Worker::spawn("disk", &theirs, make_call).ok();
        Ok(Self {
            helper: Helper::spawn("disk-starter", bell, start)?,
            is_busy: false,
        })
    }

    /// Orders a worker, unless one is on its way.
    fn order(&mut self) {
        if !std::mem::replace(&mut self.is_busy, true) {
            self.helper.start(());
        }
    }

    /// Returns the answer to an order, which has no worker if the host has refused the thread.
    fn take(&mut self) -> Option<Option<Worker>> {
        let answer = self.helper.shared.result.take();
        self.is_busy &= answer.is_none();
        answer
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
    use crate::reactor::counting_allocator::allocations_of;
    use crate::reactor::ring::call::Room;

    fn await_results(workers: &mut Workers, ended: &mut Ended, count: usize) {
        workers.start_queued(ended);
        while ended.len() < count {
            let bell = PollFd::new(workers.as_fd(), PollFlags::POLLIN);
            assert_eq!(poll(&mut [bell], 60_000_u16), Ok(1), "only {ended:?}");
            workers.collect(ended);
            workers.start_queued(ended);
        }
    }

    fn await_slots(workers: &mut Workers, count: usize) -> Vec<u32> {
        let mut ended = Ended::new();
        await_results(workers, &mut ended, count);
        let mut slots = Vec::from_iter(ended.iter().map(|(slot, _)| slot.0));
        slots.sort_unstable();
        slots
    }

    /// Checks P8.
    #[test]
    fn a_call_that_needs_a_new_thread_allocates_nothing() {
        let file = tempfile::tempfile().unwrap();
        let (mut workers, mut ended) = (Workers::new(1).unwrap(), Ended::with_capacity(1));
        let allocations = allocations_of(|| {
            // SAFETY: the call uses no memory, and the file outlives it.
            unsafe { workers.queue(SlotId(0), file.as_raw_fd(), DiskCall::DataSync) };
            await_results(&mut workers, &mut ended, 1);
        });
        assert_eq!((allocations, ended[0].1), (0, Ok(0)));
    }

    #[test]
    fn a_refused_thread_fails_only_the_calls_whose_lane_has_no_worker() {
        let files = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let (mut workers, mut ended) = (Workers::new(3).unwrap(), Ended::new());
        workers.starter.helper = Helper::spawn("refuser", &workers.bell, |()| None).unwrap();
        workers.idle.push(Worker {
            thread: thread::current(),
            shared: Arc::default(),
        });
        for (slot, file) in (0..).zip([&files[0], &files[0], &files[1]]) {
            // SAFETY: the calls use no memory, and the files outlive them.
            unsafe { workers.queue(SlotId(slot), file.as_raw_fd(), DiskCall::DataSync) };
        }
        await_results(&mut workers, &mut ended, 1);
        assert_eq!((ended[0].0.0, ended[0].1), (2, Err(Errno::EAGAIN)));
        assert_eq!((ended.len(), workers.queued.len()), (1, 1));
        assert!(!workers.starter.is_busy, "a refusal causes the next order");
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
            worker.thread = thread::spawn(move || work(&shared, &bell, make_call))
                .thread()
                .clone();
        }
        assert_eq!(await_slots(&mut workers, 100), Vec::from_iter(0..100));
        // The second healthy call may have taken the first one's worker, before its own was ready.
        let ordered = usize::from(workers.starter.is_busy);
        assert_eq!(workers.idle.len() + ordered, LANE_THREADS_MAX + 2);
    }
}
