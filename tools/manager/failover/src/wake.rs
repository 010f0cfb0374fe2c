//! The two ways in which a thread passes a result to the main loop, and ends its sleep.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};

use repl_base::system::mutex::lock;
use repl_base::system::step;

/// An observer's latest result. A change wakes the thread that has created this value.
pub(super) struct Latest<T> {
    value: Mutex<T>,
    reader: Thread,
}

impl<T: Default> Default for Latest<T> {
    fn default() -> Self {
        Self {
            value: Mutex::default(),
            reader: thread::current(),
        }
    }
}

impl<T: Clone + PartialEq> Latest<T> {
    pub(super) fn get(&self) -> T {
        lock(&self.value).clone()
    }

    pub(super) fn set(&self, new: T) {
        let old = std::mem::replace(&mut *lock(&self.value), new.clone());
        if old != new {
            self.reader.unpark();
        }
    }
}

/// Work on a thread, whose end wakes the thread that has started it.
pub(super) struct Task {
    thread: Thread,
    is_finished: Arc<AtomicBool>,
}

/// Announces the end of a task, also after a panic.
struct Ending(Arc<AtomicBool>, Thread);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
        self.1.unpark();
    }
}

impl Task {
    pub(super) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<Self, String> {
        let is_finished = Arc::default();
        let ending = Ending(Arc::clone(&is_finished), thread::current());
        let handle = step::spawn(name, move || {
            let _ending = ending;
            work();
        })?;
        Ok(Self {
            thread: handle.thread().clone(),
            is_finished,
        })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_finished.load(Ordering::Acquire)
    }

    pub(super) fn thread(&self) -> &Thread {
        &self.thread
    }
}
