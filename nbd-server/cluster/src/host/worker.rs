//! One thread for all periodic checks that may block on a disk or a mount.
//!
//! Jobs take turns on the thread. A job that does not finish promptly keeps that thread to itself,
//! and the next job starts a new one. So a hung job delays the others once, by [`HANDOVER_AFTER`].
//!
//! tokio's blocking pool is not used, because its shutdown waits for a hung job.

use std::io;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};

/// How long a job may keep the others waiting.
const HANDOVER_AFTER: Duration = Duration::from_millis(100);

type Job = Box<dyn FnOnce() + Send>;

/// The queue of the current thread, if there is one. A thread ends when its queue is dropped.
#[derive(Debug, Default)]
pub struct Worker(Mutex<Option<Sender<Job>>>);

impl Worker {
    /// Runs `job` on the worker thread and returns its result, however long that takes.
    ///
    /// Fails if no thread can be started, or if the job panics.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let mut current = self.0.lock().await;
        let queue = current.take().map_or_else(start_thread, Ok)?;
        let (sender, mut result) = oneshot::channel();
        // If the thread has ended, the job is dropped, and `result` reports that.
        let _ = queue.send(Box::new(move || drop(sender.send(job()))));
        match tokio::time::timeout(HANDOVER_AFTER, &mut result).await {
            Ok(result) => {
                *current = result.is_ok().then_some(queue);
                result.map_err(io::Error::other)
            }
            Err(_) => {
                drop((queue, current));
                result.await.map_err(io::Error::other)
            }
        }
    }

    /// Like [`Self::run`], for a job whose own errors are texts.
    pub async fn run_or_say<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        self.run(job).await.map_err(|error| error.to_string())?
    }
}

fn start_thread() -> io::Result<Sender<Job>> {
    let (queue, jobs) = channel::<Job>();
    super::threads::spawn("checks", move || jobs.into_iter().for_each(|job| job()))?;
    Ok(queue)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    const WAIT: Duration = Duration::from_secs(30);

    fn run_bounded(test: impl Future<Output = ()>) {
        let bounded = async { tokio::time::timeout(WAIT, test).await };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let finished = runtime.unwrap().block_on(bounded);
        finished.expect("a job is stuck");
    }

    #[test]
    fn prompt_jobs_share_a_thread() {
        let worker = Worker::default();
        let thread_id = || worker.run(|| thread::current().id());
        // On a busy machine any single job may be slow enough to lose its thread.
        run_bounded(async { while thread_id().await.unwrap() != thread_id().await.unwrap() {} });
    }

    #[test]
    fn a_hung_job_does_not_block_others_and_still_returns_its_result() {
        let worker = Worker::default();
        let (release, released) = channel();
        run_bounded(async {
            let (hung, other) = tokio::join!(
                biased;
                worker.run(move || released.recv()),
                worker.run(move || release.send(7))
            );
            assert_eq!((hung.unwrap(), other.unwrap()), (Ok(7), Ok(())));
        });
    }
}
