//! The executor's runtime in a real process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::executor::Runtime;
use super::rescue::Rescue;
use crate::Failure;
use crate::system::signals;
use crate::ui::output::say;

/// Asks the operator to accept the risks of a plan.
pub type Confirm<'a> = &'a dyn Fn(&str) -> Result<(), Failure>;

static HAS_SIGNAL: OnceLock<Arc<AtomicBool>> = OnceLock::new();
/// A closing terminal sends several signals, and none of them may end the way back.
static IGNORES_SIGNALS: AtomicBool = AtomicBool::new(false);

/// Fails after a termination signal. A long step calls this while it waits.
pub fn check_interrupt() -> Result<(), Failure> {
    let has_signal = HAS_SIGNAL
        .get()
        .is_some_and(|flag| flag.load(Ordering::Relaxed));
    match has_signal && !IGNORES_SIGNALS.load(Ordering::Relaxed) {
        true => Err(failed!("interrupted")),
        false => Ok(()),
    }
}

pub struct Process<'a> {
    pub confirm: Confirm<'a>,
    /// `None` if the command stops nothing, or if systemd does not run this config.
    pub rescue: Option<Rescue>,
}

impl<'a> Process<'a> {
    pub fn without_rescue(confirm: Confirm<'a>) -> Self {
        let rescue = None;
        Self { confirm, rescue }
    }
}

impl Runtime for Process<'_> {
    fn say(&mut self, text: &str) {
        say(text);
    }

    fn confirm(&mut self, risks: &str) -> Result<(), Failure> {
        (self.confirm)(risks)
    }

    fn check_signals(&mut self) -> Result<(), Failure> {
        if HAS_SIGNAL.get().is_none() {
            let flag = signals::termination_flag()
                .map_err(|error| failed!("cannot install signal handlers: {error}"))?;
            HAS_SIGNAL.get_or_init(|| flag);
        }
        check_interrupt()
    }

    fn ignore_signals(&mut self) {
        IGNORES_SIGNALS.store(true, Ordering::Relaxed);
    }

    fn arm_rescue(&mut self) -> Result<(), Failure> {
        self.rescue.iter().try_for_each(Rescue::arm)
    }

    fn disarm_rescue(&mut self) -> Result<(), Failure> {
        self.rescue.iter().try_for_each(Rescue::disarm)
    }
}
