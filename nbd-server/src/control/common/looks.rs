//! Repeats the periodic checks on request, so that an operator reads no result from before the
//! last command.

use std::time::Instant;

use repl_cluster::admin::feed::OBSERVERS_WAIT;
use tokio::sync::watch;

/// The state of one check. Each time is the start of its latest run.
#[derive(Debug, Clone, Copy)]
enum State {
    Running(Instant),
    Paused(Instant),
    Exempt,
}

/// All checks whose results enter the report or the facts.
#[derive(Debug, Clone, Default)]
pub(crate) struct Looks {
    wanted: watch::Sender<()>,
    states: watch::Sender<Vec<State>>,
}

impl Looks {
    /// Adds a check, whose first run begins now.
    pub(crate) fn join(&self) -> Turn {
        let index = self.states.borrow().len();
        self.states
            .send_modify(|all| all.push(State::Running(Instant::now())));
        Turn {
            index,
            wanted: self.wanted.subscribe(),
            looks: self.clone(),
        }
    }

    /// Makes all checks run again.
    pub(crate) fn wake(&self) {
        self.wanted.send_replace(());
    }

    /// Makes all checks run again, and waits a moment for those that do not hang already.
    pub(crate) async fn renew(&self) {
        let (asked, mut states) = (Instant::now(), self.states.subscribe());
        self.wake();
        let is_settled = |state: &State| match *state {
            State::Running(began) => began + OBSERVERS_WAIT < asked,
            State::Paused(began) => began >= asked,
            State::Exempt => true,
        };
        let settled = states.wait_for(|all| all.iter().all(is_settled));
        let _ = tokio::time::timeout(OBSERVERS_WAIT, settled).await;
    }
}

/// One check's part in [`Looks`]. The check counts as running outside its pauses.
pub(crate) struct Turn {
    index: usize,
    wanted: watch::Receiver<()>,
    looks: Looks,
}

impl Turn {
    /// Waits until the next run is `due` or requested. The last result must be published by now.
    pub(crate) async fn pause(&mut self, due: impl Future) {
        self.pause_or_rest(true, due).await;
    }

    /// Like [`Self::pause`], but a request ends the wait only if the check `takes_requests`.
    pub(crate) async fn pause_or_rest(&mut self, takes_requests: bool, due: impl Future) {
        let (states, index) = (&self.looks.states, self.index);
        states.send_modify(|all| {
            all[index] = match all[index] {
                State::Running(began) if takes_requests => State::Paused(began),
                _ => State::Exempt,
            };
        });
        tokio::select! {
            _ = self.wanted.changed(), if takes_requests => {}
            _ = due => {}
        }
        self.wanted.mark_unchanged();
        states.send_modify(|all| all[index] = State::Running(Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(future: Pin<&mut impl Future>) -> bool {
        future
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    }

    #[tokio::test]
    async fn a_run_that_began_before_the_request_is_repeated() {
        let looks = Looks::default();
        let (mut turn, mut renewal) = (looks.join(), pin!(looks.renew()));
        assert!(!is_ready(renewal.as_mut()));
        assert!(is_ready(pin!(turn.pause(pending::<()>()))));
        assert!(!is_ready(renewal.as_mut()));
        assert!(!is_ready(pin!(turn.pause(pending::<()>()))));
        assert!(is_ready(renewal));
    }

    #[tokio::test]
    async fn a_request_waits_neither_for_a_hung_check_nor_for_an_exempt_one() {
        let looks = Looks::default();
        let (_hung, mut exempt) = (looks.join(), looks.join());
        let long_ago = Instant::now() - 2 * OBSERVERS_WAIT;
        looks
            .states
            .send_modify(|all| all[0] = State::Running(long_ago));
        let mut rest = pin!(exempt.pause_or_rest(false, pending::<()>()));
        assert!(!is_ready(rest.as_mut()));
        assert!(is_ready(pin!(looks.renew())));
        assert!(!is_ready(rest));
    }
}
