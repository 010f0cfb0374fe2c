//! The released ways to run a control thread.

#![allow(deprecated)]

use std::sync::Arc;
use std::thread;

use tokio::sync::mpsc;

use super::commands::{convert_answer, from_queued};
use super::handle::{CommandSender, ControlEnd, DataHandle, ToControl, ToData, relay};
use crate::config::Config;
use crate::control::{ControlError, Listeners, daemon};
use crate::reactor::engine;
use crate::restart::{Handover, Process};
use crate::tls::identity::Identity;

/// Runs the control thread on the calling thread until the data thread ends. SIGTERM and SIGINT
/// stop the data thread cleanly. `ready` is called once all sockets are served.
///
/// # Errors
/// Fails if the control thread cannot start, or if the data thread fails or does not stop in time.
pub fn serve(
    config: Arc<Config>,
    me: usize,
    identity: Option<Identity>,
    listeners: Listeners,
    end: ControlEnd,
    ready: impl FnOnce(),
) -> Result<(), ControlError> {
    serve_process(None, config, me, identity, listeners, end, ready).map(drop)
}

/// Like [`serve`]. With a `process`, the node can also stop for a restart in place. The caller must
/// then wait for the data thread, and execute the returned handover.
///
/// # Errors
/// As [`serve`].
pub fn serve_process(
    process: Option<Process>,
    config: Arc<Config>,
    me: usize,
    identity: Option<Identity>,
    listeners: Listeners,
    end: ControlEnd,
    ready: impl FnOnce(),
) -> Result<Option<Handover>, ControlError> {
    let end = relay::for_control_thread(end).map_err(ControlError::Runtime)?;
    daemon::serve(process, config, me, identity, listeners, end, ready)
}

/// Runs a control thread that sends its commands as [`ToData::Command`].
///
/// # Errors
/// As [`serve`].
#[deprecated(note = "use `control::serve`")]
pub fn run(
    config: Arc<Config>,
    me: usize,
    identity: Option<Identity>,
    listeners: Listeners,
    data: DataHandle,
    from_data: mpsc::UnboundedReceiver<ToControl>,
    ready: impl FnOnce(),
) -> Result<(), ControlError> {
    let (commands, queue) = CommandSender::new(Arc::clone(&data.bell));
    let target = data.clone();
    let forward = move || {
        for (entry, answer) in queue {
            let (command, answer) = (from_queued(entry, engine::now()), convert_answer(answer));
            target.send(ToData::Command { command, answer });
        }
    };
    let forwarder = thread::Builder::new().spawn(forward);
    forwarder.map_err(ControlError::Runtime)?;
    let end = ControlEnd {
        calls: relay::CallSender::new().0,
        data,
        commands,
        from_data,
    };
    serve(config, me, identity, listeners, end, ready)
}
