//! The threads that connect a released end of the channel with a current one.

use std::io;
use std::iter::from_fn;
use std::mem::{replace, take};
use std::sync::mpsc::{Receiver, Sender, TryRecvError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;

use super::{CommandReceiver, ControlEnd, ControlHandle, Queued, Snapshot, ToData};
use crate::channel::{self, Admission, AnswerReceiver, AnswerSender, ToControl};
use crate::compat::commands::convert;
use crate::host::clock::now;

const PAUSE: Duration = Duration::from_millis(1);

/// The data thread's end of the queue for write leases and reservations. The default never receives
/// a call.
#[derive(Debug)]
pub struct CallReceiver {
    /// The messages that have no released form.
    queue: Receiver<channel::ToData>,
    /// The whole snapshot, for the fields that the released one lacks.
    snapshot: Arc<Mutex<channel::Snapshot>>,
}

impl Default for CallReceiver {
    fn default() -> Self {
        CallSender::new().1
    }
}

/// The other end of a [`CallReceiver`].
#[derive(Debug)]
pub(in crate::compat) struct CallSender {
    queue: Sender<channel::ToData>,
    snapshot: Arc<Mutex<channel::Snapshot>>,
}

impl CallSender {
    pub(in crate::compat) fn new() -> (Self, CallReceiver) {
        let ((sender, queue), snapshot) = (std::sync::mpsc::channel(), Arc::default());
        let calls = Self {
            queue: sender,
            snapshot: Arc::clone(&snapshot),
        };
        (calls, CallReceiver { queue, snapshot })
    }
}

pub(in crate::compat) fn locked<T>(slot: &Mutex<T>) -> MutexGuard<'_, T> {
    slot.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves the released `control` with the data thread at the other side of `end`.
pub(in crate::compat) fn to_data_thread(
    control: ControlHandle,
    (commands, calls): (CommandReceiver, CallReceiver),
    end: channel::ControlEnd,
) -> io::Result<()> {
    let receive = move || {
        // Taking the command first ensures that every message sent before it comes first.
        let command = commands.try_recv().ok();
        let mut messages = Vec::new();
        let is_connected = drain(&control.receiver, |m| messages.push(current(m)));
        messages.extend(calls.queue.try_iter());
        let has_command = command.is_some();
        messages.extend(command.map(current_command));
        (messages, is_connected || has_command)
    };
    let source = Arc::clone(&end.data.snapshot);
    let copy = move || {
        let snapshot = locked(&source).clone();
        *locked(&control.snapshot) = released(snapshot.clone());
        *locked(&calls.snapshot) = snapshot;
    };
    let send = move |message| {
        end.data.send(message);
    };
    spawn(receive, send, copy, (end.from_data, control.sender))
}

/// Returns the end for a control thread that works with the data thread behind the released `end`.
pub(in crate::compat) fn for_control_thread(end: ControlEnd) -> io::Result<channel::ControlEnd> {
    let ControlEnd {
        data,
        commands,
        calls,
        from_data,
    } = end;
    let (mut own, other) = channel::connect_with(Arc::clone(&data.bell), Arc::clone(&data.meters));
    own.data.stores_advice = Arc::clone(&data.stores_advice);
    let receive = move || {
        let mut messages = Vec::new();
        let is_connected = drain(&other.receiver, |message| messages.push(message));
        (messages, is_connected)
    };
    let source = Arc::clone(&data.snapshot);
    let copy = move || {
        let snapshot = locked(&source).clone();
        let snapshot = completed(snapshot, locked(&calls.snapshot).clone());
        *locked(&other.snapshot) = snapshot;
    };
    let send = move |message| {
        let message = match message {
            channel::ToData::Client {
                stream,
                tls,
                admission:
                    Admission::Plain {
                        volume,
                        start: None,
                        ..
                    },
                terms,
                leftover,
            } => ToData::Client {
                stream,
                tls,
                volume,
                terms,
                leftover,
            },
            channel::ToData::Peer {
                stream,
                tls,
                peer,
                level,
                numbers,
                leftover,
            } => ToData::Peer {
                stream,
                tls,
                peer,
                level,
                numbers,
                leftover,
            },
            channel::ToData::PeerKnows {
                peer,
                level,
                numbers,
            } => ToData::PeerKnows {
                peer,
                level,
                numbers,
            },
            channel::ToData::Config {
                replica,
                gone,
                disk_timeout_ms,
            } => ToData::Config {
                replica,
                gone,
                disk_timeout_ms,
            },
            channel::ToData::Command { command, answer } => match Queued::of(command) {
                Some(entry) => return commands.forward(entry, answer),
                None => {
                    return drop(
                        calls
                            .queue
                            .send(channel::ToData::Command { command, answer }),
                    );
                }
            },
            other => return drop(calls.queue.send(other)),
        };
        data.send(message);
    };
    spawn(receive, send, copy, (from_data, other.sender))?;
    Ok(own)
}

/// Takes all waiting messages. Returns `false` if no more can come.
fn drain<T>(queue: &Receiver<T>, mut take: impl FnMut(T)) -> bool {
    loop {
        match queue.try_recv() {
            Ok(message) => take(message),
            Err(error) => return error == TryRecvError::Empty,
        }
    }
}

/// Starts a thread that passes messages from `receive` to `send`, and answers, snapshots and events
/// in the other direction. It drops `send` once `receive` reports that no more messages can come.
fn spawn(
    mut receive: impl FnMut() -> (Vec<channel::ToData>, bool) + Send + 'static,
    send: impl Fn(channel::ToData) + Send + 'static,
    copy_snapshot: impl Fn() + Send + 'static,
    (mut from_data, to_control): (UnboundedReceiver<ToControl>, UnboundedSender<ToControl>),
) -> io::Result<()> {
    copy_snapshot();
    let (mut send, mut open) = (Some(send), Vec::<(AnswerReceiver, AnswerSender)>::new());
    let relay = move || loop {
        let has_data_ended = from_data.is_closed();
        let (messages, is_connected) = receive();
        for mut message in messages {
            if let channel::ToData::Command { answer, .. } = &mut message {
                let (own, answered) = oneshot::channel();
                open.push((answered, replace(answer, own)));
            }
            if let Some(send) = &send {
                send(message);
            }
        }
        send.take_if(|_| !is_connected);
        let mut answers = Vec::new();
        for (mut answered, answer) in take(&mut open) {
            match answered.try_recv() {
                Ok(result) => answers.push((answer, result)),
                Err(oneshot::error::TryRecvError::Empty) => open.push((answered, answer)),
                Err(oneshot::error::TryRecvError::Closed) => {}
            }
        }
        let events = Vec::from_iter(from_fn(|| from_data.try_recv().ok()));
        copy_snapshot();
        // The receivers may have stopped waiting.
        for (answer, result) in answers {
            let _ = answer.send(result);
        }
        for event in events {
            let _ = to_control.send(event);
        }
        if has_data_ended || send.is_none() && open.is_empty() && to_control.is_closed() {
            return;
        }
        thread::sleep(PAUSE);
    };
    thread::Builder::new()
        .name("relay".into())
        .spawn(relay)
        .map(drop)
}

fn current_command((entry, answer): (Queued, AnswerSender)) -> channel::ToData {
    let command = entry.current();
    channel::ToData::Command { command, answer }
}

fn current(message: ToData) -> channel::ToData {
    match message {
        ToData::Client {
            stream,
            tls,
            volume,
            terms,
            leftover,
        } => channel::ToData::Client {
            stream,
            tls,
            admission: Admission::Plain {
                volume,
                start: None,
                client: None,
            },
            terms,
            leftover,
        },
        ToData::Peer {
            stream,
            tls,
            peer,
            level,
            numbers,
            leftover,
        } => channel::ToData::Peer {
            stream,
            tls,
            peer,
            level,
            numbers,
            leftover,
        },
        ToData::PeerKnows {
            peer,
            level,
            numbers,
        } => channel::ToData::PeerKnows {
            peer,
            level,
            numbers,
        },
        ToData::Config {
            replica,
            gone,
            disk_timeout_ms,
        } => channel::ToData::Config {
            replica,
            gone,
            disk_timeout_ms,
        },
        ToData::Command { command, answer } => current_command(convert(command, answer, now())),
    }
}

/// Returns the released part of a snapshot.
pub(in crate::compat) fn released(snapshot: channel::Snapshot) -> Snapshot {
    Snapshot {
        view: snapshot.view,
        at: snapshot.at,
        volumes: snapshot.volumes,
        nbd_clients: snapshot.nbd_clients,
        memory_locked: snapshot.memory_locked,
        buffers_registered: snapshot.buffers_registered,
        memory_bytes: snapshot.memory_bytes,
        memory_used_bytes: snapshot.memory_used_bytes,
        queues: snapshot.queues,
        trouble: snapshot.trouble,
    }
}

/// Adds the fields that a released snapshot lacks from `rest`.
fn completed(snapshot: Snapshot, rest: channel::Snapshot) -> channel::Snapshot {
    channel::Snapshot {
        view: snapshot.view,
        at: snapshot.at,
        volumes: snapshot.volumes,
        nbd_clients: snapshot.nbd_clients,
        memory_locked: snapshot.memory_locked,
        buffers_registered: snapshot.buffers_registered,
        memory_bytes: snapshot.memory_bytes,
        memory_used_bytes: snapshot.memory_used_bytes,
        queues: snapshot.queues,
        trouble: snapshot.trouble,
        ..rest
    }
}
