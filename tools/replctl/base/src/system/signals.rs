//! Termination signals, for commands that have to clean up before they exit.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use nix::sys::signal::{SigSet, SigmaskHow};
use signal_hook::consts::{SIGHUP, SIGINT, SIGPIPE, SIGTERM};
use signal_hook::flag::register;
use signal_hook::low_level::{emulate_default_handler, pipe};

/// Delays all signals to the calling thread while this value exists.
///
/// `signal_hook` installs a handler before it stores the action, and loses a signal in between. So
/// register the first action under this value, and before other threads start. A thread that starts
/// meanwhile never receives a signal.
#[must_use]
pub struct Delayed {
    earlier_mask: SigSet,
}

impl Delayed {
    pub fn begin() -> io::Result<Self> {
        let earlier_mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        Ok(Self { earlier_mask })
    }
}

impl Drop for Delayed {
    fn drop(&mut self) {
        let _ = self.earlier_mask.thread_set_mask();
    }
}

/// Returns a flag that SIGTERM, SIGINT and SIGHUP set.
///
/// An ignored SIGHUP stays ignored, so a command started with `nohup` outlives its terminal.
pub fn termination_flag() -> io::Result<Arc<AtomicBool>> {
    let _delayed = Delayed::begin()?;
    let flag = Arc::new(AtomicBool::new(false));
    for signal in termination_signals()? {
        register(signal, Arc::clone(&flag))?;
    }
    Ok(flag)
}

fn termination_signals() -> io::Result<impl Iterator<Item = i32>> {
    let status = super::processes::read("self", "status")?;
    let hang_up = (!ignores(&status, SIGHUP)).then_some(SIGHUP);
    Ok([SIGTERM, SIGINT].into_iter().chain(hang_up))
}

/// Wakes the calling thread after a signal has set an earlier [`termination_flag`].
pub fn unpark_at_termination() -> io::Result<()> {
    let ((mut reader, writer), caller) = (UnixStream::pair()?, std::thread::current());
    for signal in termination_signals()? {
        pipe::register(signal, writer.try_clone()?)?;
    }
    let relay = move || {
        while reader.read_exact(&mut [0]).is_ok() {
            caller.unpark();
        }
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(relay)
        .map(drop)
}

type Cleanup = dyn Fn() + Send + Sync;
/// Keeps a clean-up of [`on_interrupt`] in force.
pub type InterruptGuard = Arc<Cleanup>;

static CLEANUPS: Mutex<Vec<Weak<Cleanup>>> = Mutex::new(Vec::new());
/// Whether a signal is ending the process.
static IS_ENDING: AtomicBool = AtomicBool::new(false);

/// Prints `warning` if SIGINT or SIGTERM ends the process before the returned value is dropped.
pub fn warn_of_interrupt(warning: &'static str) -> Option<InterruptGuard> {
    // A closed terminal must not keep the process alive.
    on_interrupt(move || drop(writeln!(io::stderr(), "\nreplctl: {warning}")))
}

/// Runs `cleanup` on another thread if SIGINT or SIGTERM ends the process before the returned value is
/// dropped. An ignored signal stays ignored. After an error there is merely no clean-up.
pub fn on_interrupt(cleanup: impl Fn() + Send + Sync + 'static) -> Option<InterruptGuard> {
    static HANDLERS: OnceLock<Option<()>> = OnceLock::new();
    // The clean-up is listed first, because a handler can run as soon as it exists.
    let guard: InterruptGuard = Arc::new(cleanup);
    CLEANUPS.lock().ok()?.push(Arc::downgrade(&guard));
    HANDLERS.get_or_init(install_handlers).map(|()| guard)
}

/// Never returns while the clean-ups of a signal run, so that the caller begins nothing new.
pub fn halt_if_interrupted() {
    while IS_ENDING.load(Ordering::Relaxed) {
        std::thread::park();
    }
}

fn install_handlers() -> Option<()> {
    let _delayed = Delayed::begin().ok()?;
    let status = super::processes::read("self", "status").ok()?;
    for signal in [SIGINT, SIGTERM]
        .into_iter()
        .filter(|s| !ignores(&status, *s))
    {
        let (mut reader, writer) = UnixStream::pair().ok()?;
        // A handler cannot be removed again, so the thread ends the process also without a guard.
        let wait = move || {
            if reader.read_exact(&mut [0]).is_ok() {
                IS_ENDING.store(true, Ordering::Relaxed);
                let cleanups = CLEANUPS.lock().map(|all| all.clone()).unwrap_or_default();
                cleanups
                    .iter()
                    .rev()
                    .filter_map(Weak::upgrade)
                    .for_each(|cleanup| cleanup());
                let _ = emulate_default_handler(signal);
            }
        };
        std::thread::Builder::new().spawn(wait).ok()?;
        pipe::register(signal, writer).ok()?;
    }
    Some(())
}

/// Makes a write to a closed pipe or socket return an error, and not end the process.
pub fn survive_broken_pipes() -> io::Result<()> {
    register(SIGPIPE, Arc::default()).map(drop)
}

/// Returns whether a process ignores `signal`, given the text of its `/proc/PID/status`.
fn ignores(status: &str, signal: i32) -> bool {
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_signal_has_its_own_bit_in_the_mask_of_ignored_ones() {
        let status = "SigBlk:\t0000000000000002\nSigIgn:\t0000000000001001\n";
        assert_eq!(
            [SIGHUP, SIGINT, SIGPIPE, SIGTERM].map(|signal| ignores(status, signal)),
            [true, false, true, false]
        );
    }
}
